//! What the trials of a sweep start from, if they do not start from scratch: the weights of another
//! model, a checkpoint from another fleet, or the recorded training of another trial.

use bonfire_search::Assignment;
use serde::{Deserialize, Serialize};

use super::{ModelSpec, Spec, SpecText, shards};
use crate::dataset::BlobRef;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Continuation {
    /// `model.from`, as it was written. Empty without a warm start.
    pub from: String,
    /// The model that `from` named at submission. For an input, the model at the start of the step.
    pub source: Option<ModelSource>,
    /// The settings of the layout that the spec leaves to the source. Empty once the spec has taken
    /// them.
    pub inherited: Vec<String>,
    /// The checkpoint of `--from-checkpoint`.
    pub checkpoint: Option<ImportedCheckpoint>,
    /// The stages through which the sweep's first trial trains. The last stage has the trial's
    /// parameters.
    pub stages: Vec<TrainingStage>,
}

/// The model from which a warm start takes its weights.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelSource {
    /// The checkpoint, the registered version or the file.
    pub name: String,
    /// A [`crate::dataset::ModelLayout`] as JSON.
    pub layout: BlobRef,
    /// The tensors, named as in a checkpoint. Of a pretrained model only the head, because
    /// `model.network` has the body.
    pub weights: BlobRef,
}

/// A checkpoint that was brought into the fleet as a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedCheckpoint {
    /// The name of the checkpoint in its own fleet, or the name of a program's file.
    pub name: String,
    pub step: u64,
    pub epoch: u64,
    pub manifest: BlobRef,
    pub chunks: Vec<BlobRef>,
    /// The numerics class in which the checkpoint was written. Empty for a program.
    pub numerics: String,
    /// Whether continuing in that class gives the bits of an undisturbed run.
    pub exact: bool,
}

/// A part of a trial's training with one plan. The stage lasts until the next stage begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrainingStage {
    /// The number of steps that were completed before this stage.
    pub from_step: u64,
    /// `train.epochs` during this stage, over which the learning rate schedule extends.
    pub epochs: u32,
    pub parameters: Assignment,
}

impl Continuation {
    pub(super) fn blobs(&self) -> Vec<BlobRef> {
        let mut blobs = Vec::new();
        if let Some(source) = &self.source {
            blobs.extend([source.layout, source.weights]);
        }
        if let Some(checkpoint) = &self.checkpoint {
            blobs.extend(&checkpoint.chunks);
            blobs.push(checkpoint.manifest);
        }
        blobs
    }
}

impl Spec {
    /// Whether the trials train a built-in or custom model in bonfire's own loop.
    pub fn has_own_loop(&self) -> bool {
        self.task.is_some() && self.program.is_none()
    }

    /// Whether the trials train such a model with gradients.
    pub fn trains_network(&self) -> bool {
        self.has_own_loop() && !self.model.is_trees()
    }

    /// Whether the learning rate of a step depends on `train.epochs`.
    pub fn schedule_depends_on_epochs(&self) -> bool {
        use super::ScheduleKind::{Cosine, Linear};
        let schedule = &self.schedule;
        self.trains_network() && (schedule.warmup > 0.0 || matches!(schedule.kind, Cosine | Linear))
    }

    /// The spec of a trial during one of its stages.
    ///
    /// # Errors
    /// As [`Spec::with_parameters`].
    pub fn during(&self, stage: &TrainingStage) -> Result<Spec, Vec<super::Problem>> {
        let mut spec = self.with_parameters(&stage.parameters)?;
        spec.train.epochs = stage.epochs;
        Ok(spec)
    }

    /// Takes what a submission fills in by itself from the spec of a checkpoint, so that this spec
    /// trains as the checkpoint's spec did. The settings that are `written` stay.
    pub fn take_completions(&mut self, saved: &Spec, written: &SpecText) {
        self.keep_old_defaults(saved, |path| written.contains(path));
        let has_enough_shards = u32::from(self.resources.workers) <= saved.virtual_shards();
        if has_enough_shards && !written.contains(shards::PATH) {
            self.train.virtual_shards = saved.virtual_shards();
        } else {
            shards::choose(self);
        }
        self.keep_input_versions(saved);

        self.continuation.from.clone_from(&saved.continuation.from);
        self.continuation.source = saved.continuation.source.clone();
        self.take_networks_of(saved);
    }

    /// Takes the pretrained networks of a stored spec, if this spec names the same networks.
    pub(super) fn take_networks_of(&mut self, stored: &Spec) {
        if let (Some(old), Some(new)) = (&stored.data, &mut self.data) {
            new.take_networks_of(old);
        }
        if self.model.tokenizer_name() == stored.model.tokenizer_name() {
            self.model.set_tokenizer(stored.model.tokenizer());
        }
        if let (ModelSpec::Pretrained(old), ModelSpec::Pretrained(new)) =
            (&stored.model, &mut self.model)
            && (new.name.is_empty() || new.may_be_stored_as(&old.name))
        {
            new.name.clone_from(&old.name);
            new.network.clone_from(&old.network);
        }
    }
}
