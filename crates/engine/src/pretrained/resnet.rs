//! ResNet, with the names of timm or of transformers. Its features are the means of the last
//! channels over all pixels.
//!
//! The batch normalisation always uses the published statistics. So it can be merged into the
//! convolutions, and results do not depend on the other images of a batch, which may be very few.
//!
//! Source: He et al. 2015, <https://arxiv.org/abs/1512.03385>.

use bonfire_spec::BatchInput;
use bonfire_spec::dataset::InputShape;
use bonfire_spec::network;
use burn::module::{Initializer, Module, Param};
use burn::nn::PaddingConfig2d;
use burn::nn::pool::{MaxPool2d, MaxPool2dConfig};
use burn::tensor::{Device, FloatDType, Tensor};

use super::Body;
use crate::kernels::{branch, cast, max_pool2d, padded_conv2d, relu_of_sum, scale_columns};
use crate::networks::net::{Net, NetInput, Pass};

const STEM_CHANNELS: usize = 64;
/// Added to variances.
const EPSILON: f32 = 1e-5;

#[derive(Module, Debug)]
pub(super) struct Resnet {
    stem: ConvWithNorm,
    pool: MaxPool2d,
    stages: Vec<Vec<ResidualBlock>>,
    has_timm_names: bool,
}

#[derive(Module, Debug)]
struct ResidualBlock {
    convs: Vec<ConvWithNorm>,
    /// For the input, if the block changes its shape.
    downsample: Option<ConvWithNorm>,
}

/// A convolution and its batch normalisation.
#[derive(Module, Debug)]
struct ConvWithNorm {
    /// Shape `[height, width, channels in, channels out]`.
    kernel: Param<Tensor<4>>,
    weight: Param<Tensor<1>>,
    bias: Param<Tensor<1>>,
    running_mean: Param<Tensor<1>>,
    running_var: Param<Tensor<1>>,
    stride: usize,
}

impl Resnet {
    pub fn new(sizes: &network::Resnet, has_timm_names: bool, device: &Device) -> Resnet {
        let conv = |size, channels, stride| ConvWithNorm::new(size, channels, stride, device);
        let mut inputs = STEM_CHANNELS;
        let mut block = |stage: usize, is_first: bool| {
            let inner = sizes.channels[stage] as usize;
            let outputs = inner * sizes.expansion() as usize;
            let stride = if is_first && stage > 0 { 2 } else { 1 };
            let inputs = std::mem::replace(&mut inputs, outputs);
            ResidualBlock {
                convs: if sizes.bottleneck {
                    vec![
                        conv(1, [inputs, inner], 1),
                        conv(3, [inner, inner], stride),
                        conv(1, [inner, outputs], 1),
                    ]
                } else {
                    vec![
                        conv(3, [inputs, inner], stride),
                        conv(3, [inner, outputs], 1),
                    ]
                },
                downsample: (stride > 1 || inputs != outputs)
                    .then(|| conv(1, [inputs, outputs], stride)),
            }
        };

        let stage = |stage: usize| {
            (0..sizes.blocks[stage])
                .map(|number| block(stage, number == 0))
                .collect()
        };
        let pool = MaxPool2dConfig::new([3, 3]).with_strides([2, 2]);
        Resnet {
            stem: conv(7, [3, STEM_CHANNELS], 2),
            pool: pool
                .with_padding(PaddingConfig2d::Explicit(1, 1, 1, 1))
                .init(),
            stages: (0..4).map(stage).collect(),
            has_timm_names,
        }
    }
}

impl ConvWithNorm {
    fn new(
        size: usize,
        [inputs, outputs]: [usize; 2],
        stride: usize,
        device: &Device,
    ) -> ConvWithNorm {
        let per_channel = || Initializer::Zeros.init([outputs], device);
        ConvWithNorm {
            kernel: Initializer::Zeros.init([size, size, inputs, outputs], device),
            weight: per_channel(),
            bias: per_channel(),
            running_mean: per_channel().set_require_grad(false),
            running_var: per_channel().set_require_grad(false),
            stride,
        }
    }

    fn forward(&self, x: Tensor<4>) -> Tensor<4> {
        // The parameters are f32 in every precision, so the merged kernel is rounded only once.
        let scale = self.weight.val() / (self.running_var.val() + EPSILON).sqrt();
        let bias = self.bias.val() - self.running_mean.val() * scale.clone();
        let shape = self.kernel.val().dims();
        let kernel = scale_columns(self.kernel.val().reshape([-1, shape[3] as i32]), scale);
        let kernel = cast(kernel, x.dtype().into()).reshape(shape);
        padded_conv2d(x, kernel, bias, self.stride)
    }
}

impl ResidualBlock {
    fn forward(&self, input: Tensor<4>) -> Tensor<4> {
        let [input, shortcut] = branch(input);
        let first = self.convs[0].forward(input);
        let output = self.convs[1..]
            .iter()
            .fold(first, |x, conv| conv.forward(relu_of_sum([x])));
        match &self.downsample {
            Some(conv) => relu_of_sum([output, conv.forward(shortcut)]),
            None => relu_of_sum([output, shortcut]),
        }
    }
}

/// Shape `[rows, channels, height, width]`.
#[derive(Clone)]
pub(super) struct Images(pub Tensor<4>);

impl NetInput for Images {
    fn on(
        device: &Device,
        input: BatchInput,
        rows: usize,
        shape: &InputShape,
    ) -> Result<Images, String> {
        let InputShape::Image([3, height, width]) = *shape else {
            return Err("the network needs images with three colours".to_owned());
        };
        let values = Tensor::<2>::on(device, input, rows, shape)?;
        Ok(Images(values.reshape([
            rows,
            3,
            height as usize,
            width as usize,
        ])))
    }

    fn cast(self, format: FloatDType) -> Images {
        Images(self.0.cast(format))
    }
}

impl Net for Resnet {
    type Input = Images;

    fn forward(&self, Images(images): Images, _pass: &mut Pass) -> Tensor<2> {
        // Pooling before ReLU gives the same values with a quarter of the work.
        let x = relu_of_sum([max_pool2d(&self.pool, self.stem.forward(images))]);
        let x = self
            .stages
            .iter()
            .flatten()
            .fold(x, |x, block| block.forward(x));
        let [rows, channels, height, width] = x.dims();
        let pixels = x
            .permute([0, 2, 3, 1])
            .reshape([rows, height * width, channels]);
        pixels.mean_dim(1).reshape([rows, channels])
    }
}

impl Body for Resnet {
    fn published_name(&self, path: &str) -> String {
        if self.has_timm_names {
            timm_name(path)
        } else {
            transformers_name(path)
        }
    }
}

fn timm_name(path: &str) -> String {
    let parts: Vec<&str> = path.split('.').collect();
    // timm counts from 1.
    let number = |index: &str| index.parse::<usize>().unwrap_or(0) + 1;
    let (block, conv, norm, tensor) = match parts[..] {
        ["stages", stage, block, "convs", conv, tensor] => {
            let conv = number(conv);
            (
                format!("layer{}.{block}.", number(stage)),
                format!("conv{conv}"),
                format!("bn{conv}"),
                tensor,
            )
        }
        ["stages", stage, block, "downsample", tensor] => (
            format!("layer{}.{block}.downsample.", number(stage)),
            "0".to_owned(),
            "1".to_owned(),
            tensor,
        ),
        ["stem", tensor] => (String::new(), "conv1".to_owned(), "bn1".to_owned(), tensor),
        _ => return path.to_owned(),
    };
    match tensor {
        "kernel" => format!("{block}{conv}.weight"),
        _ => format!("{block}{norm}.{tensor}"),
    }
}

fn transformers_name(path: &str) -> String {
    let parts: Vec<&str> = path.split('.').collect();
    let (layer, tensor) = match parts[..] {
        ["stages", stage, block, "convs", conv, tensor] => (
            format!("encoder.stages.{stage}.layers.{block}.layer.{conv}"),
            tensor,
        ),
        ["stages", stage, block, "downsample", tensor] => (
            format!("encoder.stages.{stage}.layers.{block}.shortcut"),
            tensor,
        ),
        ["stem", tensor] => ("embedder.embedder".to_owned(), tensor),
        _ => return path.to_owned(),
    };
    match tensor {
        "kernel" => format!("{layer}.convolution.weight"),
        _ => format!("{layer}.normalization.{tensor}"),
    }
}
