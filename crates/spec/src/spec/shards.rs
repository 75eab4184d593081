//! The virtual shards of a batch: how many `auto` means, and how many rows a pass over the model
//! takes.

use bonfire_search::Value;

use super::probe::candidates;
use super::{Period, Problem, Spec};
use crate::dataset::InputShape;

pub(super) const PATH: &str = "train.virtual_shards";
/// With batch normalisation, `auto` leaves this many rows in a shard, unless there are too many
/// workers for that.
const NORMALISED_ROWS: u32 = 32;
/// Statistics of fewer rows get a warning.
const NORMALISED_ROWS_MIN: u32 = 16;
/// A pass without gradients may have more rows than one in training, as long as all its layers
/// output at most this many values.
const SMALL_PASS_VALUES: u64 = 1 << 20;
/// From this number of parameters on, training saves memory at some cost in time.
pub const LARGE_MODEL_PARAMETERS: u64 = 1 << 22;
/// On a CPU, moving a weight through a pass takes about as long as so many of its multiply-adds.
const WEIGHT_PRODUCTS: f64 = 20.0;
/// The same for calling a layer and recording the call for autodiff, which limits a tiny model.
const CALL_PRODUCTS: f64 = 3e5;
/// The multiply-adds that a GPU could do while a layer is launched, assuming 20 µs and 10 TFLOP/s.
const LAUNCH_PRODUCTS: f64 = 1e8;

impl Spec {
    /// Number of virtual shards in a batch. Stored sweeps depend on this meaning of `auto`; new
    /// ones may get a number instead.
    pub fn virtual_shards(&self) -> u32 {
        match (self.train.virtual_shards, self.resources.workers) {
            (0, 1) => 1,
            (0, workers) if self.program.is_some() => workers.into(),
            (0, _) if self.data.is_none() => 1,
            (0, workers) if self.train.strategy.is_some() => workers.into(),
            (0, workers) => u32::from(workers).next_power_of_two().max(8),
            (shards, _) => shards,
        }
    }

    /// Whether a model that is no program of a user reserves several slots.
    pub fn has_slots_for_model(&self) -> bool {
        self.program.is_none() && self.resources.slots > 1
    }

    /// Number of rows in a training pass: the largest virtual shard of a full batch.
    pub fn rows_per_pass(&self) -> u64 {
        let batch = self.data.as_ref().map_or(1, |data| data.batch.max(1));
        batch.div_ceil(self.virtual_shards()).into()
    }

    /// Minimum number of rows in the last batch of an epoch. Batch normalisation needs two in each
    /// virtual shard, and more for good statistics.
    pub(crate) fn last_batch_min(&self) -> u64 {
        let shards = u64::from(self.virtual_shards());
        if !self.model.uses_batch_norm() {
            1
        } else if self.train.avoids_small_shards && shards > 1 {
            shards * u64::from(NORMALISED_ROWS_MIN)
        } else {
            2 * shards
        }
    }

    /// Maximum number of rows that evaluations and predictions compute at a time.
    pub fn rows_per_prediction(&self, input: &InputShape, outputs: u64) -> u64 {
        if self.model.is_trees() || self.model.is_head() {
            return u64::MAX; // a row needs about as much memory as its input
        }
        let values = self.values_per_row(input, outputs);
        let small = SMALL_PASS_VALUES.checked_div(values).unwrap_or(0);
        small.max(self.rows_per_pass())
    }

    /// Number of values that all layers output for one row; 0 if the layers are not known.
    pub(crate) fn values_per_row(&self, input: &InputShape, outputs: u64) -> u64 {
        let layers = self.model.layers(input, outputs).into_iter();
        let values = layers.map(|layer| {
            // Attention has a score for each pair of positions.
            let width = if layer.has_weights {
                layer.outputs
            } else {
                layer.inputs
            };
            width.saturating_mul(layer.count.saturating_mul(layer.positions))
        });
        values.fold(0, u64::saturating_add)
    }

    /// An estimate of the rows whose arithmetic takes as long as the fixed cost of a pass. On a
    /// CPU, that cost is to read the weights and write their gradient. On a GPU, it is to launch
    /// the kernels. `None` if the layers are not known.
    pub fn overhead_rows(&self, input: &InputShape, outputs: u64) -> Option<f64> {
        let mut overhead = 0.0;
        let mut per_row = 0.0;
        for layer in self.model.layers(input, outputs) {
            let values = layer.count as f64 * layer.inputs as f64 * layer.outputs as f64;
            per_row += values * layer.positions as f64;
            if self.resources.gpu > 0.0 {
                overhead += layer.count as f64 * LAUNCH_PRODUCTS;
            } else if layer.has_weights {
                overhead += values * WEIGHT_PRODUCTS + layer.count as f64 * CALL_PRODUCTS;
            }
        }
        (per_row > 0.0).then(|| overhead / per_row)
    }

    /// Whether training on the CPU waits until a checkpoint is written. Otherwise it needs a second
    /// copy of the weights and of the optimiser's state, which is only worth it for small models
    /// and frequent checkpoints.
    pub fn waits_for_checkpoints(&self, parameters: u64) -> bool {
        parameters >= LARGE_MODEL_PARAMETERS
            && self.resources.gpu == 0.0
            && !matches!(self.checkpoint.every, Period::Steps(_))
    }

    /// Gives this spec the defaults with which `stored` was started, where they have changed since.
    pub(super) fn keep_old_defaults(&mut self, stored: &Spec, is_set: impl Fn(&str) -> bool) {
        if stored.train.virtual_shards == 0 && !is_set(PATH) {
            self.train.virtual_shards = 0;
        }
        self.take_input_versions(stored, &is_set);
        if let (Some(old), Some(new)) = (&stored.data, &mut self.data) {
            new.split.keep_completions(&old.split, &is_set);
            if stored.is_warm_start() && !is_set("data.positive") {
                new.positive.clone_from(&old.positive);
            }
        }
        // The layout also says which rows the source has seen.
        if let (Some(old), Some(new)) = (&stored.continuation.source, &mut self.continuation.source)
            && old.weights == new.weights
        {
            new.layout = old.layout;
        }
        if let (Some(old), Some(new)) = (&stored.search, &mut self.search) {
            new.has_cohorts = old.has_cohorts;
        }
        if self.checkpoint.keep_every == stored.checkpoint.keep_every {
            self.checkpoint.counts_regular_saves = stored.checkpoint.counts_regular_saves;
        }
        self.train.small_categories = stored.train.small_categories;
        self.resources.gpu_in_percent = stored.resources.gpu_in_percent;
        self.train.avoids_small_shards = stored.train.avoids_small_shards;
        if let (Some(old), Some(new)) = (stored.train.strategy, &mut self.train.strategy) {
            new.rounds_sum = old.rounds_sum;
            if old.outer_momentum == 0.9 && !is_set("train.strategy.outer_momentum") {
                new.outer_momentum = old.outer_momentum;
            }
        }
    }
}

/// Keeps shards large enough for batch normalisation: replaces `auto` by a number if necessary, and
/// avoids a short last batch.
pub(super) fn choose(spec: &mut Spec) {
    if !may_normalise_batches(spec) {
        return;
    }
    let workers = u32::from(spec.resources.workers.max(1));
    let per_worker = (smallest_batch(spec) / NORMALISED_ROWS / workers).max(1);
    if spec.train.virtual_shards == 0 && per_worker * workers < spec.virtual_shards() {
        spec.train.virtual_shards = per_worker * workers;
    }
    spec.train.avoids_small_shards = most_shards(spec) > 1;
}

/// Warns if virtual shards leave batch normalisation too few rows.
pub(super) fn warning(spec: &Spec) -> Option<Problem> {
    let batch = smallest_batch(spec);
    let (shards, rows) = small_shards(spec, batch)?;
    let fewer = if shards > u32::from(spec.resources.workers) {
        "lower train.virtual_shards"
    } else {
        "use fewer workers"
    };
    let message = format!(
        "batch normalisation sees only {rows} rows at a time, because a batch of {batch} is divided into {shards} virtual shards. The model \
         may be much worse than with whole batches: raise data.batch to {}, {fewer}, or use model.norm: layer",
        shards * NORMALISED_ROWS_MIN
    );
    Some(Problem::at_path("data.batch", message))
}

/// The same warning for batches that are large enough, but that the training rows do not fill.
///
/// - `rows`: the number of all rows.
pub fn normalisation_notice(spec: &Spec, rows: u64) -> Option<String> {
    let data = spec.data.as_ref().filter(|_| warning(spec).is_none())?;
    let training = u32::try_from(data.split.shares(rows, false).train).ok()?;
    let (shards, rows) = small_shards(spec, training)?;
    Some(format!(
        "batch normalisation sees only {rows} rows at a time, because {training} training rows are divided into {shards} virtual shards. The \
         model may be much worse than with whole batches: use one worker and one virtual shard, or model.norm: layer"
    ))
}

/// The number of virtual shards and the rows in each, if a batch of this size leaves too few for
/// batch normalisation.
fn small_shards(spec: &Spec, batch: u32) -> Option<(u32, u32)> {
    let shards = most_shards(spec);
    let rows = batch / shards;
    (shards > 1 && rows < NORMALISED_ROWS_MIN && may_normalise_batches(spec))
        .then_some((shards, rows))
}

/// Whether a trial of this sweep may have batch normalisation.
pub(super) fn may_normalise_batches(spec: &Spec) -> bool {
    let has = |path: &str, word: &str| {
        let mut values = searched(spec, path);
        values.any(|value| matches!(value, Value::Text(text) if text == word))
    };
    let is_built_in = !spec.allows_any_names() && spec.data.is_some();
    let is_searched = has("model.norm", "batch") || has("model.kind", "cnn");
    is_built_in && (spec.model.uses_batch_norm() || is_searched)
}

fn most_shards(spec: &Spec) -> u32 {
    let searched = searched_numbers(spec, PATH).max();
    searched.unwrap_or_else(|| spec.virtual_shards()).max(1)
}

fn smallest_batch(spec: &Spec) -> u32 {
    let written = spec.data.as_ref().map_or(1, |data| data.batch);
    let searched = searched_numbers(spec, "data.batch");
    searched.min().unwrap_or(written)
}

/// The listed values of a searched field, or the ends of its range.
pub(super) fn searched(spec: &Spec, path: &str) -> impl Iterator<Item = Value> + use<> {
    let mut parameters = spec.searched_parameters().iter();
    let parameter = parameters.find(|parameter| parameter.name == path);
    let values = parameter.map(|parameter| candidates(&parameter.range));
    values.unwrap_or_default().into_iter()
}

fn searched_numbers(spec: &Spec, path: &str) -> impl Iterator<Item = u32> + use<> {
    searched(spec, path).filter_map(|value| Some(value.as_f64()? as u32))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{SpecText, check, warnings};
    use super::*;
    use crate::validate::batches_per_epoch;

    fn text(model: &str, batch: u32, more: &str) -> String {
        format!(
            "kind: sweep\nversion: 1\nname: a\ntask: regression\nmodel: {{ kind: mlp, {model} }}\n\
             data: {{ dataset: d, label: y, batch: {batch} }}\n{more}"
        )
    }

    fn spec(model: &str, batch: u32, more: &str) -> Spec {
        check(text(model, batch, more).as_bytes(), &[]).unwrap()
    }

    #[test]
    fn auto_leaves_enough_rows_for_batch_normalisation_or_warns() {
        let searched = "search: { limit: { trials: 2 }, parameters: { model.norm: { values: [none, batch] }, data.batch: { values: [64, 512] } } }";
        for (norm, batch, workers, more, shards, warns) in [
            ("none", 16, 2, "", 8, false),
            ("batch", 4, 1, "", 1, false),
            ("batch", 18, 2, "", 2, true),
            ("batch", 64, 2, "", 2, false),
            ("batch", 64, 8, "", 8, true),
            ("batch", 200, 3, "", 6, false),
            ("batch", 1_024, 2, "", 8, false),
            ("batch", 64, 1, "train: { virtual_shards: 8 }", 8, true),
            ("none", 512, 2, searched, 2, false),
        ] {
            let more = format!("resources: {{ workers: {workers} }}\n{more}");
            let spec = spec(&format!("norm: {norm}"), batch, &more);
            let found = (spec.virtual_shards(), !warnings(&spec).is_empty());
            assert_eq!(found, (shards, warns), "{norm} {batch} {more}");
        }
    }

    #[test]
    fn short_batches_leave_enough_rows_in_a_shard_or_get_a_note() {
        for (norm, workers, rest, batches) in [
            ("batch", 2, 17, 10),
            ("batch", 2, 127, 10),
            ("batch", 2, 128, 11),
            ("batch", 1, 17, 11),
            ("layer", 2, 1, 11),
        ] {
            let more = format!("resources: {{ workers: {workers} }}");
            let spec = spec(&format!("norm: {norm}"), 256, &more);
            assert_eq!(batches_per_epoch(&spec, 2_560 + rest), batches, "{rest}");
            let has_note = |rows| normalisation_notice(&spec, rows).is_some();
            let is_divided = (norm, workers) == ("batch", 2);
            assert_eq!((has_note(150), has_note(160)), (is_divided, false));
        }
    }

    #[test]
    fn stored_sweeps_keep_their_defaults_and_match_their_files() {
        let continues = |text: &str, stored: &Spec| {
            let wanted = check(text.as_bytes(), &[]).unwrap();
            let text = SpecText::of(text.as_bytes(), &[]).unwrap();
            text.continues(&stored.canonical(), &wanted).is_some()
        };
        let two = "resources: { workers: 2 }\n";
        let mut stored = spec("norm: batch", 64, two);
        stored.train.virtual_shards = 0;
        stored.train.avoids_small_shards = false;
        assert_eq!((stored.virtual_shards(), stored.last_batch_min()), (8, 16));
        for (shards, matches) in [("", true), ("auto", true), ("2", false)] {
            let train = format!("{two}train: {{ virtual_shards: {shards} }}");
            let more = if shards.is_empty() { two } else { &train };
            assert_eq!(continues(&text("norm: batch", 64, more), &stored), matches);
        }
        let local = "train: { strategy: { kind: local_updates, codec: int8 } }";
        let canonical = spec("norm: none", 64, local).canonical();
        let old = canonical.replace(r#"0.5,"rounds_sum":true"#, "0.9");
        let stored = Spec::from_canonical(&old).unwrap();
        assert!(!stored.train.strategy.unwrap().rounds_sum);
        assert!(continues(&text("norm: none", 64, local), &stored));
    }

    #[test]
    fn predictions_take_the_rows_of_a_training_pass_unless_the_model_is_small() {
        let rows = |hidden: &str| {
            let spec = spec(hidden, 512, "train: { virtual_shards: 64 }");
            spec.rows_per_prediction(&InputShape::Features(4), 1)
        };
        assert_eq!(rows("hidden: [60000, 60000]"), 8);
        assert_eq!(rows("hidden: [1023]"), 1_024);
    }
}
