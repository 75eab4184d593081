//! Runs the samplers of all open sweeps.
//!
//! The coordinator has one [`Suggester`] for each sweep, on its own thread. The simulation has one
//! `Suggester` for all sweeps. Suggestions depend only on the log: after a restart, the same trial
//! number gets the same suggestion.

use std::collections::BTreeMap;

use bonfire_search::{
    Assignment, Event, Explanation, PriorTrial, Sampler, SamplerKind, Suggestion,
};

use crate::cluster::{self, Cluster, Sweep, trial_events};
use crate::id::{LogIndex, SweepId};
use crate::spec::Spec;

/// Where the trials of a sweep come from.
#[derive(Clone, Debug)]
enum TrialSource {
    /// A spec without `search`: one trial without parameters.
    Single,
    Sampler(Box<Sampler>),
}

/// The samplers of open sweeps. See the description of this module.
#[derive(Clone, Debug, Default)]
pub struct Suggester {
    sources: BTreeMap<SweepId, TrialSource>,
}

impl Suggester {
    pub fn new() -> Suggester {
        Suggester::default()
    }

    /// Rebuilds all samplers from the replicated state.
    pub fn rebuild(&mut self, cluster: &Cluster) {
        self.sources.clear();
        for sweep in cluster.sweeps().filter(|s| !s.state.is_terminal()) {
            self.rebuild_sweep(cluster, sweep.id);
        }
    }

    /// Rebuilds the sampler of one sweep from the replicated state.
    pub fn rebuild_sweep(&mut self, cluster: &Cluster, sweep: SweepId) {
        self.sources.remove(&sweep);
        if let Some(sweep) = cluster.sweep(sweep) {
            self.add_sweep(sweep.id, &sweep.spec, sweep.sources());
            for (index, event) in events(sweep) {
                self.learn(sweep.id, index, &event);
            }
        }
    }

    /// Creates the sampler of a sweep, unless the sampler exists already. `prior` has the trials of
    /// earlier sweeps, from which the sampler learns.
    pub fn add_sweep(&mut self, sweep: SweepId, spec: &Spec, prior: &[cluster::EarlierSweep]) {
        let source = match &spec.search {
            None => Some(TrialSource::Single),
            Some(_) => spec.sampler().map(|sampler| {
                let searches: Vec<Vec<PriorTrial>> =
                    prior.iter().map(|source| source.trials.clone()).collect();
                TrialSource::Sampler(Box::new(sampler.learning_from(&searches)))
            }),
        };
        if let Some(source) = source {
            self.sources.entry(sweep).or_insert(source);
        }
    }

    pub fn remove_sweep(&mut self, sweep: SweepId) {
        self.sources.remove(&sweep);
    }

    /// Handles an event of the sweep. Events must come in the order of the log.
    pub fn learn(&mut self, sweep: SweepId, _index: LogIndex, event: &Event) {
        if let Some(TrialSource::Sampler(sampler)) = self.sources.get_mut(&sweep) {
            sampler.observe(event);
        }
    }

    /// Suggests up to `count` points, starting with trial `first`. If the sampler is known to be
    /// exhausted, also returns the reason.
    ///
    /// Each suggestion takes the earlier suggestions into account. For an unknown sweep, returns no
    /// points and no reason.
    pub fn suggest(
        &self,
        sweep: SweepId,
        first: u32,
        count: u32,
    ) -> (Vec<Assignment>, Option<String>) {
        let sampler = match self.sources.get(&sweep) {
            // The sweep is unknown. This says nothing about whether more points exist.
            None => return (vec![], None),
            Some(TrialSource::Single) => {
                let only = (first == 0).then(Assignment::new);
                return (only.into_iter().collect(), Some("one trial".to_owned()));
            }
            Some(TrialSource::Sampler(sampler)) => sampler,
        };

        let mut suggested = Vec::with_capacity(count as usize);
        for suggestion in sampler.suggest_many(first, count) {
            match suggestion {
                Suggestion::Trial(parameters) => suggested.push(parameters),
                Suggestion::Exhausted { reason } => return (suggested, Some(reason)),
            }
        }
        (suggested, None)
    }
}

/// Explains what the sampler would suggest next, and why. If the sampler is known to be exhausted,
/// also returns the reason.
pub fn explain(cluster: &Cluster, sweep: &Sweep, count: u32) -> (Vec<Explanation>, Option<String>) {
    let mut suggester = Suggester::new();
    suggester.rebuild_sweep(cluster, sweep.id);
    match suggester.sources.get(&sweep.id) {
        Some(TrialSource::Sampler(sampler)) => match predictor(sweep, sampler) {
            Some(predictor) => sampler.explain(&predictor, sweep.next, count),
            None => sampler.explain(sampler, sweep.next, count),
        },
        _ => (vec![], Some("without search there is one trial".to_owned())),
    }
}

/// Builds a sampler that can predict values from the sweep's events. This is only needed if the
/// sweep's own sampler does not use results.
fn predictor(sweep: &Sweep, sampler: &Sampler) -> Option<Sampler> {
    if sampler.uses_results() || !sweep.spec.other_objectives().is_empty() {
        return None;
    }

    let search = sweep.spec.search.as_ref()?;
    let goal = sweep.spec.objective.goal;
    let mut predictor =
        Sampler::new(SamplerKind::Gp, search.space.clone(), goal, search.seed).ok()?;
    for (_, event) in events(sweep) {
        predictor.observe(&event);
    }
    Some(predictor)
}

/// All events for the sampler of a sweep, in the order of the log.
pub fn events(sweep: &Sweep) -> Vec<(LogIndex, Event)> {
    let mut events: Vec<(LogIndex, u32, Event)> = Vec::new();
    for trial in sweep
        .trials()
        .iter()
        .filter(|t| sweep.is_known_to_sampler(t))
    {
        events.extend(trial_events(sweep, trial));
        let timed = sweep.timed_event(trial);
        events.extend(timed.map(|event| (trial.created, trial.number, event)));
    }
    // Within a log entry, events are applied in the order of the trials. Results may have been
    // applied in another order, but their order does not matter.
    events.sort_by_key(|(index, number, _)| (*index, *number));
    events
        .into_iter()
        .map(|(index, _, event)| (index, event))
        .collect()
}
