//! Reports the files that a program names, at its start and at its end. `--resume` compares those
//! files with what it finds later.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bonfire_domain::model::arguments::{InputPlaceholders, command_of};
use bonfire_domain::model::step_files::{FileReport, LISTED_MAX, OutputsInPlace, path_in};
use bonfire_domain::spec::{Program, Spec};
use bonfire_launch::files::paths_in;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::frames::ExecutorMessage;
use bonfire_store::listing::{list, list_project, listed_paths, named_paths, paths_in_env, stamp};

use crate::here::keep_matches;

/// The most files of one folder that the command names.
const FOLDER_FILES_MAX: usize = 250;
/// The most matches of `keep` that a trial of a search or an array reports.
const OUTPUTS_OF_TASK_MAX: usize = 100;

pub(super) struct StepFiles {
    named: BTreeSet<String>,
    listed: BTreeSet<String>,
    /// The large folders that are only listed if the trial seems to have written there.
    large: BTreeMap<String, Glance>,
    /// The folder whose code is listed.
    project: Option<String>,
    /// The roots that existed at the start.
    found: BTreeSet<String>,
    outputs_max: usize,
}

impl StepFiles {
    /// Reports the start. `None` if there is nothing to report: the program is no step and runs
    /// in a copy, the paths are those of a container, or another member reports.
    pub fn start(trial: &Trial<'_>, program: &Program, sweep: &Spec) -> Option<StepFiles> {
        let is_recorded = sweep.step.file.is_some() || program.here.is_some();
        if !is_recorded || program.image.is_some() || !trial.is_reporter() {
            return None;
        }

        // Without their folders, the inputs and the restored checkpoint name no files.
        let inputs = InputPlaceholders::unfilled(sweep);
        let command = command_of(program, sweep, &trial.begin.order.parameters, None, &inputs);
        let mut named = named_paths(program, &command);
        named.extend(paths_in_env(program));

        // One trial's listing is enough to see whether the code has changed since the sweep began.
        let is_first = trial.begin.order.id.trial.number == 0;
        let here = program.here.as_ref();
        // A bare command may run in a huge folder, such as a home, and must not wait for its
        // listing.
        let has_results = sweep.step.file.is_some()
            || sweep.has_several_trials()
            || !program.checkpoint_files.is_empty()
            || program.keep.as_ref().is_some_and(|keep| !keep.is_empty());
        let project = if is_first && has_results && program.files == ["."] {
            here.map(|here| here.folder.clone())
        } else {
            None
        };

        // The same goes for a large folder of data, which would cost each trial seconds.
        let mut large = BTreeMap::new();
        if !is_first {
            let shared = &named_paths(program, &program.command) | &paths_in_env(program);
            large.extend(
                shared
                    .into_iter()
                    .filter_map(|root| Some((root.clone(), glance(&root)?))),
            );
        }

        let mut files = StepFiles {
            named,
            large,
            project,
            listed: listed_paths(program),
            found: BTreeSet::new(),
            outputs_max: if sweep.has_several_trials() {
                OUTPUTS_OF_TASK_MAX
            } else {
                LISTED_MAX
            },
        };
        let _reading = trial.outbox.storing();
        let report = files.report();
        files.found = report.roots.keys().cloned().collect();
        send(trial, report);
        Some(files)
    }

    pub fn end(&self, trial: &Trial<'_>, program: &Program) {
        let matches = |patterns: &[String]| -> Vec<String> {
            let Some(here) = &program.here else {
                return Vec::new();
            };
            if patterns.is_empty() {
                return Vec::new();
            }

            let folder = Path::new(&here.folder);
            let names = keep_matches(folder, patterns)
                .unwrap_or_default()
                .into_keys();
            names
                .filter_map(|name| folder.join(name).into_os_string().into_string().ok())
                .collect()
        };
        let mut kept = matches(program.keep.as_deref().unwrap_or_default());
        let mut checkpoints = matches(&program.checkpoint_files);
        let is_partial = kept.len() > self.outputs_max;
        kept.truncate(self.outputs_max);
        checkpoints.drain(..checkpoints.len().saturating_sub(self.outputs_max));

        // With their sizes and times, `--resume` sees whether outputs were overwritten.
        let mut report = self.report();
        let recorded: BTreeSet<String> = report
            .roots
            .iter()
            .flat_map(|(root, listing)| listing.files.keys().map(|name| path_in(root, name)))
            .collect();
        let only_checkpoint = if checkpoints.len() == 1 {
            checkpoints.first()
        } else {
            None
        };
        for path in kept
            .iter()
            .chain(only_checkpoint)
            .filter(|path| !recorded.contains(*path))
        {
            if let Some(stamp) = stamp(Path::new(path), false) {
                let listing = report.roots.entry(path.clone()).or_default();
                listing.files.insert(String::new(), stamp);
            }
        }

        report.outputs = Some(OutputsInPlace {
            kept,
            is_partial,
            checkpoints,
        });
        send(trial, report);
    }

    fn report(&self) -> FileReport {
        let mut report = FileReport::default();
        let mut room = LISTED_MAX;
        for root in self
            .listed
            .iter()
            .chain(self.named.difference(&self.listed))
        {
            let is_listed = self.listed.contains(root);
            if !is_listed
                && self
                    .large
                    .get(root)
                    .is_some_and(|first| glance(root).as_ref() == Some(first))
            {
                continue;
            }
            let files_max = if is_listed {
                room
            } else {
                room.min(FOLDER_FILES_MAX)
            };
            // A single file is always listed.
            let listing = list(root, is_listed, files_max.max(1));
            let deleted = || self.found.contains(root).then(Default::default);
            if let Some(listing) = listing.or_else(deleted) {
                room = room.saturating_sub(listing.files.len());
                report.roots.insert(root.clone(), listing);
                report.listed.extend(is_listed.then(|| root.clone()));
            }
        }
        if let Some(folder) = &self.project {
            report.roots.insert(folder.clone(), list_project(folder));
        }
        report
    }
}

/// The times of a folder and of its first entries.
type Glance = Vec<(PathBuf, Option<SystemTime>)>;

/// `None` unless the path is a folder with more entries than are listed one by one.
fn glance(root: &str) -> Option<Glance> {
    // Level by level, because the upper folders show new files below them.
    let mut paths = vec![PathBuf::from(root)];
    let mut next = 0;
    while paths.len() <= FOLDER_FILES_MAX {
        let inner = paths_in(paths.get(next)?);
        paths.extend(inner.take(FOLDER_FILES_MAX));
        next += 1;
    }
    let with_time = |path: PathBuf| {
        let time = path.metadata().and_then(|entry| entry.modified()).ok();
        (path, time)
    };
    Some(paths.into_iter().map(with_time).collect())
}

fn send(trial: &Trial<'_>, report: FileReport) {
    let message = ExecutorMessage::ListedFiles(Box::new(report));
    trial.outbox.send(&message);
}
