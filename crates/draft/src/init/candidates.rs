//! The settings that may be hyperparameters, and their ranges. No I/O.

use itertools::Itertools;
use serde_json::{Value, json};

use super::options::FirstRun;
use crate::survey::names::Hyperparameter::{self, Batch, Dropout, Lr, Momentum, WeightDecay};
use crate::survey::{Setting, Survey, Way};

/// For each hyperparameter.
const CANDIDATES_MAX: usize = 2;

#[derive(Clone)]
pub(super) struct Parameter<'a> {
    pub setting: &'a Setting,
    pub kind: Hyperparameter,
    /// As YAML.
    pub range: String,
    pub value: Value,
    /// The value for the second start.
    pub other: Value,
    pub evidence: String,
}

/// What the first start says for a setting, the strongest evidence first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Support {
    /// The training has worked with its value, and its name fits.
    NameAndValue,
    /// Its value is the optimiser's highest rate.
    Peak,
    Name,
    /// The start has ended within a warm-up, which may lead to its value.
    AboveWarmUp,
    StartOfWarmUp,
}

impl<'a> Parameter<'a> {
    pub fn new(kind: Hyperparameter, setting: &'a Setting, value: f64) -> Option<Parameter<'a>> {
        let times = |factor: f64| json!(format!("{:.2e}", value * factor).parse().unwrap_or(value));
        let mut one = Parameter {
            setting,
            kind,
            range: around(value),
            value: json!(value),
            other: times(0.3),
            evidence: String::new(),
        };

        match kind {
            Lr | WeightDecay => {}
            Dropout if value < 1.0 => {
                one.range = format!(
                    "{{ min: 0.0, max: {:?} }}",
                    (2.0 * value).min(0.6).max(value)
                )
            }
            Momentum if value < 1.0 => {
                one.range = format!(
                    "{{ min: {:?}, max: {:?} }}",
                    value.min(0.8),
                    value.max(0.99)
                );
                one.other = times(0.9);
            }
            // A larger batch may not fit into the memory.
            Batch if value >= 4.0 => {
                one.value = json!(value as u64);
                one.other = json!((value as u64).div_ceil(2));
                one.range = format!("{{ values: [{}, {}] }}", one.other, one.value);
            }
            _ => return None,
        }

        (value > 0.0).then_some(one)
    }

    /// The evidence, if the second training has worked with the other value.
    pub fn seen_in(&self, first: &Survey, second: &Survey) -> Option<String> {
        let other = self.other.as_f64()?;
        // A schedule may ignore the rate with which the optimiser was built.
        let is_seen = if self.kind == Lr && !first.rates.is_empty() {
            second.rates.has(other) && second.rates.is_ever_below(&first.rates)
        } else {
            let used = second.used(self.kind);
            used != first.used(self.kind) && used.contains(&other)
        };
        is_seen.then(|| format!("a start with {} has trained with that value", self.other))
    }

    /// Whether the second training had lower rates. That only shows the effect of this parameter if
    /// no other one was changed.
    pub fn has_lowered_rates(&self, first: &Survey, second: &Survey) -> bool {
        match self.kind {
            Lr if Lr.rank(&self.setting.name).is_some() => second.rates.is_ever_below(&first.rates),
            // A factor of decay may have the rate's value, and also lowers the later rates.
            Lr => second.rates.is_below_until_peak(&first.rates),
            _ => false,
        }
    }

    pub fn is_start_of_warm_up(&self, first: &Survey) -> bool {
        let value = self.value.as_f64();
        self.kind == Lr && value.is_some_and(|value| first.rates.is_start_of_warm_up(value))
    }

    fn support(&self, first: &Survey) -> Option<Support> {
        let value = self.value.as_f64()?;
        let name = &self.setting.name;
        let is_peak = self.kind == Lr && first.rates.is_peak(value);
        let is_start = self.is_start_of_warm_up(first);

        if self.kind.rank(name).is_some() {
            return Some(if is_start {
                Support::StartOfWarmUp
            } else if is_peak || first.used(self.kind).contains(&value) {
                Support::NameAndValue
            } else {
                Support::Name
            });
        }

        // Only a learning rate is found without its name, and a weight decay may have its value.
        let is_other_kind = Hyperparameter::ALL
            .iter()
            .any(|kind| kind.rank(name).is_some());
        if self.kind != Lr || is_other_kind || value >= 1.0 || self.setting.value.is_null() {
            None
        } else if is_peak {
            Some(Support::Peak)
        } else if is_start {
            Some(Support::StartOfWarmUp)
        } else {
            let may_be_peak = first.rates.may_rise_to(value);
            may_be_peak.then_some(Support::AboveWarmUp)
        }
    }
}

/// The likeliest first.
pub(super) fn candidates<'a>(kind: Hyperparameter, first: &FirstRun<'a>) -> Vec<Parameter<'a>> {
    let used = first.survey.used(kind);
    let ranked = first
        .settings
        .iter()
        .filter(|one| one.way != Way::Switch)
        .filter_map(|setting| {
            let own = setting
                .value
                .as_f64()
                .or_else(|| setting.value.as_str()?.parse().ok());
            // An option without a value leaves the rate to a file.
            let value = match own {
                Some(value) => value,
                None if kind == Lr && setting.way == Way::Option && setting.value.is_null() => {
                    *used.last()?
                }
                None => return None,
            };

            let one = Parameter::new(kind, setting, value)?;
            let support = match one.support(first.survey)? {
                Support::NameAndValue if own.is_none() => Support::Name,
                support => support,
            };
            // Of the values above a warm-up, the nearest is the likeliest. Positive numbers have
            // the order of their bits.
            let distance = (support == Support::AboveWarmUp).then_some(value.to_bits());
            let rank = (
                support,
                setting.way,
                !first.names_section_of(setting),
                kind.rank(&setting.name),
                distance,
                setting.name.len(),
            );
            Some((rank, one))
        });

    // The start of a warm-up is the last resort, however many settings come before it.
    let (starts, others): (Vec<_>, Vec<_>) = ranked
        .sorted_by_key(|(rank, _)| *rank)
        .map(|(_, one)| one)
        .partition(|one| one.is_start_of_warm_up(first.survey));
    let others = others.into_iter().take(CANDIDATES_MAX);
    others.chain(starts.into_iter().take(1)).collect()
}

fn around(value: f64) -> String {
    format!(
        "{{ min: {:.1e}, max: {:.1e}, log: true }}",
        value / 10.0,
        if value < 1.0 {
            (value * 10.0).min(1.0)
        } else {
            value * 2.0
        }
    )
}
