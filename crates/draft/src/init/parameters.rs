//! Finds the settings that are worth a search, by starting the script with other values, and writes
//! `search.parameters`.

use std::collections::BTreeMap;
use std::fs;

use bonfire_domain::model::arguments::json_for_yaml;
use bonfire_launch::parameter_file::ParameterFile;
use serde_json::json;

use super::candidates::{Parameter, candidates};
use super::objective::{COMPARED_VALUES_MAX, Objectives, Varied};
use super::observe::Observer;
use super::options::{Arguments, FirstRun};
use super::page::{Page, quoted};
use crate::survey::names::Hyperparameter::{self, Batch, Lr};
use crate::survey::{Setting, Survey, Way};

const TRIALS: u32 = 20;
const UNTRIED_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Parameters<'a> {
    pub searched: Vec<Parameter<'a>>,
    doubtful: Vec<Parameter<'a>>,
}

struct Checks<'a, 'b> {
    observer: &'b mut Observer,
    first: &'b FirstRun<'a>,
    /// Whether an unchanged start gives the same values. Found out once, when it matters.
    is_repeatable: Option<bool>,
}

pub(super) async fn check<'a>(observer: &mut Observer, first: &FirstRun<'a>) -> Parameters<'a> {
    let all = Hyperparameter::ALL.map(|kind| candidates(kind, first));
    let mut checks = Checks {
        observer,
        first,
        is_repeatable: None,
    };

    // Where the optimiser is seen, one start up to its first step confirms most parameters.
    let likeliest: Vec<_> = all
        .iter()
        .filter_map(|candidates| candidates.first())
        .filter(|one| !first.survey.used(one.kind).is_empty())
        .collect();
    let joint = if likeliest.len() > 1 && first.objective.is_some() {
        checks.start(&likeliest, true, |_| false).await.ok()
    } else {
        None
    };
    let mut found = Parameters::default();

    for candidates in all {
        for (index, mut one) in candidates.into_iter().enumerate() {
            let has_other_file = one.setting.way == Way::File
                && found
                    .file()
                    .is_some_and(|file| *file != one.setting.flags[0]);
            if has_other_file
                || found
                    .searched
                    .iter()
                    .any(|other| other.setting.name == one.setting.name)
            {
                continue;
            }

            let seen = joint
                .as_ref()
                .filter(|_| index == 0)
                .and_then(|joint| one.seen_in(first.survey, joint));
            let checked = match seen {
                Some(seen) => Ok(seen),
                None => checks.alone(&one).await,
            };
            match checked {
                Ok(evidence) => {
                    found.doubtful.retain(|other| {
                        other.kind != one.kind && other.setting.name != one.setting.name
                    });
                    found.searched.push(Parameter { evidence, ..one });
                    break;
                }
                Err(doubt) => {
                    one.evidence = doubt;
                    found.doubtful.push(one);
                }
            }
        }
    }

    found
}

impl Checks<'_, '_> {
    /// The evidence that a parameter changes the training, or else the doubt.
    async fn alone(&mut self, one: &Parameter<'_>) -> Result<String, String> {
        let first = self.first.survey;
        let objective = self
            .first
            .objective
            .ok_or("not tried, since there is no objective")?;

        if one.setting.way == Way::Configure {
            return Ok(format!("the program has given {} to configure", one.value));
        }

        let values = |survey: &Survey| objective.in_run(survey).values();
        let earlier: Vec<_> = values(first)
            .into_iter()
            .take(COMPARED_VALUES_MAX)
            .collect();

        let differs = |survey: &Survey| {
            values(survey)
                .iter()
                .zip(&earlier)
                .any(|(new, old)| new.total_cmp(old).is_ne())
        };
        let is_decided = |survey: &Survey| differs(survey) || values(survey).len() >= earlier.len();

        // The batch size of the validation also changes a mean a little.
        let has_same_batch = |survey: &Survey| {
            one.kind == Batch
                && !first.used(Batch).is_empty()
                && survey.used(Batch) == first.used(Batch)
        };

        // Other values would not show that a setting of any name is a learning rate.
        let needs_rates = one.kind.rank(&one.setting.name).is_none();
        let has_passed_warm_up = |survey: &Survey| {
            one.kind != Lr
                || first.rates.is_empty()
                || survey.rates.has_reached_peak_of(&first.rates)
        };

        let second = self
            .start(&[one], false, |survey| {
                one.seen_in(first, survey).is_some()
                    || one.has_lowered_rates(first, survey)
                    || has_same_batch(survey)
                    || (has_passed_warm_up(survey) && (needs_rates || is_decided(survey)))
            })
            .await?;
        if let Some(seen) = one.seen_in(first, &second) {
            return Ok(seen);
        }
        if one.has_lowered_rates(first, &second) {
            return Ok(format!("with {}, the optimiser had lower rates", one.other));
        }
        if needs_rates {
            return Err(format!(
                "with {}, the optimiser had no lower rates",
                one.other
            ));
        }
        if has_same_batch(&second) || !differs(&second) {
            return Err(format!("with {}, the training began as before", one.other));
        }

        if self.is_repeatable.is_none() {
            self.is_repeatable = Some(!differs(&self.start(&[], false, is_decided).await?));
        }

        if self.is_repeatable == Some(true) {
            Ok(format!(
                "with {}, {} had other values",
                one.other, objective.name
            ))
        } else {
            Err(
                "its effect is unknown, since the values also differ without a change: set a seed"
                    .to_owned(),
            )
        }
    }

    /// Starts in a new copy, and passes the other values as a trial would.
    async fn start(
        &mut self,
        changed: &[&Parameter<'_>],
        halts: bool,
        is_enough: impl Fn(&Survey) -> bool,
    ) -> Result<Survey, String> {
        self.observer.reset()?;
        let names: Vec<_> = changed
            .iter()
            .map(|one| format!("{}={}", one.setting.name, one.other))
            .collect();
        self.observer.reporter.note(&format!(
            "checking a start with {}",
            if names.is_empty() {
                "no change".to_owned()
            } else {
                names.join(" ")
            }
        ));

        let mut arguments = Arguments::new(self.first.command);
        let mut for_wandb = Vec::new();
        for Parameter { setting, other, .. } in changed {
            arguments.set(setting, &json_for_yaml(other));
            for_wandb.push(format!(
                "{}:\n  value: {}\n",
                json!(setting.name),
                json_for_yaml(other)
            ));
            if setting.way == Way::File {
                let path = self.observer.copy.work.join(&setting.flags[0]);
                let text = ParameterFile::read(&path)?
                    .with(&BTreeMap::from([(setting.name.clone(), other.clone())]))?;
                // A file in the virtual environment is the user's own, behind a link.
                if !path
                    .with_file_name("")
                    .canonicalize()
                    .is_ok_and(|folder| folder.starts_with(&self.observer.copy.work))
                {
                    return Err("its file is outside the project".to_owned());
                }
                fs::remove_file(&path)
                    .and_then(|()| fs::write(&path, text))
                    .map_err(|error| error.to_string())?;
            }
        }

        if !for_wandb.is_empty() {
            let path = self.observer.copy.work.with_file_name("wandb.yaml");
            fs::write(&path, for_wandb.concat()).map_err(|error| error.to_string())?;
            self.observer
                .variables
                .push(("WANDB_SWEEP_PARAM_PATH", path));
        }

        let observed = self
            .observer
            .check(&arguments.words(), halts, is_enough)
            .await?;
        observed.failure().map_or(Ok(observed.survey), Err)
    }
}

impl Parameters<'_> {
    pub fn file(&self) -> Option<&String> {
        self.searched
            .iter()
            .find(|one| one.setting.way == Way::File)
            .map(|one| &one.setting.flags[0])
    }

    /// Starts with another value of one parameter, to see which numbers change with the weights.
    pub async fn vary(
        &self,
        observer: &mut Observer,
        first: &FirstRun<'_>,
        objectives: &Objectives<'_>,
    ) -> Option<Varied> {
        // The batch size also changes counters, and only a trial passes values to `configure`.
        let one = self
            .searched
            .iter()
            .find(|one| one.kind != Batch && one.setting.way != Way::Configure)?;
        let factor = one.other.as_f64()? / one.value.as_f64()?;
        let mut checks = Checks {
            observer,
            first,
            is_repeatable: None,
        };

        let is_enough = |survey: &Survey| objectives.are_decided_by(survey, factor);
        let survey = checks.start(&[one], false, is_enough).await.ok()?;
        Some(Varied { survey, factor })
    }

    /// Continues `search`.
    pub fn describe(&self, first: &FirstRun<'_>, page: &mut Page) {
        let off = if self.searched.is_empty() { "# " } else { "" };
        let has_rate = self.searched.iter().any(|one| one.kind == Lr);
        if !has_rate {
            page.todo("no option for the learning rate was seen to change the training. Choose the parameters, and pass each in command, as in \"--lr={lr}\"");
        }

        let mut searched = self.searched.iter();
        if let Some(one) = searched.find(|one| one.is_start_of_warm_up(first.survey)) {
            let name = &one.setting.name;
            page.todo(format!("the learning rate only begins at {name}, and then rises. If another option sets its peak, search that option"));
        }

        page.line(format!(
            "  {off}limit: {{ trials: {TRIALS} }}\n  {off}parameters:"
        ));
        for one in &self.searched {
            page.seen(
                format!("    {}: {}", quoted(&one.setting.name), one.range),
                &one.evidence,
            );
        }

        let is_known = |setting: &&Setting| {
            self.searched
                .iter()
                .chain(&self.doubtful)
                .any(|one| one.setting.name == setting.name)
        };

        let mut untried: Vec<_> = first
            .settings
            .iter()
            .filter(|one| !is_known(one))
            .filter_map(|setting| {
                let value = setting
                    .value
                    .as_f64()
                    .filter(|value| value.fract() != 0.0)?;
                let is_rate = first.survey.rates.has(value);
                // Beside a searched rate, only the other rates of its schedule are of interest.
                let is_of_schedule = (is_rate && !first.survey.rates.is_peak(value))
                    || (setting.way == Way::Option && Lr.rank(&setting.name).is_some());
                if has_rate && !is_of_schedule {
                    return None;
                }
                let evidence = format!(
                    "not tried; it was {value}{}",
                    if is_rate {
                        ", like a learning rate of the optimiser"
                    } else {
                        ""
                    }
                );
                Some((
                    (!first.names_section_of(setting), !is_rate),
                    Parameter {
                        evidence,
                        ..Parameter::new(Lr, setting, value)?
                    },
                ))
            })
            .collect();
        untried.sort_by_key(|(rank, _)| *rank);

        for one in self
            .doubtful
            .iter()
            .chain(untried.iter().map(|(_, one)| one).take(UNTRIED_MAX))
        {
            let Setting {
                name, flags, way, ..
            } = one.setting;
            let needs = match way {
                Way::Configure | Way::Wandb => String::new(),
                Way::File => format!("needs parameter_file: {}; ", flags[0]),
                Way::Position => format!("needs \"{{{name}}}\" in command; "),
                _ => format!("needs \"{}={{{name}}}\" in command; ", flags[0]),
            };
            page.comment(
                "    ",
                &format!("{}: {}  # {needs}{}", quoted(name), one.range, one.evidence),
            );
        }

        if !self.searched.is_empty() {
            let values: Vec<_> = self
                .searched
                .iter()
                .map(|one| format!("{}: {}", quoted(&one.setting.name), one.value))
                .collect();
            page.seen(
                format!("  start: [{{ {} }}]", values.join(", ")),
                "the first trial has the present values",
            );
        }
    }
}
