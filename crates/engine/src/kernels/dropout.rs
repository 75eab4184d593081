//! Dropout without a stored mask: whether a value is kept follows from a hash of its position and a
//! random key.

use std::ops::Range;

use burn::nn::Dropout;
use burn::tensor::{Device, Distribution, Tensor};

use super::operation::{has_kernels, operation};
use super::vector::{CHUNK, generate};

/// `layer.forward(x)`, with other random numbers. They also follow from the seed of burn's
/// generator.
pub fn dropout<const D: usize>(layer: &Dropout, x: Tensor<D>) -> Tensor<D> {
    if !has_kernels(&x) {
        return layer.forward(x);
    }
    let Some(mask) = DropoutMask::draw(layer, &x.device()) else {
        return x;
    };
    let shape = x.dims();
    operation([x.into_dispatch()], shape, |[x]| {
        (mask.masked(&x), move |dy: &[f32], _| {
            [Some(mask.masked(dy))]
        })
    })
}

/// [`dropout`] on the CPU, for the rows of several virtual shards.
///
/// - `masks`: the rows of each shard, and its mask. Empty if the layer drops nothing.
pub(crate) fn dropout_of_shards(
    x: Tensor<2>,
    masks: Vec<(Range<usize>, DropoutMask)>,
) -> Tensor<2> {
    if masks.is_empty() {
        return x;
    }

    let shape @ [_, width] = x.dims();
    let masked = move |values: &[f32]| {
        generate(
            values.len(),
            values.len(),
            #[inline(always)]
            |_, masked: &mut [f32]| {
                for (rows, mask) in &masks {
                    let shard = rows.start * width..rows.end * width;
                    mask.apply(0, &values[shard.clone()], &mut masked[shard]);
                }
            },
        )
    };
    operation([x.into_dispatch()], shape, |[x]| {
        (masked(&x), move |dy: &[f32], _| [Some(masked(dy))])
    })
}

#[derive(Clone, Copy)]
pub(crate) struct DropoutMask {
    key: [u32; 2],
    /// A value is dropped if its hash is below this.
    threshold: u32,
    /// By which the other values are multiplied.
    scale: f32,
}

impl DropoutMask {
    /// `None` if the layer drops nothing on this device.
    pub fn draw(layer: &Dropout, device: &Device) -> Option<DropoutMask> {
        if layer.prob == 0.0 || !layer.training.is_enabled() || !device.is_autodiff() {
            return None;
        }
        let random = Tensor::<1>::random([4], Distribution::Default, &Device::flex());
        let key = crate::numbers::random::hash(random.into_data().as_bytes());
        Some(DropoutMask {
            key: [key as u32, (key >> 32) as u32],
            threshold: (layer.prob * 2_f64.powi(32)) as u32,
            scale: (1.0 / (1.0 - layer.prob)) as f32,
        })
    }

    pub(super) fn masked(&self, values: &[f32]) -> Vec<f32> {
        generate(
            values.len(),
            CHUNK,
            #[inline(always)]
            |start, masked| self.apply(start, &values[start..], masked),
        )
    }

    /// - `start`: the position of the first value.
    #[inline(always)]
    fn apply(&self, start: usize, values: &[f32], masked: &mut [f32]) {
        for (index, (masked, value)) in masked.iter_mut().zip(values).enumerate() {
            *masked = value * self.factor((start as u32).wrapping_add(index as u32));
        }
    }

    /// 0 if the value at this position is dropped.
    ///
    /// Source for the constants: Wellons 2018, "Prospecting for hash functions", `lowbias32`.
    #[inline(always)]
    pub fn factor(&self, position: u32) -> f32 {
        let mut hash = position.wrapping_add(self.key[0]);
        hash = (hash ^ (hash >> 16)).wrapping_mul(0x7feb_352d) ^ self.key[1];
        hash = (hash ^ (hash >> 15)).wrapping_mul(0x846c_a68b);
        let is_dropped = hash ^ (hash >> 16) < self.threshold;
        if is_dropped { 0.0 } else { self.scale }
    }
}
