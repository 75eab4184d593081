//! Examples of the commands of version 0.1.0.

use std::collections::BTreeMap;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::{
    Admission, ClientReport, Command, SweepAction, SweepEnding, TrialAction,
};
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};
use bonfire_domain::model::origin::{GitRevision, Origin};
use bonfire_domain::model::place::MemberSlots;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::search::Value;
use bonfire_domain::spec::Limits;
use bonfire_domain::{
    Attempt, AttemptId, Digest, LogIndex, Slot, SlotId, SweepId, TrialId, WallMs, WorkerId,
};

pub fn examples() -> Vec<(&'static str, Command)> {
    let at = WallMs(1_700_000_000_123);
    let worker = WorkerId(0xfeed);
    let sweep = SweepId(3);
    let trial = TrialId { sweep, number: 17 };
    let attempt = Attempt(2);
    let id = AttemptId { trial, attempt };
    let blob = BlobRef {
        digest: Digest::of(b"blob"),
        bytes: 4,
    };
    let parameters = BTreeMap::from([
        ("model.hidden[0]".to_owned(), Value::Int(64)),
        ("optimizer.kind".to_owned(), Value::Text("sgd".to_owned())),
        ("optimizer.lr".to_owned(), Value::Real(1e-3)),
        ("optimizer.nesterov".to_owned(), Value::Bool(true)),
    ]);

    let report = |event| Command::Report {
        worker,
        sequence: 9,
        event,
        at,
    };
    let tell = |report| Command::Tell {
        id,
        report,
        metrics: Default::default(),
        at,
    };
    let ended = |end| report(WorkerEvent::Ended { id, end });

    let checkpoint = Box::new(Checkpoint {
        step: 1_200,
        epoch: 4,
        attempt,
        manifest: Some(blob),
        chunks: vec![blob],
        value: Some(0.97),
        written: at,
    });

    vec![
        (
            "join",
            Command::Join {
                info: WorkerInfo {
                    worker,
                    name: "host-1234".to_owned(),
                    slots: vec![SlotInfo {
                        device: "cpu".to_owned(),
                    }],
                    labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
                    memory: 1 << 30,
                    version: "0.1.0".to_owned(),
                    numerics: "class".to_owned(),
                },
                first_unacknowledged: 5,
                at,
            },
        ),
        (
            "lose",
            Command::Lose {
                worker,
                cause: LostCause::WorkerGone,
                at,
            },
        ),
        (
            "admit",
            Command::Admit {
                worker,
                admission: Admission::Quarantined {
                    reason: "three deaths".to_owned(),
                },
                at,
            },
        ),
        (
            "create-sweep",
            Command::SubmitSweep {
                request: 77,
                name: "digits-k2f".to_owned(),
                spec: "{}".to_owned(),
                dataset: Some(Digest::of(b"rows")),
                origin: Default::default(),
                at,
            },
        ),
        (
            "create-trials",
            Command::CreateTrials {
                sweep,
                first: 17,
                seen: LogIndex(99),
                parameters: vec![parameters.clone()],
                exhausted: Some("all done".to_owned()),
                at,
            },
        ),
        ("promote", Command::Promote { trial, at }),
        (
            "start-attempt",
            Command::StartAttempt {
                id,
                members: vec![MemberSlots::From(SlotId {
                    worker,
                    slot: Slot(1),
                })],
                at,
            },
        ),
        (
            "report-observed",
            report(WorkerEvent::Observed {
                id,
                step: 300,
                epoch: 1,
                value: 0.5,
            }),
        ),
        (
            "report-measured",
            report(WorkerEvent::Measured {
                id,
                step: 300,
                epoch: 1,
                value: 0.5,
                metrics: BTreeMap::from([("valid.loss".to_owned(), 0.25)]),
            }),
        ),
        (
            "report-checkpointed",
            report(WorkerEvent::Checkpointed { id, checkpoint }),
        ),
        ("report-ended", ended(AttemptEnd::Reached)),
        (
            "report-failed",
            ended(AttemptEnd::Failed {
                failure: Failure::NonFinite { step: 12 },
                detail: "loss".to_owned(),
            }),
        ),
        ("report-lost", ended(AttemptEnd::Lost(LostCause::Killed))),
        ("report-killed", ended(AttemptEnd::Lost(LostCause::Sigkill))),
        (
            "report-prepared",
            report(WorkerEvent::Prepared {
                key: Digest::of(b"key"),
                manifest: "{}".to_owned(),
            }),
        ),
        (
            "control-sweep",
            Command::ControlSweep {
                sweep,
                action: SweepAction::Cancel { save: true },
                at,
            },
        ),
        (
            "control-sweep-set-aside",
            Command::ControlSweep {
                sweep,
                action: SweepAction::SetAside,
                at,
            },
        ),
        (
            "control-sweep-extend",
            Command::WithoutStages(Box::new(Command::ControlSweep {
                sweep,
                action: SweepAction::Extend {
                    limits: Limits {
                        trials: Some(Some(100)),
                        time_ms: Some(None),
                        failed_trials: None,
                        epochs: Some(27),
                        scheduler_max: Some(27),
                    },
                },
                at,
            })),
        ),
        (
            "control-trial-train-to",
            Command::WithoutStages(Box::new(Command::ControlTrial {
                trial,
                action: TrialAction::TrainTo { epochs: 40 },
                at,
            })),
        ),
        (
            "shift-times",
            Command::ShiftTimes {
                by_ms: -172_800_000,
            },
        ),
        (
            "control-trial",
            Command::ControlTrial {
                trial,
                action: TrialAction::Resume,
                at,
            },
        ),
        (
            "fork",
            Command::WithoutStages(Box::new(Command::Fork {
                request: 78,
                parent: trial,
                step: 1_200,
                parameters: parameters.clone(),
                epochs: None,
                at,
            })),
        ),
        (
            "exploit",
            Command::Exploit {
                trial,
                number: 40,
                parent: 5,
                step: 1_200,
                parameters,
                at,
            },
        ),
        (
            "finish",
            Command::Finish {
                sweep,
                ending: SweepEnding::Completed,
                reason: "all trials ended".to_owned(),
                at,
            },
        ),
        (
            "add-dataset",
            Command::AddDataset {
                name: "digits".to_owned(),
                manifest: "{}".to_owned(),
                at,
            },
        ),
        (
            "delete-checkpoint",
            Command::DeleteCheckpoint {
                trial,
                step: 1_200,
                at,
            },
        ),
        (
            "condemn",
            Command::MarkForDeletion {
                chunks: vec![blob.digest],
            },
        ),
        (
            "deleted",
            Command::Deleted {
                chunks: vec![blob.digest],
            },
        ),
        ("seal-segment", Command::SealSegment { journal: 4, blob }),
        (
            "give",
            Command::Give {
                request: 79,
                id,
                at,
            },
        ),
        ("tell-value", tell(ClientReport::Value { value: 0.25 })),
        (
            "tell-intermediate",
            tell(ClientReport::Intermediate { at: 3, value: 0.5 }),
        ),
        (
            "tell-failed",
            tell(ClientReport::Failed {
                reason: "out of luck".to_owned(),
            }),
        ),
        (
            "tell-measured",
            Command::Tell {
                id,
                report: ClientReport::Value { value: 0.25 },
                metrics: BTreeMap::from([("latency_ms".to_owned(), 12.5)]),
                at,
            },
        ),
        ("promote-early", Command::PromoteEarly { trial, at }),
        (
            "recall",
            Command::Recall {
                sweep: trial.sweep,
                at,
            },
        ),
        (
            "submit-sweep",
            Command::SubmitSweep {
                request: 80,
                name: "digits-p7x".to_owned(),
                spec: "{}".to_owned(),
                dataset: Some(Digest::of(b"rows")),
                origin: Origin {
                    git: Some(GitRevision {
                        commit: "2dad82d".to_owned(),
                        branch: Some("main".to_owned()),
                        dirty: true,
                    }),
                    version: "0.1.0".to_owned(),
                    system: "linux x86_64".to_owned(),
                },
                at,
            },
        ),
        (
            "start-group",
            Command::StartAttempt {
                id,
                members: vec![
                    MemberSlots::From(SlotId {
                        worker,
                        slot: Slot(1)
                    });
                    2
                ],
                at,
            },
        ),
        (
            "join-attempt",
            Command::JoinAttempt {
                id,
                slot: SlotId {
                    worker,
                    slot: Slot(1),
                },
                at,
            },
        ),
        (
            "by",
            Command::By {
                who: "ann".to_owned(),
                command: Box::new(Command::ControlSweep {
                    sweep,
                    action: SweepAction::Pause,
                    at,
                }),
            },
        ),
        (
            "edit-sweep",
            Command::EditSweep {
                sweep,
                before: blob.digest,
                spec: "{}".to_owned(),
                what: "changed a".to_owned(),
                at,
                reopens: false,
            },
        ),
        ("preempt", Command::Preempt { id, by: sweep }),
        (
            "confirm",
            Command::Confirm {
                sweep,
                first: 9,
                candidates: vec![3],
                repeats: vec![bonfire_domain::messages::command::Repeat { of: 3, seed: 18 }],
                with_stages: false,
            },
        ),
        (
            "start-server",
            Command::StartServer {
                trial,
                name: "a".to_owned(),
                spec: "{}".to_owned(),
                at,
            },
        ),
        ("stop-server", Command::StopServer { trial, at }),
        (
            "delete-dataset",
            Command::DeleteDataset {
                name: "digits".to_owned(),
                versions: vec![blob.digest],
            },
        ),
        ("resize", Command::Resize { id }),
        ("interrupt", Command::Interrupt { id, at }),
        (
            "end-job",
            Command::Lose {
                worker,
                cause: LostCause::JobEnded,
                at,
            },
        ),
        (
            "control-sweep-retry",
            Command::ControlSweep {
                sweep,
                action: SweepAction::Retry {
                    spec: Some("{}".to_owned()),
                },
                at,
            },
        ),
        (
            "report-kept",
            report(WorkerEvent::Kept {
                id,
                files: vec![("runs/last.pt".to_owned(), blob)],
            }),
        ),
        (
            "report-image-resolved",
            report(WorkerEvent::ImageResolved {
                id,
                digest: "sha256:1f".to_owned(),
            }),
        ),
        (
            "add-artifact",
            Command::AddArtifact {
                trial,
                name: "plots/confusion.png".to_owned(),
                blob,
                at,
            },
        ),
    ]
}
