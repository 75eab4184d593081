//! Tests of the conversions of events.

#![allow(clippy::unwrap_used)]
use std::collections::BTreeMap;

use super::*;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::{Attempt, AttemptId, Digest, SweepId, TrialId, WallMs};

const ID: AttemptId = AttemptId {
    trial: TrialId {
        sweep: SweepId(3),
        number: 17,
    },
    attempt: Attempt(2),
};

#[track_caller]
fn check_round_trip(event: WorkerEvent) {
    let message = pb::NumberedEvent::from((9, event.clone()));
    let received: (u64, WorkerEvent) = message.try_into().unwrap();
    assert_eq!(received, (9, event));
}

#[test]
fn events_round_trip() {
    check_round_trip(WorkerEvent::Observed {
        id: ID,
        step: 5,
        epoch: 1,
        value: 0.25,
    });

    check_round_trip(WorkerEvent::Measured {
        id: ID,
        step: 5,
        epoch: 1,
        value: 0.25,
        metrics: [("valid.loss".to_owned(), 0.5)].into(),
    });

    check_round_trip(WorkerEvent::Prepared {
        key: Digest([7; 32]),
        manifest: "{}".into(),
    });
    check_round_trip(WorkerEvent::Checkpointed {
        id: ID,
        checkpoint: Box::new(Checkpoint {
            step: 100,
            epoch: 2,
            attempt: ID.attempt,
            manifest: None,
            chunks: vec![BlobRef {
                digest: Digest([1; 32]),
                bytes: 12,
            }],
            value: Some(0.5),
            written: WallMs(77),
        }),
    });

    let blob = BlobRef {
        digest: Digest([2; 32]),
        bytes: 3,
    };
    let files = vec![("runs/last.pt".to_owned(), blob)];
    let large = vec!["runs/last.pt".to_owned()];
    let notes = vec!["note".to_owned()];
    check_round_trip(WorkerEvent::kept(ID, files.clone(), large, notes));
    check_round_trip(WorkerEvent::Kept { id: ID, files });
    let replaces = Some(3..=u64::MAX);
    check_round_trip(WorkerEvent::evaluation(
        ID,
        4,
        2,
        0.5,
        BTreeMap::new(),
        replaces,
    ));

    let digest = "sha256:1f".to_owned();
    let id = ID;
    let topic = "a".to_owned();
    let text = "b".to_owned();
    check_round_trip(WorkerEvent::Warned { id, topic, text });
    let from_zero = false;
    check_round_trip(WorkerEvent::CountsEpochs { id, from_zero });
    let packages = vec!["numpy==2.1.0".to_owned()];
    check_round_trip(WorkerEvent::Imported { id, packages });
    let seen = bonfire_domain::model::observation::SeenFiles {
        git: None,
        files: [("train.py".to_owned(), bonfire_domain::Digest::of(b"pass"))].into(),
    };
    check_round_trip(WorkerEvent::SawFiles { id, seen });
    let report = Box::new(bonfire_domain::model::step_files::FileReport {
        listed: ["/home/ann/src".to_owned()].into(),
        ..Default::default()
    });
    check_round_trip(WorkerEvent::ListedFiles { id, report });

    let mut count: Box<bonfire_domain::model::training_count::AttemptCount> = Box::default();
    count.total.steps = Some(7);
    check_round_trip(WorkerEvent::Counted { id, count });

    check_round_trip(WorkerEvent::ImageResolved { id: ID, digest });
    let failures = [
        Failure::Unusable,
        Failure::NonFinite { step: 4 },
        Failure::Panicked,
        Failure::Crashed { signal: 11 },
        Failure::Exited { code: 3 },
        Failure::OutOfMemory,
        Failure::NoProgress,
        Failure::TimeLimit,
        Failure::DamagedCheckpoint { step: 6 },
        Failure::Io,
        Failure::ReportedByClient,
        Failure::DamagedData,
        Failure::Command,
        Failure::OutOfGpuMemory,
        Failure::NoObjective,
    ];
    let failed = failures.map(|failure| AttemptEnd::Failed {
        failure,
        detail: "last lines".into(),
    });

    let lost = [
        LostCause::WorkerGone,
        LostCause::Killed,
        LostCause::NotRunning,
        LostCause::NoResultInTime,
        LostCause::Sigkill,
    ]
    .map(AttemptEnd::Lost);
    let plain = [
        AttemptEnd::Reached,
        AttemptEnd::Yielded,
        AttemptEnd::Stopped,
    ];
    for end in failed.into_iter().chain(lost).chain(plain) {
        check_round_trip(WorkerEvent::Ended { id: ID, end });
    }
}

#[test]
fn long_descriptions_of_failures_are_cut() {
    let end = AttemptEnd::Failed {
        failure: Failure::Command,
        detail: format!("xx{}", "█".repeat(DETAIL_BYTES_MAX)),
    };
    let received = AttemptEnd::try_from(pb::AttemptEnd::from(end)).unwrap();
    let AttemptEnd::Failed { detail, .. } = received else {
        panic!("it has another end")
    };
    assert!(detail.starts_with("xx█") && detail.len() > DETAIL_BYTES_MAX - 3);
}

#[track_caller]
fn check_rejected(event: Event, field: &str) {
    let message = pb::NumberedEvent {
        sequence: 1,
        event: Some(event),
    };
    let error = <(u64, WorkerEvent)>::try_from(message).unwrap_err();
    assert_eq!(error.field, field, "{error}");
}

#[test]
fn errors_name_the_invalid_field() {
    let attempt = Some(ID.into());
    check_rejected(Event::Observed(pb::Observed::default()), "observed.attempt");
    let attempt_0 = AttemptId {
        attempt: Attempt::NONE,
        ..ID
    };
    check_rejected(
        Event::Observed(pb::Observed {
            attempt: Some(attempt_0.into()),
            ..Default::default()
        }),
        "observed.attempt",
    );

    let many = (0..=super::super::METRICS_MAX).map(|i| (i.to_string(), 1.0));
    check_rejected(
        Event::Observed(pb::Observed {
            attempt,
            metrics: many.collect(),
            ..Default::default()
        }),
        "observed.metrics",
    );
    check_rejected(Event::Ended(pb::Ended { attempt, end: None }), "ended.end");
    let lost = pb::AttemptEnd {
        end: Some(attempt_end::End::Lost(99)),
    };

    check_rejected(
        Event::Ended(pb::Ended {
            attempt,
            end: Some(lost),
        }),
        "end.lost",
    );
    check_rejected(Event::Prepared(pb::Prepared::default()), "prepared.key");
    let chunks = vec![pb::BlobRef::default(); super::super::CHUNKS_MAX + 1];
    let checkpoint = Some(pb::Checkpoint {
        chunks,
        ..Default::default()
    });

    check_rejected(
        Event::Checkpointed(pb::Checkpointed {
            attempt,
            checkpoint,
        }),
        "checkpoint.chunks",
    );
}
