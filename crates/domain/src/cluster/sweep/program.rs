//! Features that only sweeps of users' programs have: files that trials keep as artifacts, the
//! digest of the container image, and the detection of an objective that is never reported.

use crate::cluster::trial::Trial;
use crate::cluster::{Cluster, Sweep};
use crate::dataset::BlobRef;
use crate::id::{AttemptId, WallMs};
use crate::messages::effect::Effect;
use crate::model::fault::Failure;
use crate::spec::Spec;

/// A sweep gives up when this many trials have ended without reporting the objective, and no trial
/// has reported the objective.
const WITHOUT_OBJECTIVE_MAX: usize = 3;

impl Cluster {
    /// Attaches the files of an attempt to its trial, even if the attempt has just ended because
    /// another member failed. Returns false if the trial has a later attempt.
    pub(in crate::cluster) fn keep_files(
        &mut self,
        id: AttemptId,
        files: Vec<(String, BlobRef)>,
        at: WallMs,
    ) -> bool {
        let latest = self.trial(id.trial).map(|trial| trial.attempt);
        if latest != Some(id.attempt.without_member()) {
            return false;
        }
        for (name, blob) in files {
            // A refused file must not block the other files, or the end of the attempt.
            let _ = self.library.attach(id.trial, name, blob, at);
        }
        true
    }

    /// Writes the first reported image digest into the spec, so that all later attempts of the
    /// sweep run in the same image.
    pub(in crate::cluster) fn pin_image(&mut self, id: AttemptId, digest: String) {
        let is_current = self.current(id).is_some();
        let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
            return;
        };
        let mut spec = Spec::clone(&sweep.spec);
        if is_current
            && let Some(program) = &mut spec.program
            && program.image_digest.is_none()
        {
            program.image_digest = Some(digest);
            sweep.set_spec(spec);
        }
    }

    /// Tells all members of an attempt to save a checkpoint and exit, so that the trial can restart
    /// with another number of workers. The trial then waits for slots like any other trial.
    pub(in crate::cluster) fn resize(&mut self, id: AttemptId) -> Vec<Effect> {
        match self.current(id).and_then(|trial| trial.slot) {
            Some(slot) => self.yield_slot(id.trial, slot),
            None => vec![],
        }
    }
}

impl Sweep {
    pub fn has_replaced_program(&self) -> bool {
        self.program_replaced.is_some()
    }

    /// Whether a retry has replaced the program since the last start of a trial.
    pub(crate) fn has_replaced_program_of(&self, trial: &Trial) -> bool {
        trial
            .history
            .last()
            .zip(self.program_replaced)
            .is_some_and(|(last, replaced)| last.started < replaced)
    }

    /// The reason for the sweep to give up after trial `number` has ended, if its program reports
    /// values that would choose a wrong winner.
    pub(in crate::cluster) fn incomparable_values(&self, number: u32) -> Option<String> {
        let reason = self.live_trial(number)?.incomparable_reason()?;
        Some(format!("{}: {reason}", self.label_of(number)))
    }

    /// The reason for the sweep to give up after trial `number` has ended, if the objective's name
    /// seems to be misspelt. Returns `None` while older trials run, since they may still report the
    /// objective.
    pub(in crate::cluster) fn misspelt_objective(&self, number: u32) -> Option<String> {
        let detail = missing_objective_error(self.live_trial(number)?)?;
        let is_oldest = self.running.first().is_none_or(|first| *first > number);
        let has_value = self.best.is_some() || self.live().any(|trial| trial.value.is_some());
        let count = self.live().filter_map(missing_objective_error).count();
        (is_oldest && !has_value && count >= WITHOUT_OBJECTIVE_MAX)
            .then(|| format!("{count} trials ended without a value of the objective: {detail}"))
    }
}

/// The worker's error message for a trial that failed because it never reported the objective.
fn missing_objective_error(trial: &Trial) -> Option<&str> {
    let detail = trial.detail_of_failure(Failure::NoObjective)?;
    trial.state.is_terminal().then_some(detail)
}
