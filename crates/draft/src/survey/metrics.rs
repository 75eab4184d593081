//! The candidates for the objective, and what a run has shown against each. No I/O.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bonfire_client::text;

use super::names::{has_word, words};
use super::{Survey, improvements, printed};

pub(super) const VALIDATION: &str = "val valid validation validate eval evaluation dev";
const TO_MINIMIZE: &str = "nll perplexity ppl error err mse rmse mae wer cer fid bpc";
const TO_MAXIMIZE: &str =
    "accuracy acc top prec map auc auroc f r iou miou dice bleu rouge psnr score reward return";
const NO_MEASURES: &str = "best time runtime second sec scale lr";
pub(super) const EPOCHS: &str = "epoch ep";
pub(super) const STEPS: &str = "step iter iteration";
/// So many candidates get a checked pattern.
pub const CHECKED_MAX: usize = 10;

#[derive(Clone, Default)]
pub struct Metric {
    pub name: String,
    /// `tensorboard`, `wandb`, `mlflow` or `bonfire`; empty if the metric is printed.
    pub channel: String,
    pub pattern: String,
    /// A line or a value.
    pub evidence: String,
    pub readings: Vec<Reading>,
    /// Why a value may not be the result of a whole evaluation.
    pub doubt: Option<String>,
    pub may_be_validation: bool,
    /// Set if the script saves exactly when this value improves.
    pub goal_by_saves: Option<&'static str>,
    /// Whether it comes far more often than another candidate, as the value of a batch does.
    pub is_frequent: bool,
}

/// One value of a metric. `line` and `column` are 0 for a logged value.
#[derive(Clone)]
pub struct Reading {
    pub line: usize,
    pub column: usize,
    /// The same for values without an optimiser step between them.
    pub moment: u64,
    pub value: f64,
}

pub fn goal_by_name(name: &str) -> Option<&'static str> {
    if has_word(name, TO_MINIMIZE) || words(name).iter().any(|word| word.ends_with("loss")) {
        return Some("minimize");
    }
    has_word(name, TO_MAXIMIZE).then_some("maximize")
}

impl Metric {
    /// The same metric in another run.
    pub fn in_run(&self, survey: &Survey) -> Metric {
        let readings = if self.channel.is_empty() {
            printed::read(survey, &self.pattern)
        } else {
            let values = survey
                .values
                .get(&(self.channel.clone(), self.name.clone()))
                .into_iter()
                .flatten();
            values
                .map(|&(moment, value)| Reading {
                    line: 0,
                    column: 0,
                    moment,
                    value,
                })
                .collect()
        };
        Metric {
            readings,
            ..self.clone()
        }
    }

    pub fn values(&self) -> Vec<f64> {
        self.readings.iter().map(|one| one.value).collect()
    }

    /// The goal, if the saves or the name show it.
    pub fn known_goal(&self) -> Option<&'static str> {
        self.goal_by_saves.or_else(|| goal_by_name(&self.name))
    }

    /// Without a known goal, the way that the values have gone is taken as the better way.
    pub fn goal(&self) -> &'static str {
        let values = self.values();
        self.known_goal()
            .unwrap_or(if values.last() > values.first() {
                "maximize"
            } else {
                "minimize"
            })
    }

    pub fn evaluations(&self) -> usize {
        self.readings.chunk_by(|a, b| a.moment == b.moment).count()
    }

    /// A test that runs only once must not choose the parameters.
    pub fn is_named_validation(&self) -> bool {
        has_word(&self.name, VALIDATION)
            || (has_word(&self.name, "test map") && self.readings.len() > 1)
    }

    /// The evidence that one value covers only a part of an evaluation.
    pub fn batch_doubt(&self, survey: &Survey) -> Option<String> {
        if let Some(counter) =
            printed::unfinished_counter(survey, &self.readings).filter(|_| self.channel.is_empty())
        {
            return Some(format!(
                "may cover only some batches, since its lines end at {counter}"
            ));
        }
        let groups = self.readings.chunk_by(|a, b| a.moment == b.moment);
        // After the last step, a summary or a test may follow.
        let mut groups = groups.take(self.evaluations().max(2) - 1);
        let several = groups
            .find(|group| {
                group
                    .iter()
                    .any(|one| one.value.total_cmp(&group[0].value).is_ne())
            })?
            .len();
        Some(format!(
            "may cover only a batch, since {several} values came without an optimiser step between them"
        ))
    }

    pub(super) fn changes(&self) -> Vec<f64> {
        let mut values = self.values();
        values.dedup();
        values
    }

    pub(super) fn is_called(&self, wanted: &str) -> bool {
        words(&self.name)
            .last()
            .is_some_and(|last| has_word(last, wanted))
    }

    /// False for settings, times, sizes and counters.
    pub fn is_measure(&self) -> bool {
        let changes = self.changes();
        let is_whole = changes.iter().all(|value| value.fract() == 0.0);
        // The widths of layers differ too, but come without an optimiser step between them.
        let varies =
            changes.len() > 1 && self.evaluations() > 1 && !(is_whole && counts_up(&changes));
        !has_word(&self.name, NO_MEASURES)
            && ((varies && !self.is_called(EPOCHS) && !self.is_called(STEPS))
                || goal_by_name(&self.name).is_some())
    }

    /// Whether both are the same number, apart from rounding.
    pub fn repeats(&self, other: &Metric) -> bool {
        self.changes().len() > 1
            && other.readings.len() > 1
            && self
                .readings
                .iter()
                .zip(&other.readings)
                .all(|(a, b)| (a.value - b.value).abs() <= 2e-3 * a.value.abs())
    }

    /// Higher for a likelier objective. Logged values need no pattern that could break, and the
    /// shortest name is the total of several losses.
    fn rank(&self) -> impl Ord + use<> {
        let is = |wanted| has_word(&self.name, wanted);
        let is_quality = goal_by_name(&self.name).is_some();
        let is_named = self.is_named_validation();
        let kind = (
            self.is_measure(),
            self.goal_by_saves.is_some(),
            self.may_be_validation && (is_quality || is_named),
            self.doubt.is_none(),
            self.readings.len() > 1,
            is_named,
            is_quality,
        );
        (
            kind,
            !is("train training step batch"),
            !is("test"),
            !self.is_frequent,
            !self.channel.is_empty(),
            self.channel == "bonfire",
            is("loss") && is_named,
            Reverse(self.name.len()),
        )
    }
}

/// Whether the values only rise, or begin again with the first one, as the batches of a further
/// epoch do.
fn counts_up(values: &[f64]) -> bool {
    values.len() > 1
        && values
            .windows(2)
            .all(|two| two[0] < two[1] || two[1].total_cmp(&values[0]).is_eq())
}

/// Allows for a further evaluation before the training, or after it.
fn is_far_more(count: usize, other: usize) -> bool {
    count > other * 3 / 2 + 1
}

pub fn logged(survey: &Survey) -> impl Iterator<Item = Metric> {
    survey
        .values
        .iter()
        .filter_map(|((channel, name), values)| {
            let evidence = format!(
                "{name} = {}, from {channel}",
                text::number(values.last()?.1)
            );
            Some(
                Metric {
                    name: name.clone(),
                    channel: channel.clone(),
                    evidence,
                    ..Metric::default()
                }
                .in_run(survey),
            )
        })
}

/// All numbers that the run has printed or logged under a name, the likeliest objective first.
pub fn candidates(survey: &Survey) -> Vec<Metric> {
    let mut all: Vec<_> = logged(survey).chain(printed::all(survey)).collect();
    let fold_doubt = fold_doubt(survey, &all);
    for one in &mut all {
        one.doubt = one
            .batch_doubt(survey)
            .or_else(|| fold_doubt.clone().filter(|_| one.readings.len() > 1));
    }

    let named: Vec<_> = all
        .iter()
        .filter(|one| one.is_named_validation() && one.is_measure())
        .cloned()
        .collect();
    let evaluations = named.iter().map(Metric::evaluations).max();

    for one in all.iter_mut().filter(|one| one.is_measure()) {
        // Beside a whole `val_loss`, `loss` is the training's. So is a number that comes far more
        // often than any validation.
        let has_twin = named.iter().any(|other| {
            other.doubt.is_none()
                && other.readings.len() > 1
                && words(&other.name).ends_with(&words(&one.name))
        });
        let is_quality = goal_by_name(&one.name).is_some();
        let is_in_step = one.readings.len() > 1
            && evaluations.is_none_or(|count| {
                if is_quality {
                    !is_far_more(one.evaluations(), count)
                } else {
                    one.doubt.is_none()
                        && one.evaluations().abs_diff(count) <= 1
                        && one.values().iter().any(|value| value.fract() != 0.0)
                }
            });
        one.may_be_validation = one.is_named_validation()
            || (is_in_step && !has_twin && !has_word(&one.name, "train training"));
    }

    let saves = improvements::saves(survey);
    let rarest = all
        .iter()
        .filter(|one| one.may_be_validation)
        .map(Metric::evaluations)
        .filter(|count| *count > 1)
        .min();
    for one in all.iter_mut().filter(|one| one.is_measure()) {
        one.goal_by_saves = improvements::goal_by_saves(one, &saves, survey);
        one.is_frequent = rarest.is_some_and(|count| is_far_more(one.evaluations(), count));
    }

    all.sort_by_cached_key(|one| Reverse(one.rank()));
    let mut names = BTreeSet::from(["epoch", "step", "checkpoint", "shard"].map(str::to_owned));
    for (number, one) in all
        .iter_mut()
        .enumerate()
        .take(CHECKED_MAX)
        .filter(|(_, one)| one.channel.is_empty() && one.is_measure())
    {
        if !printed::narrow(survey, one) {
            one.doubt
                .get_or_insert_with(|| "has a pattern that also reads other numbers".to_owned());
        }
        if !names.insert(one.name.clone()) {
            one.name += &format!("_{number}");
        }
    }

    all
}

pub fn fold_doubt(survey: &Survey, all: &[Metric]) -> Option<String> {
    let begins_again = |values: Vec<f64>| {
        values.len() > 3 && values[1..].windows(2).any(|two| two == &values[..2])
    };
    let sign = all.iter().find_map(|one| {
        if one.is_called(EPOCHS) && begins_again(one.changes()) {
            Some("the epochs begin again")
        } else {
            one.is_called("fold").then_some("the script counts folds")
        }
    });
    // A short run ends within the first fold.
    let sign = sign.or_else(|| {
        survey
            .written
            .keys()
            .any(|path| !path.starts_with('/') && has_word(path, "fold"))
            .then_some("files are named after folds")
    });
    sign.map(|sign| {
        format!("may cover only one fold, since {sign}: read the mean of the folds instead")
    })
}

/// The printed `epoch` and `step` of an objective, as far as there are any. `saves`: how often the
/// script has saved.
pub fn positions(all: &[Metric], objective: &Metric, saves: usize) -> Vec<Metric> {
    let first_line = objective.readings[0].line;
    let is_beside = |one: &Metric| {
        one.readings
            .iter()
            .any(|reading| reading.line == first_line)
    };

    // A heading such as `Train: 3` counts the epochs without their name.
    let is_like_epoch = |values: Vec<f64>| {
        values[0] <= 1.0
            && values.len().abs_diff(saves) <= 1
            && values
                .windows(2)
                .all(|two| (two[1] - two[0] - 1.0).abs() < 1e-9)
    };

    let counters = || {
        all.iter().filter(|one| {
            one.channel.is_empty()
                && one.readings[0].line <= first_line
                && goal_by_name(&one.name).is_none()
                && counts_up(&one.changes())
        })
    };

    let epochs = counters().filter(|one| {
        one.is_called(EPOCHS) || (!one.is_called(STEPS) && is_like_epoch(one.changes()))
    });
    let epoch =
        epochs.max_by_key(|one| (one.is_called(EPOCHS), is_beside(one), one.readings.len()));
    let step =
        counters().find(|one| one.is_called(STEPS) && is_beside(one) && one.changes().is_sorted());
    // Of several evaluations in one epoch, only the last would count.
    let epoch = epoch.filter(|epoch| {
        step.is_some()
            || objective.doubt.is_some()
            || objective.evaluations()
                <= epoch.changes().len() + usize::from(saves <= epoch.changes().len())
    });

    [("epoch", epoch), ("step", step)]
        .into_iter()
        .filter_map(|(name, found)| {
            Some(Metric {
                name: name.to_owned(),
                ..found?.clone()
            })
        })
        .collect()
}
