//! Estimates the trials and epochs of a sweep from its spec, without data.

use bonfire_search::{RungPlan, SamplerKind, Scheduler, SchedulerKind};

use crate::spec::{Millis, Spec};

/// The output of `sweep preview`.
#[derive(Clone, Debug, PartialEq)]
pub struct Preview {
    /// Number of trials, for a population at the start; `None` if there is only a time limit.
    pub trials: Option<u64>,
    /// Expected number of forks in a population; `None` for other schedulers.
    pub forks: Option<u64>,
    /// Number of different configurations, if possible only those that `require` allows; `None` for
    /// continuous spaces.
    pub points: Option<u128>,
    pub parameters: usize,
    /// Expected number of trials that reach each rung. One entry if nothing is stopped early; empty
    /// if there is only a time limit, or trials have no fixed length.
    pub rungs: Vec<RungPlan>,
    /// Planned epochs of all trials; `None` if there is only a time limit, or trials have no fixed
    /// length.
    pub epochs: Option<u64>,
    /// The same without early stopping.
    pub epochs_full: Option<u64>,
    pub time: Option<Millis>,
}

/// Counts trials and epochs. The savings of median, Wilcoxon and plateau rules are unknown, so they
/// are not included. For PASHA this is the maximum; for Hyperband the sum of its brackets; for a
/// population the epochs of all members with their replacements.
pub fn preview(spec: &Spec) -> Preview {
    let budget = spec.budget();
    let Some(search) = &spec.search else {
        let epochs = spec.has_planned_length().then_some(budget);
        return Preview {
            trials: Some(1),
            forks: None,
            points: Some(1),
            parameters: 0,
            rungs: epochs
                .map(|target| RungPlan { target, trials: 1 })
                .into_iter()
                .collect(),
            epochs,
            epochs_full: epochs,
            time: None,
        };
    };

    let points = spec.sampler().and_then(|sampler| sampler.points());
    let points_u64 = points.map(|points| u64::try_from(points).unwrap_or(u64::MAX));
    let population = search.scheduler.population().map(u64::from);
    // Forks only train the epochs that the replaced members do not, so their number does not
    // matter.
    let limit = population.or(search.limit.trials.map(u64::from));
    // In a finite space, no point is tried twice.
    let trials = match (limit, points_u64) {
        (Some(limit), Some(points)) => Some(limit.min(points)),
        (Some(limit), None) => Some(limit),
        (None, points) if search.sampler == SamplerKind::Grid => points,
        (None, _) if search.limit.time.is_some() => None,
        (None, points) => points,
    };
    let planned = trials.filter(|_| spec.has_planned_length());

    let scheduler = Scheduler::new(search.scheduler, spec.objective.goal, budget).ok();
    let rungs = planned
        .zip(scheduler)
        .map(|(trials, scheduler)| {
            let trials = u32::try_from(trials).unwrap_or(u32::MAX);
            scheduler.plan(trials)
        })
        .unwrap_or_default();
    let mut epochs = 0u64;
    let mut before = 0;

    for rung in &rungs {
        epochs += rung
            .target
            .saturating_sub(before)
            .saturating_mul(rung.trials.into());
        before = rung.target;
    }

    let last = rungs.last().map_or(budget, |rung| rung.target);
    Preview {
        trials,
        forks: trials.and_then(|trials| forks(spec, trials)),
        points,
        parameters: search.space.parameters().len(),
        rungs,
        epochs: planned.map(|_| epochs),
        epochs_full: planned.map(|trials| trials.saturating_mul(last)),
        time: search.limit.time,
    }
}

/// Number of trials in the population that are replaced by forks, within `limit.trials`.
fn forks(spec: &Spec, members: u64) -> Option<u64> {
    let search = spec.search.as_ref()?;
    let SchedulerKind::Pbt {
        interval, quantile, ..
    } = search.scheduler
    else {
        return None;
    };
    let replaced = (members as f64 * quantile) as u64;
    let replaced = replaced.max(1).min(members / 2);
    let comparisons = spec.budget().saturating_sub(1) / interval.max(1);
    let max = search
        .limit
        .trials
        .map(|trials| u64::from(trials).saturating_sub(members));
    Some(
        replaced
            .saturating_mul(comparisons)
            .min(max.unwrap_or(u64::MAX)),
    )
}
