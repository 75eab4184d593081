//! The documents of a trial and of its checkpoints.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::hyperparameters::hyperparameters;
use super::{
    ArtifactDocument, AttemptDocument, BestDocument, StageDocument, TrialRow, artifacts_of,
    attempts, best, stages, time_text, trial_row,
};
use crate::cluster::{Cluster, Sweep, Trial, TrialState};
use crate::id::TrialId;
use crate::model::checkpoint::Checkpoint;
use crate::model::outputs::Links;
use crate::spec::{Millis, Spec, TrialValue};

/// After a trial's name, this names a checkpoint that `checkpoint.resume: false` has set aside.
pub const EARLIER_SUFFIX: &str = "@earlier";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CheckpointDocument {
    pub checkpoint: String,
    pub trial: String,
    pub step: u64,
    pub epoch: u64,
    pub value: Option<f64>,
    pub bytes: u64,
    pub written: String,
    pub manifest: Option<String>,
    pub chunks: Vec<String>,
}

const UNCHECKED_LOOP: &str = "a generator, a counter or another variable outside state! begins anew at a restart: test for that with bonfire validate --rehearse";

/// The output of `trial show ID -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrialDocument {
    #[serde(flatten)]
    pub row: TrialRow,
    /// The `best` of the sweep, if that is this trial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_best: Option<BestDocument>,
    /// The trials that users have forked from this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<String>,
    /// False if the result may differ from an uninterrupted run, for example after a resume in
    /// another numerics class.
    pub exact: bool,
    /// What `exact: true` has not checked, and how to check that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exact_unchecked: Option<String>,
    pub attempt_history: Vec<AttemptDocument>,
    pub checkpoints: Vec<CheckpointDocument>,
    /// With `checkpoint.resume: false`: the last checkpoint of an earlier attempt, until the trial
    /// has come as far again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_checkpoint: Option<CheckpointDocument>,
    /// The spec with the trial's parameters filled in.
    pub spec: serde_json::Value,
    /// What trackers show: `parameters`, and for a built-in model also its other settings. Older
    /// coordinators send none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hyperparameters: BTreeMap<String, serde_json::Value>,
    /// How the trial was trained, if its plan has changed. `spec` is that of the last stage.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stages: Vec<StageDocument>,
    /// Whether the values in the spec's `env`, and the trial's `files`, are hidden from this
    /// reader.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub env_hidden: bool,
    pub dataset: Option<String>,
    /// The program and the arguments of the trial's last start. `$BONFIRE_RESUME` stands for the
    /// path of a checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// Digest of the archive of the files that the trial's program was run with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<String>,
    /// Digest of the container image of the trial's program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Attached files by name.
    #[serde(default)]
    pub artifacts: Vec<ArtifactDocument>,
    /// The symbolic links among the outputs, with their targets.
    #[serde(default, skip_serializing_if = "Links::is_empty")]
    pub links: Links,
}

/// A trial's checkpoints, oldest first.
pub fn checkpoints(sweep: &Sweep, trial: &Trial) -> Vec<CheckpointDocument> {
    let label = sweep.label_of(trial.number);
    let all = trial.checkpoints.iter();
    all.map(|checkpoint| checkpoint_document(&label, checkpoint))
        .collect()
}

/// The last or the `best` checkpoint that `checkpoint.resume: false` has set aside.
pub fn earlier_checkpoint(sweep: &Sweep, number: u32, best: bool) -> Option<CheckpointDocument> {
    let objective = &sweep.spec.objective;
    let earlier = sweep.earlier_checkpoints(number);
    let mut chosen = *earlier.last()?;
    if best && sweep.spec.has_objective() && objective.trial_value() == TrialValue::Best {
        let evaluated = earlier.iter().filter_map(|one| Some((one.value?, *one)));
        (_, chosen) = evaluated.min_by(|a, b| objective.goal.order(a.0, b.0))?;
    }

    let label = sweep.label_of(number);
    Some(CheckpointDocument {
        checkpoint: format!("{label}{EARLIER_SUFFIX}"),
        ..checkpoint_document(&label, chosen)
    })
}

fn checkpoint_document(trial: &str, checkpoint: &Checkpoint) -> CheckpointDocument {
    CheckpointDocument {
        checkpoint: format!("{trial}@{}", checkpoint.step),
        trial: trial.to_owned(),
        step: checkpoint.step,
        epoch: checkpoint.epoch,
        value: checkpoint.value,
        bytes: checkpoint.blobs().map(|blob| blob.bytes).sum(),
        written: time_text(checkpoint.written),
        manifest: checkpoint.manifest.map(|manifest| manifest.digest.hex()),
        chunks: checkpoint
            .chunks
            .iter()
            .map(|blob| blob.digest.hex())
            .collect(),
    }
}

pub fn trial(cluster: &Cluster, id: TrialId) -> Option<TrialDocument> {
    let sweep = cluster.sweep(id.sweep)?;
    let trial = sweep.trial(id.number)?;
    let spec = sweep
        .trained_spec_of(&trial)
        .with_parameters(&trial.parameters)
        .ok();
    let program = sweep.spec.program.as_ref();
    let archive = program.and_then(|program| program.archive);

    Some(TrialDocument {
        row: trial_row(sweep, &trial),
        as_best: best(sweep).filter(|best| best.trial == sweep.label_of(id.number)),
        forks: sweep
            .forks_of(id.number)
            .map(|fork| sweep.label_of(fork))
            .collect(),
        exact: trial.exact,
        exact_unchecked: (trial.exact && sweep.has_restarted_loop(&trial))
            .then(|| UNCHECKED_LOOP.to_owned()),
        env_hidden: false,
        attempt_history: attempts::attempts(sweep, &trial),
        checkpoints: checkpoints(sweep, &trial),
        earlier_checkpoint: earlier_checkpoint(sweep, trial.number, false),
        spec: spec.map_or(serde_json::Value::Null, |spec| {
            shown_spec(sweep, &trial, spec)
        }),
        hyperparameters: hyperparameters(sweep, &trial),
        stages: stages::documents(sweep, &trial),
        dataset: sweep.dataset.map(|version| version.hex()),
        command: attempts::last_command(sweep, &trial),
        files: archive.map(|archive| archive.digest.hex()),
        image: program.and_then(|program| program.image_digest.clone()),
        artifacts: artifacts_of(cluster, id, &BTreeMap::new()),
        links: Links::new(),
    })
}

/// The spec of a trial as its document shows it.
fn shown_spec(sweep: &Sweep, trial: &Trial, mut spec: Spec) -> serde_json::Value {
    spec.tracking.notify.url = crate::spec::hidden_address(&spec.tracking.notify.url);
    if trial.state == TrialState::Running {
        spec.limits.time = sweep.time_limit_ms(trial).map(Millis);
    }

    // The spec is reused to train the model again and to register it. Both need the rows, but not
    // the pipeline steps that produced the rows.
    if spec.program.is_none() {
        *spec.step = Default::default();
    }
    spec.resolved()
}

/// The id of a trial for MLflow clients, which allow no slashes or dots: `digits-k3f/4` becomes
/// `digits-k3f-4`.
pub fn run_id(trial: &str) -> String {
    trial.replace('/', "-").replace('.', "_")
}
