//! Changes the parameters of a fork in population based training.
//!
//! Source: Jaderberg et al. 2017, Population based training of neural networks, section 4 (explore:
//! perturb and resample), <https://arxiv.org/abs/1711.09846>. The paper covers only continuous
//! hyperparameters; the others are treated similarly.

use std::collections::BTreeSet;

use rand_chacha::rand_core::Rng;

use super::SchedulerKind;
use crate::sampler::rng;
use crate::space::unit;
use crate::{Assignment, Range, Space, Value};

/// The parameters of trial `number`, which continues from a checkpoint of a trial with the
/// parameters `parent`. `None` for schedulers without a population. If `parent` is a point of the
/// space, so is the result.
///
/// Each parameter is drawn again from its range with the probability `resample`. Otherwise it is
/// perturbed:
///
/// - real: multiplied by `1 + perturb` or `1 - perturb` with equal probability, and kept in its
///   range. No factor changes 0, so the share `perturb` of the range is added or subtracted;
/// - integer: the same and rounded, but changed by at least 1 if the range allows it;
/// - ordered values: to a neighbour on either side, if there is one;
/// - values without an order: not at all, so they change only when they are drawn again.
///
/// Parameters for which `is_kept` is true must fit the checkpoint, so they do not change, nor do
/// the parameters on which they depend. Parameters that become active are drawn from their range.
pub fn explore(
    kind: SchedulerKind,
    space: &Space,
    is_kept: impl Fn(&str) -> bool,
    parent: &Assignment,
    seed: u64,
    number: u32,
) -> Option<Assignment> {
    let SchedulerKind::Pbt {
        resample, perturb, ..
    } = kind
    else {
        return None;
    };

    let kept = kept_names(space, is_kept);
    let mut rng = rng(b"bonfire:explore1", seed, u64::from(number));
    let mut fork = Assignment::new();
    for parameter in space.parameters() {
        // Random numbers are drawn for each parameter, active or not, so that the value of one does
        // not depend on which others are active.
        let resample_draw = rng.next_u64();
        let direction = rng.next_u64();
        let new_value = rng.next_u64();
        if !space.active(&fork, parameter) {
            continue;
        }
        let name = &parameter.name;
        let range = &parameter.range;
        let old = parent.get(name).filter(|old| range.contains(old));
        let value = match old {
            Some(old) if kept.contains(name.as_str()) => old.clone(),
            Some(old) if unit(resample_draw) >= resample => {
                perturbed(range, old, perturb, direction)
            }
            _ => range.value_at_fraction(new_value),
        };
        fork.insert(name.clone(), value);
    }

    Some(fork)
}

/// The parameters that must not change, and all parameters on which they depend.
fn kept_names(space: &Space, is_kept: impl Fn(&str) -> bool) -> BTreeSet<&str> {
    let mut kept = BTreeSet::new();
    // In reverse order, children come before their parents.
    for parameter in space.parameters().iter().rev() {
        if kept.contains(parameter.name.as_str()) || is_kept(&parameter.name) {
            kept.insert(parameter.name.as_str());
            kept.extend(parameter.when.iter().map(|when| when.parameter.as_str()));
        }
    }
    kept
}

fn perturbed(range: &Range, old: &Value, perturb: f64, direction: u64) -> Value {
    let up = direction >> 63 == 1;
    let change = if up { perturb } else { -perturb };
    let factor = 1.0 + change;
    match range {
        Range::Real { min, max, .. } => {
            let from = old.as_f64().unwrap_or(*min);
            let value = if from == 0.0 {
                max * change - min * change
            } else {
                from * factor
            };
            Value::Real(value.clamp(*min, *max))
        }
        Range::Integer { min, max, .. } => {
            let from = old.as_integer().unwrap_or(*min);
            let scaled = libm::round(from as f64 * factor) as i64; // the cast saturates
            let step = if up { 1 } else { -1 };
            let value = if scaled == from {
                from.saturating_add(step)
            } else {
                scaled
            };
            Value::Int(value.clamp(*min, *max))
        }
        Range::Choice { ordered: true, .. } => {
            let at = range.index_of(old).unwrap_or(0);
            range.nth(if up { at + 1 } else { at.saturating_sub(1) })
        }
        Range::Choice { .. } | Range::ChoiceWithDistances { .. } => old.clone(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Condition, Parameter};

    fn kind(resample: f64) -> SchedulerKind {
        SchedulerKind::Pbt {
            population: 2,
            interval: 1,
            quantile: 0.2,
            resample,
            perturb: 0.2,
        }
    }

    fn parameter(name: &str, range: Range) -> Parameter {
        Parameter {
            name: name.to_owned(),
            range,
            when: vec![],
        }
    }

    /// Checks the different values that many forks get without resampling, ascending.
    #[track_caller]
    fn check(range: Range, old: Value, expected: &[Value]) {
        let space = Space::new(vec![parameter("p", range)]).unwrap();
        let parent = Assignment::from([("p".to_owned(), old.clone())]);
        let mut found: Vec<Value> = Vec::new();
        for number in 0..64 {
            let fork = explore(kind(0.0), &space, |_| false, &parent, 7, number).unwrap();
            assert!(space.contains(&fork), "{fork:?}");
            if !found.contains(&fork["p"]) {
                found.push(fork["p"].clone());
            }
        }
        found.sort_by(Value::total_cmp);
        assert_eq!(found, expected, "{old:?}");
    }

    #[test]
    fn numbers_change_by_a_factor_and_stay_in_their_range() {
        let real = |min, max| Range::Real {
            min,
            max,
            log: false,
        };
        let up = 1.0 + 0.2;
        let down = 1.0 - 0.2;
        check(
            real(0.0, 1.0),
            Value::Real(0.5),
            &[Value::Real(0.5 * down), Value::Real(0.5 * up)],
        );

        check(
            real(0.0, 1.0),
            Value::Real(0.9),
            &[Value::Real(0.9 * down), Value::Real(1.0)],
        );
        check(
            real(-9.0, 9.0),
            Value::Int(-5),
            &[Value::Real(-5.0 * up), Value::Real(-5.0 * down)],
        );
        check(
            real(0.0, 1.0),
            Value::Real(0.0),
            &[Value::Real(0.0), Value::Real(0.2)],
        );

        check(
            real(-1.0, 1.0),
            Value::Real(0.0),
            &[Value::Real(-0.4), Value::Real(0.4)],
        );
        check(
            real(0.0, f64::MAX),
            Value::Real(f64::MAX),
            &[Value::Real(f64::MAX * down), Value::Real(f64::MAX)],
        );
        let integer = |min, max| Range::Integer {
            min,
            max,
            log: false,
        };
        check(
            integer(0, 99),
            Value::Int(50),
            &[Value::Int(40), Value::Int(60)],
        );

        check(
            integer(0, 99),
            Value::Int(1),
            &[Value::Int(0), Value::Int(2)],
        );
        check(
            integer(0, 99),
            Value::Int(0),
            &[Value::Int(0), Value::Int(1)],
        );
        check(
            integer(1, 3),
            Value::Int(3),
            &[Value::Int(2), Value::Int(3)],
        );

        check(
            integer(i64::MIN, i64::MAX),
            Value::Int(-1),
            &[Value::Int(-2), Value::Int(0)],
        );
    }

    #[test]
    fn ordered_values_change_to_a_neighbour_and_others_stay() {
        let choice = |ordered| Range::Choice {
            values: [1, 8, 64].map(Value::Int).to_vec(),
            ordered,
        };
        check(
            choice(true),
            Value::Int(8),
            &[Value::Int(1), Value::Int(64)],
        );
        check(
            choice(true),
            Value::Int(64),
            &[Value::Int(8), Value::Int(64)],
        );
        check(choice(false), Value::Int(8), &[Value::Int(8)]);
    }

    #[test]
    fn a_share_of_the_parameters_is_drawn_again() {
        let range = Range::Real {
            min: 0.0,
            max: 1.0,
            log: false,
        };
        let space = Space::new(vec![parameter("p", range)]).unwrap();
        let parent = Assignment::from([("p".to_owned(), Value::Real(0.5))]);
        let fork = |resample, number| {
            let fork = explore(kind(resample), &space, |_| false, &parent, 7, number).unwrap();
            fork["p"].as_f64().unwrap()
        };
        let is_perturbed = |value: f64| [0.5 * (1.0 + 0.2), 0.5 * (1.0 - 0.2)].contains(&value);
        let resampled = (0..4_000)
            .filter(|number| !is_perturbed(fork(0.25, *number)))
            .count();
        assert!((900..1_100).contains(&resampled), "{resampled} of 4,000");
        assert!((0..100).all(|number| !is_perturbed(fork(1.0, number))));
        let mean = (0..4_000).map(|number| fork(1.0, number)).sum::<f64>() / 4_000.0;
        assert!((mean - 0.5).abs() < 0.02, "{mean}");
    }

    #[test]
    fn kept_parameters_keep_their_parents_and_newly_active_ones_are_drawn() {
        let text = |value: &str| Value::Text(value.into());
        let choice = |values: &[&str]| Range::Choice {
            values: values.iter().map(|value| text(value)).collect(),
            ordered: false,
        };
        let real = Range::Real {
            min: 1.0,
            max: 2.0,
            log: false,
        };

        let child = |name: &str, parent: &str, value: &str| Parameter {
            when: vec![Condition {
                parameter: parent.to_owned(),
                any_of: vec![text(value)],
            }],
            ..parameter(name, real.clone())
        };

        let space = Space::new(vec![
            parameter("free", choice(&["a", "b"])),
            parameter("tied", choice(&["a", "b"])),
            child("free.a", "free", "a"),
            child("free.b", "free", "b"),
            child("kept", "tied", "b"),
        ])
        .unwrap();
        let parent = Assignment::from([
            ("free".to_owned(), text("a")),
            ("free.a".to_owned(), Value::Real(1.5)),
            ("kept".to_owned(), Value::Real(1.25)),
            ("tied".to_owned(), text("b")),
        ]);

        let is_kept = |name: &str| name == "kept";
        let mut changed = 0;
        for number in 0..64 {
            let fork = explore(kind(1.0), &space, is_kept, &parent, 7, number).unwrap();
            assert!(space.contains(&fork), "{fork:?}");
            assert_eq!(
                (&fork["tied"], &fork["kept"]),
                (&parent["tied"], &parent["kept"])
            );
            changed += u32::from(fork.contains_key("free.b"));
        }

        assert!((16..48).contains(&changed), "{changed} of 64");
        assert_eq!(
            explore(SchedulerKind::None, &space, is_kept, &parent, 7, 1),
            None
        );
    }
}
