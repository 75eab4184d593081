//! What one run of a command has shown: its output, and the notes of `bonfire_survey.py`. No I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bonfire_client::text;
use serde::Deserialize;
use serde_json::Value;

/// Of a longer output, only the end counts.
const LINES_MAX: usize = 50_000;
const LINE_CHARS_MAX: usize = 1_000;

#[derive(Default)]
pub(super) struct Survey {
    pub lines: VecDeque<String>,
    /// By channel and name: the last value, and the numbers of optimiser steps at which there was one.
    pub values: BTreeMap<(String, String), (String, BTreeSet<u64>)>,
    pub settings: Vec<Setting>,
    /// By path, which is relative if it is in the copy.
    pub written: BTreeMap<String, Written>,
    pub read: BTreeSet<String>,
    pub variables: BTreeSet<String>,
    /// The learning rate with which the first optimiser was made.
    pub rate: Option<f64>,
    pub gpus: u32,
    /// The first step after the last write.
    pub steps: u64,
    /// The number of calls of `bonfire.save`.
    pub own_saves: usize,
}

#[derive(Clone, Default)]
pub(super) struct Written {
    /// The number of optimiser steps at each write.
    pub steps: Vec<u64>,
    /// Whether a library has saved tensors to it, whatever its name is.
    pub is_weights: bool,
    /// Whether its last version has got another name.
    pub is_moved: bool,
}

#[derive(Clone, Deserialize)]
pub(super) struct Setting {
    pub name: String,
    pub value: Value,
    pub way: Way,
    /// How a command names it, the usual spelling first. For [`Way::File`], the path.
    pub flags: Vec<String>,
}

/// How a setting reaches the script, the most certain way first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Way {
    /// Options of argparse, with a value and without one.
    Option,
    Switch,
    /// `name=value`: as Hydra takes it, or like other arguments of the command.
    Assignment,
    Found,
    /// A field of the settings that a Rust program has given to `configure`.
    Configure,
    Wandb,
    File,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum SurveyNote {
    Value(String, String, String, u64),
    Setting(Setting),
    Write {
        path: String,
        steps: u64,
        is_weights: bool,
        source: Option<String>,
    },
    Read(String),
    Variable(String),
    Rate(f64),
    Gpus(u32),
    Steps(u64),
    OwnSave(serde::de::IgnoredAny),
}

impl Survey {
    /// Keeps what patterns in `metrics` would see: the last state of the line, without colours.
    pub fn add_line(&mut self, line: &str) {
        let last = text::log_line(
            line.rsplit('\r')
                .find(|state| !state.trim().is_empty())
                .unwrap_or_default(),
        );
        let mut parts = last.split("\u{1b}[");
        let plain: String = parts
            .next()
            .into_iter()
            .chain(parts.filter_map(|part| Some(part.split_once('m')?.1)))
            .collect();
        if !plain.trim().is_empty() {
            self.lines
                .drain(..self.lines.len().saturating_sub(LINES_MAX));
            self.lines
                .push_back(plain.trim_end().chars().take(LINE_CHARS_MAX).collect());
        }
    }

    pub fn add_note(&mut self, line: &str) {
        let Ok(note) = serde_json::from_str(line) else {
            return;
        };
        match note {
            SurveyNote::Value(channel, name, value, steps) => {
                let known = self.values.entry((channel, name)).or_default();
                // Without an optimiser, each value counts.
                known.1.insert(if self.rate.is_some() {
                    steps
                } else {
                    known.1.len() as u64
                });
                known.0 = value;
            }
            SurveyNote::Setting(setting) => {
                // A script may parse its arguments again, with defaults from a file.
                self.settings
                    .retain(|old| (old.way, &old.flags) != (setting.way, &setting.flags));
                self.settings.push(setting);
            }
            SurveyNote::Write {
                path,
                steps,
                is_weights,
                source,
            } => self.add_write(&path, steps, is_weights, source.as_deref()),
            SurveyNote::Read(path) if !self.written.contains_key(&path) => {
                _ = self.read.insert(path)
            }
            SurveyNote::Read(_) => {}
            SurveyNote::Variable(name) => _ = self.variables.insert(name),
            SurveyNote::Rate(rate) => self.rate = self.rate.or(Some(rate)),
            SurveyNote::Gpus(count) => self.gpus = count,
            SurveyNote::Steps(steps) => self.steps = steps,
            SurveyNote::OwnSave(_) => self.own_saves += 1,
        }
    }

    /// `source`: the file or folder that is renamed or linked to this path.
    pub fn add_write(&mut self, path: &str, steps: u64, is_weights: bool, source: Option<&str>) {
        let mut new = Vec::new();
        for (old, file) in source
            .map(|source| {
                self.written
                    .range_mut(source.to_owned()..format!("{source}0"))
            })
            .into_iter()
            .flatten()
        {
            let rest = &old[source.map_or(0, str::len)..];
            if rest.is_empty() || rest.starts_with('/') {
                file.is_moved = true;
                new.push((format!("{path}{rest}"), file.is_weights));
            }
        }
        if new.is_empty() {
            new.push((path.to_owned(), is_weights));
        }
        for (path, is_weights) in new {
            let file = self.written.entry(path).or_default();
            file.steps.push(steps);
            file.is_weights = file.is_weights || is_weights;
            file.is_moved = false;
        }
    }
}
