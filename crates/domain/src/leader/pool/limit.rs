//! The number of jobs that a cluster accepts from a pool, as inferred from the cluster's refusals.

use crate::id::Now;

/// The time after a refusal until the pool tries one more job. Other jobs of the same user count
/// against the limit too, and may have ended by then.
const RETRY_MS: u64 = 60_000;

#[derive(Clone, Debug)]
pub(super) struct Limit {
    /// The number of jobs that the cluster is known to accept.
    jobs: usize,
    refusal: String,
    refused_at: Now,
    /// Whether it is time to try one more job. Stays true until the next refusal.
    pub is_due: bool,
}

impl Limit {
    /// Records that the cluster refused a job while it had `jobs` jobs of the pool.
    pub fn new(now: Now, jobs: usize, refusal: String) -> Limit {
        Limit {
            jobs,
            refusal,
            refused_at: now,
            is_due: false,
        }
    }

    pub fn observe(&mut self, now: Now) {
        self.is_due = now.since(self.refused_at) >= RETRY_MS;
    }

    /// Records that the cluster has accepted a job, and now has `jobs` jobs of the pool.
    pub fn raise(&mut self, jobs: usize) {
        self.jobs = self.jobs.max(jobs);
    }

    /// How many more jobs the pool may submit if it already has `jobs` jobs.
    pub fn submissions_left(&self, jobs: usize) -> usize {
        (self.jobs + usize::from(self.is_due)).saturating_sub(jobs)
    }

    pub fn reason(&self) -> String {
        format!("the cluster takes no more jobs for now: {}", self.refusal)
    }
}
