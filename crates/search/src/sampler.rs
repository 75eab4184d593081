//! Samplers choose the parameters of the next trial.
//!
//! The state of a sampler depends only on the observed events: `observe` adds one, and `suggest`
//! changes nothing. A suggestion depends only on (seed, events, number), so asking again gives the
//! same one.

mod allowed;
mod auto;
mod axes;
mod batch;
mod cma;
mod directions;
mod distances;
mod error;
mod gp;
mod grid;
mod history;
mod motpe;
mod multi_objective;
mod normal;
mod nsga2;
mod parzen;
mod point_hash;
mod prior;
mod random;
mod rungs;
mod sobol;
mod start;
mod tpe;
mod tried;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use error::SamplerError;
pub use prior::{PriorTrial, is_usable};
pub(crate) use random::{random_below, rng};
pub use start::{StartError, complete_start};

use crate::curves::Curves;
use crate::{
    Assignment, Event, Explanation, Goal, OBJECTIVES_MAX, Requirements, Scheduler, SchedulerKind,
    Space, Suggestion,
};
use allowed::Allowed;
use axes::Axes;
use batch::Batch;
use cma::Evolution;
use directions::DIMENSIONS_MAX as SOBOL_DIMENSIONS_MAX;
use history::History;
use multi_objective::MultiObjective;
use point_hash::PointHash;
use prior::Prior;
use tried::TriedPoints;

/// The search algorithm. `Auto` starts with Sobol points and combines a Gaussian process with TPE,
/// see docs/contributing/decisions/0022.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SamplerKind {
    Auto,
    Grid,
    Random,
    Sobol,
    Tpe,
    Gp,
    Cmaes,
    /// For several objectives.
    Nsga2,
}

/// The state of a sampler.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Sampler {
    kind: SamplerKind,
    space: Space,
    goal: Goal,
    seed: u64,
    /// The indices of the points that were tried or that requirements refuse, if the points have an
    /// index.
    tried: TriedPoints,
    allowed: Allowed,
    /// Hashes of the tried points if not all points have an index. Only for samplers that use
    /// results.
    hashes: BTreeSet<PointHash>,
    /// The points to try first, and how many of them have been tried.
    start: Vec<Assignment>,
    started: usize,
    /// Results of other searches.
    prior: Prior,
    /// The results from which models learn. Empty if the sampler does not use results.
    history: History,
    /// The learning curves, if models learn from forecasts of the final values.
    curves: Option<Curves>,
    /// See [`Event::Timed`]. By the number of the trial.
    seconds: BTreeMap<u32, f64>,
    /// The state of CMA-ES. Empty for other samplers.
    evolution: Evolution,
    /// Whether a share of the suggestions is random, as in BOHB.
    is_bohb: bool,
    /// The additional state for several objectives. Empty for one objective.
    multi_objective: MultiObjective,
    /// Computed from the space.
    axes: Arc<Axes>,
}

/// What an algorithm needs to make a suggestion.
#[derive(Clone, Copy, Debug)]
struct Context<'a> {
    space: &'a Space,
    axes: &'a Axes,
    goal: Goal,
    seed: u64,
    history: &'a History,
    seconds: &'a BTreeMap<u32, f64>,
    multi_objective: &'a MultiObjective,
    prior: &'a Prior,
    /// Whether requirements can refuse a point.
    is_constrained: bool,
    /// The points that were already suggested in the same batch, in order.
    batch: &'a [Box<[f64]>],
}

impl Sampler {
    /// # Errors
    /// [`SamplerError`] if the sampler does not support the space.
    pub fn new(
        kind: SamplerKind,
        space: Space,
        goal: Goal,
        seed: u64,
    ) -> Result<Sampler, SamplerError> {
        let dimensions = space.parameters().len();
        match kind {
            SamplerKind::Grid => grid::check(&space)?,
            SamplerKind::Sobol if dimensions > SOBOL_DIMENSIONS_MAX => {
                let max = SOBOL_DIMENSIONS_MAX;
                return Err(SamplerError::TooManyDimensions { dimensions, max });
            }
            _ => {}
        }

        Ok(Sampler {
            kind,
            axes: Arc::new(Axes::of(&space)),
            space,
            goal,
            seed,
            tried: TriedPoints::default(),
            allowed: Allowed::default(),
            hashes: BTreeSet::new(),
            start: Vec::new(),
            started: 0,
            prior: Prior::default(),
            history: History::default(),
            curves: None,
            seconds: BTreeMap::new(),
            evolution: match kind {
                SamplerKind::Auto => Evolution::starting_late(),
                _ => Evolution::default(),
            },
            is_bohb: false,
            multi_objective: MultiObjective::default(),
        })
    }

    /// Adapts the search to a scheduler that stops trials at rungs: models then compare trials on
    /// one rung, the highest that enough trials have reached. With BOHB a third of the suggestions
    /// is random, and `Auto` becomes `Tpe`. With population based training `Auto` becomes `Sobol`,
    /// or `Random` if there are too many parameters, because the population only has to cover the
    /// space. With the scheduler `Auto`, TPE and the Gaussian process learn from forecasts of the
    /// final values of all trials instead.
    ///
    /// Must be called before any event is observed.
    ///
    /// # Errors
    /// [`SamplerError::NotForBohb`] with BOHB, [`SamplerError::NotForPbt`] with population based
    /// training.
    pub fn with_scheduler(mut self, scheduler: &Scheduler) -> Result<Sampler, SamplerError> {
        if matches!(scheduler.kind(), SchedulerKind::Pbt { .. }) {
            return self.with_population();
        }

        let has_model = matches!(
            self.kind,
            SamplerKind::Auto | SamplerKind::Tpe | SamplerKind::Gp
        );
        if has_model && scheduler.kind().uses_forecasts() {
            self.history = History::with_rungs(&scheduler.all_rungs());
            self.curves = Some(Curves::new(self.goal, scheduler.all_rungs()));
            self.evolution = Evolution::default();
            return Ok(self);
        }

        self.history = History::with_rungs(&scheduler.rungs());
        if matches!(scheduler.kind(), SchedulerKind::Bohb { .. }) {
            if !matches!(self.kind, SamplerKind::Auto | SamplerKind::Tpe) {
                return Err(SamplerError::NotForBohb);
            }
            self.kind = SamplerKind::Tpe;
            self.is_bohb = true;
            self.evolution = Evolution::default();
        } else if self.kind == SamplerKind::Auto && self.history.has_rungs() {
            self.evolution = Evolution::default();
        }
        Ok(self)
    }

    fn with_population(self) -> Result<Sampler, SamplerError> {
        let kind = match self.kind {
            SamplerKind::Auto if self.space.parameters().len() > SOBOL_DIMENSIONS_MAX => {
                SamplerKind::Random
            }
            SamplerKind::Auto => SamplerKind::Sobol,
            kind @ (SamplerKind::Sobol | SamplerKind::Random) => kind,
            _ => return Err(SamplerError::NotForPbt),
        };
        Ok(Sampler {
            kind,
            evolution: Evolution::default(),
            ..self
        })
    }

    /// Adapts the search to several objectives: it searches for the Pareto front. `goals[0]` must
    /// be the goal with which the sampler was created. The result of a trial is its evaluation with
    /// the best first objective, or the earlier one if there is a tie. With one goal nothing
    /// changes.
    ///
    /// Must be called before any event is observed.
    ///
    /// # Errors
    /// [`SamplerError::NeedsSeveralObjectives`], [`SamplerError::SingleObjectiveOnly`] and
    /// [`SamplerError::TooManyObjectives`].
    pub fn with_objectives(self, goals: &[Goal]) -> Result<Sampler, SamplerError> {
        let objectives = goals.len();
        let max = OBJECTIVES_MAX;
        match (objectives, self.kind) {
            (0 | 1, SamplerKind::Nsga2) => return Err(SamplerError::NeedsSeveralObjectives),
            (0 | 1, _) => return Ok(self),
            _ if objectives > max => {
                return Err(SamplerError::TooManyObjectives { objectives, max });
            }
            (_, SamplerKind::Cmaes) => return Err(SamplerError::SingleObjectiveOnly),
            _ => {}
        }
        Ok(Sampler {
            goal: goals[0],
            evolution: Evolution::default(),
            multi_objective: MultiObjective::new(goals),
            ..self
        })
    }

    /// Adds requirements to the search. Must be called before any event is observed.
    ///
    /// If the space has at most 2^18 points, all are checked here, so that the allowed ones can be
    /// counted.
    ///
    /// # Errors
    /// [`SamplerError::NoAllowedPoint`] and [`SamplerError::NoAllowedPointFound`] if no allowed
    /// point was found, and [`SamplerError::ConstrainedGridTooLarge`].
    pub fn requiring(mut self, require: Requirements) -> Result<Sampler, SamplerError> {
        let kind = self.kind;
        let seed = self.seed;
        self.allowed = Allowed::new(require, kind, &self.space, seed, &mut self.tried)?;
        Ok(self)
    }

    /// Adds points to try first, in this order. Each must be an allowed point of the space;
    /// [`complete_start`] returns such points. Must be called before any event is observed.
    pub fn starting(mut self, start: Vec<Assignment>) -> Sampler {
        self.start = start;
        self
    }

    /// Adds results of other searches. TPE uses them for its first suggestions instead of evenly
    /// spread points, and takes them into account while the search itself has few results. Samplers
    /// that do not use results ignore them. Must be called before any event is observed.
    pub fn learning_from(mut self, searches: &[Vec<PriorTrial>]) -> Sampler {
        self.prior = Prior::new(&self.space, &self.axes, searches);
        self
    }

    /// Updates the state with an event: with a new trial and, for samplers that use results, with
    /// results. Events of trials that were never created are ignored.
    pub fn observe(&mut self, event: &Event) {
        if let Event::Created { parameters, .. } = event {
            if let Some(index) = self.space.index_of(parameters) {
                self.tried.insert(index);
            }
            self.started += usize::from(self.is_start_point(self.started, parameters));
        }
        if !self.uses_results() {
            return;
        }
        if let Event::Created { number, parameters } = event {
            self.create(*number, parameters);
        } else if let Event::Timed { number, seconds } = event {
            self.seconds.insert(*number, *seconds);
        } else if self.multi_objective.is_empty() {
            self.learn(event);
        } else {
            self.multi_objective.learn(&mut self.history, event);
        }
    }

    /// Updates the history with a result, in a search with one objective.
    fn learn(&mut self, event: &Event) {
        if let Some(curves) = &mut self.curves
            && self.history.contains(event.number())
        {
            curves.observe(event);
        }

        let goal = self.goal;
        let uses_cmaes = self.uses_cmaes();
        let (number, has_value) = match event {
            Event::Created { .. } | Event::Timed { .. } => return,
            Event::Observed { number, at, value } => {
                self.history.observe(goal, *number, *at, *value);
                (*number, value.is_finite())
            }
            Event::Violated {
                number,
                violation,
                before,
                ..
            } => {
                let history = &mut self.history;
                history.record_violation(goal, *number, *violation, *before);
                (*number, true)
            }
            Event::ObservedAll { number, at, values } => {
                let value = values.first().copied().unwrap_or(f64::NAN);
                self.history.observe(goal, *number, *at, value);
                (*number, value.is_finite())
            }
            Event::Ended { number, ending } => {
                self.history.end(goal, *number, *ending);
                if uses_cmaes {
                    self.evolution.end(*number);
                }
                return;
            }
        };

        if uses_cmaes {
            self.evolution.report(number, has_value);
        }
    }

    fn create(&mut self, number: u32, parameters: &Assignment) {
        let Some(point) = self.axes.encode(&self.space, parameters) else {
            return;
        };
        if self.uses_cmaes() && !self.history.contains(number) {
            let mut evolution = mem::take(&mut self.evolution);
            let context = self.context();
            evolution.advance(&context);
            evolution.create(&context, number, parameters, &point);
            self.evolution = evolution;
        }
        if !self.history.contains(number) && !self.space.is_indexed() {
            self.hashes.insert(PointHash::of(&point));
        }
        self.history.create(number, point);
    }

    /// Whether CMA-ES makes suggestions, now or after more trials.
    fn uses_cmaes(&self) -> bool {
        match self.kind {
            SamplerKind::Cmaes => true,
            SamplerKind::Auto => {
                let has_rungs = self.history.has_rungs();
                self.multi_objective.is_empty() && self.axes.are_continuous() && !has_rungs
            }
            _ => false,
        }
    }

    /// The results from which suggestions are made.
    fn results(&self) -> Cow<'_, History> {
        match &self.curves {
            Some(curves) => Cow::Owned(self.history.with_forecasts(self.goal, curves)),
            None => Cow::Borrowed(&self.history),
        }
    }

    fn context(&self) -> Context<'_> {
        Context {
            space: &self.space,
            axes: &self.axes,
            goal: self.goal,
            seed: self.seed,
            history: &self.history,
            seconds: &self.seconds,
            multi_objective: &self.multi_objective,
            prior: &self.prior,
            is_constrained: self.allowed.restricts_points,
            batch: &[],
        }
    }

    /// Whether these are the parameters of the start point with this index.
    fn is_start_point(&self, index: usize, parameters: &Assignment) -> bool {
        let point = self.start.get(index);
        point.is_some_and(|point| start::is_same(point, parameters))
    }

    /// The point for the trial `number`. The `Created` events of all smaller numbers must have been
    /// observed.
    ///
    /// - Start points come first, one after the other.
    /// - Grid: the first untried point in the order of the space.
    /// - Random and Sobol: a position in the unit cube that depends on (seed, number).
    /// - TPE, the Gaussian process, CMA-ES, NSGA-II and auto: depends on (seed, number, events).
    ///
    /// If the point was tried before, another one is used. A point is repeated only if no new one
    /// is found, or if a continuous parameter is active and the sampler does not use results. If
    /// requirements refuse the point, others are drawn. The search ends with `Exhausted` if a
    /// finite space has no more points, or if none of 10,000 random points is allowed.
    ///
    /// Trials are created in the order of their numbers, and the order of results between two
    /// creations does not matter. So nothing here depends on the number of workers.
    pub fn suggest(&self, number: u32) -> Suggestion {
        Batch::new(self, &self.results()).suggest(number)
    }

    /// Same as [`Sampler::suggest`] for `count` numbers from `first` on, as if each trial was
    /// created before the next suggestion. Fewer are returned only if the last one is `Exhausted`
    /// or if numbers run out.
    pub fn suggest_many(&self, first: u32, count: u32) -> Vec<Suggestion> {
        batch::suggest(self, first, count)
    }

    /// Same as [`Sampler::suggest_many`], with the origin of each suggestion and the prediction of
    /// a Gaussian process. If there are fewer than requested, also returns the reason.
    ///
    /// - `model`: a sampler that uses results, with the same space and events.
    pub fn explain(
        &self,
        model: &Sampler,
        first: u32,
        count: u32,
    ) -> (Vec<Explanation>, Option<String>) {
        batch::explain(self, model, first, count)
    }

    /// Whether suggestions depend on reported values. If not, they can be made before results
    /// arrive.
    pub fn uses_results(&self) -> bool {
        match self.kind {
            SamplerKind::Grid | SamplerKind::Random | SamplerKind::Sobol => false,
            SamplerKind::Auto
            | SamplerKind::Tpe
            | SamplerKind::Gp
            | SamplerKind::Cmaes
            | SamplerKind::Nsga2 => true,
        }
    }

    /// Whether requirements can refuse points of the space.
    pub fn is_constrained(&self) -> bool {
        self.allowed.restricts_points
    }

    /// Whether a point of the space may be tried.
    pub fn allows(&self, point: &Assignment) -> bool {
        self.allowed.allows(point)
    }

    /// A grid search over the allowed points of the same space, or `None` if that is not possible.
    pub fn as_grid(&self) -> Option<Sampler> {
        let grid = Sampler::new(SamplerKind::Grid, self.space.clone(), self.goal, 0).ok()?;
        grid.requiring(self.allowed.require.clone()).ok()
    }

    /// The number of allowed points in a finite space. If the space is too large to check all
    /// points, the number of all points.
    pub fn points(&self) -> Option<u128> {
        let size = self.space.size()?;
        Some(size - self.allowed.refused())
    }

    pub fn space(&self) -> &Space {
        &self.space
    }
}

/// At most `count` of `all`, at even distances.
pub(crate) fn evenly<T: Copy>(all: &[T], count: usize) -> Vec<T> {
    let count = count.min(all.len());
    (0..count).map(|i| all[i * all.len() / count]).collect()
}

#[cfg(test)]
mod tests;
