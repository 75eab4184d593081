//! The additions of a sum along the tree as a list of instructions, which can be applied to one
//! block of values after the other.

use std::ops::{AddAssign, Range};

use crate::exchange::{GroupError, Header};
use crate::tree::{Part, ReduceError, Tree};

/// Number of values in a block. Several blocks fit into the processor's first-level cache.
const BLOCK: usize = 1_024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Instruction {
    /// Push the part with this number onto the stack.
    Push(usize),
    /// Replace the two topmost parts by their sum.
    Add,
}

/// The additions in postfix order, for a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SumPlan {
    instructions: Vec<Instruction>,
}

impl Part for SumPlan {
    fn absorb(&mut self, right: SumPlan) -> Result<(), ReduceError> {
        self.instructions.extend(right.instructions);
        self.instructions.push(Instruction::Add);
        Ok(())
    }
}

impl SumPlan {
    /// Plans the sum of parts, each of which covers a complete subtree of the tree over `shards`.
    /// `None` without parts.
    ///
    /// # Errors
    /// [`ReduceError`]: a part does not cover a subtree, or parts overlap.
    pub fn new(shards: u32, parts: &[Range<u32>]) -> Result<Option<SumPlan>, ReduceError> {
        let mut tree = Tree::new(shards)?;
        for (number, node) in parts.iter().enumerate() {
            let instructions = vec![Instruction::Push(number)];
            tree.add_node(node.clone(), SumPlan { instructions })?;
        }
        tree.finish()
    }

    /// Writes the sum of all parts to `total`.
    ///
    /// `part(number, range, total, out)` appends the values of a part in `range` to `out`. A part
    /// may be stored in `total` itself, because a block is overwritten only after all its parts
    /// were read.
    pub fn run<N: Copy + Default + AddAssign>(
        &self,
        total: &mut [N],
        mut part: impl FnMut(usize, Range<usize>, &[N], &mut Vec<N>),
    ) {
        let mut stack: Vec<Vec<N>> = Vec::new();
        let mut start = 0;
        while start < total.len() {
            let range = start..total.len().min(start + BLOCK);
            let mut depth = 0;
            for instruction in &self.instructions {
                match instruction {
                    Instruction::Push(number) => {
                        if stack.len() == depth {
                            stack.push(Vec::with_capacity(BLOCK));
                        }
                        stack[depth].clear();
                        part(*number, range.clone(), total, &mut stack[depth]);
                        depth += 1;
                    }
                    Instruction::Add => {
                        depth -= 1;
                        let (left, right) = stack.split_at_mut(depth);
                        if let (Some(left), Some(right)) = (left.last_mut(), right.first()) {
                            left.iter_mut().zip(right).for_each(|(a, b)| *a += *b);
                        }
                    }
                }
            }
            if let Some(sum) = stack.first() {
                total[range.clone()].copy_from_slice(sum);
            }
            start = range.end;
        }
    }
}

/// Sums one slice over all members. Returns the sums of the scalars; `None` if no member has any
/// sum.
///
/// - `own`: the header of this member's sums.
/// - `total`: the slice of this member's first sum. Overwritten with the result.
/// - `rest`: its further sums in full length; the slice begins at `start`.
/// - `received`: the headers and slices of the other members.
pub(crate) fn sum_slice(
    shards: u32,
    own: &Header,
    total: &mut [f32],
    rest: &[&[f32]],
    start: usize,
    received: &[(Header, Vec<f32>)],
) -> Result<Option<Vec<f64>>, GroupError> {
    let length = total.len();
    let mut nodes = own.nodes.clone();
    let mut scalars: Vec<&[f64]> = own.scalars.iter().map(Vec::as_slice).collect();
    let mut parts: Vec<&[f32]> = rest.iter().map(|v| &v[start..start + length]).collect();
    for (header, values) in received {
        nodes.extend(header.nodes.iter().cloned());
        scalars.extend(header.scalars.iter().map(Vec::as_slice));
        let sums = 0..header.nodes.len();
        parts.extend(sums.map(|i| &values[i * length..(i + 1) * length]));
    }

    let scalar_count = scalars.first().map_or(0, |scalars| scalars.len());
    if let Some(other) = scalars.iter().find(|other| other.len() != scalar_count) {
        let left = scalar_count;
        let right = other.len();
        return Err(crate::ReduceError::Length { left, right }.into());
    }

    let Some(plan) = SumPlan::new(shards, &nodes)? else {
        return Ok(None);
    };

    let parts_in_total = usize::from(!own.nodes.is_empty());
    plan.run(total, |number, range, total, out| {
        let part = if number < parts_in_total {
            total
        } else {
            parts[number - parts_in_total]
        };
        out.extend_from_slice(&part[range]);
    });

    let mut scalar_sums = vec![0.0; scalar_count];
    plan.run(&mut scalar_sums, |number, range, _, out| {
        out.extend_from_slice(&scalars[number][range]);
    });
    Ok(Some(scalar_sums))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::tree::reduce_tree;

    #[test]
    fn a_plan_gives_the_same_sum_as_the_tree() {
        let parts: Vec<Vec<f32>> = (0..7)
            .map(|shard| (0..3_000).map(|i| ((i * 7 + shard) as f32).sin()).collect())
            .collect();
        let expected = reduce_tree((0..7).zip(parts.clone()).collect(), 7).unwrap();
        let nodes: Vec<Range<u32>> = (0..7).map(|shard| shard..shard + 1).collect();
        let plan = SumPlan::new(7, &nodes).unwrap().unwrap();
        let mut total = parts[0].clone();
        plan.run(&mut total, |number, range, total, out| {
            let part = if number == 0 { total } else { &parts[number] };
            out.extend_from_slice(&part[range]);
        });
        assert_eq!(total, expected);
        assert_eq!(SumPlan::new(7, &[]).unwrap(), None);
        assert!(SumPlan::new(7, &[0..2, 2..3]).is_err());
    }
}
