//! Computes a training step over virtual shards: all of it, or the part of one worker.

use std::ops::Range;

use bonfire_collective::{Tree, subtrees};
use bonfire_spec::Batch;

use crate::error::TrainError;
use crate::kernels::can_fuse_shard;
use crate::train::trainer::{GradientTrainer, ShardGradient, StepReport};

/// Computes step `step`: the gradient of each shard, their sum along the fixed tree over
/// `virtual_shards`, and the update.
///
/// `shards` has batches with the number of their shard. Batches of the same shard must be
/// consecutive. The order of the shards does not change the bits of the result, and shards may be
/// missing or have no rows.
///
/// # Errors
/// A [`TrainError`] of the trainer, [`TrainError::Reduce`] if a shard appears twice or is out of
/// range, or [`TrainError::EmptyStep`] if there were no rows. The parameters are then unchanged.
pub fn train_step(
    trainer: &mut dyn GradientTrainer,
    step: u64,
    shards: impl Iterator<Item = (u32, Batch)>,
    virtual_shards: u32,
    report: bool,
) -> Result<StepReport, TrainError> {
    if virtual_shards == 1 {
        let mut tree = Tree::<ShardGradient>::new(1)?;
        let mut has_rows = false;
        accumulate_shards(trainer, step, shards, report, |trainer, shard, rows| {
            has_rows |= rows;
            // The tree only checks the number of the shard.
            let checked = tree.add_empty(shard);
            if checked.is_err() && has_rows {
                trainer.take_shard(&mut ShardGradient::default())?;
            }
            Ok(checked?)
        })?;
        if !has_rows {
            return Err(TrainError::EmptyStep { step });
        }
        return trainer.apply_shard(step, report);
    }
    let tree = build_tree(trainer, step, shards, virtual_shards, report)?;
    let reduced = tree.finish()?.ok_or(TrainError::EmptyStep { step })?;
    trainer.apply(step, &reduced, report)
}

/// Computes the gradients of some shards of a step. Returns their sums over complete subtrees, for
/// a sum with other workers.
///
/// # Errors
/// See [`train_step`]; there is no update.
pub fn add_shards(
    trainer: &mut dyn GradientTrainer,
    step: u64,
    shards: impl Iterator<Item = (u32, Batch)>,
    virtual_shards: u32,
    report: bool,
) -> Result<Vec<(Range<u32>, ShardGradient)>, TrainError> {
    Ok(build_tree(trainer, step, shards, virtual_shards, report)?.into_nodes())
}

fn build_tree(
    trainer: &mut dyn GradientTrainer,
    step: u64,
    shards: impl Iterator<Item = (u32, Batch)>,
    virtual_shards: u32,
    report: bool,
) -> Result<Tree<ShardGradient>, TrainError> {
    let mut tree = Tree::new(virtual_shards)?;
    if trainer.fused_pass().is_none() {
        add_separately(trainer, step, shards, report, &mut tree)?;
        return Ok(tree);
    }

    let mut shards = shards.peekable();
    while let Some((first, batch)) = shards.next() {
        let count_max = fused_shards(trainer, first, virtual_shards, batch.rows);
        let mut ahead = vec![(first, batch)];
        while ahead.len() < count_max
            && let Some(next) = shards.next_if(|(shard, batch)| {
                *shard == first + ahead.len() as u32 && can_fuse_shard(batch.rows)
            })
        {
            ahead.push(next);
        }

        // A further batch of the last shard needs a pass of its own.
        let last = first + (ahead.len() as u32 - 1);
        let count = ahead.len() - usize::from(shards.peek().is_some_and(|(next, _)| *next == last));
        let mut ahead = ahead.into_iter();
        for node in subtrees(
            0..virtual_shards,
            &(first..first.saturating_add(count as u32)),
        ) {
            let of_node = ahead.by_ref().take(node.len());
            match trainer.fused_pass() {
                Some(pass) if node.len() > 1 => {
                    let batches: Vec<Batch> = of_node.map(|(_, batch)| batch).collect();
                    let sum = pass.sum(step, node.start, &batches)?;
                    tree.add_node(node, sum)?;
                }
                _ => add_separately(trainer, step, of_node, report, &mut tree)?,
            }
        }

        let further = std::iter::from_fn(|| shards.next_if(|(next, _)| *next == last));
        add_separately(trainer, step, ahead.chain(further), report, &mut tree)?;
    }
    Ok(tree)
}

/// The most virtual shards from `first` on that one pass computes, if each has about `rows` rows.
pub fn fused_shards(
    trainer: &dyn GradientTrainer,
    first: u32,
    virtual_shards: u32,
    rows: usize,
) -> usize {
    match trainer.fused_pass() {
        Some(pass) if can_fuse_shard(rows) => {
            let fitting = u32::try_from(pass.rows_max() / rows).unwrap_or(u32::MAX);
            let nodes = subtrees(0..virtual_shards, &(first..first.saturating_add(fitting)));
            nodes.first().map_or(1, ExactSizeIterator::len)
        }
        _ => 1,
    }
}

/// Adds shards to the tree, with a pass for each batch.
fn add_separately(
    trainer: &mut dyn GradientTrainer,
    step: u64,
    shards: impl Iterator<Item = (u32, Batch)>,
    report: bool,
    tree: &mut Tree<ShardGradient>,
) -> Result<(), TrainError> {
    accumulate_shards(trainer, step, shards, report, |trainer, shard, has_rows| {
        if !has_rows {
            return Ok(tree.add_empty(shard)?);
        }
        if let Some(left) = tree.left_sibling(shard) {
            trainer.add_shard_to(left)?;
            return Ok(tree.add_empty(shard)?);
        }
        let mut part = ShardGradient::default();
        trainer.take_shard(&mut part)?;
        Ok(tree.add(shard, part)?)
    })
}

/// Computes the gradient of each shard and calls `add` with it, or with `None` if the shard has no
/// rows.
///
/// # Errors
/// See [`add_shards`]; also errors of `add`.
pub fn each_shard(
    trainer: &mut dyn GradientTrainer,
    step: u64,
    shards: impl Iterator<Item = (u32, Batch)>,
    report: bool,
    mut add: impl FnMut(u32, Option<ShardGradient>) -> Result<(), TrainError>,
) -> Result<(), TrainError> {
    accumulate_shards(trainer, step, shards, report, |trainer, shard, has_rows| {
        let mut part = ShardGradient::default();
        if has_rows {
            trainer.take_shard(&mut part)?;
        }
        add(shard, has_rows.then_some(part))
    })
}

/// Accumulates the batches. After the last one of each shard, calls `finish` with its number and
/// whether it had rows.
fn accumulate_shards(
    trainer: &mut dyn GradientTrainer,
    step: u64,
    shards: impl Iterator<Item = (u32, Batch)>,
    report: bool,
    mut finish: impl FnMut(&mut dyn GradientTrainer, u32, bool) -> Result<(), TrainError>,
) -> Result<(), TrainError> {
    let mut shards = shards.peekable();
    let mut has_rows = false;
    while let Some((shard, batch)) = shards.next() {
        if batch.rows > 0 {
            trainer.accumulate(step, shard, batch, report)?;
            has_rows = true;
        }
        if shards.peek().is_none_or(|(next, _)| *next != shard) {
            finish(trainer, shard, has_rows)?;
            has_rows = false;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::MetricName;
    use crate::metrics::model_info::ModelInfo;
    use crate::train::trainer::{Saved, Snapshot, Trainer};

    /// Records its calls. The gradient of a batch is its number of rows.
    #[derive(Default)]
    struct RecordingTrainer {
        calls: Vec<String>,
        rows: usize,
    }

    impl GradientTrainer for RecordingTrainer {
        fn checksum(&self) -> u64 {
            0
        }
        fn accumulate(
            &mut self,
            _step: u64,
            shard: u32,
            batch: Batch,
            _want_loss: bool,
        ) -> Result<(), TrainError> {
            self.calls.push(format!("shard {shard}"));
            self.rows = batch.rows;
            Ok(())
        }
        fn take_shard(&mut self, into: &mut ShardGradient) -> Result<(), TrainError> {
            into.sum = vec![self.rows as f32];
            Ok(())
        }
        fn apply(
            &mut self,
            step: u64,
            reduced: &ShardGradient,
            _report: bool,
        ) -> Result<StepReport, TrainError> {
            self.calls.push(format!("apply {step} {:?}", reduced.sum));
            Ok(StepReport::default())
        }
    }

    impl Trainer for RecordingTrainer {
        fn info(&self) -> &ModelInfo {
            unreachable!("a step does not call this")
        }
        fn predict(&mut self, _batch: &mut Batch) -> Result<Vec<f32>, TrainError> {
            Ok(Vec::new())
        }
        fn evaluate(
            &mut self,
            _next: &mut dyn FnMut(&mut Batch) -> bool,
        ) -> Result<Vec<(MetricName, f64)>, TrainError> {
            Ok(Vec::new())
        }
        fn snapshot(&mut self) -> Result<Snapshot, TrainError> {
            Err(TrainError::Backend("nothing to save".to_owned()))
        }
        fn load(&mut self, _saved: &Saved) -> Result<(), TrainError> {
            Ok(())
        }
    }

    /// Checks the calls of step 5, whose shards have these numbers of rows.
    #[track_caller]
    fn check(rows: &[usize], expected: &[&str]) {
        let mut trainer = RecordingTrainer::default();
        let batch = |rows: &usize| Batch {
            rows: *rows,
            ..Batch::default()
        };
        let shards = (0u32..).zip(rows.iter().map(batch));
        let done = train_step(&mut trainer, 5, shards, rows.len() as u32, false);
        assert_eq!(trainer.calls, expected, "{done:?}");
    }

    #[test]
    fn a_step_computes_all_shards_and_then_updates() {
        check(&[3], &["shard 0", "apply 5 [3.0]"]);
        check(&[3, 0, 4], &["shard 0", "shard 2", "apply 5 [7.0]"]);
        check(&[0, 0], &[]);
    }

    #[test]
    fn few_sums_are_sent_if_many_shards_are_empty() {
        let batch = |shard: u32| Batch {
            rows: usize::from(shard.is_multiple_of(3)),
            ..Batch::default()
        };
        let shards = (0..96).map(|shard| (shard, batch(shard)));
        let mut trainer = RecordingTrainer::default();
        let sums: Vec<_> = add_shards(&mut trainer, 5, shards, 128, false)
            .unwrap()
            .into_iter()
            .map(|(node, part)| (node, part.sum))
            .collect();
        assert_eq!(sums, [(0..64, vec![22.0]), (64..96, vec![10.0])]);
    }
}
