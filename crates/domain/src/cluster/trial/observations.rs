//! Facts about trials that are recorded only for users: a job's progress, its time limit, the
//! training behind its weights, and the files that a worker has found in the user's own folder, if
//! the job runs in place.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Sweep, Trial};
use crate::id::{Attempt, AttemptId};
use crate::model::observation::{Progress, SeenFiles};
use crate::model::training_count::AttemptCount;
use crate::spec::Spec;

/// Each map is keyed by trial number. Copies of the state share the maps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Observed {
    progress: Arc<BTreeMap<u32, (Attempt, Progress)>>,
    files: Arc<BTreeMap<u32, Arc<SeenFiles>>>,
    /// When an edit lowers `limits.time`, running attempts keep their earlier limit. These are
    /// those limits, in milliseconds.
    kept_limits: BTreeMap<u32, (Attempt, u64)>,
    #[serde(with = "crate::model::encoding::compact")]
    counts: Arc<BTreeMap<u32, (Attempt, AttemptCount)>>,
}

impl Sweep {
    /// The progress of a trial's latest attempt. `None` if the trial has evaluations, which already
    /// show its progress.
    pub fn progress(&self, trial: &Trial) -> Option<Progress> {
        let (attempt, progress) = self.observed.progress.get(&trial.number)?;
        (*attempt == trial.attempt && trial.observations.is_empty()).then_some(*progress)
    }

    /// What the latest attempt of a trial has counted, if its program saves checkpoints.
    pub fn training_count(&self, trial: &Trial) -> Option<AttemptCount> {
        let (attempt, count) = self.observed.counts.get(&trial.number)?;
        (*attempt == trial.attempt).then_some(*count)
    }

    /// Whether the program of any trial has continued from a checkpoint after a restart.
    pub(in crate::cluster) fn has_restarts(&self) -> bool {
        let mut counts = self.observed.counts.values();
        counts.any(|(_, count)| count.restored.is_some())
    }

    /// The time limit of the running attempt of a trial, in milliseconds.
    pub fn time_limit_ms(&self, trial: &Trial) -> Option<u64> {
        let earlier_limit = match self.observed.kept_limits.get(&trial.number) {
            Some((attempt, ms)) if *attempt == trial.attempt => *ms,
            _ => 0,
        };
        let limit = limit_ms(&self.spec).max(earlier_limit);
        (limit < u64::MAX).then_some(limit)
    }

    /// Lets running attempts keep their time limits if the spec `new` lowers the limit. Must be
    /// called before an edit replaces the spec.
    pub(in crate::cluster) fn record_kept_limits(&mut self, new: &Spec) {
        if limit_ms(new) < limit_ms(&self.spec) {
            let limits = self.running_trials().map(|trial| {
                let limit = self.time_limit_ms(trial).unwrap_or(u64::MAX);
                (trial.number, (trial.attempt, limit))
            });
            self.observed.kept_limits = limits.collect();
        }
    }

    pub fn seen_files(&self, number: u32) -> Option<&SeenFiles> {
        self.observed.files.get(&number).map(Arc::as_ref)
    }
}

fn limit_ms(spec: &Spec) -> u64 {
    spec.limits.time.map_or(u64::MAX, |limit| limit.0)
}

impl Cluster {
    pub(in crate::cluster) fn record_progress(&mut self, jobs: Vec<(AttemptId, Progress)>) {
        for (id, progress) in jobs {
            let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
                continue;
            };

            let number = id.trial.number;
            let stored = sweep.observed.progress.get(&number).copied();
            let newest = stored
                .into_iter()
                .chain([(id.attempt, progress)])
                .filter(|(attempt, _)| !sweep.is_overruled(number, *attempt))
                .max();
            if let Some(newest) = newest {
                Arc::make_mut(&mut sweep.observed.progress).insert(number, newest);
            }
        }
    }

    pub(in crate::cluster) fn record_count(&mut self, id: AttemptId, count: AttemptCount) {
        if self.current(id).is_some()
            && let Ok(sweep) = self.sweep_mut(id.trial.sweep)
        {
            let counts = Arc::make_mut(&mut sweep.observed.counts);
            counts.insert(id.trial.number, (id.attempt.without_member(), count));
        }
    }

    pub(in crate::cluster) fn record_seen_files(&mut self, id: AttemptId, seen: SeenFiles) {
        if self.current(id).is_none() {
            return;
        }
        if let Ok(sweep) = self.sweep_mut(id.trial.sweep) {
            if let Some(origin) = &mut sweep.origin {
                origin.git.clone_from(&seen.git);
            }
            Arc::make_mut(&mut sweep.observed.files).insert(id.trial.number, Arc::new(seen));
        }
    }
}
