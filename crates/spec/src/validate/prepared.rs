//! Checks a spec against prepared data: input, output and number of steps.

use super::layers::{layer_problem, outputs_of};
use crate::dataset::{InputShape, OutputShape, PreparedManifest};
use crate::spec::{ClassWeights, ModelInput, ModelSpec, Problem, Spec};

/// What is needed to build a model, besides its spec.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelPlan {
    pub input: InputShape,
    pub output: OutputShape,
    pub train_rows: u64,
    pub valid_rows: u64,
    /// Steps in an epoch: `train_rows / data.batch`, rounded up.
    pub steps_per_epoch: u64,
    /// Samples in the last step of an epoch.
    pub last_batch: u32,
}

impl ModelPlan {
    /// Steps of a trial that is not stopped early.
    pub fn steps(&self, spec: &Spec) -> u64 {
        self.steps_per_epoch.saturating_mul(spec.budget())
    }
}

/// Checks a trial's spec against its prepared data.
///
/// # Errors
/// All problems with the paths of their fields.
pub fn validate_prepared(
    spec: &Spec,
    prepared: &PreparedManifest,
) -> Result<ModelPlan, Vec<Problem>> {
    let mut problems = Vec::new();
    let mut push = |path: &str, message: String| problems.push(Problem::at_path(path, message));
    let Some(data) = &spec.data else {
        let message = format!("{} does not use data", spec.model.kind());
        return Err(vec![Problem::at_path("model.kind", message)]);
    };
    for (path, rows) in [
        ("data.split.train", Some(prepared.train.rows)),
        (
            "data.split.valid",
            spec.has_validation().then_some(prepared.valid.rows),
        ),
        (
            "data.split.test",
            prepared.test.as_ref().map(|test| test.rows),
        ),
    ] {
        if rows == Some(0) {
            push(path, "the split is empty".into());
        }
    }
    if let Some(message) = input_problem(&spec.model, &prepared.input) {
        push("model.kind", message);
    }
    if let InputShape::Image([_, height, width]) = &prepared.input
        && let Some(kernel) = spec.model.kernel_if_larger_than(*height, *width)
    {
        push(
            "model.kernel",
            format!("{kernel} is larger than the image, {height} by {width}"),
        );
    }
    if let OutputShape::Classes { names, counts } = &prepared.output {
        if names.len() < 2 {
            push(
                "data.label",
                "has only one class in the training rows".into(),
            );
        }
        let empty = names.iter().zip(counts).find(|(_, count)| **count == 0);
        if let (ClassWeights::Balanced, Some((name, _))) = (&spec.loss.class_weights, empty) {
            let message =
                format!("balanced cannot weight class {name:?}, which has no training rows");
            push("loss.class_weights", message);
        }
    }
    problems.extend(layer_problem(
        &spec.model,
        &prepared.input,
        outputs_of(&prepared.output),
    ));
    problems.extend(batch_problem(spec, prepared.train.rows));
    if !problems.is_empty() {
        return Err(problems);
    }
    Ok(ModelPlan {
        input: prepared.input.clone(),
        output: prepared.output.clone(),
        train_rows: prepared.train.rows,
        valid_rows: prepared.valid.rows,
        steps_per_epoch: prepared.train.rows.div_ceil(data.batch.into()),
        last_batch: last_batch(prepared.train.rows, data.batch),
    })
}

/// The problem with the batches of a spec, for this number of training rows.
pub(super) fn batch_problem(spec: &Spec, rows: u64) -> Option<Problem> {
    let (batch, shards) = (spec.data.as_ref()?.batch, spec.virtual_shards());
    if batch < shards {
        let message = format!("{batch} is below train.virtual_shards {shards}");
        return Some(Problem::at_path("data.batch", message));
    }
    if !spec.model.uses_batch_norm() || rows == 0 || smallest_shard(rows, batch, shards) >= 2 {
        return None;
    }
    let hint = match nearest_valid_batch(rows, batch, shards) {
        Some(valid) => format!("use {valid}"),
        None => "use model.norm: layer".into(),
    };
    let shard = match shards {
        1 => "the last batch",
        _ => "a virtual shard of the last batch",
    };
    let message = format!(
        "with {rows} training rows and a batch size of {batch}, {shard} has one sample; batch normalisation needs 2, so {hint}"
    );
    Some(Problem::at_path("data.batch", message))
}

fn input_problem(model: &ModelSpec, input: &InputShape) -> Option<String> {
    let found = match (model.input(), input) {
        (_, InputShape::Features(_)) if model.is_head() => return None,
        (ModelInput::Any, _)
        | (ModelInput::Text, InputShape::Bytes { .. })
        | (ModelInput::Images | ModelInput::Numbers, InputShape::Image(_))
        | (ModelInput::Numbers, InputShape::Features(_)) => return None,
        (_, InputShape::Features(_)) => "a table's features",
        (_, InputShape::Image(_)) => "images",
        (_, InputShape::Bytes { .. }) => "text",
    };
    Some(format!("{} does not support {found}", model.kind()))
}

/// Samples in the last step of an epoch. `rows` and `batch` must not be 0.
fn last_batch(rows: u64, batch: u32) -> u32 {
    match rows % u64::from(batch) {
        0 => batch,
        rest => rest as u32, // below batch
    }
}

/// Samples in the smallest non-empty virtual shard of an epoch.
fn smallest_shard(rows: u64, batch: u32, shards: u32) -> u32 {
    let last = last_batch(rows, batch);
    let full = if rows >= batch.into() { batch } else { last };
    smallest_shard_of(full, shards).min(smallest_shard_of(last, shards))
}

/// Samples in the smallest non-empty virtual shard of a batch. Of b samples, shard s of V has those from floor(s * b / V) to
/// floor((s + 1) * b / V). If b is less than V, each non-empty shard has one sample, otherwise the smallest has floor(b / V).
fn smallest_shard_of(samples: u32, shards: u32) -> u32 {
    (samples / shards).max(1)
}

/// The nearest batch size for which all shards have at least 2 samples. The larger one if there are two.
fn nearest_valid_batch(rows: u64, batch: u32, shards: u32) -> Option<u32> {
    let largest = u32::try_from(rows).unwrap_or(u32::MAX);
    (1..=batch.max(1_024)).find_map(|distance| {
        let above = batch.checked_add(distance).filter(|size| *size <= largest);
        let below = batch.checked_sub(distance).filter(|size| *size > 0);
        let mut candidates = [above, below].into_iter().flatten();
        candidates.find(|size| *size >= shards && smallest_shard(rows, *size, shards) >= 2)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The same number, counted by the definition.
    fn counted(samples: u32, shards: u32) -> u32 {
        let edge = |s: u32| u64::from(s) * u64::from(samples) / u64::from(shards);
        (0..shards)
            .map(|s| edge(s + 1) - edge(s))
            .filter(|size| *size > 0)
            .min()
            .unwrap_or(0) as u32
    }

    #[test]
    fn the_smallest_shard_matches_the_definition() {
        for samples in 1..70 {
            for shards in 1..20 {
                assert_eq!(
                    smallest_shard_of(samples, shards),
                    counted(samples, shards),
                    "{samples} {shards}"
                );
            }
        }
    }

    #[test]
    fn the_nearest_valid_batch_is_found() {
        #[track_caller]
        fn check(rows: u64, batch: u32, shards: u32, smallest: u32, valid: Option<u32>) {
            assert_eq!(smallest_shard(rows, batch, shards), smallest);
            assert_eq!(nearest_valid_batch(rows, batch, shards), valid);
        }
        check(1_438, 64, 1, 30, Some(65)); // nothing to repair
        check(65, 64, 1, 1, Some(65));
        check(129, 64, 1, 1, Some(65)); // 65 + 64
        check(128, 64, 4, 16, Some(65));
        check(130, 64, 4, 1, Some(65)); // 65 + 65
        check(1, 64, 1, 1, None);
    }
}
