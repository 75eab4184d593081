//! Models whose sums are so long that a GPU splits them. Some lengths are primes, which have no
//! equal parts.

use bonfire_engine::burn::module::Module;
use bonfire_engine::burn::nn::conv::{Conv2d, Conv2dConfig};
use bonfire_engine::burn::nn::{Linear, LinearConfig};
use bonfire_engine::burn::tensor::{Device, Tensor};
use bonfire_engine::{About, Model, burn, kernels, register};
use bonfire_spec::dataset::{InputShape, OutputShape};
use bonfire_spec::spec::{Activation, ModelSpec, Norm};

use crate::support::{Toy, classes, toy};

const WIDE: usize = 523;

/// Has what no built-in model uses: groups, a dilation, a dense layer without a bias, and the
/// gradient of `log_softmax`.
#[derive(Module, Debug)]
struct Unusual {
    conv: Conv2d,
    wide: Linear,
    output: Linear,
}

impl Model for Unusual {
    type Input = Tensor<2>;

    fn new(_: &About<'_>, device: &Device) -> Result<Unusual, String> {
        let conv = Conv2dConfig::new([2, 4], [2, 2]).with_groups(2);
        Ok(Unusual {
            conv: conv.with_dilation([2, 2]).init(device),
            wide: LinearConfig::new(4 * 3 * 3, WIDE).init(device),
            output: LinearConfig::new(WIDE, 1).with_bias(false).init(device),
        })
    }

    fn forward(&self, input: Tensor<2>) -> Tensor<2> {
        let x = kernels::conv2d(&self.conv, input.reshape([-1, 2, 5, 5]));
        let x = kernels::linear(&self.wide, x.flatten::<2>(1, 3));
        kernels::linear(&self.output, kernels::log_softmax(x))
    }
}

pub fn toys() -> [Toy; 6] {
    register::<Unusual>("unusual");
    let unusual = ModelSpec::Custom {
        name: "unusual".to_owned(),
        options: [].into(),
    };

    let mlp = |width, norm| ModelSpec::Mlp {
        hidden: vec![width],
        activation: Activation::Tanh,
        dropout: 0.0,
        norm,
    };

    let cnn = |norm| ModelSpec::Cnn {
        channels: vec![5],
        kernel: 3,
        hidden: 4,
        activation: Activation::Tanh,
        dropout: 0.0,
        norm,
    };

    let transformer = ModelSpec::Transformer {
        layers: 1,
        heads: 2,
        width: 6,
        dropout: 0.0,
    };

    let value = || OutputShape::Value {
        mean: 0.0,
        std: 1.0,
    };
    let table = || InputShape::Features(5);
    let image = || InputShape::Image([2, 13, 11]);
    let text = InputShape::Bytes { context: 33 };
    [
        toy(mlp(WIDE as u32, Norm::Layer), table(), classes(540), 521),
        toy(mlp(7, Norm::Batch), table(), value(), 3 * 1_031),
        toy(cnn(Norm::Layer), image(), classes(3), 7),
        toy(cnn(Norm::Batch), image(), classes(3), 7),
        toy(transformer, text, OutputShape::NextByte, 64),
        toy(unusual, InputShape::Image([2, 5, 5]), value(), 3),
    ]
    .map(Toy::keeping_gradients)
}
