//! Converts the progress of attempts that are still loading. Also converts leases, through which
//! the leader assigns the parts of preparing a dataset to workers.

use bonfire_domain::leader::lease::{
    LeaseAction, LeaseAnswer, LeaseReply, LeaseRequest, PARTS_MAX, RESULT_BYTES_MAX, STEPS_MAX,
};
use bonfire_domain::messages::order::{Activity, Loading};

use super::{WireError, attempt_id, check_max, digest, digest_bytes, text};
use crate::pb;
use crate::pb::lease_request::Action;

/// Splits the loading attempts into two lists: those that prepare rows, and the rest.
pub(super) fn separate(attempts: Vec<Loading>) -> (Vec<pb::Loading>, Vec<pb::Loading>) {
    let message = |loading: Loading| pb::Loading {
        attempt: Some(loading.id.into()),
        done: loading.done,
        total: loading.total,
        activity: loading.activity.name().to_owned(),
    };
    let is_preparing = |m: &pb::Loading| m.activity == Activity::PreparingRows.name();
    attempts.into_iter().map(message).partition(is_preparing)
}

/// The inverse of [`separate`]. Skips activities that it does not know.
pub(super) fn join(
    preparing: Vec<pb::Loading>,
    others: Vec<pb::Loading>,
) -> Result<Vec<Loading>, WireError> {
    let preparing = preparing.into_iter().map(|m| (Activity::PreparingRows, m));
    let others = others
        .into_iter()
        .filter_map(|m| Some((Activity::named(&m.activity)?, m)));
    let read = |(activity, m): (Activity, pb::Loading)| {
        Ok(Loading {
            id: attempt_id("loading.attempt", m.attempt)?,
            activity,
            done: m.done,
            total: m.total,
        })
    };
    preparing.chain(others).map(read).collect()
}

impl From<LeaseRequest> for pb::LeaseRequest {
    fn from(request: LeaseRequest) -> pb::LeaseRequest {
        let mut m = pb::LeaseRequest {
            key: digest_bytes(request.key),
            dataset: digest_bytes(request.dataset),
            holder: request.holder,
            step: request.step,
            parts: request.parts,
            ..pb::LeaseRequest::default()
        };
        m.action = match request.action {
            LeaseAction::Take => None,
            LeaseAction::Renew { part, rows } => {
                (m.rows_done, m.rows_total) = rows;
                Some(Action::Renew(part))
            }
            LeaseAction::Finish { part, result } => {
                m.result = result;
                Some(Action::Finish(part))
            }
            LeaseAction::Release { part } => Some(Action::Release(part)),
        };
        m
    }
}

impl TryFrom<pb::LeaseRequest> for LeaseRequest {
    type Error = WireError;
    fn try_from(m: pb::LeaseRequest) -> Result<LeaseRequest, WireError> {
        check_max("step", m.step as usize, STEPS_MAX)?;
        check_max("parts", m.parts as usize, PARTS_MAX)?;
        Ok(LeaseRequest {
            key: digest("key", &m.key)?,
            dataset: digest("dataset", &m.dataset)?,
            holder: m.holder,
            step: m.step,
            parts: m.parts,
            action: match m.action {
                None => LeaseAction::Take,
                Some(Action::Renew(part)) => LeaseAction::Renew {
                    part,
                    rows: (m.rows_done, m.rows_total),
                },
                Some(Action::Finish(part)) => LeaseAction::Finish {
                    part,
                    result: text("result", m.result, RESULT_BYTES_MAX)?,
                },
                Some(Action::Release(part)) => LeaseAction::Release { part },
            },
        })
    }
}

impl From<LeaseReply> for pb::LeaseReply {
    fn from(reply: LeaseReply) -> pb::LeaseReply {
        let mut m = pb::LeaseReply {
            is_shared: reply.is_shared,
            done: reply.done,
            total: reply.total,
            ..pb::LeaseReply::default()
        };
        match reply.answer {
            LeaseAnswer::Prepared => m.is_prepared = true,
            LeaseAnswer::Granted { part } => m.part = Some(part),
            LeaseAnswer::Results(results) => m.results = results,
            LeaseAnswer::Wait => {}
        }
        m
    }
}

impl From<pb::LeaseReply> for LeaseReply {
    fn from(m: pb::LeaseReply) -> LeaseReply {
        LeaseReply {
            answer: match m.part {
                _ if m.is_prepared => LeaseAnswer::Prepared,
                Some(part) => LeaseAnswer::Granted { part },
                None if m.results.is_empty() => LeaseAnswer::Wait,
                None => LeaseAnswer::Results(m.results),
            },
            is_shared: m.is_shared,
            done: m.done,
            total: m.total,
        }
    }
}
