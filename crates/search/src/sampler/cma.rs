//! CMA-ES: trials are drawn from a distribution, and each generation of results moves it towards
//! the better ones.
//!
//! Ordered parameters are drawn from a Gaussian over their positions in [0, 1] (`gaussian.rs`).
//! Discrete values keep a minimum probability (`margin.rs`). Parameters without an order are drawn
//! from probabilities for each value (`categories.rs`). When a run has converged, another one
//! starts (`restart.rs`).
//!
//! The state depends only on the events. It changes only when a trial is created. If enough results
//! for a generation are available then, those of the trials with the lowest numbers update the
//! distribution. No trial waits for a generation: trials are always drawn from the current
//! distribution, and a result counts in the generation in which it arrives. If more trials are
//! running than a generation has, the generation grows to their number. Values are also drawn and
//! kept for inactive parameters, so that their distribution does not become narrower without
//! results.

mod categories;
mod covariance;
mod eigen;
mod gaussian;
mod learning_rate;
mod margin;
mod members;
mod restart;
mod run;
mod weights;

use std::borrow::Cow;
use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;
use serde::{Deserialize, Serialize};

use super::Context;
use super::auto::{GP_TRIALS_MAX, STARTUP};
use super::axes::{Axes, Axis, is_inactive};
use super::random::rng;
use crate::space::unit;
use crate::{Assignment, Range};
pub(super) use eigen::decompose;
use members::Members;
use restart::{Plan, Regime, Restarts};
use run::Run;

/// Maximum number of draws to find a new point for a trial, and the share by which each draw widens
/// the distribution.
const DRAWS: (u32, f64) = (24, 0.25);
/// The same if requirements can refuse points, which happens mostly near the border of the allowed
/// region.
const DRAWS_CONSTRAINED: (u32, f64) = (96, 1.0 / 32.0);

/// The initial step size of a first run that starts after other samplers, relative to the usual
/// one.
const LATE_STEP_SIZE: f64 = 1.0 / 3.0;

/// The state of CMA-ES. There is no run before the first trials have values, then one run follows
/// another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Evolution {
    /// Whether other samplers search first. The first run then starts later, near their best
    /// result.
    starts_late: bool,
    members: Members,
    restarts: Restarts,
    run: Option<Run>,
    /// Tried points whose continuous parameters are all at an end of their ranges. Other points
    /// hardly ever repeat.
    corners: BTreeSet<Vec<u64>>,
}

/// Which axes are drawn from the Gaussian, and which as categories.
#[derive(Clone, Debug, PartialEq)]
struct Layout {
    /// Ordered axes with more than one value.
    ordered: Vec<usize>,
    /// Axes without an order, each with its number of values.
    categories: Vec<(usize, usize)>,
}

impl Layout {
    fn of(context: &Context<'_>) -> Layout {
        let mut layout = Layout {
            ordered: Vec::new(),
            categories: Vec::new(),
        };
        let parameters = context.space.parameters().iter();
        for (i, (axis, parameter)) in context.axes.all().iter().zip(parameters).enumerate() {
            match axis {
                _ if parameter.range.cardinality() == Some(1) => {}
                Axis::Category { count, .. } => layout.categories.push((i, *count)),
                Axis::Ordered { .. } | Axis::Continuous => layout.ordered.push(i),
            }
        }
        layout
    }
}

impl Evolution {
    pub(super) fn starting_late() -> Evolution {
        Evolution {
            starts_late: true,
            ..Evolution::default()
        }
    }

    /// Updates the distribution with all reported results. Must be called before a trial is
    /// created.
    pub(super) fn advance(&mut self, context: &Context<'_>) {
        while self.step(context) {}
    }

    /// The state after [`Evolution::advance`], without changing this one.
    pub(super) fn advanced(&self, context: &Context<'_>) -> Cow<'_, Evolution> {
        if !self.is_due(context) {
            return Cow::Borrowed(self);
        }
        let mut advanced = self.clone();
        advanced.advance(context);
        Cow::Owned(advanced)
    }

    /// Whether enough results have arrived for the first run or for the next generation.
    fn is_due(&self, context: &Context<'_>) -> bool {
        match &self.run {
            None if self.starts_late => context.history.valued() > GP_TRIALS_MAX,
            None => context.history.valued() >= STARTUP,
            Some(run) => {
                self.members.count_ready(context.history.pending_count())
                    >= run.generation_size(context)
            }
        }
    }

    /// Starts the first run or processes a generation. Returns whether there was one to process.
    fn step(&mut self, context: &Context<'_>) -> bool {
        if !self.is_due(context) {
            return false;
        }

        let layout = Layout::of(context);
        let Some(run) = &mut self.run else {
            let plan = Plan {
                regime: Regime::First,
                size: weights::default_size(layout.ordered.len() + layout.categories.len()),
                width: if self.starts_late {
                    LATE_STEP_SIZE
                } else {
                    1.0
                },
                trials_max: None,
            };
            let best = context.history.best(context.goal).next();
            let start = best.map(|trial| trial.point);
            self.run = Some(Run::new(context, &layout, plan, start, 0));
            return true;
        };

        let size = run.generation_size(context);
        let generation = self.members.take(context.history.pending_count(), size);
        if run.learn(context, &layout, &generation) {
            let mut draws = rng(
                b"bonfire:cma:plan",
                context.seed,
                u64::from(self.restarts.count),
            );
            let default = weights::default_size(layout.ordered.len() + layout.categories.len());
            let next = self
                .restarts
                .next(run.plan, run.spent, default, || unit(draws.next_u64()));
            self.members.clear();
            self.run = Some(Run::new(context, &layout, next, None, self.restarts.count));
        }

        true
    }

    /// Records a new trial. [`Evolution::advance`] must be called first.
    pub(super) fn create(
        &mut self,
        context: &Context<'_>,
        number: u32,
        parameters: &Assignment,
        point: &[f64],
    ) {
        self.members.count_created();
        self.corners.extend(corner(context, point));
        if let Some(run) = &self.run {
            let layout = Layout::of(context);
            let mut draws = Draws::new(context, run, &layout, number);
            let drawn = (0..draws.count).find_map(|attempt| {
                let latent = draws.next(attempt);
                let is_same =
                    is_near(context, &latent, point) && decode(context, &latent) == *parameters;
                is_same.then_some(latent)
            });
            let is_drawn_by_run = drawn.is_some();
            let latent = drawn.unwrap_or_else(|| run.latent_of(context, &layout, point));
            self.members
                .add(number, latent, is_drawn_by_run, run.generation);
        }
    }

    /// Whether the point is a corner that was already tried.
    fn has_corner(&self, context: &Context<'_>, point: &Assignment) -> bool {
        let point = context.axes.encode(context.space, point);
        let Some(corner) = point.and_then(|point| self::corner(context, &point)) else {
            return false;
        };
        let mut batch = context
            .batch
            .iter()
            .filter_map(|point| self::corner(context, point));
        self.corners.contains(&corner) || batch.any(|other| other == corner)
    }

    pub(super) fn report(&mut self, number: u32, has_value: bool) {
        self.members.report(number, has_value);
    }

    pub(super) fn end(&mut self, number: u32) {
        self.members.end(number);
    }
}

/// The first new point of those drawn for a trial, or the last one that is not a tried corner if
/// none is new. `None` if all are tried corners, or before the first run.
pub(super) fn suggest(
    context: &Context<'_>,
    evolution: &Evolution,
    number: u32,
    is_new: impl Fn(&Assignment) -> bool,
) -> Option<Assignment> {
    let run = evolution.run.as_ref()?;
    let layout = Layout::of(context);
    let mut draws = Draws::new(context, run, &layout, number);
    let mut repeated = None;
    for attempt in 0..draws.count {
        let point = decode(context, &draws.next(attempt));
        if evolution.has_corner(context, &point) {
            continue;
        }
        if is_new(&point) {
            return Some(point);
        }
        repeated = Some(point);
    }
    repeated
}

/// Draws points for one trial.
struct Draws<'a> {
    run: &'a Run,
    layout: &'a Layout,
    axes: &'a Axes,
    /// Maximum number of draws, and the share by which each draw widens the distribution.
    count: u32,
    step: f64,
    rng: ChaCha8Rng,
}

impl<'a> Draws<'a> {
    fn new(context: &Context<'a>, run: &'a Run, layout: &'a Layout, number: u32) -> Draws<'a> {
        let (count, step) = if context.is_constrained {
            DRAWS_CONSTRAINED
        } else {
            DRAWS
        };
        Draws {
            run,
            layout,
            axes: context.axes,
            count,
            step,
            rng: rng(b"bonfire:cma-es:1", context.seed, u64::from(number)),
        }
    }

    /// Draws a position for each ordered axis and an index for each category.
    fn next(&mut self, attempt: u32) -> Vec<f64> {
        let mut latent = vec![0.0; self.axes.len()];
        let rng = &mut self.rng;
        let normal: Vec<f64> = self.layout.ordered.iter().map(|_| normal(rng)).collect();
        let factor = 1.0 + self.step * f64::from(attempt);
        let positions = self.run.positions(&normal, factor);
        for (position, i) in positions.into_iter().zip(&self.layout.ordered) {
            latent[*i] = position;
        }
        for (c, (i, _)) in self.layout.categories.iter().enumerate() {
            latent[*i] = self.run.category(c, unit(self.rng.next_u64())) as f64;
        }
        latent
    }
}

fn decode(context: &Context<'_>, latent: &[f64]) -> Assignment {
    context
        .axes
        .decode(context.space, |i| match &context.axes.all()[i] {
            Axis::Category { .. } => latent[i],
            axis => axis.coordinate(latent[i].clamp(0.0, 1.0)),
        })
}

/// Whether a point can be the one with the values `latent`, judged by its continuous coordinates.
/// This is cheaper than decoding them.
fn is_near(context: &Context<'_>, latent: &[f64], point: &[f64]) -> bool {
    let parameters = context.space.parameters().iter();
    let mut coordinates = latent.iter().zip(point).zip(parameters);
    coordinates.all(|((latent, coordinate), parameter)| {
        let is_free = parameter.range.cardinality().is_none() && !is_inactive(*coordinate);
        !is_free || (latent.clamp(0.0, 1.0) - coordinate).abs() < 1e-6
    })
}

/// Identifies a point whose continuous parameters are all at an end of their ranges. `None` for
/// other points, and if no continuous parameter is active.
fn corner(context: &Context<'_>, point: &[f64]) -> Option<Vec<u64>> {
    const NEAR: f64 = 1e-12;
    let mut continuous = 0;
    let mut corner = Vec::with_capacity(point.len());
    for (coordinate, parameter) in point.iter().zip(context.space.parameters()) {
        let mut rounded = *coordinate;
        if parameter.range.cardinality().is_none() && !is_inactive(rounded) {
            if rounded > NEAR && rounded < 1.0 - NEAR {
                return None;
            }
            rounded = libm::round(rounded);
            continuous += 1;
        }
        corner.push(rounded.to_bits());
    }
    (continuous > 0).then_some(corner)
}

/// Whether a range is treated as continuous, which includes discrete ranges with very many values.
fn is_continuous(range: &Range) -> bool {
    const VALUES_MAX: u128 = 1 << 20;
    range.cardinality().is_none_or(|count| count > VALUES_MAX)
}

/// A standard normal random number (Box and Muller 1958).
fn normal(rng: &mut ChaCha8Rng) -> f64 {
    let radius = (-2.0 * libm::log(1.0 - unit(rng.next_u64()))).sqrt();
    radius * libm::cos(std::f64::consts::TAU * unit(rng.next_u64()))
}
