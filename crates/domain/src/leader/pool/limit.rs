//! The number of jobs that a cluster takes from a pool, as its refusals have shown.

use crate::id::Now;

/// Time after a refusal until one more job is tried. Other jobs of the same user count against the
/// limit too, and may have ended.
const RETRY_MS: u64 = 60_000;

#[derive(Clone, Debug)]
pub(super) struct Limit {
    jobs: usize,
    refusal: String,
    refused_at: Now,
    /// Whether it is time to try one more job. This stays so until the next refusal.
    pub is_due: bool,
}

impl Limit {
    /// The cluster has refused a job while it had this many.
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

    /// The cluster has accepted a job, and has this many now.
    pub fn raise(&mut self, jobs: usize) {
        self.jobs = self.jobs.max(jobs);
    }

    /// How many jobs may be asked for in addition to these.
    pub fn room(&self, jobs: usize) -> usize {
        (self.jobs + usize::from(self.is_due)).saturating_sub(jobs)
    }

    pub fn reason(&self) -> String {
        format!("the cluster takes no more jobs for now: {}", self.refusal)
    }
}
