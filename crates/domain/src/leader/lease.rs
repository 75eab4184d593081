//! Leases on preparing data, so that workers do not repeat each other's work.
//!
//! Leases exist only in the leader's memory. A result does not depend on which worker computes it,
//! so losing a lease or the leader only causes repeated work.
//!
//! The work has steps, and each step has parts. A lease is on one part. Step [`WHOLE`] stands for
//! the entire work: it has one part, whose lease holder reports the manifest of the prepared data.
//! If workers share the work, they first go through the other steps. In each of these steps, a
//! worker needs the results of all earlier parts.

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::id::{Digest, Now};

pub const WHOLE: u32 = 0;
pub const STEPS_MAX: usize = 8;
/// Maximum number of parts in a step.
pub const PARTS_MAX: usize = 1_024;
pub const RESULT_BYTES_MAX: usize = 16 << 10;
/// A part is given to another worker if its lease is not renewed for this time.
const LEASE_MS: u64 = 10_000;
/// The leader forgets a preparation that gets no request for this time. The files of its parts are
/// deleted later, because nothing refers to them.
const IDLE_MS_MAX: u64 = 600_000;
const PREPARATIONS_MAX: usize = 1_024;
/// Maximum size of the results of all preparations together.
const RESULTS_BYTES_MAX: usize = 64 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// The key of the prepared data.
    pub key: Digest,
    /// The dataset version from which the data is prepared.
    pub dataset: Digest,
    /// Identifies the lease holder: a random number, new for each lease.
    pub holder: u64,
    pub step: u32,
    /// The number of parts of this step.
    pub parts: u32,
    pub action: LeaseAction,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseAction {
    /// Asks for a free part.
    Take,
    /// Renews the lease on a part. `rows` has the number of finished rows and the total.
    Renew {
        part: u32,
        rows: (u64, u64),
    },
    Finish {
        part: u32,
        result: String,
    },
    Release {
        part: u32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseReply {
    pub answer: LeaseAnswer,
    /// Whether several workers need the data. Otherwise it is not worth dividing the work.
    pub is_shared: bool,
    /// In step [`WHOLE`], the rows that the lease holder has finished. In any other step, the
    /// finished parts.
    pub done: u64,
    pub total: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseAnswer {
    /// The fleet already has the prepared data.
    Prepared,
    Granted {
        part: u32,
    },
    /// The results of all parts of the step.
    Results(Vec<String>),
    Wait,
}

/// What the replicated state says about a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseDemand {
    pub is_prepared: bool,
    /// Whether several workers have attempts on the dataset.
    pub has_several: bool,
}

impl LeaseDemand {
    pub fn of(cluster: &Cluster, key: Digest, dataset: Digest) -> LeaseDemand {
        let uses_dataset = |sweep| {
            let sweep = cluster.sweep(sweep);
            sweep.is_some_and(|sweep| sweep.dataset == Some(dataset))
        };
        let mut workers = cluster.workers().filter(|worker| {
            let mut attempts = worker.attempts();
            attempts.any(|(_, id)| uses_dataset(id.trial.sweep))
        });
        LeaseDemand {
            is_prepared: cluster.library().prepared(key).is_some(),
            has_several: workers.nth(1).is_some(),
        }
    }
}

/// Why a lease request was refused. The worker then prepares its data without a lease.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum LeaseError {
    #[error("too many datasets are being prepared")]
    TooMany,
    #[error("the step has other parts")]
    OtherParts,
}

/// The preparations that are under way, by their keys.
#[derive(Debug, Default)]
pub struct Leases(BTreeMap<Digest, Preparation>);

#[derive(Debug, Default)]
struct Preparation {
    steps: BTreeMap<u32, Vec<Part>>,
    is_shared: bool,
    /// The progress of the holder of [`WHOLE`].
    rows: (u64, u64),
    result_bytes: usize,
    last_request: Now,
}

#[derive(Clone, Debug)]
enum Part {
    Free,
    Leased { holder: u64, renewed: Now },
    Done(String),
}

impl Part {
    fn is_free(&self, now: Now) -> bool {
        match self {
            Part::Free => true,
            Part::Leased { renewed, .. } => now.since(*renewed) >= LEASE_MS,
            Part::Done(_) => false,
        }
    }

    fn is_held_by(&self, requester: u64) -> bool {
        matches!(self, Part::Leased { holder, .. } if *holder == requester)
    }

    fn result(&self) -> Option<&String> {
        match self {
            Part::Done(result) => Some(result),
            _ => None,
        }
    }
}

impl Leases {
    /// Handles a lease request. Repeating a request is safe.
    ///
    /// # Errors
    /// A limit is reached, or the request does not fit earlier ones.
    pub fn handle(
        &mut self,
        now: Now,
        demand: LeaseDemand,
        request: LeaseRequest,
    ) -> Result<LeaseReply, LeaseError> {
        self.0
            .retain(|_, preparation| now.since(preparation.last_request) < IDLE_MS_MAX);

        if demand.is_prepared {
            self.0.remove(&request.key);
            return Ok(LeaseReply {
                answer: LeaseAnswer::Prepared,
                is_shared: false,
                done: 0,
                total: 0,
            });
        }

        let is_full = match request.action {
            _ if !self.0.contains_key(&request.key) => self.0.len() >= PREPARATIONS_MAX,
            LeaseAction::Finish { .. } => {
                let bytes = self.0.values().map(|preparation| preparation.result_bytes);
                bytes.sum::<usize>() >= RESULTS_BYTES_MAX
            }
            _ => false,
        };
        if is_full {
            return Err(LeaseError::TooMany);
        }

        let preparation = self.0.entry(request.key).or_default();
        preparation.last_request = now;
        preparation.handle(now, demand, request)
    }
}

impl Preparation {
    fn handle(
        &mut self,
        now: Now,
        demand: LeaseDemand,
        request: LeaseRequest,
    ) -> Result<LeaseReply, LeaseError> {
        let holder = request.holder;
        let is_whole = request.step == WHOLE;
        let count = request.parts as usize;
        let parts = self.steps.entry(request.step);
        let parts = parts.or_insert_with(|| vec![Part::Free; count]);
        if parts.len() != count || count == 0 {
            return Err(LeaseError::OtherParts);
        }

        let leased = Part::Leased {
            holder,
            renewed: now,
        };
        let mut answer = LeaseAnswer::Wait;

        match request.action {
            LeaseAction::Take => {
                // The worker may already hold a part, if the reply to its earlier request was lost.
                let held = parts.iter().position(|part| part.is_held_by(holder));
                if let Some(index) =
                    held.or_else(|| parts.iter().position(|part| part.is_free(now)))
                {
                    parts[index] = leased;
                    answer = LeaseAnswer::Granted { part: index as u32 };
                    // Update `is_shared` only when granting a lease: while one worker prepares
                    // everything, workers that come later must wait for that worker.
                    self.is_shared |= demand.has_several;
                    self.rows = (0, 0);
                } else if parts.iter().all(|part| part.result().is_some()) {
                    let results = parts.iter().filter_map(Part::result);
                    answer = LeaseAnswer::Results(results.cloned().collect());
                }
            }
            LeaseAction::Renew { part, rows } => {
                let part = parts.get_mut(part as usize).ok_or(LeaseError::OtherParts)?;
                // A new leader knows no leases, so the part that is being renewed may be free.
                if part.is_held_by(holder) || part.is_free(now) {
                    *part = leased;
                    self.rows = rows;
                }
            }
            // A result is accepted even from a holder that has lost its lease.
            LeaseAction::Finish { part, result } => {
                let part = parts.get_mut(part as usize).ok_or(LeaseError::OtherParts)?;
                if part.result().is_none() {
                    self.result_bytes += result.len();
                    *part = Part::Done(result);
                }
            }
            LeaseAction::Release { part } => {
                let part = parts.get_mut(part as usize).ok_or(LeaseError::OtherParts)?;
                if part.is_held_by(holder) {
                    *part = Part::Free;
                }
            }
        }

        self.is_shared |= !is_whole;
        let finished = parts.iter().filter_map(Part::result).count();
        let (done, total) = if is_whole {
            self.rows
        } else {
            (finished as u64, count as u64)
        };

        Ok(LeaseReply {
            answer,
            is_shared: self.is_shared,
            done,
            total,
        })
    }
}

#[cfg(test)]
mod tests;
