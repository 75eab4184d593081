//! What one run of a command has shown: its output, and the notes of `bonfire_survey.py`. `init`
//! and the rehearsal judge by this evidence. Only `contents` and `tail` do I/O.

pub mod checkpoints;
pub mod contents;
mod improvements;
pub mod metrics;
pub mod names;
pub mod printed;
pub mod rates;
pub mod restart;
pub mod tail;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use bonfire_client::text;
use serde::Deserialize;
use serde_json::Value;

use self::names::Hyperparameter;
use self::rates::Rates;
use self::restart::{Checksum, WeightSample};

/// Of a longer output, only the end counts.
const LINES_MAX: usize = 50_000;
const LINE_CHARS_MAX: usize = 1_000;

#[derive(Default)]
pub struct Survey {
    pub lines: VecDeque<Line>,
    output_bytes: u64,
    /// For each optimiser step that has followed new output: the size of the output, and the number
    /// of earlier steps.
    step_offsets: BTreeMap<u64, u64>,
    pub rates: Rates,
    /// By channel and name: each value, after the number of optimiser steps before it.
    pub values: BTreeMap<(String, String), Vec<(u64, f64)>>,
    /// The working directory.
    pub folder: PathBuf,
    /// Some bytes of the weights, by the number of optimiser steps.
    samples: BTreeMap<u64, Vec<Vec<u8>>>,
    /// Whether the script waits before an optimiser step, as it was asked to.
    pub is_halted: bool,
    pub settings: Vec<Setting>,
    /// By path, which is relative if it is in the copy.
    pub written: BTreeMap<String, Written>,
    pub read: BTreeSet<String>,
    pub variables: BTreeSet<String>,
    pub first_step: Option<FirstStep>,
    pub gpus: u32,
    /// The number of optimiser steps that have begun.
    pub steps: u64,
    pub weights: Vec<WeightSample>,
    /// By step.
    pub checksums: BTreeMap<u64, Checksum>,
    /// The number of calls of `bonfire.save`.
    pub own_saves: usize,
}

pub struct Line {
    pub text: String,
    /// The size of the output up to the line's end.
    end: u64,
}

#[derive(Deserialize)]
pub struct FirstStep {
    used: BTreeMap<Hyperparameter, Vec<f64>>,
    /// Whether the optimiser has loaded a state.
    pub has_state: bool,
}

#[derive(Clone, Default)]
pub struct Written {
    /// The number of optimiser steps at each write.
    pub steps: Vec<u64>,
    /// The size of the output at each write that was announced.
    output_bytes: Vec<u64>,
    /// Whether a library has saved tensors to it, whatever its name is.
    pub is_weights: bool,
    /// Whether its last version has got another name.
    pub is_moved: bool,
    /// False for a file that was only found after the run. The time of its write is unknown.
    pub is_announced: bool,
    is_just_opened: bool,
}

#[derive(Clone, Deserialize)]
pub struct Setting {
    pub name: String,
    pub value: Value,
    pub way: Way,
    /// How a command names it, the usual spelling first. For [`Way::File`], the path.
    pub flags: Vec<String>,
    #[serde(default)]
    pub help: String,
    /// Whether an argument such as a subcommand would take this option, if the option came last.
    #[serde(default)]
    pub is_early: bool,
}

/// How a setting reaches the script, the most certain way first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Way {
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
    /// A plain argument, whose index is in `flags`.
    Position,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum SurveyNote {
    Value(String, String, String, u64),
    Setting(Setting),
    Write {
        path: String,
        steps: u64,
        output_bytes: u64,
        is_weights: bool,
        source: Option<String>,
    },
    Read(String),
    Variable(String),
    FirstStep(FirstStep),
    StepAfter(u64, u64),
    Rates(u64, Vec<f64>),
    Samples(u64, Vec<Vec<u8>>),
    Folder(PathBuf),
    Halted(bool),
    Gpus(u32),
    Steps(u64),
    Weights(WeightSample),
    Checksum(Checksum),
    OwnSave(serde::de::IgnoredAny),
}

impl Setting {
    pub fn number(name: &str, value: f64, way: Way, flag: &str) -> Setting {
        Setting {
            name: name.to_owned(),
            value: value.into(),
            way,
            flags: vec![flag.to_owned()],
            help: String::new(),
            is_early: false,
        }
    }
}

impl Survey {
    /// The values that the training has worked with. Empty if none was seen.
    pub fn used(&self, kind: Hyperparameter) -> &[f64] {
        self.first_step
            .as_ref()
            .and_then(|step| step.used.get(&kind))
            .map_or(&[], Vec::as_slice)
    }

    /// PyTorch 2.6 has made `weights_only` the default, so many older scripts cannot load their own
    /// checkpoints.
    pub fn has_refused_pickle(&self) -> bool {
        self.lines
            .iter()
            .any(|line| line.text.contains("Weights only load failed"))
    }

    /// The line that says best why the script has failed.
    pub fn error_line(&self) -> &str {
        const LAST_LINES: usize = 20;
        let mut last = self.lines.iter().rev().take(LAST_LINES);
        last.find(|line| line.text.contains("Error: "))
            .or(self.lines.back())
            .map_or("", |line| &line.text)
    }

    /// When a line came: the number of optimiser steps before the line, or else its place in the
    /// output.
    fn moment_of(&self, line: usize) -> u64 {
        let end = self.lines[line].end;
        let Some((_, last)) = self.step_offsets.last_key_value() else {
            return end;
        };
        let next = self.step_offsets.range(end..).next();
        next.map_or(self.steps.max(last + 1), |(_, steps)| *steps)
    }

    /// Keeps what patterns in `metrics` would see: the last state of the line, without colours.
    pub fn add_line(&mut self, bytes: &[u8]) {
        self.output_bytes += bytes.len() as u64;
        let line = String::from_utf8_lossy(bytes.trim_ascii_end());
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
            self.lines.push_back(Line {
                text: plain.trim_end().chars().take(LINE_CHARS_MAX).collect(),
                end: self.output_bytes,
            });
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
                let moment = if self.first_step.is_some() {
                    steps
                } else {
                    u64::MAX - known.len() as u64
                };
                known.extend(value.parse().ok().map(|value| (moment, value)));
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
                output_bytes,
                is_weights,
                source,
            } => {
                self.add_write(&path, steps, is_weights, source.as_deref());
                self.written.entry(path).and_modify(|file| {
                    file.is_announced = true;
                    file.output_bytes.push(output_bytes);
                });
            }
            SurveyNote::Read(path) if !self.written.contains_key(&path) => {
                _ = self.read.insert(path)
            }
            SurveyNote::Read(_) => {}
            SurveyNote::Variable(name) => _ = self.variables.insert(name),
            SurveyNote::FirstStep(step) => _ = self.first_step.get_or_insert(step),
            SurveyNote::StepAfter(bytes, steps) => {
                _ = self.step_offsets.entry(bytes).or_insert(steps)
            }
            SurveyNote::Rates(step, rates) => self.rates.add(step, rates),
            SurveyNote::Samples(steps, samples) => {
                self.samples.entry(steps).or_default().extend(samples)
            }
            SurveyNote::Folder(folder) => self.folder = folder,
            SurveyNote::Halted(is_halted) => self.is_halted = is_halted,
            SurveyNote::Gpus(count) => self.gpus = count,
            SurveyNote::Steps(steps) => self.steps = self.steps.max(steps),
            SurveyNote::Weights(sample) => self.weights.push(sample),
            SurveyNote::Checksum(checksum) => _ = self.checksums.insert(checksum.step, checksum),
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
            // A script may open a file, and then pass it to a library.
            if !(is_weights && source.is_none() && file.is_just_opened) {
                file.steps.push(steps);
            }
            file.is_just_opened = !is_weights;
            file.is_weights = file.is_weights || is_weights;
            file.is_moved = false;
        }
    }
}
