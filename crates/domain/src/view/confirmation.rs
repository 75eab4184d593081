//! The results of `search.confirm`.

use serde::{Deserialize, Serialize};

use crate::cluster::Sweep;
use crate::model::seed_comparison::Candidate;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ConfirmationDocument {
    /// Whether all repeats have ended.
    pub complete: bool,
    /// Whether the first two candidates cannot be told apart.
    pub tie: bool,
    /// The candidates, best first.
    pub candidates: Vec<CandidateDocument>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CandidateDocument {
    pub trial: String,
    pub mean: Option<f64>,
    /// The 95 % confidence interval of the mean.
    pub interval: Option<(f64, f64)>,
    /// The results of the candidate's repeats.
    pub values: Vec<f64>,
    /// Number of repeats without a usable value.
    pub failed: usize,
    /// Whether the candidate got fewer seeds because it was clearly worse.
    pub dropped: bool,
}

pub(super) fn of(sweep: &Sweep) -> Option<ConfirmationDocument> {
    let comparison = sweep.comparison()?;
    let candidate = |candidate: &Candidate| CandidateDocument {
        trial: sweep.label_of(candidate.number),
        mean: candidate.mean(),
        interval: candidate.interval(),
        values: candidate.values.clone(),
        failed: candidate.failed,
        dropped: candidate.is_dropped,
    };
    Some(ConfirmationDocument {
        complete: comparison.missing.is_empty(),
        tie: comparison.is_tie,
        candidates: comparison.candidates.iter().map(candidate).collect(),
    })
}
