#![allow(clippy::unwrap_used)]
use std::cell::{Cell, OnceCell, RefCell};
use std::fs::{self, File};
use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_data::{ImportOptions, import, prepare};
use bonfire_domain::dataset::{DatasetFile, Preparation};
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::{Attempt, AttemptId, Slot, SweepId, TrialId, spec};
use bonfire_runtime::executor::inbox::Inbox;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::protocol::frames::{
    Begin, Decoder, ExecutorMessage, ExecutorOrder, LocalBlob,
};

use super::*;

const SPEC: &str = "
kind: sweep
version: 1
name: digits
data: { dataset: digits.csv, label: label, batch: 64 }
task: classification
model: { kind: mlp, hidden: [4] }
train: { epochs: 1 }
";

/// Imports and prepares the digits dataset.
fn digits(dir: &Path, spec: &Spec) -> LocalData {
    let source = std::path::absolute("../configs/data/digits.csv").unwrap();
    let files = dir.join("files");
    let out = dir.join("prepared");
    let imported = import(&source, &ImportOptions::default(), &files, &mut |_| true);
    let (dataset, ..) = imported.unwrap();
    let preparation = Preparation::of(spec, dataset.version).unwrap();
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
    LocalData {
        manifest: serde_json::to_string(&manifest).unwrap(),
        files: manifest.files().map(local).collect(),
        remote: None,
        pretrained: None,
    }
}

fn begin(spec: &Spec, spool: &Path) -> Begin {
    let sweep = SweepId(1);
    let number = 1;
    let attempt = Attempt(1);
    let trial = TrialId { sweep, number };
    Begin {
        order: StartOrder {
            id: AttemptId { trial, attempt },
            label: "digits/1".into(),
            slot: Slot(0),
            scattered: Vec::new(),
            spec: spec.canonical(),
            parameters: Default::default(),
            target_epoch: 1,
            from: None,
            dataset: None,
            members: Vec::new(),
            large_files_from: None,
            first_epoch: bonfire_domain::messages::order::FirstEpoch::One,
            changed_parameters: Vec::new(),
            lacks_value: false,
            user: None,
            until_step: None,
        },
        data: Vec::new(),
        resume: None,
        spool: spool.to_owned(),
        program: None,
        member: None,
        gpu: None,
        threads: Default::default(),
    }
}

#[test]
fn evaluations_report_progress_and_end_when_told_to() {
    let dir = tempfile::tempdir().unwrap();
    let spec = spec::check(SPEC.as_bytes(), &[]).unwrap();
    let data = digits(dir.path(), &spec);
    let mut models =
        Models::open(&spec, &DeviceSpec::Cpu, &[data], ThreadControl::default()).unwrap();
    let messages = dir.path().join("messages");
    let inbox = Inbox::default();
    let outbox = Outbox::new(File::create(&messages).unwrap());
    let long_ago = Instant::now().checked_sub(Duration::from_secs(1)).unwrap();

    let mut trial = Trial {
        retention: std::sync::Arc::default(),
        judged_metrics: Default::default(),
        begin: begin(&spec, dir.path()),
        spec,
        inbox: &inbox,
        outbox: &outbox,
        is_reporter: Cell::new(true),
        unreported: RefCell::default(),
        last_progress: Cell::new(long_ago),
        ending_since: OnceCell::new(),
    };
    let metrics = models.evaluate(&trial, EvalSplit::Valid, 1, None);
    assert_eq!(metrics.unwrap()[0].0, "loss");

    let mut decoder = Decoder::default();
    decoder.push(&fs::read(messages).unwrap());
    let message = decoder.next_message().unwrap();
    assert_eq!(message, Some(ExecutorMessage::Progress));
    inbox.push(ExecutorOrder::End { save: true });
    let finished = models.evaluate(&trial, EvalSplit::Valid, 1, None);
    assert!(finished.is_ok(), "there is time left");
    let minute_ago = Instant::now().checked_sub(Duration::from_secs(60));
    trial.ending_since = OnceCell::from(minute_ago.unwrap());
    let interrupted = models.evaluate(&trial, EvalSplit::Valid, 1, None);
    assert_eq!(interrupted.unwrap_err(), AttemptEnd::Yielded);
    inbox.push(ExecutorOrder::End { save: false });

    let stopped = models.evaluate(&trial, EvalSplit::Valid, 1, None);
    assert_eq!(stopped.unwrap_err(), AttemptEnd::Stopped);
}
