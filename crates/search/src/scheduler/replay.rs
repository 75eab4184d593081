//! Rebuilds a scheduler from the history of its trials with changed settings, when a sweep gets
//! larger limits or continues after its end.

use super::{Scheduler, State};
use crate::Event;

impl Scheduler {
    /// The state of a new scheduler after the history of a sweep, in log order, as if these
    /// settings had applied from the start.
    ///
    /// A value beyond a trial's target means that the trial was promoted, whatever its rank is now.
    /// This does not apply to trials for which `early` is true: they continued speculatively, see
    /// [`Scheduler::likely_promotions`], and still wait for their promotion.
    ///
    /// A population (PBT) cannot be rebuilt, because its members are only known while it runs.
    #[must_use]
    pub fn replay(
        self,
        history: impl IntoIterator<Item = Event>,
        early: impl Fn(u32) -> bool,
    ) -> Scheduler {
        let goal = self.goal;
        let mut scheduler = self;
        for event in history {
            let number = event.number();
            if let Some((at, _)) = event.rank(goal)
                && !early(number)
                && let Some(asha) = scheduler.bracket_mut(number)
            {
                while asha.is_waiting(number)
                    && asha.target_of(number).is_some_and(|target| at > target)
                {
                    asha.pass(number);
                }
            }
            scheduler.observe(&event);
        }
        scheduler
    }

    /// Replaces all values of a trial that is on its way to a rung. This is for schedulers that
    /// pause trials, because a replay would lose their latest promotions. A population needs
    /// neither: it only compares the values at the ends of intervals.
    pub fn replace_curve(&mut self, number: u32, events: &[Event]) {
        let bracket = self.bracket_mut(number);
        if !bracket.is_some_and(|asha| asha.forget_values(number)) {
            return;
        }

        match &mut self.state {
            State::Auto(auto) => return auto.replace_curve(number, events),
            State::Pasha(pasha) => pasha.forget_curve(number),
            _ => {}
        }
        for event in events {
            self.observe(event);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Assignment, Ending, Promotion};
    use crate::{Goal, SchedulerKind};

    /// One worker runs a search with this many trials to its end, where trial i has the value i.
    /// Returns the history.
    fn search(scheduler: &mut Scheduler, trials: u32) -> Vec<Event> {
        let mut history = Vec::new();
        let mut next = 0;
        loop {
            let (number, target) = match scheduler.promotable() {
                Some(Promotion { number, .. }) => (number, scheduler.promote(number).unwrap()),
                None if next < trials => {
                    let number = next;
                    let parameters = Assignment::new();
                    history.push(Event::Created { number, parameters });
                    scheduler.observe(history.last().unwrap());
                    next += 1;
                    (number, scheduler.first_target(number))
                }
                None => return history,
            };
            let value = f64::from(number);
            let event = Event::Observed {
                number,
                at: target,
                value,
            };
            scheduler.observe(&event);
            history.push(event);
        }
    }

    fn kinds(max: u64) -> [SchedulerKind; 3] {
        let min = 1;
        let eta = 3;
        [
            SchedulerKind::Asha { min, max, eta },
            SchedulerKind::Hyperband { min, max, eta },
            SchedulerKind::Pasha { min, max, eta },
        ]
    }

    #[test]
    fn the_same_settings_give_the_same_scheduler() {
        for kind in kinds(27) {
            let mut first = Scheduler::new(kind, Goal::Minimize, 27).unwrap();
            let history = search(&mut first, 40);
            let again = Scheduler::new(kind, Goal::Minimize, 27)
                .unwrap()
                .replay(history, |_| false);
            for number in 0..40 {
                assert_eq!(
                    again.target(number),
                    first.target(number),
                    "{kind:?} {number}"
                );
                assert_eq!(
                    again.is_at_rung(number),
                    first.is_at_rung(number),
                    "{kind:?} {number}"
                );
            }
            assert_eq!(again.promotable(), first.promotable(), "{kind:?}");
        }
    }

    #[test]
    fn the_best_trials_are_promoted_to_a_new_last_rung() {
        let goal = Goal::Minimize;
        let mut first = Scheduler::new(kinds(9)[0], goal, 9).unwrap();
        let history = search(&mut first, 27);
        assert_eq!(first.promotable(), None);
        let longer = Scheduler::new(kinds(27)[0], goal, 27)
            .unwrap()
            .replay(history, |_| false);
        let best = longer.promotable();
        let expected = Promotion {
            number: 0,
            target: 27,
        };
        assert_eq!(best, Some(expected));
    }

    #[test]
    fn speculatively_continued_trials_still_wait() {
        let created = |number| Event::Created {
            number,
            parameters: Assignment::new(),
        };
        let observed = |number, at| Event::Observed {
            number,
            at,
            value: 1.0,
        };
        let history = vec![created(0), observed(0, 1), observed(0, 3)];
        for (early, target) in [(true, 1), (false, 3)] {
            let history = history.clone();
            let kind = kinds(9)[0];
            let replayed = Scheduler::new(kind, Goal::Minimize, 9)
                .unwrap()
                .replay(history, |_| early);
            assert_eq!(
                (replayed.target(0), replayed.is_at_rung(0)),
                (Some(target), true)
            );
        }
    }

    #[test]
    fn without_rungs_ended_trials_stay_ended() {
        let kind = SchedulerKind::Median { min: 1, startup: 1 };
        let ending = Ending::Completed;
        let history = [
            Event::Observed {
                number: 0,
                at: 9,
                value: 1.0,
            },
            Event::Ended { number: 0, ending },
        ];
        let replayed = Scheduler::new(kind, Goal::Minimize, 12)
            .unwrap()
            .replay(history, |_| false);
        assert_eq!((replayed.target(0), replayed.first_target(1)), (None, 12));
    }
}
