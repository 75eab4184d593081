//! Adds the values of a worker's virtual shards, and then those of all workers. Only `bonfire-burn`
//! may use this module.

use std::convert::Infallible;
use std::ops::Range;

pub use bonfire_collective::{Part, ReduceError};
use bonfire_collective::{Sums, Tree, chunks};

use crate::{Batch, Error, Group, Result, Shard};

/// The factor of a shard's values in the mean of a batch.
pub fn weight(batch: &Batch, shard: &Shard) -> f32 {
    shard.rows.len() as f32 / batch.positions.len() as f32
}

/// The sums of this worker's shards so far.
pub struct ShardSums<P> {
    tree: Tree<P>,
    shard_count: u32,
}

impl<P: Part> ShardSums<P> {
    /// Begins without a shard.
    pub fn new(group: &Group) -> Result<ShardSums<P>> {
        let shard_count = group.trial.virtual_shards() as u32;
        let tree = Tree::new(shard_count).map_err(Error::new)?;
        Ok(ShardSums { tree, shard_count })
    }

    /// Adds the values of a shard.
    pub fn add(&mut self, shard: &Shard, part: P) -> Result<()> {
        self.tree.add(shard.index as u32, part).map_err(Error::new)
    }

    /// The sum of all shards, if there are no other workers.
    pub fn finish(self) -> Result<P> {
        let sum = self.tree.finish().map_err(Error::new)?;
        sum.ok_or_else(no_shards)
    }

    /// The sum of all workers, for `length` values on a GPU. Each chunk is sent while `read`
    /// downloads the next chunks.
    pub fn reduce_while_reading(
        self,
        group: &mut Group,
        length: usize,
        read: impl Fn(&P, Range<usize>) -> Vec<f32>,
    ) -> Result<Vec<f32>> {
        let nodes = self.tree.into_nodes();
        let total = group.exchange(|peers, tag| {
            if nodes.is_empty() {
                return peers.all_reduce_shards(tag, self.shard_count, length, Vec::new());
            }
            let own = nodes.iter().map(|(node, _)| (node.clone(), Vec::new()));
            let read_all = |chunk: Range<usize>| {
                let parts = nodes.iter().map(|(_, part)| read(part, chunk.clone()));
                Ok::<_, Infallible>(parts.collect())
            };
            let Ok(total) = peers.all_reduce_while_reading(
                tag,
                self.shard_count,
                length,
                own.collect(),
                read_all,
            );
            total
        })?;
        total.map(|sums| sums.values).ok_or_else(no_shards)
    }
}

impl ShardSums<WeightedSegments> {
    /// The sum of all workers, in the memory of this worker's first shard. `lengths`: of the
    /// segments.
    ///
    /// Each chunk is gathered, exchanged and written back while it is in the processor's cache. A
    /// copy of all values would need fresh memory, whose page faults take longer than the exchange.
    pub fn reduce_in_place(self, group: &mut Group, lengths: &[usize]) -> Result<Vec<Vec<f32>>> {
        if group.peers.is_none() {
            return Ok(self.finish()?.into_weighted());
        }

        let (nodes, mut parts): (Vec<_>, Vec<_>) = self.tree.into_nodes().into_iter().unzip();
        if parts.is_empty() {
            // A worker without a shard sends nothing, but needs memory for the result.
            parts.push(WeightedSegments {
                segments: lengths.iter().map(|length| vec![0.0; *length]).collect(),
                weight: 1.0,
            });
        }

        let is_complete = group.exchange(|peers, tag| {
            let mut buffer = Vec::new();
            for chunk in chunks(lengths.iter().sum()) {
                let own = nodes.iter().zip(&parts).map(|(node, part)| {
                    let sums = Sums {
                        values: part.gather(&chunk, std::mem::take(&mut buffer)),
                        scalars: Vec::new(),
                    };
                    (node.clone(), sums)
                });
                let own = own.collect();
                let Some(total) =
                    peers.all_reduce_shards(tag, self.shard_count, chunk.len(), own)?
                else {
                    return Ok(false);
                };
                parts[0].scatter(&chunk, &total.values);
                buffer = total.values;
            }
            Ok(true)
        })?;

        if !is_complete {
            return Err(no_shards());
        }

        Ok(parts.swap_remove(0).segments)
    }
}

fn no_shards() -> Error {
    Error::new("the batch has no shards")
}

/// A flat vector in several pieces of main memory, such as one for each tensor.
pub struct WeightedSegments {
    segments: Vec<Vec<f32>>,
    /// A factor that the values do not have yet. The first pass that reads the values applies the
    /// factor.
    weight: f32,
}

impl WeightedSegments {
    /// `segments`: the values of a shard, without the shard's [`weight`].
    pub fn new(segments: Vec<Vec<f32>>, batch: &Batch, shard: &Shard) -> WeightedSegments {
        WeightedSegments {
            segments,
            weight: weight(batch, shard),
        }
    }

    fn into_weighted(mut self) -> Vec<Vec<f32>> {
        if self.weight != 1.0 {
            for value in self.segments.iter_mut().flatten() {
                *value *= self.weight;
            }
        }
        self.segments
    }

    /// The weighted values of a chunk, in the memory of `buffer`.
    fn gather(&self, chunk: &Range<usize>, mut buffer: Vec<f32>) -> Vec<f32> {
        let weight = self.weight;
        buffer.clear();
        buffer.reserve_exact(chunk.len());
        let mut start = 0;
        for segment in &self.segments {
            let values = &segment[overlap(chunk, start, segment.len())];
            buffer.extend(values.iter().map(|value| value * weight));
            start += segment.len();
        }
        buffer
    }

    /// Overwrites the values of a chunk.
    fn scatter(&mut self, chunk: &Range<usize>, mut values: &[f32]) {
        let mut start = 0;
        for segment in &mut self.segments {
            let range = overlap(chunk, start, segment.len());
            let (own, rest) = values.split_at(range.len());
            segment[range].copy_from_slice(own);
            values = rest;
            start += segment.len();
        }
    }
}

/// The positions within a segment that belong to a chunk. `start`: the position of the segment in
/// the whole vector.
pub fn overlap(chunk: &Range<usize>, start: usize, length: usize) -> Range<usize> {
    let within = |position: usize| position.saturating_sub(start).min(length);
    within(chunk.start)..within(chunk.end)
}

impl Part for WeightedSegments {
    fn absorb(&mut self, right: WeightedSegments) -> std::result::Result<(), ReduceError> {
        if !self
            .segments
            .iter()
            .map(Vec::len)
            .eq(right.segments.iter().map(Vec::len))
        {
            return Err(ReduceError::Length {
                left: self.segments.iter().map(Vec::len).sum(),
                right: right.segments.iter().map(Vec::len).sum(),
            });
        }
        let left_weight = std::mem::replace(&mut self.weight, 1.0);
        let right_weight = right.weight;
        for (sums, values) in self.segments.iter_mut().zip(&right.segments) {
            for (sum, value) in sums.iter_mut().zip(values) {
                *sum = *sum * left_weight + value * right_weight;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_of_any_length_pass_over_each_value_once() {
        for chunk_length in 1..=7 {
            let mut part = WeightedSegments {
                segments: vec![vec![2.0], vec![], vec![4.0, 6.0, 8.0, 10.0], vec![12.0]],
                weight: 0.5,
            };
            let mut gathered = Vec::new();
            for start in (0..6).step_by(chunk_length) {
                let chunk = start..6.min(start + chunk_length);
                let values = part.gather(&chunk, vec![9.0]);
                part.scatter(&chunk, &values);
                gathered.extend(values);
            }
            assert_eq!(gathered, [1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
            assert_eq!(part.segments.concat(), gathered);
        }
    }
}
