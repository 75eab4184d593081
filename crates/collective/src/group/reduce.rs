//! Sums over all members of a group.

use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::mpsc;

use super::{Group, Phase, Sums, outgoing_to};
use crate::exchange::{GroupError, Header, Incoming, Outgoing};
use crate::sum_plan::sum_slice;

/// Below this size, member 0 computes the complete sum, because more messages would take longer.
const SINGLE_OWNER_BYTES: usize = 64 << 10;
/// Number of values that are summed at a time, so that they stay in the processor's cache.
const CHUNK: usize = 1 << 20;
/// Maximum number of chunks that were read from a GPU and wait for the exchange.
const CHUNKS_AHEAD: usize = 4;

impl Group {
    /// Sums over all members in the order of the fixed binary tree over `shards`, so that the
    /// result is bit-identical for any number of members. All members get it; `None` if no member
    /// has any sums.
    ///
    /// - `tag`: the same on all members, and different for each call.
    /// - `length`: number of values in a sum.
    /// - `own_sums`: the sums of this member, each of a complete subtree, as returned by
    ///   [`crate::Tree::into_nodes`].
    ///
    /// # Errors
    /// [`GroupError`]; the group cannot be used afterwards.
    pub fn all_reduce_shards(
        &mut self,
        tag: u64,
        shards: u32,
        length: usize,
        own_sums: Vec<(Range<u32>, Sums)>,
    ) -> Result<Option<Sums>, GroupError> {
        let mut header = Header::default();
        let mut values: Vec<Vec<f32>> = Vec::with_capacity(own_sums.len());
        for (node, sums) in own_sums {
            header.nodes.push(node);
            header.scalars.push(sums.scalars);
            values.push(sums.values);
        }
        // The memory of the first sum is used for the result.
        let mut total = if values.is_empty() {
            vec![0.0; length]
        } else {
            values.remove(0)
        };
        let scalars = self.reduce_into(tag, shards, &header, &mut total, &values)?;
        Ok(scalars.map(|scalars| Sums {
            values: total,
            scalars,
        }))
    }

    /// Like [`Group::all_reduce_shards`], with one sum per member. Replaces `values` by the result.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn all_reduce(&mut self, tag: u64, values: &mut [f32]) -> Result<(), GroupError> {
        let shard = self.rank as u32;
        let header = Header::single(shard..shard + 1, vec![]);
        let members = self.size() as u32;
        self.reduce_into(tag, members, &header, values, &[])?;
        Ok(())
    }

    /// Like [`Group::all_reduce_shards`], for sums whose values must first be copied from a GPU.
    /// They are read in chunks, and another thread exchanges each chunk while the next ones are
    /// read.
    ///
    /// - `own_sums`: the nodes and scalars of this member's sums; at least one.
    /// - `read`: returns a range of the values of each sum.
    ///
    /// # Errors
    /// The error of `read`. The inner error: as [`Group::all_reduce_shards`].
    pub fn all_reduce_while_reading<E>(
        &mut self,
        tag: u64,
        shards: u32,
        length: usize,
        own_sums: Vec<(Range<u32>, Vec<f64>)>,
        mut read: impl FnMut(Range<usize>) -> Result<Vec<Vec<f32>>, E>,
    ) -> Result<Result<Option<Sums>, GroupError>, E> {
        let (nodes, scalars) = own_sums.into_iter().unzip();
        let (sender, receiver) = mpsc::sync_channel::<Vec<Vec<f32>>>(CHUNKS_AHEAD);
        let exchange = move || {
            self.check_cancelled()?;
            let mut header = Header { nodes, scalars };
            let mut values = Vec::with_capacity(length);
            let mut scalars = None;
            for chunk in receiver {
                let start = values.len();
                values.extend(chunk.first().into_iter().flatten());
                let rest: Vec<&[f32]> = chunk.iter().skip(1).map(Vec::as_slice).collect();
                let total = &mut values[start..];
                scalars = scalars.or(self.reduce_chunk(tag, shards, &mut header, total, &rest)?);
            }
            Ok(scalars.map(|scalars| Sums { values, scalars }))
        };
        std::thread::scope(move |scope| {
            let exchange = scope.spawn(exchange);
            for range in chunks(length) {
                if sender.send(read(range)?).is_err() {
                    break; // the exchange has failed
                }
            }
            drop(sender);
            Ok(exchange.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }

    /// The range of values that each member sums for all.
    fn slices(&self, length: usize) -> Vec<Range<usize>> {
        let members = self.size();
        let is_small = length * size_of::<f32>() < SINGLE_OWNER_BYTES;
        let start = |member: usize| {
            if is_small {
                length * member.min(1)
            } else {
                length / members * member + (length % members).min(member)
            }
        };
        (0..members).map(|i| start(i)..start(i + 1)).collect()
    }

    /// Sums over all members, one chunk after the other. Returns the sums of the scalars; `None` if
    /// no member has any sums.
    ///
    /// - `total`: the values of this member's first sum. Overwritten with the result.
    /// - `rest`: this member's further sums.
    fn reduce_into(
        &mut self,
        tag: u64,
        shards: u32,
        header: &Header,
        total: &mut [f32],
        rest: &[Vec<f32>],
    ) -> Result<Option<Vec<f64>>, GroupError> {
        self.check_cancelled()?;
        if rest.iter().any(|values| values.len() != total.len()) {
            let left = total.len();
            let right = rest.first().map_or(0, Vec::len);
            return Err(crate::ReduceError::Length { left, right }.into());
        }
        let mut header = header.clone();
        let mut scalars = None;
        for range in chunks(total.len()) {
            let rest: Vec<&[f32]> = rest.iter().map(|v| &v[range.clone()]).collect();
            let chunk = &mut total[range];
            scalars = scalars.or(self.reduce_chunk(tag, shards, &mut header, chunk, &rest)?);
        }
        Ok(scalars)
    }

    /// [`Group::reduce_into`] for one chunk of the values. Takes the scalars out of `header`, since
    /// only the first chunk has them.
    fn reduce_chunk(
        &mut self,
        tag: u64,
        shards: u32,
        header: &mut Header,
        total: &mut [f32],
        rest: &[&[f32]],
    ) -> Result<Option<Vec<f64>>, GroupError> {
        let slices = self.slices(total.len());
        // Member 0 always takes part, because it sums the scalars if there are no values.
        let owns_slice = |member: usize| member == 0 || !slices[member].is_empty();
        let own_range = slices[self.rank].clone();

        // Sends each slice to the member that sums it.
        let encoded = header.encode(tag);
        let has_sums = !header.nodes.is_empty();
        let mut outgoing: Vec<Outgoing<'_>> = Vec::new();
        for to in self.others().filter(|member| owns_slice(*member)) {
            let slice = slices[to].clone();
            let mut parts: Vec<&[u8]> = Vec::new();
            if has_sums && !slice.is_empty() {
                parts.push(bytemuck::cast_slice(&total[slice.clone()]));
                parts.extend(rest.iter().map(|v| bytemuck::cast_slice(&v[slice.clone()])));
            }
            outgoing.push(outgoing_to(to, &encoded, parts));
        }
        let mut incoming: Vec<Incoming<'_>> = if owns_slice(self.rank) {
            self.others()
                .map(|from| {
                    let buffer = self.receive_buffers.pop().unwrap_or_default();
                    Incoming::sums(from, tag, own_range.len()).with_buffer(buffer)
                })
                .collect()
        } else {
            Vec::new()
        };
        self.report_phase(Phase::Begins, tag);
        if self.test_probe.is_some() {
            let first = outgoing.len().min(1);
            self.exchange(&mut outgoing[..first], &mut [])?;
            self.report_phase(Phase::HalfSent, tag);
        }
        self.exchange(&mut outgoing, &mut incoming)?;
        drop(outgoing);

        // Sums the slice of this member, and sends the result to all.
        let mut scalar_sums: Option<Vec<f64>> = None;
        let mut result = Header::default();
        if owns_slice(self.rank) {
            let received: Vec<(Header, Vec<f32>)> =
                incoming.into_iter().map(Incoming::finish).collect();
            scalar_sums = sum_slice(
                shards,
                header,
                &mut total[own_range.clone()],
                rest,
                own_range.start,
                &received,
            )?;
            if let Some(scalars) = scalar_sums.clone() {
                result = Header::single(0..shards, scalars);
            }
            self.receive_buffers = received.into_iter().map(|(_, values)| values).collect();
        }
        header.scalars.iter_mut().for_each(Vec::clear);
        self.report_phase(Phase::Added, tag);
        let encoded = result.encode(tag);
        let mut remaining: &mut [f32] = total;
        let mut own_slice: &[f32] = &[];
        let mut incoming: Vec<Incoming<'_>> = Vec::new();
        for (member, slice) in slices.iter().enumerate() {
            let (part, rest) = std::mem::take(&mut remaining).split_at_mut(slice.len());
            remaining = rest;
            if member == self.rank {
                own_slice = part;
            } else if owns_slice(member) {
                incoming.push(Incoming::single(member, tag, part));
            }
        }
        let has_values = scalar_sums.is_some() && !own_slice.is_empty();
        let mut outgoing = match (owns_slice(self.rank), has_values) {
            (true, true) => self.to_others(&encoded, &[bytemuck::cast_slice(own_slice)]),
            (true, false) => self.to_others(&encoded, &[]),
            (false, _) => Vec::new(),
        };
        self.exchange(&mut outgoing, &mut incoming)?;
        for message in incoming {
            let received = message.finish().0.scalars.pop();
            scalar_sums = scalar_sums.or(received);
        }
        self.report_phase(Phase::Done, tag);
        Ok(scalar_sums)
    }
}

/// The ranges of the values that are summed at a time; at least one. A member may also make a call
/// for each range, all with the same tag.
pub fn chunks(length: usize) -> impl Iterator<Item = Range<usize>> {
    let starts = (0..length.max(1)).step_by(CHUNK);
    starts.map(move |start| start..length.min(start + CHUNK))
}
