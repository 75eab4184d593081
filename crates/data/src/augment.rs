//! Changes the images of training rows at random. The result depends only on the seed, the epoch
//! and the row.

use bonfire_spec::batch::{Batch, Input};
use bonfire_spec::dataset::InputShape;
use bonfire_spec::spec::Augment;
use rayon::prelude::*;

use crate::loader::BatchRequest;
use crate::order::Order;
use crate::permute::key;

/// Distinguishes these random numbers from those of the order.
const PURPOSE: u64 = u64::from_le_bytes(*b"augment ");
/// Fewer values are not worth waking another thread.
const TASK_VALUES_MIN: usize = 1 << 14;

#[derive(Clone, Copy, Debug)]
pub struct Augmenter {
    settings: Augment,
    /// Channels, height, width.
    shape: [usize; 3],
    seed: u64,
}

impl Augmenter {
    /// `None` if nothing is to be changed.
    pub fn new(settings: Augment, input: &InputShape, seed: u64) -> Option<Augmenter> {
        let InputShape::Image(shape) = input else {
            return None;
        };
        (settings != Augment::default()).then(|| Augmenter {
            settings,
            shape: shape.map(|side| side as usize),
            seed,
        })
    }

    /// Changes the batch that was made for `request`, with all threads of the process's pool.
    pub(crate) fn apply(&self, order: &Order, request: &BatchRequest, batch: &mut Batch) {
        let Input::Values(values) = &mut batch.input else {
            return;
        };
        let order = order.epoch(request.epoch);
        let change = |(index, image): (usize, &mut [f32])| {
            let position = request.positions.start + index as u64;
            self.change(image, request.epoch, order.row(position));
        };
        let size = self.shape.iter().product();
        // A pool's only thread is left to the training, which would otherwise wait for this work.
        if rayon::current_num_threads() == 1 {
            values.chunks_exact_mut(size).enumerate().for_each(change);
        } else {
            let images = values.par_chunks_exact_mut(size).enumerate();
            images
                .with_min_len(TASK_VALUES_MIN.div_ceil(size))
                .for_each(change);
        }
    }

    fn change(&self, image: &mut [f32], epoch: u32, row: u64) {
        // From 0 to 1.
        let [area, down, across, flip] = [0, 1, 2, 3].map(|draw| {
            let bits = key(&[self.seed, PURPOSE, epoch.into(), row, draw]);
            (bits >> 11) as f64 / (1_u64 << 53) as f64
        });
        let side = (1.0 - area * (1.0 - self.settings.crop)).sqrt();
        let [_, height, width] = self.shape;
        let rows = sources(height, side, down);
        let mut columns = sources(width, side, across);
        if self.settings.flip && flip < 0.5 {
            columns.reverse();
        }
        let mix = |a: f32, b: f32, weight: f32| a + (b - a) * weight;
        for channel in image.chunks_exact_mut(height * width) {
            let original = channel.to_vec();
            for (out, (above, below, weight)) in channel.chunks_exact_mut(width).zip(&rows) {
                let [above, below] = [above, below].map(|row| &original[row * width..][..width]);
                for (out, (left, right, share)) in out.iter_mut().zip(&columns) {
                    let between = |line: &[f32]| mix(line[*left], line[*right], *share);
                    *out = mix(between(above), between(below), *weight);
                }
            }
        }
    }
}

/// For each of `size` pixels, the two between which it is interpolated, and the weight of the
/// second.
///
/// - `share`: of the side, which is enlarged to the whole.
/// - `place`: where this part is, from 0 (at the start) to 1 (at the end).
fn sources(size: usize, share: f64, place: f64) -> Vec<(usize, usize, f32)> {
    let start = place * (1.0 - share) * size as f64;
    let source = |pixel: usize| {
        let at = (start + (pixel as f64 + 0.5) * share - 0.5).clamp(0.0, (size - 1) as f64);
        (
            at as usize,
            (at as usize + 1).min(size - 1),
            at.fract() as f32,
        )
    };
    (0..size).map(source).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A line of 100 pixels with the values 0 to 99, as it is changed in each of 200 epochs.
    fn changed(flip: bool, crop: f64) -> Vec<Vec<f32>> {
        let augmenter = Augmenter::new(Augment { flip, crop }, &InputShape::Image([1, 1, 100]), 7);
        let in_epoch = |epoch| {
            let mut image: Vec<f32> = (0..100_u8).map(f32::from).collect();
            augmenter.unwrap().change(&mut image, epoch, 3);
            image
        };
        (0..200).map(in_epoch).collect()
    }

    #[test]
    fn the_number_of_threads_does_not_change_the_images() {
        let settings = Augment {
            flip: true,
            crop: 0.3,
        };
        let augmenter = Augmenter::new(settings, &InputShape::Image([3, 64, 48]), 7).unwrap();
        let order = Order::of_blocks(100, 1, 3);
        let size = 3 * 64 * 48;
        let request = BatchRequest {
            epoch: 2,
            shard: 0,
            positions: 40..59,
        };
        let original: Vec<f32> = (0..19 * size).map(|i| (i % 251) as f32).collect();
        let mut expected = original.clone();
        for (image, position) in expected.chunks_mut(size).zip(40..) {
            augmenter.change(image, 2, order.epoch(2).row(position));
        }
        for threads in [1, 2, 5] {
            let mut batch = Batch {
                input: Input::Values(original.clone()),
                ..Batch::default()
            };
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build();
            pool.unwrap()
                .install(|| augmenter.apply(&order, &request, &mut batch));
            assert!(batch.input == Input::Values(expected.clone()), "{threads}");
        }
    }

    #[test]
    fn half_of_the_images_are_mirrored_exactly() {
        let same: Vec<f32> = (0..100_u8).map(f32::from).collect();
        let mirrored: Vec<f32> = same.iter().rev().copied().collect();
        let images = changed(true, 1.0);
        let count = |wanted: &Vec<f32>| images.iter().filter(|image| *image == wanted).count();
        assert_eq!(count(&same) + count(&mirrored), 200);
        assert!((80..120).contains(&count(&mirrored)));
    }

    #[test]
    fn crops_have_all_sizes_down_to_the_given_area() {
        let images = changed(false, 0.25);
        assert_eq!(images, changed(false, 0.25));
        assert!(images.iter().all(|image| image.is_sorted()));
        let sides = images.iter().map(|image| image[99] - image[0]);
        let least = sides.clone().fold(99.0, f32::min);
        let most = sides.fold(0.0, f32::max);
        assert!(
            (49.0..53.0).contains(&least) && most > 97.0,
            "{least} {most}"
        );
        assert!(images.iter().any(|image| image[0] > 30.0));
    }
}
