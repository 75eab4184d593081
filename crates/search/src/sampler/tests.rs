//! Tests of the combinations of samplers with spaces, schedulers and objectives.

#![allow(clippy::unwrap_used)]
use super::*;
use crate::{Parameter, Range};

fn space(count: usize, range: &Range) -> Space {
    let name = |i| format!("p{i:03}");
    let parameter = |i| Parameter {
        name: name(i),
        range: range.clone(),
        when: vec![],
    };
    Space::new((0..count).map(parameter).collect()).unwrap()
}

const REAL: Range = Range::Real {
    min: 0.0,
    max: 1.0,
    log: false,
};

fn integer(max: i64) -> Range {
    Range::Integer {
        min: 0,
        max,
        log: false,
    }
}

#[track_caller]
fn check(kind: SamplerKind, space: Space, expected: Result<(SamplerKind, Option<u128>), &str>) {
    let found = Sampler::new(kind, space, Goal::Minimize, 1)
        .map(|sampler| (sampler.kind, sampler.points()));
    assert_eq!(
        found.map_err(|error| error.to_string()),
        expected.map_err(str::to_owned)
    );
}

#[test]
fn bohb_works_only_with_tpe() {
    use SamplerKind::{Auto, Cmaes, Tpe};
    let min = 1;
    let max = 9;
    let eta = 3;
    let with_scheduler = |kind, scheduler| {
        let scheduler = Scheduler::new(scheduler, Goal::Minimize, 9).unwrap();
        let sampler = Sampler::new(kind, space(2, &REAL), Goal::Minimize, 1).unwrap();
        sampler
            .with_scheduler(&scheduler)
            .map(|sampler| sampler.kind)
    };
    let bohb = SchedulerKind::Bohb { min, max, eta };
    assert_eq!(with_scheduler(Auto, bohb), Ok(Tpe));
    assert_eq!(with_scheduler(Tpe, bohb), Ok(Tpe));
    let refused = with_scheduler(Cmaes, bohb);
    assert_eq!(refused, Err(SamplerError::NotForBohb));
    let hyperband = SchedulerKind::Hyperband { min, max, eta };
    assert_eq!(with_scheduler(Cmaes, hyperband), Ok(Cmaes));
    assert_eq!(with_scheduler(Auto, SchedulerKind::None), Ok(Auto));
}

#[test]
fn samplers_refuse_spaces_that_they_do_not_support() {
    use SamplerKind::{Auto, Grid, Random, Sobol};
    check(Auto, space(128, &REAL), Ok((Auto, None)));
    check(Auto, space(129, &REAL), Ok((Auto, None)));
    check(Random, space(129, &REAL), Ok((Random, None)));
    check(
        Sobol,
        space(129, &REAL),
        Err("sobol supports at most 128 parameters, this search has 129; use random"),
    );
    check(Grid, space(2, &integer(9)), Ok((Grid, Some(100))));
    check(
        Grid,
        space(1, &integer(i64::from(u32::MAX) - 1)),
        Ok((Grid, Some(u32::MAX.into()))),
    );
    check(
        Grid,
        space(1, &integer(i64::from(u32::MAX))),
        Err(
            "the grid has 4294967296 points, more than the limit of 4294967295; \
             use sobol or random",
        ),
    );
    check(
        Grid,
        space(2, &REAL),
        Err("grid search needs a finite number of values; \
             add values or step to p000, p001, or use sobol"),
    );
}

#[test]
fn only_some_samplers_support_several_objectives() {
    use SamplerKind::{Auto, Cmaes, Gp, Grid, Nsga2, Random, Sobol, Tpe};
    let with_objectives = |kind, count: usize| {
        let sampler = Sampler::new(kind, space(2, &integer(9)), Goal::Maximize, 1).unwrap();
        let goals = [
            Goal::Maximize,
            Goal::Minimize,
            Goal::Minimize,
            Goal::Maximize,
        ];
        let sampler = sampler.with_objectives(&goals[..count]);
        sampler.map(|sampler| (sampler.kind, sampler.goal))
    };
    for kind in [Auto, Grid, Random, Sobol, Tpe, Gp, Nsga2] {
        assert_eq!(with_objectives(kind, 2), Ok((kind, Goal::Maximize)));
        assert_eq!(with_objectives(kind, 3), Ok((kind, Goal::Maximize)));
        let refused = with_objectives(kind, 4).unwrap_err().to_string();
        let expected = "at most 3 objectives are supported, found 4; limit further metrics with search.require instead";
        assert_eq!(refused, expected);
    }
    assert_eq!(with_objectives(Cmaes, 1), Ok((Cmaes, Goal::Maximize)));
    assert_eq!(
        with_objectives(Nsga2, 1),
        Err(SamplerError::NeedsSeveralObjectives)
    );
    let refused = with_objectives(Cmaes, 2);
    assert_eq!(refused, Err(SamplerError::SingleObjectiveOnly));
}

#[test]
fn one_objective_changes_nothing() {
    for kind in [SamplerKind::Auto, SamplerKind::Tpe, SamplerKind::Cmaes] {
        let sampler = Sampler::new(kind, space(3, &REAL), Goal::Minimize, 1).unwrap();
        assert_eq!(
            sampler.clone().with_objectives(&[Goal::Minimize]),
            Ok(sampler)
        );
    }
}
