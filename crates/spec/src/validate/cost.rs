//! Estimates the cost of a sweep from its spec and columns: weights, operations and time.
//!
//! Operations are exact except for normalization and activations. The time is that of processor
//! cores, not of GPUs. It is computed from the measured speed of a core and a fixed overhead for
//! each step, epoch and attempt.

use bonfire_search::{Goal, Sampler, SamplerKind, Suggestion};

use super::columns::label_column;
use super::layers::expected_shape;
use super::{Preview, complete};
use crate::dataset::{Column, InputShape};
use crate::spec::{Layer, Millis, ModelSpec, Spec, Task};

/// Number of random configurations from which the average cost is computed.
const CONFIGURATIONS: u32 = 64;
/// Seconds of a step, without computations.
const STEP_SECONDS: f64 = 3e-4;
/// Seconds of an epoch for reports and evaluation, without computations.
const EPOCH_SECONDS: f64 = 2e-3;
/// Seconds between two trials on a slot, including loading and saving. Each rung ends an attempt.
const ATTEMPT_SECONDS: f64 = 6e-2;
/// Seconds of an epoch of the noop model, without `model.sleep`.
const NOOP_SECONDS: f64 = 1e-3;

/// Size of a dataset.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Size {
    pub rows: u64,
    /// Size of all source files. For a language model, this is the length of the text.
    pub bytes: u64,
}

/// The expected cost of a sweep.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cost {
    /// Number of weights in the smallest and the largest model.
    pub weights: (u64, u64),
    /// Number of training samples in all trials.
    pub samples: f64,
    /// Number of floating-point operations in all trials.
    pub operations: f64,
    /// Seconds of all trials on a single slot.
    pub slot_seconds: f64,
    /// Mean seconds of a trial that is not stopped early. More slots do not make it faster.
    pub trial_seconds: f64,
}

impl Cost {
    /// Seconds with this number of slots.
    pub fn seconds(&self, slots: u16) -> f64 {
        (self.slot_seconds / f64::from(slots.max(1))).max(self.trial_seconds)
    }
}

/// Multiplies the mean cost of an epoch by the number of planned epochs. `None` if epochs are not
/// planned (with only a time limit, or external trials), or the data is unknown.
///
/// - `speed`: floating-point operations that a slot computes in a second while it trains a model of
///   this kind.
pub fn cost(
    spec: &Spec,
    plan: &Preview,
    columns: &[Column],
    size: Option<Size>,
    speed: f64,
) -> Option<Cost> {
    if spec.allows_any_names() {
        return None;
    }

    let epochs = plan.epochs? as f64;
    let last = plan.rungs.last().map_or(spec.budget(), |rung| rung.target) as f64;
    let spec = complete(spec, columns, size.map_or(u64::MAX, |size| size.rows));
    let trials = random_trials(&spec);
    if trials.iter().any(|trial| trial.model.is_trees()) {
        return None; // their size and time depend on the splits that they find
    }
    if spec.model.tokenizer_name().is_some() {
        return None; // the number of tokens is not known yet
    }

    let trials: Vec<Epoch> = trials
        .iter()
        .filter_map(|trial| Epoch::of(trial, columns, size, speed))
        .collect();
    let mean =
        |value: fn(&Epoch) -> f64| trials.iter().map(value).sum::<f64>() / trials.len() as f64;
    let weights = |epoch: &Epoch| epoch.weights;
    let min = trials.iter().map(weights).min()?;
    let max = trials.iter().map(weights).max()?;
    let seconds = mean(|epoch| epoch.seconds);
    let attempts: f64 = plan.rungs.iter().map(|rung| f64::from(rung.trials)).sum();

    // A model without computations loads and saves nothing.
    let attempt = if max > 0 { ATTEMPT_SECONDS } else { 0.0 };
    Some(Cost {
        weights: (min, max),
        samples: (epochs * mean(|epoch| epoch.samples)).round(),
        operations: (epochs * mean(|epoch| epoch.operations)).round(),
        slot_seconds: epochs * seconds + attempts * attempt,
        trial_seconds: last * seconds + plan.rungs.len() as f64 * attempt,
    })
}

/// Random trials of a sweep.
pub(super) fn random_trials(spec: &Spec) -> Vec<Spec> {
    let Some(search) = &spec.search else {
        return vec![spec.clone()];
    };
    let sampler = Sampler::new(SamplerKind::Random, search.space.clone(), Goal::Minimize, 0);
    let suggested = sampler.map_or_else(|_| Vec::new(), |s| s.suggest_many(0, CONFIGURATIONS));
    let trial = |suggestion| match suggestion {
        Suggestion::Trial(assignment) => spec.with_parameters(&assignment).ok(),
        Suggestion::Exhausted { .. } => None,
    };
    suggested.into_iter().filter_map(trial).collect()
}

/// The cost of an epoch of a trial.
struct Epoch {
    weights: u64,
    samples: f64,
    operations: f64,
    seconds: f64,
}

impl Epoch {
    fn of(trial: &Spec, columns: &[Column], size: Option<Size>, speed: f64) -> Option<Epoch> {
        if let ModelSpec::Noop {
            sleep_ms: Millis(sleep),
            ..
        } = trial.model
        {
            return Some(Epoch {
                weights: 0,
                samples: 0.0,
                operations: 0.0,
                seconds: NOOP_SECONDS + sleep as f64 / 1e3,
            });
        }

        let data = trial.data.as_ref()?;
        let task = trial.task?;
        let size = size?;
        let all_samples = match (task, &data.text) {
            (Task::LanguageModel, Some(text)) => size.bytes / u64::from(text.context.max(1)),
            _ => size.rows,
        } as f64;
        let models = f64::from(data.split.models());
        let samples = models * all_samples * data.split.train;
        let label = label_column(data, columns);
        if task == Task::Classification && label.and_then(|label| label.distinct).is_none() {
            return None; // the number of classes, and so of outputs, is unknown
        }

        let (input, outputs) = expected_shape(data, task, columns);
        let layers = trial.model.layers(&input, outputs);
        if layers.is_empty() {
            return None; // a custom model
        }

        // Validation only needs the forward pass.
        let validated = models * all_samples * data.split.valid;
        let operations =
            training_operations(&trial.model, &input, outputs) * (samples + validated / 3.0);
        let steps = (samples / f64::from(data.batch.max(1))).ceil();

        Some(Epoch {
            weights: layers.iter().map(weights).sum::<f64>() as u64,
            samples,
            operations,
            seconds: EPOCH_SECONDS + steps * STEP_SECONDS + operations / speed,
        })
    }
}

pub(super) fn weights(layer: &Layer) -> f64 {
    if !layer.has_weights {
        return 0.0;
    }
    let biases = if layer.has_bias { layer.outputs } else { 0 };
    layer.count as f64 * (layer.inputs as f64 * layer.outputs as f64 + biases as f64)
}

/// Floating-point operations to train with one sample. The backward pass needs twice those of the
/// forward pass.
pub fn training_operations(model: &ModelSpec, input: &InputShape, outputs: u64) -> f64 {
    let layers = model.layers(input, outputs);
    let products = |layer: &Layer| {
        layer.inputs as f64 * layer.outputs as f64 * (layer.count * layer.positions) as f64
    };
    3.0 * 2.0 * layers.iter().map(products).sum::<f64>()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::spec::{self, ColumnKind};
    use crate::validate::preview;

    fn column(name: &str, kind: ColumnKind, distinct: u64, width: u32) -> Column {
        Column {
            name: name.into(),
            kind,
            width,
            nulls: 0,
            first_null: None,
            first_infinite: None,
            dates: false,
            min: None,
            max: None,
            mean: None,
            std: None,
            distinct: Some(distinct),
            top: vec![],
            distribution: vec![],
            bytes: None,
        }
    }

    #[track_caller]
    fn cost_of(text: &str, size: Option<Size>) -> Option<Cost> {
        let columns = [
            column("x", ColumnKind::Numeric, 900, 1),
            column("town", ColumnKind::Categorical, 3, 1),
            column("y", ColumnKind::Categorical, 10, 1),
            column("photo", ColumnKind::Image, 0, 64),
            column("text", ColumnKind::Text, 900, 1),
        ];
        let text = format!("kind: sweep\nversion: 1\nname: t\n{text}");
        let spec = spec::check(text.as_bytes(), &[]).unwrap();
        cost(&spec, &preview(&spec), &columns, size, 1e10)
    }

    const SIZE: Option<Size> = Some(Size {
        rows: 1_000,
        bytes: 64_000,
    });

    #[track_caller]
    fn check(text: &str, weights: u64, samples: f64, operations: f64) {
        let found = cost_of(text, SIZE).unwrap();
        assert_eq!(found.weights, (weights, weights), "{text}");
        assert_eq!(
            (found.samples, found.operations),
            (samples, operations),
            "{text}"
        );
    }

    #[test]
    fn weights_and_operations_match_the_layers() {
        let table = "task: classification\ntrain: { epochs: 2 }\ndata: { dataset: d, label: y, features: [x, town] }";
        // 4 inputs, 10 classes; 800 rows of train and 200 of valid, twice.
        let operations = |products: f64| 2.0 * 2.0 * products * (3.0 * 800.0 + 200.0);
        check(
            &format!("{table}\nmodel: {{ kind: linear }}"),
            50,
            1_600.0,
            operations(40.0),
        );
        check(
            &format!("{table}\nmodel: {{ kind: mlp, hidden: [8] }}"),
            4 * 8 + 8 + 8 * 10 + 10,
            1_600.0,
            operations(112.0),
        );
        let cnn = "task: classification\ntrain: { epochs: 2 }\ndata: { dataset: d, label: y }\nmodel: { kind: cnn, channels: [4], kernel: 3, hidden: 5 }";
        check(
            cnn,
            (9 * 4 + 4) + (4 * 16 * 5 + 5) + (5 * 10 + 10),
            1_600.0,
            operations(64.0 * 36.0 + 320.0 + 50.0),
        );
        let transformer = "task: language_model\ntrain: { epochs: 2 }\ndata: { dataset: d, text: { column: text, context: 64 } }\nmodel: { kind: transformer, layers: 1, heads: 2, width: 8 }";
        check(
            transformer,
            12 * 64 + (257 + 64) * 8 + 8 * 257,
            1_600.0,
            operations(64.0 * (768.0 + 2.0 * 64.0 * 8.0) + 64.0 * 8.0 * 257.0),
        );
    }

    #[test]
    fn the_cost_of_a_search_is_the_mean_over_its_trials() {
        let text = "task: classification\ndata: { dataset: d, label: y, features: [x, town] }\nmodel: { kind: mlp }\ntrain: { epochs: 9 }\nsearch: { limit: { trials: 9 }, scheduler: { kind: asha }, parameters: { \"model.hidden[0]\": { values: [8, 64] } } }";
        let found = cost_of(text, SIZE).unwrap();
        assert!(found.weights.0 < found.weights.1);
        // Two trials with one epoch each, of which none is promoted.
        assert_eq!(found.samples, 2.0 * 800.0);
        assert!(found.trial_seconds > found.slot_seconds);
        assert!(found.slot_seconds > 2.0 * ATTEMPT_SECONDS);
        assert_eq!(found.seconds(1_000), found.trial_seconds);
        let slow = "model: { kind: noop, sleep: 2s }\ntrain: { epochs: 3 }";
        let found = cost_of(slow, None).unwrap();
        assert!((found.seconds(4) - 6.003).abs() < 1e-9);
        assert_eq!(cost_of(text, None), None);
    }
}
