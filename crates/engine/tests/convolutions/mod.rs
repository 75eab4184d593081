//! Convolutions of many shapes, as a custom model whose gradients show the results of all three
//! passes.

use bonfire_engine::burn::module::{Initializer, Module, Param};
use bonfire_engine::burn::nn::PaddingConfig2d;
use bonfire_engine::burn::nn::conv::{Conv2d, Conv2dConfig};
use bonfire_engine::burn::tensor::{Device, Tensor};
use bonfire_engine::{About, Model, burn, kernels, register};
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::ModelSpec;

use crate::support::{Toy, toy};

/// Number of images; their channels, height and width; channels out; kernel; stride; padding at the
/// top, left, bottom and right.
type Shapes = (usize, [usize; 3], usize, [usize; 2], [usize; 2], [usize; 4]);

const SHAPES: [Shapes; 12] = [
    (3, [5, 9, 7], 7, [3, 3], [1, 1], [1, 1, 1, 1]),
    (2, [8, 8, 8], 16, [3, 3], [2, 2], [1, 1, 1, 1]),
    (2, [3, 13, 10], 4, [7, 7], [2, 2], [3, 3, 3, 3]),
    (3, [4, 5, 6], 1, [1, 1], [1, 1], [0, 0, 0, 0]),
    (2, [4, 7, 6], 3, [1, 1], [2, 2], [0, 0, 0, 0]),
    // No window has the last pixels.
    (1, [1, 12, 11], 2, [2, 4], [3, 2], [0, 0, 0, 0]),
    // Some windows have only padding.
    (2, [2, 5, 8], 5, [2, 5], [1, 3], [3, 4, 0, 2]),
    // The kernel is larger than the image.
    (5, [3, 1, 2], 2, [5, 5], [1, 1], [2, 2, 2, 2]),
    // Only one window.
    (1, [2, 3, 3], 3, [3, 3], [1, 1], [0, 0, 0, 0]),
    // The number of windows is a prime, so their sum cannot be split evenly.
    (1, [2, 1, 2_053], 2, [1, 3], [1, 1], [0, 1, 0, 1]),
    // A piece with two images, and one with the third.
    (3, [1, 300, 301], 1, [3, 2], [1, 1], [1, 1, 1, 0]),
    // Each image has two pieces.
    (2, [1, 1_081, 500], 1, [3, 2], [2, 1], [1, 0, 1, 1]),
];

#[derive(Module, Debug)]
struct Probe {
    /// A factor for each value of an image. Its gradient has that of the convolution's input.
    before: Param<Tensor<4>>,
    conv: Conv2d,
    /// A factor for each value of a result. Its gradient has the convolution's output.
    after: Param<Tensor<4>>,
}

impl Model for Probe {
    type Input = Tensor<2>;

    fn new(about: &About<'_>, device: &Device) -> Result<Probe, String> {
        let number: usize = about.option("shapes", 0)?;
        let (_, [inputs, height, width], outputs, kernel, stride, padding) = SHAPES[number];
        let [top, left, bottom, right] = padding;
        let down = (top + height + bottom - kernel[0]) / stride[0] + 1;
        let across = (left + width + right - kernel[1]) / stride[1] + 1;
        let conv = Conv2dConfig::new([inputs, outputs], kernel)
            .with_stride(stride)
            .with_padding(PaddingConfig2d::Explicit(top, left, bottom, right))
            .with_bias(number % 3 != 1);
        let factors = Initializer::Uniform {
            min: -1.0,
            max: 1.0,
        };
        Ok(Probe {
            before: factors.init([1, inputs, height, width], device),
            conv: conv.init(device),
            after: factors.init([1, outputs, down, across], device),
        })
    }

    fn forward(&self, input: Tensor<2>) -> Tensor<2> {
        let [rows, _] = input.dims();
        let [_, channels, height, width] = self.before.dims();
        let x = input.reshape([rows, channels, height, width]) * self.before.val();
        let y = kernels::conv2d(&self.conv, x) * self.after.val();
        y.sum_dim(3).sum_dim(2).sum_dim(1).reshape([rows, 1])
    }
}

pub fn toys() -> impl Iterator<Item = Toy> {
    register::<Probe>("probe");
    SHAPES
        .iter()
        .enumerate()
        .map(|(number, (images, image, ..))| {
            let model = ModelSpec::Custom {
                name: "probe".to_owned(),
                options: [("shapes".to_owned(), number.to_string())].into(),
            };
            let input = InputShape::Image(image.map(|size| size as u32));
            let output = OutputShape::Value {
                mean: 0.0,
                std: 1.0,
            };
            toy(model, input, output, *images).keeping_gradients()
        })
}
