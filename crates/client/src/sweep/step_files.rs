//! Compares the files that workers have recorded for a step with the files on this machine.
//!
//! A file that was the same at the step's start and end is one that the step may have *read*. Any
//! other file counts as *written* by the step, unless the file is code. Where the record cannot
//! tell, the file is named as a *doubt*.

mod disk;
mod moved;
pub mod unrecorded;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bonfire_domain::model::step_files::{
    ALL_FILES, FileRecord, Listing, RootRecord, Stamp, path_in,
};
use bonfire_store::listing::is_code;

pub use self::disk::{look, named_paths};
pub use self::moved::follow_move;

use self::usage::Usage;

/// The present state of the files in a record.
#[derive(Debug, Default)]
pub struct Disk {
    pub roots: BTreeMap<String, Listing>,
    /// The matches of `keep` and `checkpoint.files` that are gone.
    pub missing: BTreeSet<String>,
    /// The files that have not changed on this machine since the step started, and the roots whose
    /// parent folder is missing. If these differ from the record, the worker has another disk.
    pub foreign: BTreeSet<String>,
    /// For the code and the settings of a project in place.
    pub usages: BTreeMap<String, Usage>,
}

/// What else is known of a sweep and its pipeline. All paths are absolute.
#[derive(Debug, Default)]
pub struct Surroundings {
    /// The folder of a step in place.
    pub folder: Option<String>,
    /// The file of the pipeline, which is no file of any step.
    pub pipeline: String,
    pub is_completed: bool,
    /// Whether the files that the command names were compared with those at the submission.
    pub has_compared_named: bool,
    /// The best trial of a search. Its other trials hand over nothing.
    pub winner: Option<u32>,
    /// The [`outputs`] of the step's own sweeps, of its followers, and of all other steps.
    pub own_outputs: BTreeSet<String>,
    pub outputs_of_followers: BTreeSet<String>,
    pub outputs_of_others: BTreeSet<String>,
    /// The files that the step's followers have written, also those that existed before.
    pub written_by_followers: BTreeSet<String>,
    /// The paths that only `env` names.
    pub in_env: BTreeSet<String>,
    /// The tasks of a completed array that can run again by themselves.
    pub separate_tasks: BTreeSet<u32>,
    /// The files that later sweeps of the step have written.
    pub overwritten: BTreeSet<String>,
    /// When other steps ran, in milliseconds since 1970.
    pub times_of_others: Vec<RangeInclusive<u64>>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The first reason why the step must run again.
    pub change: Option<String>,
    /// The tasks of an array that must run again, each with the reason.
    pub tasks: BTreeMap<u32, String>,
    /// One sentence for each root that cannot be judged.
    pub doubts: Vec<String>,
}

/// The files that a sweep has certainly made or removed.
pub fn outputs(record: &FileRecord) -> BTreeSet<String> {
    let mut paths = kept(record);
    for (path, root) in &record.roots {
        for name in root.first.files.keys() {
            paths.remove(&path_in(path, name));
        }
    }
    for (path, root) in &record.roots {
        let is_in_both = |name: &&String| {
            root.first.files.contains_key(*name) && root.last.files.contains_key(*name)
        };
        let names = root.written().filter(|name| !is_in_both(name));
        paths.extend(names.map(|name| path_in(path, name)));
    }
    paths
}

/// The files that have changed while a sweep ran.
pub fn written(record: &FileRecord) -> impl Iterator<Item = String> {
    let roots = record.roots.iter();
    roots.flat_map(|(path, root)| root.written().map(|name| path_in(path, name)))
}

/// The files that a sweep may have read.
pub fn read(record: &FileRecord) -> impl Iterator<Item = String> {
    record.roots.iter().flat_map(|(path, root)| {
        let files = root.first.files.iter();
        files
            .filter(|(name, stamp)| root.last.files.get(*name) == Some(stamp))
            .map(|(name, _)| path_in(path, name))
    })
}

/// Whether the record may lack what an attempt has written. In a completed search, a trial without
/// a reported end is one that has failed.
fn may_be_writing(record: &FileRecord, around: &Surroundings) -> bool {
    !record.unended.is_empty() && !around.is_completed
}

/// The matches of `keep` and `checkpoint.files`.
fn kept(record: &FileRecord) -> BTreeSet<String> {
    let trials = record.outputs.values();
    let paths = trials.flat_map(|outputs| outputs.kept.iter().chain(&outputs.checkpoints));
    paths.cloned().collect()
}

pub fn judge(record: &FileRecord, disk: &Disk, around: &Surroundings) -> Verdict {
    let mut judge = Judge {
        record,
        disk,
        around,
        kept: kept(record),
        verdict: Verdict::default(),
    };
    for (path, root) in &record.roots {
        if is_project(path, root, around.folder.as_deref()) {
            judge.compare_project(path, root);
        } else {
            judge.compare_root(path, root);
            judge.find_deleted(path, root);
        }
    }
    judge.find_deleted_matches();
    if record.is_partial {
        let doubt = "its trials name too many files, so only some are compared";
        judge.verdict.doubts.push(doubt.to_owned());
    }
    judge.verdict
}

/// Whether a root has only the code and the settings of the step's folder.
fn is_project(path: &str, root: &RootRecord, folder: Option<&str>) -> bool {
    !root.is_listed && folder == Some(path)
}

/// What a difference in one file means.
enum Finding {
    Nothing,
    Change(&'static str),
    Doubt(&'static str),
}

struct Judge<'a> {
    record: &'a FileRecord,
    disk: &'a Disk,
    around: &'a Surroundings,
    kept: BTreeSet<String>,
    verdict: Verdict,
}

impl Judge<'_> {
    /// The step cannot have read a file that is new since.
    fn compare_project(&mut self, path: &str, root: &RootRecord) {
        let now = self.disk.roots.get(path);
        for (name, first) in &root.first.files {
            let file = path_in(path, name);
            let now = now.and_then(|now| now.files.get(name));
            let around = self.around;
            let is_output = [
                &around.own_outputs,
                &around.outputs_of_others,
                &around.written_by_followers,
                &self.kept,
            ]
            .iter()
            .any(|outputs| outputs.contains(&file))
                || (file.ends_with(".json") && root.last.files.get(name) != Some(first));
            if is_same(Some(first), now) || is_output || file == around.pipeline {
                continue;
            }

            match (self.disk.usages.get(&file), now) {
                (Some(Usage::Used), now) => {
                    let what = now.map_or("was deleted", |_| "has changed");
                    self.verdict.change.get_or_insert(format!("{name} {what}"));
                }
                (Some(Usage::Possible), Some(_)) => self
                    .verdict
                    .doubts
                    .push(format!("{name} has changed, and the step may have used it")),
                _ => {}
            }
        }
        if root.first.is_partial {
            let doubt = "its folder has too much code to compare, so name its own code in files";
            self.verdict.doubts.push(doubt.to_owned());
        }
    }

    fn compare_root(&mut self, path: &str, root: &RootRecord) {
        let now = self.disk.roots.get(path).map(|listing| &listing.files);
        let recorded = root.first.files.keys().chain(root.last.files.keys());
        let present = now.into_iter().flat_map(BTreeMap::keys);
        let names: BTreeSet<&String> = recorded.chain(present).collect();
        let has_outputs = root.written().any(|name| !is_code(name));

        let mut doubt = None;
        for name in names {
            let file = File {
                path: path_in(path, name),
                is_root: name.is_empty(),
                first: root.first.files.get(name),
                last: root.last.files.get(name),
                now: now.and_then(|files| files.get(name)),
            };
            let finding = if self.is_written(&file, root) {
                self.judge_written(&file)
            } else {
                self.judge_read(&file, path, root, has_outputs)
            };
            let sentence = |what| format!("{} {what}", self.shown(&file.path));
            match finding {
                Finding::Nothing => {}
                Finding::Change(what) => {
                    let change = sentence(what);
                    self.verdict.change.get_or_insert(change);
                }
                Finding::Doubt(what) => _ = doubt.get_or_insert_with(|| sentence(what)),
            }
        }

        // Workers of 0.6.0 have not recorded the further files.
        if root.first.is_partial && !root.first.files.contains_key(ALL_FILES) {
            doubt = Some(format!(
                "{} has too many files to compare",
                self.shown(path)
            ));
        }
        self.verdict.doubts.extend(doubt);
    }

    /// Users edit their code while it runs, so only an earlier sweep shows that code is an output.
    fn is_written(&self, file: &File<'_>, root: &RootRecord) -> bool {
        let is_source = file.first.is_some()
            && (is_code(&file.path) || (root.is_listed && file.is_root))
            && !self.around.own_outputs.contains(&file.path);
        file.first != file.last && !is_source
    }

    fn judge_written(&self, file: &File<'_>) -> Finding {
        let is_final = self.around.is_completed && !self.disk.foreign.contains(&file.path);
        // The patterns of `keep` may also match the outputs of other steps.
        let is_of_other = self.may_be_among(file, &self.around.written_by_followers)
            || self.around.outputs_of_others.contains(&file.path);
        let is_explained =
            is_of_other && (file.path.ends_with(ALL_FILES) || self.is_from_time_of_others(file));
        if file.now.is_none() || file.last.is_none() || is_same(file.last, file.now) {
            Finding::Nothing
        } else if self.around.overwritten.contains(&file.path) {
            Finding::Change("was overwritten by a later run")
        } else if is_final && !is_explained {
            // Running the step again could overwrite weights that somebody has put there.
            Finding::Doubt("is no longer what the step has written")
        } else {
            Finding::Nothing
        }
    }

    /// Whether a file is one of these paths, or stands for all files of a folder that has one.
    fn may_be_among(&self, file: &File<'_>, paths: &BTreeSet<String>) -> bool {
        match file.path.strip_suffix(ALL_FILES) {
            Some(folder) => paths.iter().any(|path| path.starts_with(folder)),
            None => paths.contains(&file.path),
        }
    }

    /// - `has_outputs`: whether the step has written into the root.
    fn judge_read(
        &self,
        file: &File<'_>,
        root_path: &str,
        root: &RootRecord,
        has_outputs: bool,
    ) -> Finding {
        let around = self.around;
        let is_of_another_step = around.outputs_of_followers.contains(&file.path)
            || (root.is_listed && !file.is_root && around.outputs_of_others.contains(&file.path));
        if is_same(file.first, file.now) || is_of_another_step || file.path == around.pipeline {
            return Finding::Nothing;
        }
        if self.disk.foreign.contains(&file.path) || self.disk.foreign.contains(root_path) {
            return Finding::Doubt("is not the same here as on the worker");
        }

        let what = match (file.first, file.now) {
            (None, _) => "is new",
            (_, None) => "was deleted",
            _ => "has changed",
        };
        let is_own_output = around.own_outputs.contains(&file.path);
        let is_declared = root.is_listed && file.is_root;
        if (is_declared || (is_code(&file.path) && (file.is_root || root.is_listed)))
            && !is_own_output
        {
            return Finding::Change(what);
        }

        let is_gone = file.now.is_none() && !self.disk.roots.contains_key(root_path);
        let is_in_mixed_folder = has_outputs && !(root.is_listed && file.first.is_some());
        let is_whole_folder = around.folder.as_deref() == Some(root_path);
        if may_be_writing(self.record, around) {
            Finding::Nothing
        } else if !file.is_root && around.in_env.contains(root_path) {
            // Such a folder is often a cache, to which other programs add files.
            match file.first {
                Some(_) => Finding::Doubt("differs, in a folder that env names"),
                None => Finding::Nothing,
            }
        } else if is_gone {
            // A new run would fail, or would make the results from less than before.
            Finding::Doubt("is missing")
        } else if is_in_mixed_folder && (is_own_output || self.kept.contains(&file.path)) {
            Finding::Nothing
        } else if is_in_mixed_folder
            || (root.first.is_partial && self.may_be_among(file, &around.outputs_of_others))
        {
            Finding::Doubt("differs, in a folder to which the step also writes")
        } else if is_whole_folder && self.is_from_time_of_others(file) {
            Finding::Doubt("changed while another step ran, and counts as an output")
        } else {
            Finding::Change(what)
        }
    }

    fn is_from_time_of_others(&self, file: &File<'_>) -> bool {
        let ms = file
            .now
            .map(|stamp| (stamp.modified_ns / 1_000_000).cast_unsigned());
        let mut times = self.around.times_of_others.iter();
        ms.is_some_and(|ms| times.any(|time| time.contains(&ms)))
    }

    /// Whether the outputs of a trial are part of the step's result. `None` stands for any trial.
    fn counts(&self, trial: Option<u32>) -> bool {
        let unended = &self.record.unended;
        match trial {
            // A running program deletes its own temporary files.
            None => !may_be_writing(self.record, self.around),
            Some(trial) => {
                !unended.contains(&trial) && self.around.winner.is_none_or(|best| best == trial)
            }
        }
    }

    /// Users delete single files of a folder, such as old checkpoints, to free space. So a folder
    /// counts as deleted only if all that the step wrote there is gone.
    fn find_deleted(&mut self, path: &str, root: &RootRecord) {
        // `find_deleted_matches` knows which checkpoints are needed.
        if !self.counts(root.trial) || self.disk.foreign.contains(path) || self.kept.contains(path)
        {
            return;
        }
        let now = self.disk.roots.get(path);
        let left = root
            .written()
            .filter(|name| root.last.files.contains_key(*name));
        let (present, gone): (Vec<_>, Vec<_>) =
            left.partition(|name| now.is_some_and(|now| now.files.contains_key(*name)));
        let gone: Vec<String> = gone.into_iter().map(|name| path_in(path, name)).collect();
        let by_followers = &self.around.outputs_of_followers;
        let Some(first) = gone.iter().find(|path| !by_followers.contains(*path)) else {
            return;
        };

        let is_in_folder = self.around.folder.as_ref();
        let is_in_folder = is_in_folder.is_some_and(|folder| below(path, folder).is_some());
        let sentence = format!("its output {} was deleted", self.shown(first));
        if is_in_folder && present.is_empty() {
            self.add_missing_output(root.trial, sentence);
        } else {
            self.verdict.doubts.push(sentence);
        }
    }

    /// - `trial`: `None` if the output is that of several trials.
    fn add_missing_output(&mut self, trial: Option<u32>, sentence: String) {
        let has_other_results = self.record.outputs.len() > 1 && self.around.winner.is_none();
        match trial {
            Some(trial) if self.around.separate_tasks.contains(&trial) => {
                self.verdict.tasks.entry(trial).or_insert(sentence);
            }
            // A new run would overwrite the results of the other tasks.
            Some(_) if has_other_results => self.verdict.doubts.push(sentence),
            _ => _ = self.verdict.change.get_or_insert(sentence),
        }
    }

    fn find_deleted_matches(&mut self) {
        let is_deleted = |path: &&String| {
            self.disk.missing.contains(*path) && !self.around.outputs_of_followers.contains(*path)
        };
        let mut missing = Vec::new();
        for (trial, outputs) in &self.record.outputs {
            // An unfinished trial continues from the checkpoint that the fleet has stored.
            let lacks_checkpoint = self.around.is_completed
                && outputs.checkpoints.iter().all(|path| is_deleted(&path));
            let checkpoint = if lacks_checkpoint {
                outputs.checkpoints.last()
            } else {
                None
            };
            if self.counts(Some(*trial))
                && let Some(path) = outputs.kept.iter().find(is_deleted).or(checkpoint)
            {
                missing.push((
                    *trial,
                    format!("its output {} was deleted", self.shown(path)),
                ));
            }
        }
        for (trial, sentence) in missing {
            self.add_missing_output(Some(trial), sentence);
        }
    }

    fn shown<'a>(&self, path: &'a str) -> &'a str {
        shown(path, self.around.folder.as_deref())
    }
}

/// A file at the step's start, at its end, and now.
struct File<'a> {
    path: String,
    is_root: bool,
    first: Option<&'a Stamp>,
    last: Option<&'a Stamp>,
    now: Option<&'a Stamp>,
}

fn is_same(old: Option<&Stamp>, new: Option<&Stamp>) -> bool {
    match (old, new) {
        (Some(old), Some(new)) => old.has_content_of(new),
        _ => old.is_none() && new.is_none(),
    }
}

/// The rest of a path that is `folder`, or is inside it.
pub fn below<'a>(path: &'a str, folder: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(folder)?;
    rest.strip_prefix('/').or(rest.is_empty().then_some("."))
}

fn shown<'a>(path: &'a str, folder: Option<&str>) -> &'a str {
    folder
        .and_then(|folder| below(path, folder))
        .unwrap_or(path)
}

#[cfg(test)]
mod tests;
