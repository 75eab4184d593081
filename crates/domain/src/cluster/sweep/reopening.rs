//! Continues an ended sweep with an edited search: other ranges, more trials, or more seeds.

use crate::cluster::{Cluster, Outcome, Sweep, SweepState};
use crate::id::{Digest, SweepId, WallMs};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;
use crate::spec::SearchSpec;

impl Cluster {
    pub(in crate::cluster) fn continue_sweep(
        &mut self,
        id: SweepId,
        before: Digest,
        text: &str,
        at: WallMs,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.sweep_mut(id)?;
        if !sweep.state.is_terminal() {
            return Err(Refusal::SpecChanged);
        }
        let spec = sweep.read_edited_spec(before, text)?;
        let refused = |problem: String| Err(Refusal::NotExtended { problem });
        let changes_seeds = sweep.spec.train.seeds != spec.train.seeds;
        let (Some(old), Some(new)) = (&sweep.spec.search, &spec.search) else {
            if changes_seeds {
                sweep.apply_edited_spec(spec, index, at);
                sweep.reopen_for_repeats(at);
                return Ok(vec![Effect::SweepExtended { sweep: id }]);
            }
            return refused("it is a single trial and has no search".to_owned());
        };

        let sampled = sweep.sampled;
        if old.scheduler.population().is_some() {
            let problem = "a population (pbt) that has ended cannot continue: submit a new sweep";
            return refused(problem.to_owned());
        }

        if new.limit.trials.is_some_and(|limit| limit < sampled) {
            return refused(format!(
                "search.limit.trials: {sampled} trials have already started, so the limit cannot be lower than that"
            ));
        }

        let changes_search = changes_which_trials_run(old, new);
        let changes_repeats = changes_seeds || old.confirm != new.confirm;
        let forgives_failures = old.limit.failed() == new.limit.failed();

        // Work on a copy of the sweep, so that a refused change has no effect.
        let mut continued = sweep.clone();
        continued.apply_edited_spec(spec, index, at);
        let mut effects = Vec::new();
        if changes_search {
            continued.restart(forgives_failures, at)?;
            effects = continued.reopen_trials()?;
        } else {
            continued.reopen_for_repeats(at);
        }

        if !changes_repeats && continued.trials_left() == 0 && !continued.has_open_trials() {
            return refused(format!(
                "it has ended after {sampled} trials, and this change adds none: also set search.limit.trials to more than {sampled}"
            ));
        }

        *sweep = continued;
        effects.push(Effect::SweepExtended { sweep: id });
        Ok(effects)
    }
}

fn changes_which_trials_run(old: &SearchSpec, new: &SearchSpec) -> bool {
    let limits = |s: &SearchSpec| (s.limit.trials, s.limit.time, s.limit.failed());
    limits(old) != limits(new) || old.space != new.space || old.start != new.start
}

impl Sweep {
    /// Reopens the sweep only so that its best trials can run again with other seeds.
    /// The search does not resume, even if it was cancelled or reached `stop_at` before its last
    /// trial.
    fn reopen_for_repeats(&mut self, at: WallMs) {
        let reason = match self.reason.take().map(Reason::from) {
            Some(reason) if self.state == SweepState::Completed && reason != Reason::Reopened => {
                reason
            }
            _ => "its search had ended".into(),
        };
        self.exhausted = Some(reason);
        self.state = SweepState::Running;
        self.running_since = Some(at);
        self.ended = None;
    }
}
