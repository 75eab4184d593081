//! Compresses values to one byte each, for slow networks. The values of a block are multiples of
//! the same power of two. So values that were rounded once do not change when they are rounded or
//! packed again.

use std::ops::Range;

use bonfire_collective::{Group, GroupError, Sums, Tree};

use crate::train::trainer::ShardGradient;

/// Number of values that share a power of two.
const BLOCK: usize = 1_024;
/// The slice of a member begins at a multiple of this, since four packed blocks fill whole 32-bit
/// words.
const SLICE_UNIT: usize = 4 * BLOCK;
/// The smallest exponent of a normal f32.
const EXPONENT_MIN: i32 = -126;
/// The largest exponent for which 127 times the power of two is finite.
const EXPONENT_MAX: i32 = 121;

/// The exponent of a block's power of two. The largest value is at most 127 times that power.
fn exponent(block: &[f32]) -> i32 {
    let largest = block.iter().fold(0f32, |most, value| most.max(value.abs()));
    let exponent = (largest.to_bits() >> 23) as i32 - 127 - 6;
    let exponent = exponent.max(EXPONENT_MIN);
    let exponent = exponent + i32::from(largest / power(exponent) > 127.0);
    exponent.min(EXPONENT_MAX)
}

fn power(exponent: i32) -> f32 {
    f32::from_bits(((exponent + 127) as u32) << 23)
}

/// Rounds finite values to values that [`pack`] can store.
pub(crate) fn round(values: &mut [f32]) {
    for block in values.chunks_mut(BLOCK) {
        let unit = power(exponent(block));
        block
            .iter_mut()
            .for_each(|value| *value = (*value / unit).round().clamp(-127.0, 127.0) * unit);
    }
}

/// The number of bytes for `length` packed values.
pub(crate) fn packed_length(length: usize) -> usize {
    length + length.div_ceil(BLOCK)
}

/// Packs values that [`round`] returned: for each block the exponent, then one byte per value.
pub(crate) fn pack(values: &[f32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(packed_length(values.len()));
    for block in values.chunks(BLOCK) {
        let exponent = exponent(block);
        let unit = power(exponent);
        bytes.push((exponent - EXPONENT_MIN) as u8);
        bytes.extend(block.iter().map(|value| (value / unit) as i8 as u8));
    }
    bytes
}

/// Reads what [`pack`] wrote.
pub(crate) fn unpack(bytes: &[u8]) -> Vec<f32> {
    let blocks = bytes.chunks(BLOCK + 1).filter_map(<[u8]>::split_first);
    let values = blocks.flat_map(|(exponent, block)| {
        // `pack` never writes a larger exponent.
        let unit = power((i32::from(*exponent) + EXPONENT_MIN).min(127));
        block.iter().map(move |byte| f32::from(*byte as i8) * unit)
    });
    values.collect()
}

impl ShardGradient {
    /// Like [`ShardGradient::into_sums`], with one byte per parameter. The gradient must come from
    /// local updates with `int8`.
    pub fn into_int8_sums(mut self) -> Sums {
        let mut bytes = pack(&self.sum);
        bytes.resize(bytes.len().next_multiple_of(size_of::<f32>()), 0);
        let words = bytes.as_chunks::<4>().0.iter();
        self.sum = words.map(|word| f32::from_ne_bytes(*word)).collect();
        self.into_sums()
    }

    /// The number of f32 values that hold the packed gradient of that many parameters.
    pub fn int8_length(parameters: usize) -> usize {
        packed_length(parameters).div_ceil(size_of::<f32>())
    }

    /// Reads the result of [`ShardGradient::into_int8_sums`] for a model with that many parameters.
    pub fn from_int8_sums(sums: Sums, parameters: usize) -> ShardGradient {
        let mut part = ShardGradient::from_sums(sums, ShardGradient::int8_length(parameters));
        let bytes: &[u8] = bytemuck::cast_slice(&part.sum);
        part.sum = unpack(&bytes[..packed_length(parameters).min(bytes.len())]);
        part
    }
}

/// Sums the changes of local updates over a group; `None` if nobody has any. Each member unpacks
/// and adds one slice of all changes, and sends the rounded result to the others. So it sends
/// about two bytes for each parameter, however many members there are.
///
/// - `parameters`, `length`: the number of trainable parameters, and of all values including batch
///   statistics.
/// - `changes`: this member's shards, each with the result of [`ShardGradient::into_int8_sums`].
///
/// # Errors
/// The connection to another member has failed.
pub fn all_reduce_int8(
    group: &mut Group,
    tag: u64,
    shards: u32,
    parameters: usize,
    length: usize,
    changes: Vec<(u32, Sums)>,
) -> Result<Option<ShardGradient>, GroupError> {
    let members = group.size();
    let rank = group.rank();
    let units = parameters.div_ceil(SLICE_UNIT);
    let start = |member: usize| parameters.min(units * member / members * SLICE_UNIT);

    // The statistics follow the parameters, so they belong to the last member.
    let statistics = |member| (length - parameters) * usize::from(member == members);
    let first = |member| ShardGradient::int8_length(start(member)) + statistics(member);
    let packed: Vec<Range<usize>> = (0..members).map(|i| first(i)..first(i + 1)).collect();
    let changes = changes
        .into_iter()
        .map(|(shard, sums)| (shard..shard + 1, sums));
    let mut tree = Tree::new(shards)?;
    for (node, sums) in group.scatter_sums(tag, &packed, changes.collect())? {
        let slice = ShardGradient::from_int8_sums(sums, start(rank + 1) - start(rank));
        tree.add_node(node, slice)?;
    }

    let Some(mut slice) = tree.finish()? else {
        return Ok(None);
    };

    round(&mut slice.sum);
    let mut sums = slice.into_int8_sums();
    let lengths: Vec<usize> = packed.iter().map(Range::len).collect();
    sums.values = group.all_gather_slices(tag, &sums.values, &lengths)?;
    Ok(Some(ShardGradient::from_int8_sums(sums, parameters)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounded_gradients_are_unpacked_exactly() {
        let mut part = ShardGradient {
            sum: (0..1_500).map(|i| (i as f32).cos()).collect(),
            statistics: vec![0.1, 0.2],
            weight: 3.0,
            samples: 3,
            ..ShardGradient::default()
        };
        round(&mut part.sum);
        let sums = part.clone().into_int8_sums();
        assert_eq!(sums.values.len(), ShardGradient::int8_length(1_500) + 2);
        let unpacked = ShardGradient::from_int8_sums(sums, 1_500);
        assert_eq!(unpacked.sum, part.sum);
        assert_eq!(unpacked.into_sums(), part.into_sums());
    }

    #[track_caller]
    fn check(values: &[f32]) {
        let mut rounded = values.to_vec();
        round(&mut rounded);
        for (block, rounded) in values.chunks(BLOCK).zip(rounded.chunks(BLOCK)) {
            let largest = block.iter().fold(0f32, |most, value| most.max(value.abs()));
            let is_close = |(a, b): (&f32, &f32)| (a - b).abs() <= (largest / 120.0).max(1e-37);
            assert!(
                block.iter().zip(rounded).all(is_close),
                "{block:?} {rounded:?}"
            );
        }
        let bytes = pack(&rounded);
        assert_eq!(bytes.len(), packed_length(values.len()));
        assert_eq!(unpack(&bytes), rounded);
        let mut again = rounded.clone();
        round(&mut again);
        assert_eq!(again, rounded);
    }

    #[test]
    fn rounding_changes_values_only_slightly_and_only_once() {
        check(&[]);
        check(&[0.0, -0.0]);
        check(&[1.0, -127.4, 127.6, 3.0]);
        check(&[63.5, 64.0, 127.5]);
        check(&[f32::MAX, f32::MIN, 1.0]);
        check(&[1e-38, 1e-45, -1e-39]);
        check(&[1e30, 1e-30]);
        let waves =
            (0..5_000).map(|i| (i as f32 * 0.37).sin() * (i as f32).exp2().clamp(1e-20, 1e20));
        check(&waves.collect::<Vec<f32>>());
    }
}
