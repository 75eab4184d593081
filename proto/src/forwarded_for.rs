//! The header with which a worker says for which attempt it forwards a request. The request then
//! has the permissions of that attempt.

use bonfire_domain::{Attempt, AttemptId, SweepId, TrialId, WorkerId};
use http::HeaderValue;

pub const HEADER: &str = "x-bonfire-attempt";

/// `WORKER-SWEEP-TRIAL-ATTEMPT`, as decimal numbers.
pub fn write(worker: WorkerId, id: AttemptId) -> HeaderValue {
    let sweep = id.trial.sweep.0;
    let trial = id.trial.number;
    let attempt = id.attempt.0;
    let text = format!("{}-{sweep}-{trial}-{attempt}", worker.0);
    HeaderValue::try_from(text).expect("digits and hyphens are allowed in headers")
}

/// Parses the header. `None` if the value is not in the format of [`write`].
pub fn read(value: &HeaderValue) -> Option<(WorkerId, AttemptId)> {
    let mut parts = value.to_str().ok()?.splitn(4, '-');
    let worker = WorkerId(parts.next()?.parse().ok()?);
    let mut next = || parts.next()?.parse::<u32>().ok();
    let sweep = SweepId(next()?);
    let number = next()?;
    let attempt = Attempt(next()?);
    let trial = TrialId { sweep, number };
    Some((worker, AttemptId { trial, attempt }))
}
