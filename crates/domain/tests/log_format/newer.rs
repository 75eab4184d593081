//! Examples of the commands that version 0.2.0 and later ones have added.

use std::collections::BTreeMap;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::command::{
    Command, NewStep, StepAction, StepOrigin, SweepAction, TrialAction,
};
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::{Failure, failed};
use bonfire_domain::model::gpu_time::{Day, GpuTime, MeasuredLoad};
use bonfire_domain::model::hold::{Cordon, CordonedGpus};
use bonfire_domain::model::observation::Progress;
use bonfire_domain::model::place::{MemberSlots, Place};
use bonfire_domain::model::trial_values::ValuesAtLoss;
use bonfire_domain::{Attempt, AttemptId, Digest, Slot, SweepId, TrialId, WallMs, WorkerId};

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
    let replaced = WorkerEvent::evaluation(id, 1_200, 4, 0.97, metrics, Some(901..=u64::MAX));
    let files = vec![("model.pt".to_owned(), BlobRef { digest, bytes: 4 })];
    let kept = WorkerEvent::kept(
        id,
        files,
        vec!["model.pt".to_owned()],
        vec!["note".to_owned()],
    );

    let continued = Command::EditSweep {
        sweep,
        before: digest,
        spec: "{}".to_owned(),
        what: "changed a".to_owned(),
        at,
        reopens: true,
    };

    let postponed = Command::PostponeEvent {
        worker: WorkerId(0xfeed),
        sequence: 9,
        attempt: Some(id),
    };
    let step = 1_200;
    let epoch = 4;
    let value = 0.97;

    let withdrawn = WorkerEvent::Withdrawn {
        id,
        step,
        epoch,
        value,
    };

    let places = vec![Place {
        worker: WorkerId(0xfeed),
        slots: vec![Slot(4), Slot(12)],
    }];
    let end = failed(Failure::Command, "exit code 1");
    let worker = WorkerId(0xfeed);
    let gpu = || Some("cuda:1".to_owned());

    let cordon = Cordon {
        worker,
        name: "host-1234".to_owned(),
        machine: "host".to_owned(),
        device: gpu(),
        drains: true,
        reason: "new fan".to_owned(),
        by: Some("ann".to_owned()),
        since: at,
    };

    let from = worker;
    let to = WorkerId(7);
    let name = "host-0007".to_owned();
    let device = gpu();
    let reason = "it runs elsewhere".to_owned();
    let members = vec![(id, places[0].clone())];

    let evict = Command::Evict {
        id,
        eviction: bonfire_domain::model::allocation::Eviction {
            reason: "disk".to_owned(),
            is_over_limit: true,
        },
        at,
    };

    let control_step = |action| Command::ControlStep { sweep, action, at };
    vec![
        ("deliver", deliver(id, BlobRef { digest, bytes: 4 }, at)),
        ("release-slot", Command::ReleaseSlot { worker, id, at }),
        ("evict", evict),
        ("close", Command::Close(cordon)),
        ("reopen", Command::Reopen { worker, device }),
        ("keep-closed", Command::InheritCordons { from, to, name }),
        ("excuse", Command::Excuse { id, reason }),
        (
            "reinstate-attempt",
            Command::ResumeAttempt {
                members: members.clone(),
                values: Some(ValuesAtLoss {
                    exact: true,
                    ..ValuesAtLoss::default()
                }),
                at,
            },
        ),
        (
            "resume-attempt",
            Command::ResumeAttempt {
                members,
                values: None,
                at,
            },
        ),
        ("postpone-event", postponed),
        ("report-replaced", report(replaced)),
        ("report-kept-large", report(kept)),
        ("continue-sweep", continued),
        ("report-withdrawn", report(withdrawn)),
        (
            "delete-prepared",
            Command::DeletePrepared {
                keys: vec![digest],
                newest: Some(sweep),
            },
        ),
        (
            "replace-segment",
            Command::ReplaceSegment {
                journal: 4,
                before: digest,
                blob: BlobRef { digest, bytes: 4 },
            },
        ),
        ("fail-member", Command::FailMember { id, end, at }),
        (
            "start-scattered",
            Command::StartAttempt {
                id,
                members: places.into_iter().map(MemberSlots::Exactly).collect(),
                at,
            },
        ),
        ("stop-clock", Command::StopClock { sweep, at }),
        ("discount-time", Command::DiscountTime { sweep, ms: 9, at }),
        (
            "lose-members",
            Command::LoseMembers {
                worker: WorkerId(0xfeed),
                members: vec![id],
                at,
            },
        ),
        (
            "strand-in-place",
            Command::StrandInPlace {
                worker: WorkerId(0xfeed),
            },
        ),
        ("interrupt-in-place", Command::InterruptInPlace { id }),
        ("hold-for-owner", Command::HoldForOwner { sweep }),
        (
            "confirm-end",
            Command::ConfirmEnd {
                id,
                worker: WorkerId(0xfeed),
                at,
            },
        ),
        (
            "record-gpu-loads",
            Command::RecordGpuLoads {
                loads: vec![MeasuredLoad {
                    day: Day(20_000),
                    user: Some("ann".to_owned()),
                    time: GpuTime {
                        held: 1,
                        measured: 3,
                        busy: 2,
                    },
                }],
                at,
            },
        ),
        (
            "record-progress",
            Command::RecordProgress(vec![(
                id,
                Progress {
                    epoch: 2,
                    step: 300,
                },
            )]),
        ),
        (
            "submit-steps",
            Command::SubmitSteps {
                steps: vec![(
                    NewStep {
                        request: 7,
                        name: "a-b".to_owned(),
                        spec: "{}".to_owned(),
                        dataset: Some(Digest::of(b"rows")),
                        origin: Default::default(),
                        hand_over: Some("[]".to_owned()),
                    },
                    StepOrigin::default(),
                )],
                cancelled: Vec::new(),
                at,
            },
        ),
        (
            "set-step-rows",
            Command::SetStepRows {
                sweep: id.trial.sweep,
                before: Digest::of(b"rows"),
                spec: "{}".to_owned(),
                dataset: Digest::of(b"rows"),
            },
        ),
        (
            "train-longer",
            Command::ControlTrial {
                trial,
                action: TrialAction::TrainTo { epochs: 30 },
                at,
            },
        ),
        (
            "lengthen-sweep",
            Command::ControlSweep {
                sweep,
                action: SweepAction::Extend {
                    limits: bonfire_domain::spec::Limits {
                        epochs: Some(30),
                        ..Default::default()
                    },
                },
                at,
            },
        ),
        (
            "fork-with-stages",
            Command::Fork {
                request: 5,
                parent: trial,
                step: 40,
                parameters: BTreeMap::new(),
                epochs: Some(30),
                at,
            },
        ),
        (
            "record-mlflow",
            Command::RecordMlflow {
                sweep,
                record: bonfire_domain::model::mlflow::MlflowRecord {
                    server: "https://mlflow.example.org".to_owned(),
                    run: Some("a".to_owned()),
                    page: Some("https://mlflow.example.org/#/experiments/1/runs/a".to_owned()),
                    sent: Some(digest),
                    refused: vec!["a name".to_owned()],
                },
            },
        ),
        ("check-inputs", Command::CheckInputs),
        ("submit-pipeline", submit_pipeline(sweep, at)),
        (
            "steer-step",
            control_step(StepAction::Steer {
                before: Digest::of(b"spec"),
                spec: "{}".to_owned(),
            }),
        ),
        (
            "continue-step",
            control_step(StepAction::Continue {
                submitted: BTreeMap::from([("limits.time".to_owned(), "ab".to_owned())]),
            }),
        ),
        (
            "keep-step",
            control_step(StepAction::Keep { candidate: sweep }),
        ),
        ("replace-step", control_step(StepAction::Replace)),
        ("release-step", control_step(StepAction::Release)),
        (
            "redo-tasks",
            control_step(StepAction::Redo { tasks: vec![2] }),
        ),
        (
            "line-up",
            control_step(StepAction::LineUp {
                name: "letters".to_owned(),
                place: 2,
            }),
        ),
        ("listed-files", report(listed_files(id))),
        ("report-counted", report(counted(id))),
        (
            "warn-of-inputs",
            Command::WarnOfInputs {
                sweep,
                warnings: vec![("topic".to_owned(), "text".to_owned())],
            },
        ),
        (
            "record-loss",
            Command::RecordLoss {
                worker: bonfire_domain::WorkerId(7),
                reason: "silent".to_owned(),
                at,
            },
        ),
        (
            "forget-loss",
            Command::ForgetLoss {
                worker: bonfire_domain::WorkerId(7),
            },
        ),
        (
            "record-alert",
            Command::RecordAlert {
                id: bonfire_domain::model::alert::SentAlertId {
                    receiver: "fleet-ab".to_owned(),
                    key: "lost m|||".to_owned(),
                },
                alert: Some("{}".to_owned()),
            },
        ),
        (
            "record-cordoned-gpus",
            Command::RecordCordonedGpus(CordonedGpus {
                worker,
                device: gpu(),
                ids: ["GPU-1a".to_owned()].into(),
                copied_from: Some(to),
            }),
        ),
    ]
}

fn submit_pipeline(earlier: SweepId, at: WallMs) -> Command {
    let step = NewStep {
        request: 1,
        name: "a-b".to_owned(),
        spec: "{}".to_owned(),
        dataset: None,
        origin: Default::default(),
        hand_over: None,
    };
    let origin = StepOrigin {
        submitted: BTreeMap::from([("limits.time".to_owned(), "ab".to_owned())]),
        replaced: vec![earlier],
        candidates: vec![earlier, earlier],
    };
    Command::SubmitSteps {
        steps: vec![(step, origin)],
        cancelled: vec![earlier],
        at,
    }
}

fn counted(id: AttemptId) -> WorkerEvent {
    use bonfire_domain::model::training_count::{AttemptCount, TrainingCount};

    let restored = TrainingCount {
        steps: Some(300),
        evaluations: 6,
        epochs: Some(3),
    };
    let count = Box::new(AttemptCount {
        restored: Some(restored),
        total: TrainingCount {
            steps: Some(500),
            ..restored
        },
        has_begun_anew: true,
    });
    WorkerEvent::Counted { id, count }
}

fn listed_files(id: AttemptId) -> WorkerEvent {
    use bonfire_domain::model::step_files::{FileReport, Listing, OutputsInPlace, Stamp};

    let stamp = Stamp {
        bytes: 3,
        modified_ns: 4,
        digest: Some(Digest::of(b"row")),
    };
    let listing = Listing {
        files: BTreeMap::from([("rows.csv".to_owned(), stamp)]),
        is_partial: true,
    };
    let report = FileReport {
        roots: BTreeMap::from([("/data".to_owned(), listing)]),
        listed: ["/data".to_owned()].into(),
        outputs: Some(OutputsInPlace {
            kept: vec!["/a/model.pt".to_owned()],
            is_partial: false,
            checkpoints: vec!["/a/last.pt".to_owned()],
        }),
    };
    let report = Box::new(report);
    WorkerEvent::ListedFiles { id, report }
}

fn deliver(id: AttemptId, blob: BlobRef, at: WallMs) -> Command {
    use bonfire_domain::model::outputs::{Delivery, PackedFiles, RankPart, Writer};

    let mut delivery = Delivery::new(Writer {
        id,
        trial: Some("a-b/1".to_owned()),
        has_finished: true,
    });
    delivery.usual.entries.push(("model.pt".to_owned(), blob));
    delivery.large.packed = Some(PackedFiles {
        manifest: blob,
        files: 200,
        chunks: vec![blob],
    });
    delivery.left.push("left".to_owned());
    delivery.deleted.push("deleted".to_owned());
    delivery.parts.push(RankPart {
        place: "here".to_owned(),
        content: "ab".to_owned(),
    });
    Command::Deliver {
        delivery: Box::new(delivery),
        at,
    }
}
