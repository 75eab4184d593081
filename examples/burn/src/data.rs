//! A dataset that draws each image when it is asked for it.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use burn::data::dataloader::batcher::Batcher;
use burn::data::dataset::{Dataset, DatasetError};
use burn::prelude::*;

pub const SIDE: usize = 12;
pub const CLASSES: usize = 4;

#[derive(Clone, Debug)]
pub struct Image {
    pub pixels: Vec<f32>,
    pub class: i32,
}

pub struct Shapes {
    split: &'static str,
    count: usize,
}

impl Shapes {
    /// For training and for validation.
    pub fn splits(images: usize) -> [Shapes; 2] {
        [("train", images), ("valid", images / 5)].map(|(split, count)| Shapes { split, count })
    }
}

impl Dataset<Image> for Shapes {
    fn len(&self) -> usize {
        self.count
    }

    fn get(&self, index: usize) -> Result<Image, DatasetError> {
        let random = |purpose: usize| {
            let bits =
                BuildHasherDefault::<DefaultHasher>::new().hash_one((self.split, index, purpose));
            f32::from(bits as u16) / 65_536.0
        };
        let left = 4.0 + 3.0 * random(0);
        let top = 4.0 + 3.0 * random(1);
        let radius = 2.5 + 1.5 * random(2);
        let class = index % CLASSES;
        let pixel = |at: usize| {
            let x = ((at % SIDE) as f32 - left).abs();
            let y = ((at / SIDE) as f32 - top).abs();
            let distance = match class {
                0 => (x.hypot(y) - radius).abs(),
                1 => (x.max(y) - radius).abs(),
                2 => x.min(y).max(x.max(y) - radius),
                _ => y.max(x - radius),
            };
            (1.0 - distance).max(0.0) + 1.5 * random(3 + at)
        };
        Ok(Image {
            pixels: (0..SIDE * SIDE).map(pixel).collect(),
            class: class as i32,
        })
    }
}

#[derive(Clone, Debug)]
pub struct ImageBatch {
    pub images: Tensor<4>,
    pub classes: Tensor<1, Int>,
}

pub struct ImageBatcher;

impl Batcher<Image, ImageBatch> for ImageBatcher {
    fn batch(&self, items: Vec<Image>, device: &Device) -> ImageBatch {
        let (pixels, classes): (Vec<_>, Vec<_>) = items
            .into_iter()
            .map(|item| (item.pixels, item.class))
            .unzip();
        ImageBatch {
            images: Tensor::<1>::from_data(&pixels.concat()[..], device).reshape([
                classes.len(),
                1,
                SIDE,
                SIDE,
            ]),
            classes: Tensor::from_data(&classes[..], device),
        }
    }
}
