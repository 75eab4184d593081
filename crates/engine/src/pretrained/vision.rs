//! The encoder for images: embeddings of patches, and the layers. Its features are the outputs for
//! the class token.
//!
//! Sources: Dosovitskiy et al. 2020, <https://arxiv.org/abs/2010.11929>; Oquab et al. 2023,
//! <https://arxiv.org/abs/2304.07193>.

use bonfire_spec::network::{Encoder, Family, ImageEmbeddings};
use burn::module::{Initializer, Module, Param};
use burn::nn::{Dropout, DropoutConfig, Linear, LinearConfig};
use burn::tensor::{Device, FloatDType, Tensor, TensorData};

use super::Body;
use super::encoder::{EncoderLayer, EncoderNorm, published_name};
use super::resnet::Images;
use crate::kernels::{dropout, linear};
use crate::networks::net::{Net, Pass};

#[derive(Module, Debug)]
pub(super) struct ImageEncoder {
    /// Reads a patch by row, column and colour.
    patches: Linear,
    class_token: Param<Tensor<3>>,
    /// Those of the class token, then those of the patches.
    positions: Param<Tensor<3>>,
    dropout: Dropout,
    layers: Vec<EncoderLayer>,
    norm: EncoderNorm,
    patch: usize,
    grid: usize,
    #[module(skip)]
    family: Family,
}

impl ImageEncoder {
    pub fn new(sizes: &Encoder, image: &ImageEmbeddings, device: &Device) -> ImageEncoder {
        let [width, patch, grid] = [sizes.width, image.patch, image.grid].map(|size| size as usize);
        ImageEncoder {
            patches: LinearConfig::new(3 * patch * patch, width).init(device),
            class_token: Initializer::Zeros.init([1, 1, width], device),
            positions: Initializer::Zeros.init([1, 1 + grid * grid, width], device),
            dropout: DropoutConfig::new(sizes.dropout).init(),
            layers: EncoderLayer::all(sizes, device),
            norm: EncoderNorm::new(sizes, device),
            patch,
            grid,
            family: sizes.family,
        }
    }

    /// The position embeddings for an image with this many patches down and across.
    fn positions_for(&self, [down, across]: [usize; 2]) -> Tensor<3> {
        let all = self.positions.val();
        let grid = self.grid;
        if [down, across] == [grid; 2] {
            return all;
        }
        let [_, _, width] = all.dims();
        let device = all.device();
        // Resizes the first dimension, and swaps it with the second one.
        let resize = |x: Tensor<3>, side: usize| {
            let [_, other, _] = x.dims();
            let weights =
                Tensor::<2>::from_data(TensorData::new(bicubic(grid, side), [side, grid]), &device);
            let resized = weights.matmul(x.reshape([grid, other * width]));
            resized.reshape([side, other, width]).swap_dims(0, 1)
        };
        let patches = all
            .clone()
            .narrow(1, 1, grid * grid)
            .reshape([grid, grid, width]);
        let patches = resize(resize(patches, down), across).reshape([1, down * across, width]);
        Tensor::cat(vec![all.narrow(1, 0, 1), patches], 1)
    }
}

/// The matrix of shape `[to, from]` that resizes as PyTorch's `interpolate` does with `bicubic` and
/// without `align_corners`.
///
/// Source: Keys 1981, "Cubic convolution interpolation for digital image processing", equation 4.
pub(super) fn bicubic(from: usize, to: usize) -> Vec<f32> {
    const A: f64 = -0.75;
    let mut weights = vec![0.0; to * from];
    for (at, row) in weights.chunks_exact_mut(from).enumerate() {
        let centre = (at as f64 + 0.5) * from as f64 / to as f64 - 0.5;
        for source in [-1.0, 0.0, 1.0, 2.0].map(|step| centre.floor() + step) {
            let x = (source - centre).abs();
            let weight = if x <= 1.0 {
                ((A + 2.0) * x - (A + 3.0)) * x * x + 1.0
            } else {
                A * (((x - 5.0) * x + 8.0) * x - 4.0)
            };
            row[(source.max(0.0) as usize).min(from - 1)] += weight as f32;
        }
    }
    weights
}

impl Net for ImageEncoder {
    type Input = Images;

    fn forward(&self, Images(images): Images, _pass: &mut Pass) -> Tensor<2> {
        let [rows, colours, height, width] = images.dims();
        let patch = self.patch;
        // Pixels beyond the last whole patch are not read.
        let [down, across] = [height / patch, width / patch];
        let patches = (images
            .narrow(2, 0, down * patch)
            .narrow(3, 0, across * patch))
        .reshape([rows, colours, down, patch, across, patch])
        .permute([0, 2, 4, 3, 5, 1])
        .reshape([rows, down * across, patch * patch * colours]);
        let patches = linear(&self.patches, patches).cast(FloatDType::F32);
        let [_, _, features] = patches.dims();
        let class_token = self.class_token.val().expand([rows, 1, features]);
        let x = Tensor::cat(vec![class_token, patches], 1) + self.positions_for([down, across]);
        let mut x = dropout(&self.dropout, x);
        for layer in &self.layers {
            x = layer.forward(x, None, &self.dropout);
        }
        self.norm
            .forward(x.narrow(1, 0, 1))
            .reshape([rows, features])
    }
}

impl Body for ImageEncoder {
    fn published_name(&self, path: &str) -> String {
        published_name(self.family, path)
    }

    /// The dense layer for patches is published as a convolution.
    fn unflattened(&self, path: &str, shape: Vec<usize>) -> Vec<usize> {
        match path {
            "patches.weight" => vec![self.patch, self.patch, 3, shape[1]],
            _ => shape,
        }
    }
}
