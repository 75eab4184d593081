//! An encoded example of each command that was ever written to a log, which must stay readable.
//!
//! `tests/golden/log` has the entries of versions up to 0.6, and `tests/golden/log-10.txt` those of
//! the current format. `UPDATE_GOLDEN=1` adds lines for new examples, and never changes a line.
// Golden files are read and written here, which the crate itself may not do.
#![allow(clippy::unwrap_used, clippy::disallowed_methods)]

mod newer;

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
use bonfire_domain::stored::{
    DecodeError, convert_entry, decode_entry as decode, encode_entry as encode,
};
use bonfire_domain::{
    Attempt, AttemptId, Digest, LogIndex, Slot, SlotId, SweepId, TrialId, WallMs, WorkerId,
};

fn examples() -> Vec<(&'static str, Command)> {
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

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<char> = text.chars().filter(|c| !c.is_whitespace()).collect();
    digits
        .chunks(2)
        .map(|pair| u8::from_str_radix(&pair.iter().collect::<String>(), 16).unwrap())
        .collect()
}

#[test]
fn old_entries_are_converted_to_commands_that_do_the_same() {
    let examples: BTreeMap<_, _> = examples().into_iter().chain(newer::examples()).collect();
    for file in std::fs::read_dir("tests/golden/log").unwrap() {
        let path = file.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        let expected = vec![examples[name].clone()];
        let old = unhex(&std::fs::read_to_string(&path).unwrap());
        assert_eq!(decode(&old).unwrap(), expected, "{name}");

        let converted = convert_entry(&old).unwrap().unwrap();
        assert_eq!(decode(&converted).unwrap(), expected, "{name}");
        assert_eq!(convert_entry(&converted), Ok(None));
    }
}

#[test]
fn every_command_of_the_current_format_stays_readable() {
    let path = "tests/golden/log-10.txt";
    let mut golden = std::fs::read_to_string(path).unwrap();
    for (name, command) in examples().into_iter().chain(newer::examples()) {
        let commands = vec![command];
        let entry = encode(&commands);
        assert_eq!(decode(&entry).unwrap(), commands, "{name}");

        let prefix = format!("{name} ");
        let is_new = !golden.lines().any(|line| line.starts_with(&prefix));
        if is_new && std::env::var_os("UPDATE_GOLDEN").is_some() {
            golden += &format!("{prefix}{}\n", hex(&entry));
            std::fs::write(path, &golden).unwrap();
        }
        let line = golden.lines().find_map(|line| line.strip_prefix(&prefix));
        assert_eq!(decode(&unhex(line.unwrap())).unwrap(), commands, "{name}");
    }
}

#[test]
fn damaged_entries_are_errors_and_never_panic() {
    assert_eq!(decode(&[1]), Err(DecodeError::Short { found: 1 }));
    assert_eq!(decode(&[9, 0, 0]), Err(DecodeError::Format { found: 9 }));
    for (_, command) in examples() {
        let entry = encode(&[command]);
        for length in 2..entry.len() {
            let _ = decode(&entry[..length]);
        }
        for i in 2..entry.len() {
            let mut flipped = entry.clone();
            flipped[i] ^= 0x55;
            let _ = decode(&flipped);
        }
    }
}
