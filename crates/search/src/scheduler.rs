//! Schedulers decide how long each trial trains.
//!
//! The state of a scheduler is replicated and follows from events: the same events give the same
//! bytes and the same decisions on all nodes. NaN is stored as `None` or as the worst rank, because
//! NaN never equals itself, so that equal states would differ.

mod asha;
mod auto;
mod explore;
mod hyperband;
mod kind;
mod median;
mod pasha;
mod pbt;
mod plateau;
mod rankings;
mod replay;
mod rung;
mod running_median;
mod signed_rank;
mod stop;
mod stopping;
mod wilcoxon;

use std::cmp::Reverse;
use std::slice;

use serde::{Deserialize, Serialize};

use crate::cohort::Cohorts;
use crate::{Event, Goal};
use asha::Asha;
use auto::{Auto, AutoStopping};
use hyperband::Hyperband;
use median::Median;
use pasha::Pasha;
use pbt::Pbt;
use plateau::Plateau;
use stopping::Stopping;
use wilcoxon::Wilcoxon;

pub use explore::explore;
pub use hyperband::{Bracket, brackets};
pub use kind::{SchedulerError, SchedulerKind};
pub use stop::StopReason;

/// What a trial does after it has reported a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Continue to its current target.
    Continue,
    /// Save a checkpoint, free the slot, and wait to be promoted.
    Pause,
    /// End as pruned.
    Stop { reason: StopReason },
    /// End as completed, before it has used its whole budget.
    Finish { reason: StopReason },
}

/// A paused trial that may continue, and its new target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promotion {
    pub number: u32,
    /// The new target, in units of training.
    pub target: u64,
}

/// The replacement of a member of a population by a fork of a better one: a new trial that
/// continues from the checkpoint of `parent` after `at` units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exploit {
    /// The trial to be replaced, which is waiting or has failed.
    pub number: u32,
    pub parent: u32,
    pub at: u64,
}

/// What a free slot does next for an existing trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotAction {
    Promote(Promotion),
    Exploit(Exploit),
}

/// The expected number of trials that train at least this long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RungPlan {
    /// Units of training.
    pub target: u64,
    pub trials: u32,
}

/// The state of a scheduler.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Scheduler {
    kind: SchedulerKind,
    goal: Goal,
    /// The units that a trial trains if it is not stopped.
    budget: u64,
    state: State,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum State {
    None,
    Median(Median),
    Asha(Asha),
    Hyperband(Hyperband),
    Pasha(Pasha),
    Wilcoxon(Wilcoxon),
    Plateau(Plateau),
    Pbt(Pbt),
    Stopping(Stopping),
    Auto(Auto),
    AutoStopping(AutoStopping),
}

impl Scheduler {
    /// - `budget`: the units that a trial trains if it is not stopped.
    ///
    /// # Errors
    /// The first [`SchedulerError`].
    pub fn new(kind: SchedulerKind, goal: Goal, budget: u64) -> Result<Scheduler, SchedulerError> {
        kind.check(budget)?;
        let state = match kind {
            SchedulerKind::None => State::None,
            SchedulerKind::Median { min, startup } => {
                State::Median(Median::new(goal, min, startup))
            }
            SchedulerKind::Asha { min, max, eta } => State::Asha(Asha::new(goal, min, max, eta)),
            SchedulerKind::Hyperband { min, max, eta } | SchedulerKind::Bohb { min, max, eta } => {
                State::Hyperband(Hyperband::new(goal, min, max, eta))
            }
            SchedulerKind::Pasha { min, max, eta } => State::Pasha(Pasha::new(goal, min, max, eta)),
            SchedulerKind::Wilcoxon { threshold, startup } => {
                State::Wilcoxon(Wilcoxon::new(goal, threshold, startup))
            }
            SchedulerKind::Plateau {
                min,
                patience,
                delta,
            } => State::Plateau(Plateau::new(goal, min, patience, delta)),
            SchedulerKind::Pbt {
                population,
                interval,
                quantile,
                ..
            } => State::Pbt(Pbt::new(goal, population, interval, quantile, budget)),
            SchedulerKind::Stopping { min, max, eta } => {
                State::Stopping(Stopping::new(goal, min, max, eta))
            }
            SchedulerKind::Auto { min, max } => State::Auto(Auto::new(goal, min, max)),
            SchedulerKind::AutoStopping { min, max } => {
                State::AutoStopping(AutoStopping::new(goal, min, max))
            }
        };

        Ok(Scheduler {
            kind,
            goal,
            budget,
            state,
        })
    }

    /// For trials that may report at other times than the rungs: compares only values from about
    /// the same amount of training. Must be called before the first event.
    #[must_use]
    pub fn with_cohorts(mut self) -> Scheduler {
        let cohorts = match &mut self.state {
            State::Asha(asha) | State::Pasha(Pasha { asha, .. }) => vec![&mut asha.cohorts],
            State::Hyperband(all) => all
                .brackets
                .iter_mut()
                .map(|one| &mut one.cohorts)
                .collect(),
            State::Stopping(stopping) => vec![&mut stopping.cohorts],
            State::Auto(Auto { curves, .. }) | State::AutoStopping(AutoStopping { curves, .. }) => {
                vec![&mut curves.cohorts]
            }
            _ => Vec::new(),
        };
        for own in cohorts {
            *own = Cohorts::ByTraining;
        }
        self
    }

    /// The first target of a new trial, in units of training. With Hyperband it depends on the
    /// bracket, and so on the number.
    pub fn first_target(&self, number: u32) -> u64 {
        match &self.state {
            State::Pbt(pbt) => pbt.interval_end(0),
            _ => self
                .bracket(number)
                .map_or(self.budget, |asha| asha.target(0)),
        }
    }

    /// The rungs at which trials are compared and paused, ascending. For Hyperband, those of all
    /// brackets. The last one is `max`. Empty for schedulers without rungs; a population compares
    /// its members after any amount of training.
    pub fn rungs(&self) -> Vec<u64> {
        // The first bracket has the rungs of all brackets.
        let first = self.brackets().0.first();
        first.map_or(Vec::new(), |asha| asha.targets().to_vec())
    }

    /// Like [`Scheduler::rungs`], but also for a scheduler that stops trials at rungs instead of
    /// pausing them.
    pub fn all_rungs(&self) -> Vec<u64> {
        match &self.state {
            State::Stopping(_) => self.plan(0).iter().map(|rung| rung.target).collect(),
            State::AutoStopping(auto) => auto.targets().to_vec(),
            _ => self.rungs(),
        }
    }

    /// Updates the state with an event, and returns what its trial does next (`Continue` for events
    /// without a value).
    ///
    /// A value that is not newer than the trial's last one is a repetition: it changes nothing and
    /// gets the same answer as before, unless the trial has been promoted since and continues to
    /// its new target. Values after the end of a trial, or for a target at which the trial already
    /// waits, change nothing either.
    ///
    /// On a rung, trials that do not meet a requirement come after all others, ordered by their
    /// violation. Schedulers without rungs treat such a value as NaN. With several objectives, all
    /// schedulers use the first.
    pub fn observe(&mut self, event: &Event) -> Verdict {
        let replacement = match (event, &self.state) {
            (
                Event::Violated { number, at, .. },
                State::Median(_) | State::Wilcoxon(_) | State::Plateau(_) | State::Stopping(_),
            ) => Some(Event::Observed {
                number: *number,
                at: *at,
                value: f64::NAN,
            }),
            (Event::ObservedAll { number, at, values }, _) => Some(Event::Observed {
                number: *number,
                at: *at,
                value: values.first().copied().unwrap_or(f64::NAN),
            }),
            _ => None,
        };
        let event = replacement.as_ref().unwrap_or(event);
        match &mut self.state {
            State::None | State::Asha(_) | State::Hyperband(_) => self
                .bracket_mut(event.number())
                .map_or(Verdict::Continue, |asha| asha.observe(event)),
            State::Median(median) => median.observe(event, self.budget),
            State::Pasha(pasha) => pasha.observe(event),
            State::Wilcoxon(wilcoxon) => wilcoxon.observe(event),
            State::Plateau(plateau) => plateau.observe(event, self.budget),
            State::Pbt(pbt) => pbt.observe(event),
            State::Stopping(stopping) => stopping.observe(event),
            State::Auto(auto) => auto.observe(event),
            State::AutoStopping(auto) => auto.observe(event),
        }
    }

    /// Must be called when the sweep has created its last trial. `Auto` then no longer waits for
    /// more trials to compare with, so that at least one trains to the end. Other schedulers do not
    /// change.
    pub fn expect_no_more_trials(&mut self) {
        if let State::Auto(auto) = &mut self.state {
            auto.expect_no_more_trials();
        }
    }

    /// Tells `Auto` whether new trials would come too late for the sweep's time limit. If so, all
    /// paused trials may continue, those with the best forecast first. Other schedulers do not
    /// change.
    pub fn set_finishing(&mut self, is_finishing: bool) {
        if let State::Auto(auto) = &mut self.state {
            auto.set_finishing(is_finishing);
        }
    }

    /// The paused trial to promote next: from the highest rung first, then the best, then the one
    /// with the lowest number. Candidates are the best floor(n / eta) of the n trials on a rung,
    /// except for those that were already promoted, have ended, or have the value NaN.
    ///
    /// Source: Li et al. 2020, A system for massively parallel hyperparameter tuning, Algorithm 2
    /// (`get_job`), <https://arxiv.org/abs/1810.05934>.
    ///
    /// `Auto` chooses its candidates by forecasts. `None` for a population, which uses
    /// [`Scheduler::slot_action`].
    pub fn promotable(&self) -> Option<Promotion> {
        if let State::Auto(auto) = &self.state {
            return auto.candidates().next();
        }
        let (brackets, open) = self.brackets();
        let candidates = brackets.iter().filter_map(|asha| asha.promotable(open));
        candidates.min_by_key(|promotion| Reverse(promotion.target))
    }

    /// Promotes a trial and returns its new target. If it cannot be promoted, returns `None` and
    /// changes nothing.
    pub fn promote(&mut self, number: u32) -> Option<u64> {
        match &mut self.state {
            State::Pbt(pbt) => return pbt.promote(number),
            State::Auto(auto) => return auto.promote(number),
            _ => {}
        }
        let (_, open) = self.brackets();
        self.bracket_mut(number)?.promote(open, number)
    }

    /// Paused trials that an idle slot may continue speculatively, before their promotion is
    /// certain. Those with the highest new target come first, then the best. No other trial can be
    /// promoted before them unless a new one starts, or PASHA opens a rung. Only schedulers with
    /// rungs return any, except for `Auto`, whose ranking changes with each result.
    ///
    /// - `coming`: trials that are still training. It is assumed that they reach their next rungs
    ///   with worse values.
    pub fn likely_promotions(&self, coming: &[u32]) -> Vec<Promotion> {
        let (brackets, open) = self.brackets();
        let mut found: Vec<Promotion> = brackets
            .iter()
            .flat_map(|asha| asha.likely_promotions(open, coming))
            .collect();
        found.sort_by_key(|promotion| Reverse(promotion.target)); // stable
        found
    }

    /// Whether a trial waits at a rung and can be promoted.
    pub fn can_be_promoted(&self, number: u32) -> bool {
        if let State::Auto(auto) = &self.state {
            return auto.candidates().any(|next| next.number == number);
        }
        let (_, open) = self.brackets();
        self.bracket(number)
            .is_some_and(|asha| asha.can_be_promoted(open, number))
    }

    /// Whether a trial waits at a rung.
    pub fn is_at_rung(&self, number: u32) -> bool {
        self.bracket(number)
            .is_some_and(|asha| asha.is_waiting(number))
    }

    /// For tests of whole searches: trials that are among the best of a rung of ASHA, Hyperband or
    /// `Auto`, but were never promoted.
    pub fn unpromoted(&self) -> Vec<u32> {
        match &self.state {
            State::Pasha(_) => Vec::new(),
            State::Auto(auto) => auto.candidates().map(|next| next.number).collect(),
            _ => {
                let (brackets, _) = self.brackets();
                brackets.iter().flat_map(Asha::unpromoted).collect()
            }
        }
    }

    /// What the next free slot does for an existing trial. With rungs this is the promotion of
    /// [`Scheduler::promotable`]. In a population, the member with the least training continues, or
    /// a fork replaces a member.
    ///
    /// The result depends only on observed events and on the arguments. `seed` and `next`, the
    /// number that a new trial would get, select at random which of the best members is copied. If
    /// `may_fork` is false, no trial may be added.
    ///
    /// Source: Jaderberg et al. 2017, Algorithm 1 (exploit by truncation selection, section 4.1.1),
    /// <https://arxiv.org/abs/1711.09846>.
    pub fn slot_action(&self, seed: u64, next: u32, may_fork: bool) -> Option<SlotAction> {
        match &self.state {
            State::Pbt(pbt) => pbt.slot_action(seed, next, may_fork),
            _ => self.promotable().map(SlotAction::Promote),
        }
    }

    /// Must be called when a trial has saved a checkpoint at a target that is not its last one. In
    /// a population, its value there is compared with those of other members from now on.
    pub fn checkpoint_saved(&mut self, number: u32) {
        if let State::Pbt(pbt) = &mut self.state {
            pbt.checkpoint_saved(number);
        }
    }

    /// Whether another trial may replace this one.
    pub fn can_be_replaced(&self, number: u32) -> bool {
        match &self.state {
            State::Pbt(pbt) => pbt.can_be_replaced(number),
            _ => false,
        }
    }

    /// Replaces the member `number` by trial `next`, which starts from a checkpoint after `at`
    /// units. Returns the target of `next`. If [`Scheduler::can_be_replaced`] is false, returns
    /// `None` and changes nothing.
    pub fn replace(&mut self, number: u32, next: u32, at: u64) -> Option<u64> {
        match &mut self.state {
            State::Pbt(pbt) => pbt.replace(number, next, at),
            _ => None,
        }
    }

    /// The units of training at the trial's checkpoint from which forks may continue.
    pub fn fork_point(&self, number: u32) -> Option<u64> {
        match &self.state {
            State::Pbt(pbt) => pbt.fork_point(number),
            _ => None,
        }
    }

    /// The current target of a trial that has not ended. With [`SchedulerKind::None`] no trials are
    /// tracked, and the answer is always the budget.
    pub fn target(&self, number: u32) -> Option<u64> {
        match &self.state {
            State::None => Some(self.budget),
            State::Median(median) => median.is_live(number).then_some(self.budget),
            State::Asha(_) | State::Hyperband(_) | State::Pasha(_) | State::Auto(_) => {
                self.bracket(number)?.target_of(number)
            }
            State::Wilcoxon(wilcoxon) => wilcoxon.is_live(number).then_some(self.budget),
            State::Plateau(plateau) => plateau.is_live(number).then_some(self.budget),
            State::Pbt(pbt) => pbt.target_of(number),
            State::Stopping(stopping) => stopping.is_live(number).then_some(self.budget),
            State::AutoStopping(auto) => auto.is_live(number).then_some(self.budget),
        }
    }

    /// The expected number of trials on each rung, for this number of configurations. ASHA may
    /// promote a few more, because it decides before all values are known. For PASHA, these are
    /// upper limits. All trials of a population train to the end. Savings of the median, Wilcoxon
    /// and plateau rules cannot be predicted.
    pub fn plan(&self, trials: u32) -> Vec<RungPlan> {
        let target = self.budget;
        match &self.state {
            State::Asha(asha) | State::Pasha(Pasha { asha, .. }) => asha.plan(trials),
            State::Hyperband(hyperband) => hyperband.plan(trials),
            State::Pbt(pbt) => pbt.plan(trials),
            State::Stopping(stopping) => stopping.plan(trials, self.budget),
            State::Auto(auto) => auto::plan(auto.asha.targets(), trials),
            State::AutoStopping(auto) => auto.plan(trials, self.budget),
            _ => vec![RungPlan { target, trials }],
        }
    }

    /// The brackets of successive halving, and how many of their lowest rungs promote trials. ASHA
    /// and PASHA have one bracket, Hyperband has several, and other schedulers have none. `Auto`
    /// has one, but chooses the promotions itself.
    fn brackets(&self) -> (&[Asha], usize) {
        match &self.state {
            State::Asha(asha) => (slice::from_ref(asha), usize::MAX),
            State::Hyperband(hyperband) => (&hyperband.brackets, usize::MAX),
            State::Pasha(pasha) => (slice::from_ref(&pasha.asha), pasha.top),
            State::Auto(auto) => (slice::from_ref(&auto.asha), 0),
            _ => (&[], 0),
        }
    }

    /// The bracket of a trial.
    fn bracket(&self, number: u32) -> Option<&Asha> {
        let index = match &self.state {
            State::Hyperband(hyperband) => hyperband.bracket(number),
            _ => 0,
        };
        self.brackets().0.get(index)
    }

    fn bracket_mut(&mut self, number: u32) -> Option<&mut Asha> {
        match &mut self.state {
            State::Asha(asha)
            | State::Pasha(Pasha { asha, .. })
            | State::Auto(Auto { asha, .. }) => Some(asha),
            State::Hyperband(hyperband) => {
                let index = hyperband.bracket(number);
                hyperband.brackets.get_mut(index)
            }
            _ => None,
        }
    }

    pub fn kind(&self) -> SchedulerKind {
        self.kind
    }

    /// The units that a trial trains if it is not stopped.
    pub fn budget(&self) -> u64 {
        self.budget
    }
}
