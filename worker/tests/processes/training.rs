//! Trials that train on the digits dataset: interruptions must not change the results.

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_data::{ImportOptions, import, prepare};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetFile, Preparation};
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::checkpoint::{Checkpoint, CheckpointManifest};
use bonfire_domain::model::metric::{Point, ROWS_COMPLETE, measures_time_or_memory};
use bonfire_domain::spec::Spec;
use bonfire_runtime::protocol::frames::{
    Begin, LocalBlob, LocalCheckpoint, LocalData, WrittenCheckpoint,
};
use bonfire_worker::{Limits, SlotOrder};

use crate::rig::{AttemptEvents, Rig, published, start_order};

const SPEC: &str = "
name: digits
data: { dataset: digits.csv, label: label, batch: 128 }
task: classification
model: { kind: mlp, hidden: [16], dropout: 0.1 }
optimizer: { kind: adamw, lr: 0.01 }
train: { epochs: 4, seed: 3, log_every: 5 }
";

/// Imports and prepares the digits dataset for a spec.
fn digits(dir: &Path, order: &mut StartOrder) -> LocalData {
    let source = std::path::absolute("../configs/data/digits.csv").unwrap();
    let files = dir.join("files");
    let out = dir.join("prepared");
    let imported = import(&source, &ImportOptions::default(), &files, &mut |_| true);
    let (dataset, ..) = imported.unwrap();
    order.dataset = Some(dataset.version);
    let spec = Spec::from_canonical(&order.spec).unwrap();
    let preparation = Preparation::of(&spec, dataset.version).unwrap();
    let blob = |digest: &Digest| files.join(digest.hex());
    let manifest = prepare(
        &dataset,
        Default::default(),
        &preparation,
        &blob,
        &out,
        &mut |_| true,
    )
    .unwrap();
    let local = |file: &DatasetFile| LocalBlob {
        blob: file.blob,
        path: out.join(file.blob.digest.hex()),
    };
    let files = manifest
        .train
        .files
        .iter()
        .chain(&manifest.valid.files)
        .map(local)
        .collect();
    LocalData {
        manifest: serde_json::to_string(&manifest).unwrap(),
        files,
        remote: None,
        pretrained: None,
    }
}

fn manifest_of(written: &WrittenCheckpoint) -> CheckpointManifest {
    let digest = written.manifest.unwrap().digest;
    serde_json::from_slice(&std::fs::read(written.dir.join(digest.hex())).unwrap()).unwrap()
}

fn local_checkpoint(written: &WrittenCheckpoint) -> LocalCheckpoint {
    let local = |blob: &_| LocalBlob {
        blob: *blob,
        path: written.dir.join(Digest::hex(&blob_digest(blob))),
    };
    LocalCheckpoint {
        manifest: manifest_of(written),
        files: written.chunks.iter().map(local).collect(),
    }
}

fn blob_digest(blob: &bonfire_domain::dataset::BlobRef) -> Digest {
    blob.digest
}

/// Trains attempts on the digits dataset.
struct Training {
    rig: Rig,
    data: LocalData,
    spec: String,
    /// Changes the spec before an executor gets it.
    change_spec: fn(&mut Spec),
}

impl Training {
    fn new(spec: &str) -> Training {
        let mut rig = Rig::new();
        let mut order = start_order(1, spec, 1, None);
        let data = digits(rig.dir.path(), &mut order);
        rig.wait_ready();
        Training {
            rig,
            data,
            spec: spec.to_owned(),
            change_spec: |_| {},
        }
    }

    /// Starts an attempt that trains to `until` epochs and writes its checkpoints to the folder
    /// `spool`.
    fn begin(&self, spool: &str, until: u64, from: Option<&WrittenCheckpoint>) {
        let checkpoint: Option<Checkpoint> = from.map(published);
        let mut order = start_order(1, &self.spec, until, checkpoint);
        let mut spec = Spec::from_canonical(&order.spec).unwrap();
        (self.change_spec)(&mut spec);
        order.spec = spec.canonical();
        let begin = Begin {
            member: None,
            gpu: None,
            threads: Default::default(),
            order,
            data: vec![self.data.clone()],
            resume: from.map(local_checkpoint),
            spool: self.rig.dir.path().join(spool),
            program: None,
        };
        self.rig.order(SlotOrder::Begin {
            begin: Box::new(begin),
            limits: Limits::default(),
        });
    }

    fn train(
        &mut self,
        spool: &str,
        until: u64,
        from: Option<&WrittenCheckpoint>,
    ) -> AttemptEvents {
        self.begin(spool, until, from);
        self.rig.finish(1)
    }
}

/// All metrics that do not measure time, by name and step.
fn metrics(attempts: &[&AttemptEvents]) -> BTreeMap<(String, u64), u64> {
    let points = attempts.iter().flat_map(|events| &events.points);
    let points = points.filter(|point| !measures_time_or_memory(&point.key));
    points
        .map(|p| ((p.key.clone(), p.step), p.value.to_bits()))
        .collect()
}

pub fn resumed_trial_is_bit_identical() {
    let mut training = Training::new(SPEC);
    let uninterrupted = training.train("uninterrupted", 4, None);
    assert_eq!(uninterrupted.end_text(), "reached its target");
    assert_eq!(uninterrupted.evaluations.len(), 4);
    let accuracy = uninterrupted.evaluations[3].1;
    assert!(accuracy > 0.8, "it learns: {accuracy}");
    let first = training.train("first", 1, None);
    let second = training.train("second", 3, first.checkpoints.last());
    let third = training.train("third", 4, second.checkpoints.last());
    let parts = [&first, &second, &third];
    assert_eq!(metrics(&parts), metrics(&[&uninterrupted]));
    let last = |events: &AttemptEvents| manifest_of(events.checkpoints.last().unwrap());
    assert_eq!(
        last(&third).parts,
        last(&uninterrupted).parts,
        "weights and optimiser"
    );
    assert_eq!(last(&third), last(&uninterrupted));
    assert_ne!(last(&second).parts, last(&uninterrupted).parts);
    assert!(last(&uninterrupted).exact);
    assert_eq!(
        uninterrupted.checkpoints.last().unwrap().value,
        Some(accuracy)
    );
}

/// The checkpoint is from the middle of an epoch.
pub fn trial_that_trains_longer_continues_at_the_same_step() {
    let spec = format!("{SPEC}checkpoint: {{ every: 5 steps }}\n");
    let mut training = Training::new(&spec);
    let first = training.train("first", 1, None);
    let saved = &first.checkpoints[0];
    assert_eq!((saved.step, saved.epoch), (5, 0));
    training.change_spec = |spec| spec.train.epochs = 8;
    let second = training.train("second", 1, Some(saved));
    assert!(second.points.iter().all(|point| point.step > saved.step));
    let is_complete = |point: &&Point| point.key == ROWS_COMPLETE;
    let complete = second.points.iter().find(is_complete).unwrap();
    assert_eq!(complete.value, 1.0);
}

pub fn damaged_chunk_is_an_error() {
    let mut training = Training::new(SPEC);
    let first = training.train("first", 1, None);
    let written = first.checkpoints.last().unwrap();
    let path = written.dir.join(written.chunks[0].digest.hex());
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let events = training.train("second", 2, Some(written));
    let expected = format!("checkpoint at step {} is damaged: chunk ", written.step);
    assert!(
        events.end_text().starts_with(&expected),
        "{}",
        events.end_text()
    );
}

pub fn checkpoint_is_written_before_the_end() {
    let spec = SPEC.replace("epochs: 4", "epochs: 100000");
    let mut training = Training::new(&spec);
    training.begin("spool", 100_000, None);
    training.rig.wait_started();
    training.rig.end(true);
    let events = training.rig.finish(1);
    assert_eq!(events.end_text(), "saved and yielded its slot");
    let reported = events
        .points
        .iter()
        .map(|point| point.step)
        .max()
        .unwrap_or(0);
    let saved = events.checkpoints.last().map_or(0, |written| written.step);
    assert!(saved >= reported, "saved at {saved}, trained to {reported}");
}

pub fn non_finite_loss_ends_the_trial() {
    let mut training = Training::new(SPEC);
    // The weights grow by a factor of ten thousand in each step. A valid spec cannot have this
    // value.
    training.change_spec = |spec| spec.optimizer.weight_decay = 1e6;
    let events = training.train("spool", 4, None);
    let end = events.end_text();
    assert!(end.contains("is not finite at step"), "{end}");
}
