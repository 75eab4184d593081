//! Keeps the last and the best files of each training from being deleted as old checkpoints of the
//! next training.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bonfire_domain::search::Goal;
use bonfire_runtime::protocol::spool::{Version, note_final, versions_below};

pub(super) struct LastFiles {
    spool: PathBuf,
    /// The files of the newest checkpoint.
    versions: Vec<Version>,
    /// Of the current training: the files of its best checkpoint, and of those without a value, of
    /// which any may be the best.
    best: Option<(f64, Vec<Version>)>,
    unrated: BTreeSet<Version>,
    goal: Goal,
    has_several_trainings: bool,
}

impl LastFiles {
    pub fn new(spool: &Path, goal: Goal, restored: Option<&Path>) -> LastFiles {
        let mut files = LastFiles {
            spool: spool.to_owned(),
            versions: Vec::new(),
            best: None,
            unrated: BTreeSet::new(),
            goal,
            has_several_trainings: false,
        };
        if let Some(path) = restored {
            files.add_checkpoint(path, &[], None);
        }
        files
    }

    /// `path`: the file or folder, or a copy. `earlier`: the paths below `path` that were added
    /// before, as checkpoints of their own.
    pub fn add_checkpoint(&mut self, path: &Path, earlier: &[PathBuf], value: Option<f64>) {
        // Below a file there is only the file itself, with an empty name.
        let named = |(below, (_, bytes, changed)): (String, Version)| {
            Some((
                path.join(below).file_name()?.to_string_lossy().into_owned(),
                bytes,
                changed,
            ))
        };

        let is_own = |file: &(String, Version)| {
            !earlier
                .iter()
                .any(|other| Path::new(&file.0).starts_with(other))
        };
        self.versions = versions_below(path)
            .into_iter()
            .filter(is_own)
            .filter_map(named)
            .collect();

        match value {
            None => self.unrated.extend(self.versions.clone()),
            Some(value)
                if self
                    .best
                    .as_ref()
                    .is_none_or(|best| self.goal.better(value, best.0)) =>
            {
                self.best = Some((value, self.versions.clone()))
            }
            Some(_) => {}
        }
    }

    /// Must be called for a checkpoint that also has the models of earlier trainings, which an
    /// earlier start may have trained.
    pub fn note_earlier_trainings(&mut self) {
        self.has_several_trainings = true;
    }

    pub fn has_several_trainings(&self) -> bool {
        self.has_several_trainings
    }

    pub fn begin_training(&mut self) {
        if !self.versions.is_empty() {
            self.has_several_trainings = true;
            let mut files = std::mem::take(&mut self.versions);
            files.extend(std::mem::take(&mut self.unrated));
            files.extend(self.best.take().into_iter().flat_map(|best| best.1));
            note_final(&self.spool, &files);
        }
    }

    /// Must be called at the program's end. The model of the last fold belongs beside the other
    /// models.
    pub fn finish(&mut self) {
        if self.has_several_trainings {
            self.begin_training();
        }
    }
}
