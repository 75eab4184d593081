//! Examples of the commands that version 0.2.0 has added for values, files and ended sweeps.

use std::collections::BTreeMap;

use bonfire_domain::command::Command;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::order::WorkerEvent;
use bonfire_domain::{Attempt, AttemptId, Digest, SweepId, TrialId, WallMs, WorkerId};

pub fn examples() -> Vec<(&'static str, Command)> {
    let at = WallMs(1_700_000_000_123);
    let sweep = SweepId(3);
    let trial = TrialId { sweep, number: 17 };
    let id = AttemptId {
        trial,
        attempt: Attempt(2),
    };
    let digest = Digest::of(b"blob");
    let report = |event| Command::Report {
        worker: WorkerId(0xfeed),
        sequence: 9,
        event,
        at,
    };
    let metrics = BTreeMap::from([("mb".to_owned(), 2.5)]);
    let replaced = WorkerEvent::evaluation(id, (1_200, 4), 0.97, metrics, Some(901..=u64::MAX));
    let files = vec![("model.pt".to_owned(), BlobRef { digest, bytes: 4 })];
    let kept = WorkerEvent::kept(
        id,
        files,
        vec!["model.pt".to_owned()],
        vec!["note".to_owned()],
    );
    let continued = Command::ContinueSweep {
        sweep,
        before: digest,
        spec: "{}".to_owned(),
        what: "changed a".to_owned(),
        at,
    };
    vec![
        ("report-replaced", report(replaced)),
        ("report-kept-large", report(kept)),
        ("continue-sweep", continued),
    ]
}
