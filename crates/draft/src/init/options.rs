//! The settings of a script, and their places in its command.

use bonfire_client::sweep::job::escape;
use bonfire_launch::parameter_file::ParameterFile;
use itertools::Itertools;

use super::page::{list, quoted};
use crate::survey::metrics::Metric;
use crate::survey::names::Hyperparameter;
use crate::survey::{Setting, Survey, Way};

/// Datasets may consist of JSON files, so only so many are searched for settings.
const SETTINGS_FILES_MAX: usize = 20;

/// What the further starts are compared with.
pub(super) struct FirstRun<'a> {
    pub command: &'a [String],
    pub survey: &'a Survey,
    pub settings: &'a [Setting],
    pub objective: Option<&'a Metric>,
}

impl FirstRun<'_> {
    /// One file may have the settings of many experiments, of which the command chooses one.
    pub fn names_section_of(&self, setting: &Setting) -> bool {
        setting
            .name
            .split('.')
            .rev()
            .skip(1)
            .any(|section| self.command.iter().any(|word| word == section))
    }
}

/// A command. Each item is a word, or a group of words that is left out together.
pub(super) struct Arguments {
    given: Vec<String>,
    /// The items that follow the script's name, and those that come last.
    early: Vec<Vec<String>>,
    late: Vec<Vec<String>>,
}

impl Arguments {
    pub fn new(command: &[String]) -> Arguments {
        Arguments {
            given: command.to_vec(),
            early: Vec::new(),
            late: Vec::new(),
        }
    }

    /// For a spec, in which braces are placeholders.
    pub fn escaped(command: &[String]) -> Arguments {
        Arguments::new(&command.iter().map(|word| escape(word)).collect::<Vec<_>>())
    }

    /// Does nothing for a setting that reaches the script in another way.
    pub fn set(&mut self, setting: &Setting, value: &str) {
        let given = setting
            .flags
            .iter()
            .find_map(|flag| Some((flag, self.place_of(flag)?)));
        match (setting.way, given) {
            (Way::Configure | Way::Wandb | Way::File, _) => {}
            (Way::Position, _) => {
                if let Some(word) = setting.flags[0]
                    .parse()
                    .ok()
                    .and_then(|at: usize| self.given.get_mut(at))
                {
                    value.clone_into(word);
                }
            }
            (_, Some((flag, at))) if self.given[at] != *flag => {
                self.given[at] = format!("{flag}={value}")
            }
            (_, Some((_, at))) if at + 1 < self.given.len() => {
                value.clone_into(&mut self.given[at + 1])
            }
            _ => self.add(setting, vec![format!("{}={value}", setting.flags[0])]),
        }
    }

    pub fn add(&mut self, setting: &Setting, item: Vec<String>) {
        if setting.is_early {
            self.early.push(item);
        } else {
            self.late.push(item);
        }
    }

    fn place_of(&self, flag: &str) -> Option<usize> {
        self.given.iter().rposition(|word| {
            (word == flag && flag.starts_with('-'))
                || word
                    .strip_prefix(flag)
                    .is_some_and(|rest| rest.starts_with('='))
        })
    }

    fn items(&self) -> Vec<Vec<String>> {
        let is_script =
            |at: &usize| self.given[*at].ends_with(".py") || self.given[*at].ends_with(".sh");
        let script = (0..self.given.len())
            .find(is_script)
            .or_else(|| (1..self.given.len()).find(|at| self.given[at - 1] == "-m"));
        let after = script.unwrap_or(0) + 1;
        let mut items: Vec<_> = self
            .given
            .iter()
            .map(|word| vec![word.clone()])
            .chain(self.late.clone())
            .collect();
        items.splice(after..after, self.early.clone());
        items
    }

    pub fn words(&self) -> Vec<String> {
        self.items().concat()
    }

    pub fn yaml(&self) -> String {
        let items = self.items().iter().map(|item| item_yaml(item)).join(", ");
        format!("[{items}]")
    }
}

pub(super) fn item_yaml(item: &[String]) -> String {
    match item {
        [word] => quoted(word),
        group => list(group),
    }
}

/// All settings that the run has shown: in parsers, in the command itself, and in the files that
/// the script has read.
pub(super) fn settings(command: &[String], survey: &Survey) -> Vec<Setting> {
    let mut all = survey.settings.clone();
    all.retain(|one| !one.name.starts_with("hydra.") && !one.flags.is_empty());
    // The command's own number comes before one that was found in the script, which may be a
    // default or a scaled value.
    all.extend(written_in(command, survey));
    all.sort_by_key(|one| one.way);
    let mut flags = std::collections::BTreeSet::new();
    all.retain(|one| {
        let is_new = !flags.contains(&one.flags[0]);
        flags.extend(one.flags.clone());
        is_new
    });
    all.extend(in_files(survey));
    all
}

/// The numbers that the command itself has, for programs whose parser is not seen.
fn written_in<'a>(command: &'a [String], survey: &'a Survey) -> impl Iterator<Item = Setting> + 'a {
    command.iter().enumerate().skip(1).filter_map(|(at, word)| {
        let before = command[at - 1].as_str();
        let named = word.split_once('=').or_else(|| {
            (before.starts_with('-') && !before.contains('=')).then_some((before, word))
        });
        match named {
            Some((flag, value)) => Some(Setting::number(
                flag.trim_start_matches(['-', '+']),
                value.parse().ok()?,
                Way::Assignment,
                flag,
            )),
            None => {
                let rate = word
                    .parse()
                    .ok()
                    .filter(|rate| survey.used(Hyperparameter::Lr).contains(rate))?;
                Some(Setting::number("lr", rate, Way::Position, &at.to_string()))
            }
        }
    })
}

/// A file counts if it has the learning rate. Others describe a model or a dataset.
fn in_files(survey: &Survey) -> Vec<Setting> {
    let paths = survey
        .read
        .iter()
        .filter(|path| {
            [".yaml", ".yml", ".json"]
                .iter()
                .any(|end| path.ends_with(end))
        })
        .sorted_by_key(|path| (path.ends_with(".json"), path.len()));
    let rates = survey.used(Hyperparameter::Lr);
    let mut settings = Vec::new();
    for path in paths.take(SETTINGS_FILES_MAX) {
        let Ok(file) = ParameterFile::read(path.as_ref()) else {
            continue;
        };
        let numbers = || {
            file.values()
                .filter_map(|(key, text)| Some((key, text.parse::<f64>().ok()?)))
        };
        if numbers().any(|(key, number)| {
            Hyperparameter::Lr.rank(key).is_some() || (number > 0.0 && rates.contains(&number))
        }) {
            settings.extend(
                numbers().map(|(key, number)| Setting::number(key, number, Way::File, path)),
            );
        }
    }
    settings
}
