//! The claim header. With this header, an upload asks the coordinator to keep the blob until the
//! attempt has published a checkpoint that uses the blob.

use bonfire_domain::{Attempt, AttemptId, SweepId, TrialId};
use http::HeaderMap;

use super::HttpClient;

/// The value is `SWEEP/TRIAL/ATTEMPT`, in numbers.
pub(super) const CLAIM_HEADER: &str = "bonfire-claim";

impl HttpClient {
    /// A client that claims its blobs for this attempt, if there is one.
    #[must_use]
    pub fn claiming_for(self, attempt: Option<AttemptId>) -> HttpClient {
        let claim =
            attempt.map(|id| format!("{}/{}/{}", id.trial.sweep.0, id.trial.number, id.attempt.0));
        HttpClient { claim, ..self }
    }
}

/// The attempt for which a request claims its blob.
pub fn claimant(headers: &HeaderMap) -> Option<AttemptId> {
    let mut numbers = headers.get(CLAIM_HEADER)?.to_str().ok()?.split('/');
    let mut next = || numbers.next()?.parse().ok();
    Some(AttemptId {
        trial: TrialId {
            sweep: SweepId(next()?),
            number: next()?,
        },
        attempt: Attempt(next()?),
    })
}
