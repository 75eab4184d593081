//! Values that training can change while a snapshot still reads the old ones.
//!
//! If a snapshot shares the values when they change, the new ones are written to a second buffer,
//! which is used from then on. The values take at most twice their memory, as long as one snapshot
//! is read before the next is taken.

use std::mem;
use std::sync::Arc;

use crate::numbers::flat::CHUNK;

/// The values of a block at the time of a snapshot. They never change.
pub(crate) type SharedValues = Arc<Vec<f32>>;

/// Values that change together, in one of two buffers.
#[derive(Debug)]
pub(crate) struct Block {
    current: SharedValues,
    /// The buffer for new values if a snapshot shares `current`. Only an older snapshot can share
    /// this one.
    other: SharedValues,
}

impl Block {
    pub fn new(values: Vec<f32>) -> Block {
        Block {
            current: Arc::new(values),
            other: SharedValues::default(),
        }
    }

    /// Returns the current values without copying them. They stay the same when the block changes.
    pub fn share(&self) -> SharedValues {
        Arc::clone(&self.current)
    }

    /// Whether a snapshot shares the current values.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.current) > 1
    }

    /// The values, to be changed in place. If a snapshot shares them, they are copied first.
    pub fn in_place(&mut self) -> &mut [f32] {
        let values: &mut Vec<f32> = Arc::make_mut(&mut self.current);
        values
    }

    /// Switches to the other buffer. Returns the old values, and the buffer to which the caller
    /// must write all new ones.
    pub fn out_of_place(&mut self) -> (&[f32], &mut [f32]) {
        mem::swap(&mut self.current, &mut self.other);
        let fits = |buffer: &mut Vec<f32>| buffer.len() == self.other.len();
        if !Arc::get_mut(&mut self.current).is_some_and(fits) {
            self.current = Arc::new(vec![0.0; self.other.len()]);
        }
        // Nobody shares this buffer, so nothing is copied.
        let new: &mut Vec<f32> = Arc::make_mut(&mut self.current);
        (&self.other, new)
    }

    /// The values, to be changed: in place if no snapshot shares them, otherwise from one buffer to
    /// the other.
    pub fn values_mut(&mut self) -> ValuesMut<'_> {
        if self.is_shared() {
            let (from, to) = self.out_of_place();
            ValuesMut::OutOfPlace { from, to }
        } else {
            ValuesMut::InPlace(self.in_place())
        }
    }
}

/// Values that are about to change.
#[derive(Debug)]
pub(crate) enum ValuesMut<'a> {
    InPlace(&'a mut [f32]),
    /// The old values are in `from`. All new ones must be written to `to`.
    OutOfPlace {
        from: &'a [f32],
        to: &'a mut [f32],
    },
}

impl<'a> ValuesMut<'a> {
    pub fn len(&self) -> usize {
        match self {
            ValuesMut::InPlace(values) => values.len(),
            ValuesMut::OutOfPlace { from, .. } => from.len(),
        }
    }

    /// Splits the values into chunks of [`CHUNK`]; the last one may be shorter.
    pub fn chunks(self) -> Vec<ValuesMut<'a>> {
        match self {
            ValuesMut::InPlace(values) => {
                values.chunks_mut(CHUNK).map(ValuesMut::InPlace).collect()
            }
            ValuesMut::OutOfPlace { from, to } => {
                let chunks = from.chunks(CHUNK).zip(to.chunks_mut(CHUNK));
                chunks
                    .map(|(from, to)| ValuesMut::OutOfPlace { from, to })
                    .collect()
            }
        }
    }

    /// Replaces the values.
    pub fn replace(self, new: &[f32]) {
        let (ValuesMut::InPlace(values) | ValuesMut::OutOfPlace { to: values, .. }) = self;
        values.copy_from_slice(new);
    }
}

#[cfg(test)]
impl ValuesMut<'_> {
    pub fn add_one_to_each(self) {
        match self {
            ValuesMut::InPlace(values) => values.iter_mut().for_each(|value| *value += 1.0),
            ValuesMut::OutOfPlace { from, to } => {
                let pairs = to.iter_mut().zip(from);
                pairs.for_each(|(to, from)| *to = from + 1.0);
            }
        }
    }
}

/// Splits a parameter's values into blocks of [`CHUNK`].
pub(crate) fn blocks(values: &[f32]) -> Vec<Block> {
    let chunks = values.chunks(CHUNK);
    chunks.map(|chunk| Block::new(chunk.to_vec())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_values_stay_the_same_and_buffers_are_reused() {
        let mut block = Block::new(vec![1.0, 2.0]);
        let address = block.current.as_ptr();
        block.values_mut().add_one_to_each();
        assert_eq!(block.current.as_ptr(), address, "nobody shared it");
        let first = block.share();
        block.values_mut().add_one_to_each();
        assert_eq!(
            (&**first, &**block.share()),
            (&[2.0, 3.0][..], &[3.0, 4.0][..])
        );
        // A second snapshot while the first still exists.
        let second = block.share();
        block.values_mut().add_one_to_each();
        assert_eq!((&**first, &**second), (&[2.0, 3.0][..], &[3.0, 4.0][..]));
        assert_eq!(**block.share(), [4.0, 5.0]);
        drop(first);
        drop(second);
        for _ in 0..4 {
            let shared = block.share();
            let other = block.other.as_ptr();
            block.values_mut().add_one_to_each();
            assert_eq!(block.current.as_ptr(), other, "the two buffers alternate");
            assert_ne!(shared.as_ptr(), other);
        }
        assert_eq!(**block.share(), [8.0, 9.0]);
    }

    #[test]
    fn chunks_contain_all_values() {
        for length in [0, 1, CHUNK, CHUNK + 1, 3 * CHUNK] {
            let values: Vec<f32> = (0..length).map(|i| i as f32).collect();
            let mut block = Block::new(values.clone());
            let shared = block.share();
            let total = |chunks: &[ValuesMut<'_>]| chunks.iter().map(ValuesMut::len).sum::<usize>();
            let chunks = block.values_mut().chunks();
            assert_eq!(total(&chunks), length);
            for chunk in chunks {
                match chunk {
                    ValuesMut::OutOfPlace { from, to } => to.copy_from_slice(from),
                    ValuesMut::InPlace(_) => panic!("the values are shared"),
                }
            }
            drop(shared);
            assert_eq!(**block.share(), values);
            let chunks = block.values_mut().chunks();
            assert_eq!(total(&chunks), length);
            let is_in_place = |chunk: &ValuesMut<'_>| matches!(chunk, ValuesMut::InPlace(_));
            assert!(chunks.iter().all(is_in_place));
        }
    }
}
