//! A convolutional network for images: blocks that each halve the height and width, a dense layer,
//! and an output layer.

use bonfire_spec::spec::{Activation, Norm as NormSpec};
use burn::module::Module;
use burn::nn::conv::{Conv2d, Conv2dConfig};
use burn::nn::pool::{MaxPool2d, MaxPool2dConfig};
use burn::nn::{Dropout, DropoutConfig, Linear, LinearConfig, PaddingConfig2d};
use burn::tensor::{Device, Tensor};

use super::ActivationLayer;
use super::norm::Norm;
use crate::kernels::{
    conv_block, conv2d, dropout, flatten_images, has_conv_block, linear, max_pool2d,
};
use crate::networks::net::{Net, Pass};

/// Sizes of a [`Cnn`].
#[derive(Clone, Debug)]
pub(crate) struct CnnConfig<'a> {
    /// Channels, height, width.
    pub image: [usize; 3],
    pub channels: &'a [u32],
    /// Side of the square kernel, which must be odd.
    pub kernel: usize,
    pub hidden: usize,
    pub outputs: usize,
    pub activation: Activation,
    pub dropout: f64,
    pub norm: NormSpec,
}

#[derive(Module, Debug)]
pub(crate) struct Cnn {
    blocks: Vec<ConvBlock>,
    dense: Linear,
    #[module(skip)]
    activation: ActivationLayer,
    dropout: Dropout,
    output: Linear,
    /// Channels, height, width.
    image: [usize; 3],
}

/// Convolution that keeps the image size, normalisation, activation, and 2x2 max pooling if both
/// sides are at least 2.
#[derive(Module, Debug)]
struct ConvBlock {
    conv: Conv2d,
    norm: Norm,
    #[module(skip)]
    activation: ActivationLayer,
    pool: Option<MaxPool2d>,
}

impl CnnConfig<'_> {
    pub fn init(&self, device: &Device) -> Cnn {
        let [mut channels, mut height, mut width] = self.image;
        let pad = self.kernel / 2;
        let mut blocks = Vec::with_capacity(self.channels.len());
        for next in self.channels {
            let next = *next as usize;
            let conv = Conv2dConfig::new([channels, next], [self.kernel, self.kernel])
                .with_padding(PaddingConfig2d::Explicit(pad, pad, pad, pad));
            let fits = height >= 2 && width >= 2;
            blocks.push(ConvBlock {
                conv: conv.init(device),
                norm: Norm::image(self.norm, next, device),
                activation: ActivationLayer(self.activation),
                pool: fits.then(|| MaxPool2dConfig::new([2, 2]).with_strides([2, 2]).init()),
            });
            channels = next;
            if fits {
                height /= 2;
                width /= 2;
            }
        }
        Cnn {
            blocks,
            dense: LinearConfig::new(channels * height * width, self.hidden).init(device),
            activation: ActivationLayer(self.activation),
            dropout: DropoutConfig::new(self.dropout).init(),
            output: LinearConfig::new(self.hidden, self.outputs).init(device),
            image: self.image,
        }
    }
}

impl ConvBlock {
    fn forward(&self, x: Tensor<4>, pass: &mut Pass) -> Tensor<4> {
        // If the activation is monotonic, pooling first gives the same values with a quarter of
        // the work.
        let pools_first = self.pool.is_some() && self.activation.is_monotonic();
        if pools_first
            && has_conv_block(&self.conv, &x)
            && let Some(norm) = self.norm.in_block(&self.conv, x.device().is_autodiff())
        {
            let (pooled, statistics) = conv_block(&self.conv, norm, x);
            pass.statistics.extend(statistics);
            return self.activation.forward(pooled);
        }

        let x = self.norm.forward(conv2d(&self.conv, x), pass);
        match &self.pool {
            Some(pool) if pools_first => self.activation.forward(max_pool2d(pool, x)),
            Some(pool) => max_pool2d(pool, self.activation.forward(x)),
            None => self.activation.forward(x),
        }
    }
}

impl Net for Cnn {
    type Input = Tensor<2>;

    fn forward(&self, x: Tensor<2>, pass: &mut Pass) -> Tensor<2> {
        let [rows, _] = x.dims();
        let [channels, height, width] = self.image;
        let mut x = x.reshape([rows, channels, height, width]);
        for block in &self.blocks {
            x = block.forward(x, pass);
        }
        let x = linear(&self.dense, flatten_images(x));
        let x = dropout(&self.dropout, self.activation.forward(x));
        linear(&self.output, x)
    }
}
