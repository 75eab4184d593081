//! Lets a scheduler forget values that no longer count.

use bonfire_search::{Ending, Event};

use crate::cluster::{Sweep, Trial};
use crate::id::LogIndex;

impl Sweep {
    /// Whether the scheduler pauses trials to compare them.
    pub(in crate::cluster) fn pauses_trials(&self) -> bool {
        !self.scheduler.rungs().is_empty() || self.scheduler.kind().population().is_some()
    }

    /// Must be called when the evaluations of a trial have been replaced. A value at a rung cannot
    /// be replaced, and decisions that the scheduler has made stay.
    pub(in crate::cluster) fn correct_scheduler(&mut self, number: u32) {
        if !self.pauses_trials() {
            return self.replay_scheduler();
        }

        let events: Vec<Event> = self
            .live_trial(number)
            .into_iter()
            .flat_map(|trial| &trial.observations)
            .map(|observation| self.event_of(number, observation))
            .collect();
        self.scheduler.replace_curve(number, &events);
    }

    /// Rebuilds a scheduler that never pauses a trial, from the evaluations that the trials have.
    fn replay_scheduler(&mut self) {
        let mut history = Vec::new();
        for trial in self.trials() {
            let events = self.events_for_scheduler(&trial).into_iter();
            history.extend(events.map(|(index, event)| (index, trial.number, event)));
        }
        history.sort_by_key(|(index, number, _)| (*index, *number));

        let events = history.into_iter().map(|(_, _, event)| event);
        let kind = self.scheduler.kind();
        if let Ok(scheduler) = self.spec.new_scheduler(kind, self.scheduler.budget()) {
            self.scheduler = scheduler.replay(events, |_| false);
        }
    }

    fn events_for_scheduler(&self, trial: &Trial) -> Vec<(LogIndex, Event)> {
        let number = trial.number;
        let mut events = Vec::new();
        // Forks and repeats are not compared with other trials.
        if trial.parent.is_none() && self.repeat(number).is_none() {
            let parameters = trial.parameters.clone();
            events.push((trial.created, Event::Created { number, parameters }));
            for observation in &trial.observations {
                events.push((observation.index, self.event_of(number, observation)));
            }
        }

        // For the scheduler, a trial that a user has resumed after its end stays ended.
        if self.scheduler.target(number).is_none() {
            let last = events.last().map_or(trial.created, |(index, _)| *index);
            let ending = trial.state.ending().unwrap_or(Ending::Cancelled);
            events.push((trial.ended.unwrap_or(last), Event::Ended { number, ending }));
        }
        events
    }
}
