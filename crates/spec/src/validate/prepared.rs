//! Checks a spec against prepared data: input, output and number of steps.

use super::layers::{layer_problem, outputs_of};
use super::positive::{self, positive_problem};
use crate::dataset::{InputShape, OutputShape, PreparedManifest};
use crate::spec::{ClassWeights, ModelInput, ModelSpec, Problem, Spec};

/// What is needed to build a model, besides its spec.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelPlan {
    pub input: InputShape,
    pub output: OutputShape,
    pub train_rows: u64,
    pub valid_rows: u64,
    /// Steps in an epoch; see [`batches_per_epoch`].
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
        if let Some(message) = positive_problem(spec, names) {
            push(positive::PATH, message);
        }
        let empty = names.iter().zip(counts).find(|(_, count)| **count == 0);
        // A warm start keeps the classes of its source, even if the new rows lack some.
        if let (ClassWeights::Balanced, Some((name, _))) = (&spec.loss.class_weights, empty)
            && !spec.is_warm_start()
        {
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

    let steps_per_epoch = batches_per_epoch(spec, prepared.train.rows);
    let full_batches = (steps_per_epoch - 1) * u64::from(data.batch);
    Ok(ModelPlan {
        input: prepared.input.clone(),
        output: prepared.output.clone(),
        train_rows: prepared.train.rows,
        valid_rows: prepared.valid.rows,
        steps_per_epoch,
        last_batch: (prepared.train.rows - full_batches) as u32, // below twice the batch size
    })
}

/// Number of batches in an epoch. The last one has the remaining rows. If these are too few for
/// batch normalisation, they are added to the batch before.
pub fn batches_per_epoch(spec: &Spec, rows: u64) -> u64 {
    let batch = spec.data.as_ref().map_or(1, |data| data.batch.max(1));
    let full = rows / u64::from(batch);
    let rest = rows % u64::from(batch);
    let is_added = rest < spec.last_batch_min() && full > 0;
    full + u64::from(rest > 0 && !is_added)
}

/// The problem with the batches of a spec, for this number of training rows.
pub(super) fn batch_problem(spec: &Spec, rows: u64) -> Option<Problem> {
    let batch = spec.data.as_ref()?.batch;
    let shards = spec.virtual_shards();
    if batch < shards {
        let message = format!("{batch} is below train.virtual_shards {shards}");
        return Some(Problem::at_path("data.batch", message));
    }
    let needed = 2 * u64::from(shards);
    if !spec.model.uses_batch_norm() || rows == 0 || rows >= needed {
        return None;
    }
    let message = format!(
        "batch normalisation needs 2 rows in each virtual shard, so {needed} training rows, but there are {rows}; use layer"
    );
    Some(Problem::at_path("model.norm", message))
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
