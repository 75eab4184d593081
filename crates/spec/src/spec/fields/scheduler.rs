//! Fields in `search.scheduler`.

use super::super::field::Field;
use super::super::field_type::FieldType;
use super::super::{SchedulerKind, SearchSpec, Spec, defaults};
use super::search::with;

/// The accessors of a setting that some schedulers have: `setting!(Median | Wilcoxon => startup)`.
macro_rules! setting {
    ($($kind:ident)|+ => $setting:ident) => {
        accessors!(Spec {
            search: Some(SearchSpec { scheduler: $(SchedulerKind::$kind { $setting, .. })|+, .. }),
            ..
        } => *$setting)
    };
}

pub(in super::super) const FIELDS: &[Field] = &[
    Field::custom(
        "search.scheduler.kind",
        FieldType::Choice {
            words: &["none", "auto", "median", "asha", "hyperband", "pasha", "wilcoxon", "plateau", "bohb", "pbt"],
            unsupported: &["successive_halving", "freeze_thaw"],
        },
        "early stopping (pruning) algorithm; auto is recommended, and none trains every trial to its end",
        |s| {
            let name = match s.search.as_ref()?.scheduler {
                SchedulerKind::None => "none",
                SchedulerKind::Auto { .. } | SchedulerKind::AutoStopping { .. } => "auto",
                SchedulerKind::Median { .. } => "median",
                SchedulerKind::Asha { .. } | SchedulerKind::Stopping { .. } => "asha",
                SchedulerKind::Hyperband { .. } => "hyperband",
                SchedulerKind::Pasha { .. } => "pasha",
                SchedulerKind::Wilcoxon { .. } => "wilcoxon",
                SchedulerKind::Plateau { .. } => "plateau",
                SchedulerKind::Bohb { .. } => "bohb",
                SchedulerKind::Pbt { .. } => "pbt",
            };
            Some(name.into())
        },
        |s, v| {
            let min = 1;
            let max = s.budget();
            let eta = 3;
            with(s, |search| {
                search.scheduler = match v.as_str().unwrap_or_default() {
                    "auto" => SchedulerKind::Auto { min, max },
                    "median" => SchedulerKind::Median { min, startup: 5 },
                    "asha" => SchedulerKind::Asha { min, max, eta },
                    "hyperband" => SchedulerKind::Hyperband { min, max, eta },
                    "pasha" => SchedulerKind::Pasha { min, max, eta },
                    "wilcoxon" => SchedulerKind::Wilcoxon { threshold: 0.1, startup: 2 },
                    "plateau" => SchedulerKind::Plateau {
                        min,
                        patience: 5.min(max),
                        delta: 0.0,
                    },
                    "bohb" => SchedulerKind::Bohb { min, max, eta },
                    "pbt" => SchedulerKind::Pbt {
                        population: defaults::POPULATION,
                        interval: 1,
                        quantile: 0.2,
                        resample: 0.25,
                        perturb: 0.2,
                    },
                    _ => SchedulerKind::None,
                }
            })
        },
    ),
    Field::new(
        "search.scheduler.min",
        FieldType::int(1, 1_000_000),
        "epochs before a trial can be stopped (auto waits for at least 2); for external trials, in the unit of --at",
        setting!(Median | Plateau | Asha | Hyperband | Pasha | Bohb | Stopping | Auto | AutoStopping => min),
    )
    .for_kinds(&["auto", "median", "asha", "hyperband", "pasha", "plateau", "bohb"]),
    Field::new(
        "search.scheduler.max",
        FieldType::int(1, 1_000_000),
        "epochs of a full training run; default: train.epochs. Your own programs need one of these two settings. External trials need this one, in the unit of --at",
        setting!(Asha | Hyperband | Pasha | Bohb | Stopping | Auto | AutoStopping => max),
    )
    .for_kinds(&["auto", "asha", "hyperband", "pasha", "bohb"]),
    Field::new(
        "search.scheduler.eta",
        FieldType::int(2, 1_000),
        "reduction factor: the best 1/eta of the trials continue from each rung to the next",
        setting!(Asha | Hyperband | Pasha | Bohb | Stopping => eta),
    )
    .for_kinds(&["asha", "hyperband", "pasha", "bohb"]),
    Field::new(
        "search.scheduler.startup",
        FieldType::int(1, 1_000_000),
        "median: number of completed trials before any trial is stopped; wilcoxon: number of folds or seeds that two trials must have in common to be compared (at least 2; the default is 2)",
        setting!(Median | Wilcoxon => startup),
    )
    .for_kinds(&["median", "wilcoxon"]),
    Field::new(
        "search.scheduler.threshold",
        FieldType::between(0.0, 1.0),
        "p-value below which a trial counts as worse than the best one and is stopped; default: 0.1",
        setting!(Wilcoxon => threshold),
    )
    .for_kinds(&["wilcoxon"]),
    Field::new(
        "search.scheduler.patience",
        FieldType::int(1, 1_000_000),
        "a trial is stopped after this many epochs without improvement; for external trials, in the unit of --at",
        setting!(Plateau => patience),
    )
    .for_kinds(&["plateau"]),
    Field::new(
        "search.scheduler.delta",
        FieldType::real(0.0, f64::MAX),
        "smallest change of the objective that counts as an improvement",
        setting!(Plateau => delta),
    )
    .for_kinds(&["plateau"]),
    Field::new(
        "search.scheduler.population",
        FieldType::int(2, 100_000),
        "number of trials in the population",
        setting!(Pbt => population),
    )
    .for_kinds(&["pbt"]),
    Field::new(
        "search.scheduler.interval",
        FieldType::int(1, 1_000_000),
        "number of epochs between two comparisons with the rest of the population",
        setting!(Pbt => interval),
    )
    .for_kinds(&["pbt"]),
    Field::new(
        "search.scheduler.quantile",
        FieldType::above(0.0, 0.5),
        "share of the population that is replaced after each interval: copies of the best trials replace the worst trials",
        setting!(Pbt => quantile),
    )
    .for_kinds(&["pbt"]),
    Field::new(
        "search.scheduler.resample",
        FieldType::real(0.0, 1.0),
        "probability that a copied trial gets a new random value for a parameter instead of a perturbed one",
        setting!(Pbt => resample),
    )
    .for_kinds(&["pbt"]),
    Field::new(
        "search.scheduler.perturb",
        FieldType::between(0.0, 1.0),
        "how much the numeric parameters of a copied trial change: they are multiplied by 1 + perturb or 1 - perturb",
        setting!(Pbt => perturb),
    )
    .for_kinds(&["pbt"]),
    Field::custom(
        "search.scheduler.unit",
        FieldType::Choice {
            words: &["epoch", "step"],
            unsupported: &["steps", "second"],
        },
        "unit of min, max, patience and interval; only your own programs can use step",
        |s| if s.program.as_ref().is_some_and(|program| program.by_steps) {
            Some("step".into())
        } else {
            Some("epoch".into())
        },
        |s, v| {
            if let Some(program) = &mut s.program {
                program.by_steps = v == "step";
            }
        },
    )
    .for_kinds(&["auto", "median", "asha", "hyperband", "pasha", "plateau", "bohb", "pbt"]),
    Field::new(
        "search.scheduler.pause",
        FieldType::Bool,
        "only for your own programs. true: the program saves checkpoints; trials pause at each rung, and the best ones continue (required for hyperband, pasha, bohb and pbt). false: trials keep running, and auto and asha stop weak ones for good",
        accessors!(program?.pauses),
    )
    .for_kinds(&["auto", "asha", "hyperband", "pasha", "bohb", "pbt"]),
];
