//! How the trials of a sweep are compared.

use bonfire_search::{Scheduler, SchedulerError, SchedulerKind};

use super::Spec;

impl Spec {
    /// A scheduler for the sweep's trials, which has seen no event.
    ///
    /// # Errors
    /// As [`Scheduler::new`].
    pub fn new_scheduler(
        &self,
        kind: SchedulerKind,
        budget: u64,
    ) -> Result<Scheduler, SchedulerError> {
        let scheduler = Scheduler::new(kind, self.objective.goal, budget)?;
        let has_cohorts = self.search.iter().any(|search| search.has_cohorts);
        Ok(if has_cohorts {
            scheduler.with_cohorts()
        } else {
            scheduler
        })
    }

    /// Whether the sweep has parameters, so that its trials compete.
    pub fn compares_trials(&self) -> bool {
        self.has_objective() && !self.searched_parameters().is_empty()
    }
}
