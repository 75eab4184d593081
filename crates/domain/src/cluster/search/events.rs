//! The events from which a sampler learns the results of trials.

use bonfire_search::{Ending, Event};

use crate::cluster::{Sweep, Trial};
use crate::id::LogIndex;

/// The sampler events of one trial, each with its log index and the trial's number. If the trial's
/// values are results on instances (folds or seeds), only their mean is reported, when the trial
/// ends.
pub(crate) fn trial_events(sweep: &Sweep, trial: &Trial) -> Vec<(LogIndex, u32, Event)> {
    let number = trial.number;
    let is_mean = sweep.spec.is_mean_over_instances();
    let created = Event::Created {
        number,
        parameters: trial.parameters.clone(),
    };
    let mut events = vec![(trial.created, number, created)];

    let has_curve = !is_mean && !sweep.learns_final_values();
    if has_curve {
        for observation in &trial.observations {
            let event = sweep.event_of(number, observation);
            events.push((observation.index, number, event));
        }
    }

    if let (Some(index), Some(ending)) = (trial.ended, trial.state.ending()) {
        if is_mean
            && matches!(ending, Ending::Completed | Ending::Pruned)
            && let Some((event, _)) = trial.mean_event()
        {
            events.push((index, number, event));
        }
        if let Some(event) = sweep.final_event(trial) {
            events.push((index, number, event));
        }
        events.push((index, number, Event::Ended { number, ending }));
    }
    events
}
