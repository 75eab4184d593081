//! The documents that describe pools, and a pool's explanation of why a sweep waits.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::leader::pool::Offer;
use crate::spec::Spec;

/// Maximum number of different reasons in a summary of jobs.
const REASONS_MAX: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolDocument {
    pub pool: String,
    pub kind: String,
    /// `starting`, `ready`, `full`, `busy`, `paused` or `unreachable`.
    pub state: String,
    /// Why the cluster accepts no more jobs or is unreachable, or why the last job has failed.
    pub reason: Option<String>,
    /// The time until a paused pool tries again.
    pub paused_seconds: Option<u64>,
    /// The output of the last job that has failed.
    pub last_lines: Vec<String>,
    pub max: usize,
    pub offers: Offer,
    pub jobs: Vec<JobDocument>,
    /// The sweeps that the pool's workers have turned out to be unable to run, each with the
    /// reason.
    pub unsuitable: BTreeMap<String, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobDocument {
    pub job: String,
    /// `waiting`, `starting`, `working` or `ending`.
    pub state: String,
    pub reason: Option<String>,
}

impl PoolDocument {
    pub fn count(&self, state: &str) -> usize {
        self.jobs.iter().filter(|job| job.state == state).count()
    }

    /// Summarizes the jobs without a worker, such as `3 jobs waiting (Priority)`, and any problems.
    pub fn summary(&self) -> Vec<String> {
        let mut counts: BTreeMap<(&str, Option<&str>), usize> = BTreeMap::new();
        for job in self.jobs.iter().filter(|job| job.state != "working") {
            *counts
                .entry((&job.state, job.reason.as_deref()))
                .or_default() += 1;
        }

        let text = |((state, reason), count): ((&str, Option<&str>), usize)| {
            let jobs = if count == 1 { "job" } else { "jobs" };
            let reason = reason
                .map(|reason| format!(" ({reason})"))
                .unwrap_or_default();
            format!("{count} {jobs} {state}{reason}")
        };

        let pause = self.paused_seconds.map(|seconds| {
            let minutes = seconds.div_ceil(60);
            let name = &self.pool;
            format!("paused after repeated failures, for {minutes} min or until bonfire fleet resume {name}")
        });

        let jobs = counts.into_iter().rev().take(REASONS_MAX).map(text);
        jobs.chain(pause).chain(self.reason.clone()).collect()
    }

    /// Whether all workers of the pool together could run a trial of this spec.
    ///
    /// # Errors
    /// Says what the pool's workers lack.
    pub fn check_fit(&self, spec: &Spec) -> Result<(), String> {
        let capacity = self
            .offers
            .check_fit(spec)
            .map_err(|error| error.to_string())?
            * self.max;
        match usize::from(spec.resources.min_workers()) {
            wanted if wanted > capacity => Err(format!(
                "a trial needs {wanted} workers at once (resources.workers), and its max leaves room for {capacity}"
            )),
            _ => Ok(()),
        }
    }

    /// Explains what the pool is doing for a sweep that waits for slots.
    pub fn explain(&self, sweep: &str, spec: &Spec) -> Option<String> {
        let name = &self.pool;
        if let Some(reason) = self
            .check_fit(spec)
            .err()
            .or_else(|| self.unsuitable.get(sweep).cloned())
        {
            return Some(format!("pool {name} cannot run it: {reason}"));
        }

        let mut parts = self.summary();
        if let Some(line) = self.last_lines.last() {
            parts.push(format!("its last line was: {line}"));
        }
        if self.count("working") >= self.max {
            parts.push(format!("it has its maximum of {} workers", self.max));
        }

        (!parts.is_empty()).then(|| format!("pool {name}: {}", parts.join(", ")))
    }
}
