//! Makes several suggestions in a row, as if each trial was created before the next one, without
//! copying the sampler.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeSet;

use rand_chacha::rand_core::Rng;

use super::allowed::DRAWS_MAX;
use super::auto;
use super::history::History;
use super::point_hash::PointHash;
use super::tried::TriedInBatch;
use super::{
    Context, SOBOL_DIMENSIONS_MAX, Sampler, SamplerKind, cma, gp, nsga2, random, sobol, tpe,
};
use crate::space::unit;
use crate::{Assignment, Expected, Explanation, Method, Neighbour, Suggestion};

/// The share of random suggestions with BOHB: Falkner et al. 2018, section 4.
const RANDOM_SHARE: f64 = 1.0 / 3.0;
/// Maximum number of random points that are drawn to replace a tried one, if there is no next
/// untried point in the order of the space. With requirements, [`DRAWS_MAX`] applies.
const DRAWS: u32 = 256;
/// Number of scramblings of the Sobol sequence that are tried to find an allowed point.
const SCRAMBLINGS: u64 = 64;
/// Maximum number of untried points that are checked in the order of the space if no random point
/// was allowed.
const UNTRIED_CHECKED_MAX: u32 = 1_000;

pub(super) fn suggest(sampler: &Sampler, first: u32, count: u32) -> Vec<Suggestion> {
    let results = sampler.results();
    let mut batch = Batch::new(sampler, &results);
    let mut suggestions = Vec::new();
    for number in (first..=u32::MAX).take(count as usize) {
        let suggestion = batch.suggest(number);
        let ended = matches!(suggestion, Suggestion::Exhausted { .. });
        if let Suggestion::Trial(point) = &suggestion {
            batch.create(point);
        }
        suggestions.push(suggestion);
        if ended {
            break;
        }
    }
    suggestions
}

/// Same as [`suggest`], with an explanation of each suggestion. If there are fewer than requested,
/// also returns the reason.
///
/// - `model`: a sampler that uses results and has seen the same events.
pub(super) fn explain(
    sampler: &Sampler,
    model: &Sampler,
    first: u32,
    count: u32,
) -> (Vec<Explanation>, Option<String>) {
    let results = sampler.results();
    let mut batch = Batch::new(sampler, &results);
    // The values of similar trials are shown to the user, so they must not be forecasts.
    let observer = Batch::new(model, &model.history);
    let mut explanations = Vec::new();
    for number in (first..=u32::MAX).take(count as usize) {
        match batch.suggest(number) {
            Suggestion::Trial(point) => {
                let (expected, neighbours) = observer.predict(&point).unzip();
                explanations.push(Explanation {
                    number,
                    parameters: point.clone(),
                    method: batch.method(number),
                    expected,
                    neighbours: neighbours.unwrap_or_default(),
                });
                batch.create(&point);
            }
            Suggestion::Exhausted { reason } => return (explanations, Some(reason)),
        }
    }
    (explanations, None)
}

/// A sampler, and the points that it has suggested in this batch.
pub(super) struct Batch<'a> {
    sampler: &'a Sampler,
    /// See [`Sampler::results`].
    history: &'a History,
    tried: TriedInBatch<'a>,
    /// Hashes of the points of this batch.
    hashes: BTreeSet<PointHash>,
    /// Number of start points that have been tried.
    started: usize,
    /// The coordinates of the points of this batch, for samplers that use results.
    points: Vec<Box<[f64]>>,
    /// The Gaussian process, computed when it is first needed. It depends on the history, which a
    /// batch does not change.
    model: OnceCell<gp::Model<'a>>,
    /// CMA-ES with all reported results, computed in the same way.
    evolution: OnceCell<Cow<'a, cma::Evolution>>,
}

impl<'a> Batch<'a> {
    pub(super) fn new(sampler: &'a Sampler, history: &'a History) -> Batch<'a> {
        Batch {
            sampler,
            history,
            tried: TriedInBatch::of(&sampler.tried),
            hashes: BTreeSet::new(),
            started: sampler.started,
            points: Vec::new(),
            model: OnceCell::new(),
            evolution: OnceCell::new(),
        }
    }

    fn context(&self) -> Context<'a> {
        Context {
            history: self.history,
            ..self.sampler.context()
        }
    }

    /// The prediction of the Gaussian process for a point, and the trials most similar to it.
    /// `None` if there are too few values, because its interval would be arbitrary.
    fn predict(&self, point: &Assignment) -> Option<(Expected, Vec<Neighbour>)> {
        let sampler = self.sampler;
        let context = self.context();
        if !sampler.multi_objective.is_empty() || self.history.valued() < auto::STARTUP {
            return None;
        }
        let coordinates = sampler.axes.encode(&sampler.space, point)?;
        let model = self.model.get_or_init(|| gp::Model::new(&context));
        gp::explain(&context, model, &coordinates)
    }

    /// The algorithm that makes the suggestion for a trial. If it finds no point, another one
    /// replaces it.
    fn method(&self, number: u32) -> Method {
        let sampler = self.sampler;
        let valued = self.history.valued();
        let running = self.history.pending_count() + self.points.len();
        let space_filling = if sampler.axes.len() > SOBOL_DIMENSIONS_MAX {
            Method::Random
        } else {
            Method::Sobol
        };

        match sampler.kind {
            _ if self.started < sampler.start.len() => Method::Start,
            SamplerKind::Grid => Method::Grid,
            SamplerKind::Random => Method::Random,
            SamplerKind::Sobol => space_filling,
            _ if valued < auto::STARTUP && self.has_useful_prior() => Method::From,
            _ if valued < auto::STARTUP => space_filling,
            _ if sampler.is_bohb && is_random_turn(sampler.seed, number) => Method::Random,
            SamplerKind::Gp => Method::Gp,
            SamplerKind::Tpe => Method::Tpe,
            SamplerKind::Cmaes => Method::Cmaes,
            SamplerKind::Nsga2 if valued < nsga2::POPULATION => space_filling,
            SamplerKind::Nsga2 => Method::Nsga2,
            SamplerKind::Auto if !sampler.multi_objective.is_empty() => {
                auto::choose_front(sampler.axes.len(), valued, running)
            }
            SamplerKind::Auto => {
                let progress = auto::SearchProgress {
                    dimensions: sampler.axes.len(),
                    valued,
                    running,
                    is_continuous: sampler.axes.are_continuous(),
                    comparison: self.history.comparison(),
                };
                auto::choose(number, progress)
            }
        }
    }

    fn create(&mut self, point: &Assignment) {
        let sampler = self.sampler;
        if let Some(index) = sampler.space.index_of(point) {
            self.tried.insert(index);
        }
        self.started += usize::from(sampler.is_start_point(self.started, point));
        if sampler.uses_results()
            && let Some(point) = sampler.axes.encode(&sampler.space, point)
        {
            self.hashes.insert(PointHash::of(&point));
            self.points.push(point);
        }
    }

    /// See [`Sampler::suggest`].
    pub(super) fn suggest(&self, number: u32) -> Suggestion {
        let sampler = self.sampler;
        let method = self.method(number);
        if method != Method::Start
            && let Some(size) = sampler.space.size()
            && self.tried.count() >= size
        {
            let reason = self.all_tried(size);
            return Suggestion::Exhausted { reason };
        }
        let point = self.suggest_with(method, number);
        if method == Method::Start || self.is_available(&point) {
            return Suggestion::Trial(point);
        }
        match self.replacement(&point, number) {
            Some(point) => Suggestion::Trial(point),
            None => Suggestion::Exhausted {
                reason: format!(
                    "search.require refuses all of {DRAWS_MAX} random points: no further trial was found"
                ),
            },
        }
    }

    fn all_tried(&self, size: u128) -> String {
        let allowed = &self.sampler.allowed;
        let points = size - allowed.refused();
        match self.sampler.kind {
            _ if allowed.restricts_points => {
                format!("each of the {points} points that require allows has been tried")
            }
            SamplerKind::Grid => format!("the grid has {size} points and each has been tried"),
            _ => format!("each of the space's {size} points has been tried"),
        }
    }

    /// The point that an algorithm suggests for a trial. It may have been tried before.
    fn suggest_with(&self, method: Method, number: u32) -> Assignment {
        let sampler = self.sampler;
        let context_without_batch: Context<'a> = self.context();
        let context = Context {
            batch: &self.points,
            ..context_without_batch
        };
        let is_new = |point: &Assignment| self.is_available(point);

        match method {
            Method::Start => sampler.start[self.started].clone(),
            Method::Grid => sampler
                .space
                .point(self.tried.next_untried(0))
                .unwrap_or_default(),
            Method::Random => self.draw(number, random::DRAWS),
            Method::Sobol => self.sobol(number),
            Method::From | Method::Tpe => tpe::suggest(&context, number, is_new),
            Method::Nsga2 => {
                nsga2::suggest(&context, number, is_new).unwrap_or_else(|| self.sobol(number))
            }
            Method::Cmaes => {
                let evolution = self
                    .evolution
                    .get_or_init(|| sampler.evolution.advanced(&context_without_batch));
                cma::suggest(&context, evolution, number, is_new)
                    .unwrap_or_else(|| self.sobol(number))
            }
            Method::Gp => {
                let model = self
                    .model
                    .get_or_init(|| gp::Model::new(&context_without_batch));
                let is_new_at = |point: &Assignment, coordinates: &[f64]| {
                    self.is_new_at(point, || Some(PointHash::of(coordinates)))
                        && sampler.allowed.allows(point)
                };
                gp::suggest(&context, model, number, is_new_at)
                    .unwrap_or_else(|| tpe::suggest(&context, number, is_new))
            }
        }
    }

    /// Whether results of other searches help.
    fn has_useful_prior(&self) -> bool {
        let context = self.context();
        !self.sampler.prior.useful_searches(&context).is_empty()
    }

    /// Whether a point is allowed and was not tried.
    fn is_available(&self, point: &Assignment) -> bool {
        self.is_new(point) && self.sampler.allowed.allows(point)
    }

    /// Whether a point was not tried. Always true if the point has no index and the sampler does
    /// not use results.
    fn is_new(&self, point: &Assignment) -> bool {
        let sampler = self.sampler;
        self.is_new_at(point, || {
            let coordinates = sampler.axes.encode(&sampler.space, point)?;
            Some(PointHash::of(&coordinates))
        })
    }

    /// Same as [`Batch::is_new`]. `hash` is called only if the point has no index.
    fn is_new_at(&self, point: &Assignment, hash: impl FnOnce() -> Option<PointHash>) -> bool {
        let sampler = self.sampler;
        match sampler.space.index_of(point) {
            Some(index) => !self.tried.contains(index),
            None if !sampler.uses_results() => true,
            None => hash()
                .is_none_or(|hash| !sampler.hashes.contains(&hash) && !self.hashes.contains(&hash)),
        }
    }

    /// A point of the Sobol sequence, or a random one if there are more parameters than the
    /// sequence has dimensions.
    fn sobol(&self, number: u32) -> Assignment {
        let sampler = self.sampler;
        if sampler.axes.len() > SOBOL_DIMENSIONS_MAX {
            return self.draw(number, random::DRAWS);
        }
        let space = &sampler.space;
        let seed = sampler.seed;
        let given = Assignment::new();
        let point = |round| sobol::point(space, &given, seed, round, number);
        let allowed = (0..SCRAMBLINGS)
            .map(point)
            .find(|point| sampler.allowed.allows(point));
        allowed.unwrap_or_else(|| point(0))
    }

    /// Finds a replacement for a point that was tried or is not allowed.
    ///
    /// A refused point is replaced by the first allowed random point, and a tried point by the next
    /// untried one in the order of the space.
    fn replacement(&self, point: &Assignment, number: u32) -> Option<Assignment> {
        let allowed = &self.sampler.allowed;
        let draws = if allowed.restricts_points {
            DRAWS_MAX
        } else {
            DRAWS
        };
        if !allowed.allows(point) {
            let drawn = self.draw(number, draws);
            if self.is_available(&drawn) {
                return Some(drawn);
            }
        }
        if let Some(untried) = self.next_untried(point) {
            return Some(untried);
        }
        let drawn = self.draw(number, draws);
        // A space with continuous parameters always has more points, so a tried one may be repeated
        // if no new one was found.
        (!allowed.restricts_points || self.is_available(&drawn)).then_some(drawn)
    }

    /// The first available point among `draws` random ones, or the last one if none is available.
    fn draw(&self, number: u32, draws: u32) -> Assignment {
        let sampler = self.sampler;
        let space = &sampler.space;
        let seed = sampler.seed;
        let given = Assignment::new();
        random::draw(space, &given, seed, number, draws, |p| self.is_available(p))
    }

    /// The next untried point in the order of the space, which starts again after its end. `None`
    /// if all points with an index were tried, or if the next ones are refused.
    fn next_untried(&self, point: &Assignment) -> Option<Assignment> {
        let space = &self.sampler.space;
        let allowed = &self.sampler.allowed;
        let mut index = space.index_of(point)?;
        let size = space.indexed_points()?;
        let checked_max = if allowed.restricts_points && !allowed.is_checked() {
            UNTRIED_CHECKED_MAX
        } else {
            1
        };
        for _ in 0..checked_max {
            let next = self.tried.next_untried(index);
            let next = if next < size {
                next
            } else {
                self.tried.next_untried(0)
            };
            let untried = space.point(next)?;
            if allowed.allows(&untried) {
                return Some(untried);
            }
            index = next + 1;
        }
        None
    }
}

/// Whether BOHB uses a random point for this trial. This is decided at random, because every third
/// trial could always be in the same bracket.
fn is_random_turn(seed: u64, number: u32) -> bool {
    let mut rng = random::rng(b"bonfire:bohb:001", seed, u64::from(number));
    unit(rng.next_u64()) < RANDOM_SHARE
}
