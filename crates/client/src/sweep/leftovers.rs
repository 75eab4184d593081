//! The files that earlier runs have left in a user's folder, and that a new run could take for its
//! own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use ::glob::{MatchOptions, Pattern};
use bonfire_domain::glob;
use bonfire_domain::model::arguments::fill_name_and_file_patterns;
use bonfire_domain::model::step_files::path_in;
use bonfire_domain::spec::{Program, Spec};
use bonfire_domain::view::{StepRun, StepRuns};
use bonfire_store::credentials::is_data_directory;
use bonfire_store::listing::{EARLIER, names_below};

use super::plan::Leftovers;
use super::step_files::{self, below};

/// The paths are relative to the step's folder.
///
/// - `is_input`: whether another step takes files from this step.
pub fn find(spec: &Spec, runs: &StepRuns, is_input: bool) -> Leftovers {
    let Some(program) = &spec.program else {
        return Leftovers::default();
    };
    let Some(folder) = program.here.as_ref().map(|here| &here.folder) else {
        return Leftovers::default();
    };
    // Such a run does not start anew.
    if spec.continuation.checkpoint.is_some() {
        return Leftovers::default();
    }

    let own = runs.get(&spec.name).into_iter().flatten();
    let own: Vec<&StepRun> = own
        .filter(|run| run.folder.as_ref() == Some(folder))
        .collect();
    let of_own = recorded_checkpoints(own.iter().copied());
    let of_any = recorded_checkpoints(runs.values().flatten());
    let is_among = |name: &str, paths: &BTreeSet<&String>| {
        let path = path_in(folder, name);
        paths
            .iter()
            .any(|recorded| below(recorded, &path).is_some())
    };

    // The folder decides, since the sweep that has written a checkpoint may be deleted or unknown.
    let (mut checkpoints, mut further) = checkpoints_in(folder, spec, program);
    checkpoints.retain(|name| is_among(name, &of_own) || !is_among(name, &of_any));
    further.retain(|name| {
        is_among(name, &of_own) || (!checkpoints.is_empty() && !is_among(name, &of_any))
    });
    checkpoints.extend(further);

    let mut leftovers = Leftovers {
        checkpoints: checkpoints.into_iter().collect(),
        may_be_wanted: spec.step.file.is_none() || own.iter().all(|run| run.started.is_none()),
        ..Leftovers::default()
    };
    if is_input {
        leftovers.shards = shards(folder, program, &own);
    }
    // The fleet itself refuses a single spec beside such a sweep.
    let mut patterns = program.checkpoint_files.iter();
    if spec.step.file.is_some() && patterns.any(|pattern| !pattern.contains("{trial}")) {
        let writer = own
            .iter()
            .find(|run| run.may_still_run && run.started.is_some());
        leftovers.writer = writer.map(|run| run.sweep.clone());
    }
    leftovers
}

fn recorded_checkpoints<'a>(runs: impl Iterator<Item = &'a StepRun>) -> BTreeSet<&'a String> {
    runs.flat_map(|run| &run.files)
        .flat_map(|record| record.outputs.values())
        .flat_map(|outputs| &outputs.checkpoints)
        .collect()
}

/// What the first pattern of `checkpoint.files` would match for any trial of a new run, and what
/// the further patterns would.
fn checkpoints_in(
    folder: &str,
    spec: &Spec,
    program: &Program,
) -> (BTreeSet<String>, BTreeSet<String>) {
    let mut first = BTreeSet::new();
    let mut further = BTreeSet::new();
    if program
        .checkpoint_files
        .iter()
        .all(|pattern| pattern.contains("{trial}"))
    {
        return (first, further);
    }

    for task in spec
        .grid_tasks()
        .unwrap_or_else(|| vec![Default::default()])
    {
        let mut filled = program.clone();
        // No file has the name of a trial that is still to come.
        fill_name_and_file_patterns(&mut filled, "{trial}", &task);
        for (index, pattern) in filled.checkpoint_files.iter().enumerate() {
            let found = if index == 0 { &mut first } else { &mut further };
            found.extend(paths_with_files(folder, pattern));
        }
    }
    (first, further)
}

/// The files that match a pattern, and the folders that match and are not empty.
fn paths_with_files(folder: &str, pattern: &str) -> Vec<String> {
    let pattern = pattern
        .trim_start_matches("./")
        .trim_end_matches("/**")
        .trim_matches('/');
    let options = MatchOptions {
        require_literal_leading_dot: true,
        ..MatchOptions::new()
    };
    let paths = ::glob::glob_with(&path_in(&Pattern::escape(folder), pattern), options);
    let has_files = |path: &PathBuf| {
        names_below(path, false).any(|name| path.is_file() || path.join(name).is_file())
    };
    let paths = paths.into_iter().flatten().flatten();
    paths
        .filter(|path| !path.ancestors().any(is_data_directory) && has_files(path))
        .filter_map(|path| Some(below(path.to_str()?, folder)?.to_owned()))
        .collect()
}

/// The files of the sets that earlier runs have handed over.
fn shards(folder: &str, program: &Program, runs: &[&StepRun]) -> Vec<String> {
    let records = || runs.iter().flat_map(|run| &run.files);
    // A file that the step has found there, such as one that was made by hand, is not the step's.
    let found: BTreeSet<String> = records().flat_map(step_files::read).collect();
    let sets = records()
        .flat_map(|record| record.outputs.values())
        .filter(|outputs| outputs.kept.len() > 1);
    let paths: BTreeSet<&String> = sets.flat_map(|outputs| &outputs.kept).collect();

    let patterns = || program.keep.iter().flatten();
    paths
        .into_iter()
        .filter(|path| !found.contains(*path) && Path::new(path).exists())
        .filter_map(|path| below(path, folder))
        .filter(|name| patterns().any(|pattern| matches(pattern, name)))
        .map(str::to_owned)
        .collect()
}

/// Whether a pattern of a new run covers a path. A parameter may have any value, but the names of
/// trials are new.
fn matches(pattern: &str, name: &str) -> bool {
    if pattern.contains("{trial}") {
        return false;
    }
    let parts = pattern
        .trim_start_matches("./")
        .trim_matches('/')
        .split(['{', '}']);
    let pattern: String = parts
        .enumerate()
        .map(|(i, part)| if i % 2 == 0 { part } else { "*" })
        .collect();
    let mut paths = Path::new(name).ancestors().filter_map(Path::to_str);
    paths.any(|path| {
        glob::matches(&pattern, path)
            || glob::matches(&pattern, path.rsplit('/').next().unwrap_or(path))
    })
}

/// Files that were moved aside. They return if this is dropped without [`MovedAside::confirm`].
#[derive(Default)]
pub struct MovedAside(Vec<(PathBuf, PathBuf)>);

impl MovedAside {
    /// Moves files of `folder` below [`EARLIER`], and returns the folder that has them.
    ///
    /// # Errors
    /// A file cannot be moved.
    pub fn add(
        &mut self,
        folder: &Path,
        sweep: &str,
        names: &BTreeSet<&String>,
    ) -> io::Result<PathBuf> {
        let top = folder.join(EARLIER);
        let target = (1..)
            .map(|n| top.join(format!("{sweep}.{n}")))
            .find(|path| !path.exists());
        let target = target.unwrap_or_default();
        fs::create_dir_all(&target)?;
        // This also keeps them out of uploads.
        fs::write(top.join(".gitignore"), "*\n")?;

        for name in names {
            let from = folder.join(name);
            // It has gone with its folder.
            if self.0.iter().any(|(moved, _)| from.starts_with(moved)) {
                continue;
            }
            let to = target.join(name);
            fs::create_dir_all(to.parent().unwrap_or(&target))?;
            fs::rename(&from, &to)?;
            self.0.push((from, to));
        }
        Ok(target)
    }

    pub fn confirm(mut self) {
        self.0.clear();
    }
}

impl Drop for MovedAside {
    fn drop(&mut self) {
        for (from, to) in &self.0 {
            let _ = fs::rename(to, from);
        }
    }
}
