//! Starts and stops the trials that are servers of deployments.

use bonfire_search::Assignment;

use crate::cluster::{Cluster, Outcome, StopRequest, Sweep, SweepState, Trial};
use crate::id::{SweepId, TrialId, WallMs};
use crate::messages::command::TrialAction;
use crate::messages::effect::{Effect, Refusal};

const NOT_NEEDED: &str = "its deployment no longer needs it";

impl Cluster {
    /// The id that the next sweep gets.
    pub fn next_sweep(&self) -> SweepId {
        SweepId(self.sweeps.next)
    }

    pub(in crate::cluster) fn start_server(
        &mut self,
        id: TrialId,
        name: &str,
        spec: &str,
        at: WallMs,
    ) -> Outcome {
        let index = self.applied;
        let mut effects = Vec::new();
        if id.sweep == self.next_sweep() && id.number == 0 {
            // The name and the request ID are derived from the log index. If either is taken, this
            // start fails, but the leader's next proposal has a new index and so gets new ones.
            let name = format!("{name}-{}", index.0);
            effects = self.create_sweep(!index.0, name, spec, None, None, at)?;
        }

        let sweep = self.sweep_mut(id.sweep)?;
        if *sweep.spec_text != *spec || sweep.next != id.number || !sweep.accepts_new_servers() {
            return Err(Refusal::SpecChanged);
        }

        sweep.reopen("reopened for a new server", at);
        sweep.sampled = 1; // so that the sampler creates no trial
        let target = sweep.last_target();
        sweep.add_trial(Trial::new(id.number, Assignment::new(), target, index));
        effects.push(Effect::TrialCreated { trial: id });
        Ok(effects)
    }

    pub(in crate::cluster) fn stop_server(&mut self, id: TrialId, at: WallMs) -> Outcome {
        let mut effects = self.control_trial(id, TrialAction::Stop, at)?;
        let sweep = self.sweep_mut(id.sweep)?;
        sweep.live_mut(id.number)?.reason = Some(NOT_NEEDED.into());
        if sweep.state == SweepState::Running && sweep.open_trials().all(Trial::is_ending) {
            let request = StopRequest::CancelSaved;
            let reason = NOT_NEEDED.to_owned();
            effects.extend(self.stop_sweep(id.sweep, request, false, reason, at));
        }
        Ok(effects)
    }
}

impl Sweep {
    /// Whether servers can be added to this sweep. Earlier versions ran multiple servers as the
    /// trials of a search, and such a sweep accepts no new servers.
    pub(crate) fn accepts_new_servers(&self) -> bool {
        use SweepState::{Completed, Failed, Running};
        self.spec.search.is_none() && matches!(self.state, Running | Completed | Failed)
    }

    /// The trials that run or wait for a slot.
    pub fn open_trials(&self) -> impl Iterator<Item = &Trial> {
        self.running
            .union(&self.waiting)
            .filter_map(|number| self.live_trial(*number))
    }

    /// Returns the running trials, in the order of their numbers.
    pub(crate) fn running_trials(&self) -> impl DoubleEndedIterator<Item = &Trial> {
        let numbers = self.running.iter();
        numbers.filter_map(|number| self.live_trial(*number))
    }
}

impl Trial {
    /// Whether the trial was told to stop and will not start again.
    pub fn is_ending(&self) -> bool {
        !matches!(self.stop_request, None | Some(StopRequest::Yield))
    }
}
