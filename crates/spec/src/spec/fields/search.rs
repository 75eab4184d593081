//! Fields in `search`: objective, sampler and limits. `space` reads the parameters.

use std::collections::BTreeMap;

use bonfire_search::{OBJECTIVES_MAX, REQUIREMENTS_MAX};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, from_value, json};

use super::super::field::{Field, get, set};
use super::super::field_type::FieldType;
use super::super::resolved::parameter_json;
use super::super::{Objective, SearchSpec, Spec, defaults, parameters_json};

/// Changes the search. Does nothing for a spec with a single trial, which has none.
pub(super) fn with(spec: &mut Spec, change: impl FnOnce(&mut SearchSpec)) {
    if let Some(search) = &mut spec.search {
        change(search);
    }
}

/// A setting of `search.objective`; `None` if there are several objectives, or a single trial has
/// the one that it gets by default.
fn get_of_objective(spec: &Spec, setting: &impl Serialize) -> Option<Json> {
    let is_written = match &spec.search {
        _ if spec.program.is_some() && !spec.has_objective() => false,
        Some(search) => search.other_objectives.is_empty(),
        None if spec.program.is_some() => true,
        None => {
            let is_default = spec.objective == defaults::objective(spec.task);
            !is_default && spec.has_validation() && !spec.is_external()
        }
    };
    get(setting).filter(|_| is_written)
}

/// The word in a spec for an enum value of the search crate: `minimize` for `Minimize`.
fn word_of(value: &impl Serialize) -> Option<Json> {
    Some(get(value)?.as_str()?.to_lowercase().into())
}

/// Sets an enum value of the search crate to the result of [`word_of`].
fn set_word(setting: &mut impl DeserializeOwned, word: &Json) {
    let mut name = word.as_str().unwrap_or_default().to_owned();
    name[..1].make_ascii_uppercase();
    set(setting, name.into());
}

pub(in super::super) const FIELDS: &[Field] = &[
    Field::custom(
        "search.objective.metric",
        FieldType::Text,
        "metric to optimise, such as valid.accuracy; the default depends on the task. For external trials it is value, and search.objective.goal must be set",
        |s| get_of_objective(s, &s.objective.metric),
        accessors!(objective.metric).1,
    ),
    Field::custom(
        "search.objective.goal",
        FieldType::choice(&["minimize", "maximize"]),
        "whether smaller or larger values of the metric are better; can be left out for built-in metrics",
        |s| word_of(&get_of_objective(s, &s.objective.goal)?),
        |s, v| set_word(&mut s.objective.goal, &v),
    ),
    Field::custom(
        "search.objective.value",
        FieldType::choice(&["best", "last", "mean"]),
        "which of its values of the metric counts for a trial; default: best",
        |s| get_of_objective(s, &s.objective.value?),
        accessors!(objective.value).1,
    ),
    Field::custom(
        "search.objective.stop_at",
        FieldType::Or("none", &FieldType::real(f64::MIN, f64::MAX)),
        "end the sweep as soon as a trial reaches this value",
        |s| get_of_objective(s, &s.objective.stop_at),
        accessors!(objective.stop_at).1,
    ),
    Field::custom(
        super::super::objectives::PATH,
        FieldType::List {
            of: &FieldType::Map {
                of: &FieldType::Scalar,
            },
            min: 2,
            max: OBJECTIVES_MAX,
        },
        "multi-objective search: two or three metrics to optimise together, each with its goal; replaces search.objective",
        |s| Some(s.objectives().map(objective_json).collect()),
        |_, _| {}, // read by `objectives`, which knows the task's metrics
    ),
    Field::custom(
        "search.sampler.kind",
        FieldType::Choice {
            words: &[
                "auto", "grid", "random", "sobol", "tpe", "gp", "cmaes", "nsga2",
            ],
            unsupported: &["evolution", "halton"],
        },
        "search algorithm; gp and tpe are Bayesian optimisation; auto chooses one based on the search space and the number of finished trials",
        |s| word_of(&s.search.as_ref()?.sampler),
        |s, v| with(s, |search| set_word(&mut search.sampler, &v)),
    ),
    Field::new(
        "search.sampler.seed",
        FieldType::int(0, i64::MAX),
        "random seed of the sampler",
        accessors!(search?.seed),
    ),
];

/// Limits and parameters.
pub(in super::super) const REST: &[Field] = &[
    Field::new(
        "search.limit.trials",
        FieldType::Or("none", &FieldType::int(1, 10_000_000)),
        "maximum number of trials, including the copies that pbt makes; required, unless search.limit.time is set or the search ends by itself (grid, pbt)",
        accessors!(search?.limit.trials),
    ),
    Field::new(
        "search.limit.time",
        FieldType::Or("none", &FieldType::Duration { min_ms: 1_000 }),
        "maximum running time of the sweep",
        accessors!(search?.limit.time),
    ),
    Field::new(
        "search.limit.parallel",
        FieldType::Or("none", &FieldType::int(1, 1_000_000)),
        "maximum number of trials that run at the same time",
        accessors!(search?.limit.parallel),
    ),
    Field::custom(
        "search.limit.failed_trials",
        FieldType::Or("auto", &FieldType::int(1, 1_000_000)),
        "the sweep ends after this many failed trials; auto: at least 8, and more than half of the trials that have ended",
        |s| get(&s.search.as_ref()?.limit.failed()),
        |s, v| with(s, |search| search.limit.set_failed(from_value(v).ok())),
    ),
    Field::custom(
        "search.parameters",
        FieldType::Parameters,
        "settings to search, by path, such as optimizer.lr: { min: 1e-4, max: 1e-1, log: true }",
        |s| {
            let parameters = s.search.as_ref()?.space.parameters().iter();
            Some(
                parameters
                    .map(|p| (p.name.clone(), parameter_json(p)))
                    .collect(),
            )
        },
        |_, _| {}, // read by `space`
    ),
    Field::new(
        "search.require",
        FieldType::List {
            of: &FieldType::Text,
            min: 1,
            max: REQUIREMENTS_MAX,
        },
        "constraints on parameters and metrics, such as model.hidden[0] >= model.hidden[1] or metrics.latency_ms <= 20",
        accessors!(search?.require),
    ),
    Field::custom(
        "search.start",
        FieldType::List {
            of: &FieldType::Map {
                of: &FieldType::Any,
            },
            min: 1,
            max: START_MAX,
        },
        "configurations to try first, in this order; the sampler chooses parameters that are left out",
        |s| get(&start(s.search.as_ref()?)),
        |_, _| {}, // read by `require`, which knows the parameters
    ),
    Field::new(
        "search.from",
        FieldType::List {
            of: &FieldType::Name,
            min: 1,
            max: FROM_MAX,
        },
        "warm start: earlier sweeps whose results guide the first trials",
        accessors!(search?.from),
    ),
    Field::custom(
        "search.confirm.trials",
        FieldType::int(1, 100),
        "at the end of the search, train this many of the best trials again with other seeds, and choose the one with the best mean; 3 if only search.confirm.seeds is set",
        |s| get(&s.confirm()?.trials),
        |s, v| with(s, |s| set(&mut s.confirm.get_or_insert_default().trials, v)),
    ),
    Field::custom(
        "search.confirm.seeds",
        FieldType::int(2, 100),
        "number of new seeds for each of these trials; clear losers get fewer. 5 if only search.confirm.trials is set",
        |s| get(&s.confirm()?.seeds),
        |s, v| with(s, |s| set(&mut s.confirm.get_or_insert_default().seeds, v)),
    ),
];

/// Maximum number of earlier sweeps.
const FROM_MAX: usize = 8;

/// Maximum number of start points.
const START_MAX: usize = 1_000;

fn objective_json(objective: &Objective) -> Json {
    json!({ "goal": word_of(&objective.goal), "metric": objective.metric })
}

fn start(search: &SearchSpec) -> Vec<BTreeMap<String, Json>> {
    search.start.iter().map(parameters_json).collect()
}
