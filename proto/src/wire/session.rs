//! Messages on the control stream of a worker.

use bonfire_domain::messages::order::{Order, WorkerEvent, WorkerStatus};
use bonfire_domain::messages::stacks::StacksReply;
use bonfire_domain::model::worker::WorkerInfo;

use super::{
    DETAIL_BYTES_MAX, EVENTS_MAX, NAME_BYTES_MAX, WireError, attempt_id, check_max, order,
    required, text,
};
use crate::pb;

/// Maximum number of addresses in a [`Welcome`].
const COORDINATORS_MAX: usize = 256;

/// Messages from a worker.
#[derive(Clone, Debug, PartialEq)]
pub enum FromWorker {
    /// Must be the first message.
    Hello {
        info: WorkerInfo,
        status: WorkerStatus,
    },
    Heartbeat(WorkerStatus),
    /// Events with ascending sequence numbers.
    Events(Vec<(u64, WorkerEvent)>),
    /// The worker leaves on purpose, so the coordinator does not wait for it to reconnect.
    Goodbye,
    /// The answer to [`Order::Stacks`].
    Stacks(StacksReply),
}

/// Messages to a worker.
#[derive(Clone, Debug, PartialEq)]
pub enum ToWorker {
    /// The first message.
    Welcome(Welcome),
    Order(Order),
    /// The coordinator shuts down. The worker continues its trials and reconnects.
    Farewell {
        reason: String,
    },
}

/// The coordinator's version, and its limits for reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    pub version: String,
    /// Maximum number of metric values in a batch.
    pub report_points_max: u32,
    /// Maximum size of an encoded batch.
    pub report_bytes_max: u64,
    /// The addresses of all coordinators, if there are several.
    pub coordinators: Vec<String>,
}

impl From<FromWorker> for pb::FromWorker {
    fn from(message: FromWorker) -> pb::FromWorker {
        use pb::from_worker::Message;
        pb::FromWorker {
            message: Some(match message {
                FromWorker::Hello { info, status } => Message::Hello(pb::Hello {
                    info: Some(info.into()),
                    status: Some(status.into()),
                }),
                FromWorker::Heartbeat(status) => Message::Heartbeat(status.into()),
                FromWorker::Events(events) => Message::Events(pb::Events {
                    events: events.into_iter().map(Into::into).collect(),
                }),
                FromWorker::Goodbye => Message::Goodbye(pb::Goodbye {}),
                FromWorker::Stacks(reply) => Message::Stacks(reply.into()),
            }),
        }
    }
}

impl TryFrom<pb::FromWorker> for FromWorker {
    type Error = WireError;
    fn try_from(m: pb::FromWorker) -> Result<FromWorker, WireError> {
        use pb::from_worker::Message;
        Ok(match required("message", m.message)? {
            Message::Hello(m) => {
                let info: WorkerInfo = required("hello.info", m.info)?.try_into()?;
                FromWorker::Hello {
                    info,
                    status: required("hello.status", m.status)?.try_into()?,
                }
            }
            Message::Heartbeat(m) => FromWorker::Heartbeat(m.try_into()?),
            Message::Events(m) => FromWorker::Events(events(m)?),
            Message::Goodbye(_) => FromWorker::Goodbye,
            Message::Stacks(m) => FromWorker::Stacks(m.try_into()?),
        })
    }
}

fn events(m: pb::Events) -> Result<Vec<(u64, WorkerEvent)>, WireError> {
    check_max("events", m.events.len(), EVENTS_MAX)?;
    let events = m
        .events
        .into_iter()
        .map(TryInto::try_into)
        .collect::<Result<Vec<(u64, WorkerEvent)>, _>>()?;
    if events.windows(2).any(|pair| pair[0].0 >= pair[1].0) {
        return Err(WireError::new("events.sequence", "must increase"));
    }
    Ok(events)
}

impl From<ToWorker> for pb::ToWorker {
    fn from(message: ToWorker) -> pb::ToWorker {
        use pb::to_worker::Message;
        pb::ToWorker {
            message: Some(match message {
                ToWorker::Welcome(w) => Message::Welcome(pb::Welcome {
                    version: w.version,
                    report_points_max: w.report_points_max,
                    report_bytes_max: w.report_bytes_max,
                    coordinators: w.coordinators,
                }),
                ToWorker::Order(order) => order.into(),
                ToWorker::Farewell { reason } => Message::Farewell(pb::Farewell { reason }),
            }),
        }
    }
}

impl TryFrom<pb::ToWorker> for ToWorker {
    type Error = WireError;
    fn try_from(m: pb::ToWorker) -> Result<ToWorker, WireError> {
        use pb::to_worker::Message;
        Ok(match required("message", m.message)? {
            Message::Welcome(m) => ToWorker::Welcome(Welcome {
                version: text("welcome.version", m.version, NAME_BYTES_MAX)?,
                report_points_max: m.report_points_max,
                report_bytes_max: m.report_bytes_max,
                coordinators: coordinators(m.coordinators)?,
            }),
            Message::Start(m) => ToWorker::Order(Order::Start(Box::new(m.try_into()?))),
            Message::Stop(m) => ToWorker::Order(order::stop(m)?),
            Message::Acknowledge(sequence) => ToWorker::Order(Order::Acknowledge { sequence }),
            Message::UploadAgain(m) => ToWorker::Order(order::upload_again(m)?),
            Message::Leave(_) => ToWorker::Order(Order::Leave),
            Message::Stay(_) => ToWorker::Order(Order::Stay),
            Message::Meet(m) => ToWorker::Order(order::meet(m)?),
            Message::RaiseLimits(m) => ToWorker::Order(order::raise_limits(m)?),
            Message::Discard(m) => {
                let id = attempt_id("discard", Some(m))?;
                ToWorker::Order(Order::Discard { id })
            }
            Message::TakeBack(m) => {
                let id = attempt_id("take_back", Some(m))?;
                ToWorker::Order(Order::TakeBack { id })
            }
            Message::Attach(m) => ToWorker::Order(Order::Attach {
                id: attempt_id("attach.attempt", m.attempt)?,
                request: m.request,
            }),
            Message::CollectStacks(m) => ToWorker::Order(Order::Stacks {
                id: attempt_id("collect_stacks.attempt", m.attempt)?,
                request: m.request,
            }),
            Message::Farewell(m) => ToWorker::Farewell {
                reason: text("farewell.reason", m.reason, DETAIL_BYTES_MAX)?,
            },
        })
    }
}

fn coordinators(addresses: Vec<String>) -> Result<Vec<String>, WireError> {
    let field = "welcome.coordinators";
    check_max(field, addresses.len(), COORDINATORS_MAX)?;
    addresses
        .into_iter()
        .map(|address| text(field, address, DETAIL_BYTES_MAX))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bonfire_domain::messages::order::{
        Activity, AttemptRun, GpuLoad, Listening, Loading, RunState, Unreachable,
    };
    use bonfire_domain::messages::stacks::ProcessStack;
    use bonfire_domain::model::worker::SlotInfo;
    use bonfire_domain::{Attempt, AttemptId, SweepId, TrialId, WorkerId};

    const ID: AttemptId = AttemptId {
        trial: TrialId {
            sweep: SweepId(1),
            number: 0,
        },
        attempt: Attempt(1),
    };

    #[track_caller]
    fn check_round_trip(message: FromWorker) {
        assert_eq!(
            FromWorker::try_from(pb::FromWorker::from(message.clone())).unwrap(),
            message
        );
    }

    #[test]
    fn messages_from_workers_round_trip() {
        let status = WorkerStatus {
            attempts: vec![ID],
            leaving: true,
            first_unacknowledged: 7,
            replaces: Some(WorkerId(3)),
            loading: Vec::from([Activity::PreparingRows, Activity::DownloadingData].map(
                |activity| Loading {
                    id: ID,
                    activity,
                    done: 5,
                    total: 9,
                },
            )),
            health_conditions: vec![bonfire_domain::messages::order::HealthCondition {
                device: Some("cuda:0".into()),
                kind: bonfire_domain::messages::order::HealthConditionKind::Occupied,
                text: "70 of 80 GiB are in use".into(),
            }],
            disk_full: true,
            disk_error: "/data: Read-only file system".into(),
            unstored_outputs: "9 MB of outputs in /data/outputs: train/0".into(),
            waiting_for_disk: vec![ID],
            unstarted: vec![ID],
            runs: Vec::from(
                [
                    RunState::Running { ran_ms: 9 },
                    RunState::Succeeded,
                    RunState::Ending,
                ]
                .map(|state| AttemptRun { id: ID, state }),
            ),
            uploading: vec![bonfire_domain::messages::order::Uploading {
                id: ID,
                left_bytes: 1 << 40,
                has_released_slot: true,
            }],
            unreachable: vec![Unreachable {
                id: ID.of_member(2),
                address: "10.0.0.1:4000".into(),
                error: "Connection refused".into(),
            }],
            listening: vec![Listening {
                id: ID.of_member(2),
                address: "10.0.0.2:4000".into(),
                known_members: vec![0, 2],
            }],
            job_time: Some(bonfire_domain::model::allocation::JobTime {
                left_ms: 4,
                total_ms: 8,
            }),
            gpus: [Some(93), None]
                .map(|load_percent| GpuLoad {
                    device: "cuda:0".into(),
                    load_percent,
                    memory_used_bytes: 1 << 30,
                    memory_bytes: 1 << 34,
                    has_foreign_process: true,
                })
                .into(),
        };

        let info = WorkerInfo {
            worker: WorkerId(u64::MAX),
            name: "host-1234".into(),
            slots: vec![SlotInfo {
                device: "cpu".into(),
            }],
            labels: [("zone".to_owned(), "a".to_owned())].into(),
            memory: 1 << 40,
            version: "0.1.0".into(),
            numerics: "x".into(),
        };

        check_round_trip(FromWorker::Hello {
            info,
            status: status.clone(),
        });
        check_round_trip(FromWorker::Heartbeat(status));
        check_round_trip(FromWorker::Goodbye);

        check_round_trip(FromWorker::Stacks(StacksReply {
            id: ID,
            request: 4,
            processes: vec![ProcessStack {
                pid: 7,
                rank: Some(0),
                command: "python train.py".into(),
                stack: "main (train.py:3)".into(),
            }],
        }));
    }

    #[test]
    fn events_out_of_order_are_rejected() {
        let event = |sequence| {
            let event = WorkerEvent::Ended {
                id: ID,
                end: bonfire_domain::model::fault::AttemptEnd::Reached,
            };
            (sequence, event)
        };
        let message = |a, b| pb::FromWorker::from(FromWorker::Events(vec![event(a), event(b)]));
        assert!(FromWorker::try_from(message(1, 2)).is_ok());
        assert_eq!(
            FromWorker::try_from(message(2, 2)).unwrap_err().field,
            "events.sequence"
        );
    }
}
