//! The files that earlier runs of a step have left in its user's folder, and that a new run could
//! take for its own.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bonfire_domain::glob;
use bonfire_domain::spec::Spec;
use bonfire_domain::view::StepRun;
use bonfire_store::listing::EARLIER;

use super::plan::Leftovers;
use super::step_files::below;

/// The paths are relative to the step's folder.
///
/// - `is_input`: whether another step takes files from this step.
pub fn find(spec: &Spec, runs: &[StepRun], is_input: bool) -> Leftovers {
    let Some((program, here)) = spec
        .program
        .as_ref()
        .and_then(|one| Some((one, one.here.as_ref()?)))
    else {
        return Leftovers::default();
    };
    let runs = || {
        runs.iter()
            .filter(|run| run.folder.as_ref() == Some(&here.folder))
    };
    let outputs = || {
        runs()
            .flat_map(|run| &run.files)
            .flat_map(|record| record.outputs.values())
    };
    let matching = |paths: BTreeSet<&String>, patterns: &[String]| -> Vec<String> {
        let existing = paths.into_iter().filter(|path| Path::new(path).exists());
        let names = existing.filter_map(|path| below(path, &here.folder));
        names
            .filter(|name| patterns.iter().any(|pattern| matches(pattern, name)))
            .map(str::to_owned)
            .collect()
    };

    // A file that the step has found there, such as one that was made by hand, is not the step's.
    let found: BTreeSet<String> = runs()
        .flat_map(|run| &run.files)
        .flat_map(super::step_files::read)
        .collect();
    let sets = outputs().filter(|outputs| is_input && outputs.kept.len() > 1);
    let shards = sets
        .flat_map(|outputs| &outputs.kept)
        .filter(|path| !found.contains(*path));
    let has_shared_checkpoints = program
        .checkpoint_files
        .iter()
        .any(|pattern| !pattern.contains("{trial}"));
    let mut writers = runs().filter(|run| run.may_still_run && run.started.is_some());
    Leftovers {
        checkpoints: matching(
            outputs().flat_map(|one| &one.checkpoints).collect(),
            &program.checkpoint_files,
        ),
        shards: matching(
            shards.collect(),
            program.keep.as_deref().unwrap_or_default(),
        ),
        writer: writers
            .find(|_| has_shared_checkpoints)
            .map(|run| run.sweep.clone()),
    }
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
