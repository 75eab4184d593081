//! Groups the writes that the hook announces into saves, and says when a save is over. No I/O.
//!
//! A job here is a background thread of the program, or a task in the program's thread pool.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::listing::checkpoint_above;
use super::ranks::{self, RankEvidence};
use super::timeline::{SaveTiming, TrainingTimeline};
use crate::report::hook::{AnnouncedWrite, FileChangeKind, HookEvent, HookRecord, RecordAuthor};

/// A save that is not complete when so many later saves have begun is given up.
const OPEN_MAX: usize = 4;

/// Identifies a process among all workers of an attempt: the worker's rank, and the process ID.
type MemberProcessId = (usize, u32);

/// The first write of a process in a save.
#[derive(Clone)]
struct FirstWrite {
    /// The number of steps that the process had made.
    steps: u64,
    /// The call site of the write.
    site: i64,
    path: PathBuf,
}

/// What the hook knows about the oldest save that is not complete.
#[derive(Clone, Copy)]
pub(super) struct AnnouncedSaveStatus {
    pub timing: SaveTiming,
    /// A job that has written to the save still runs, or a write has failed.
    pub is_unfinished: bool,
    /// Other threads or processes may add to the save, so only the size can show that the save is
    /// whole.
    pub may_grow: bool,
    /// Whether the writers have begun the next step.
    pub has_stepped: bool,
    /// Whether the next save has begun.
    pub has_next_save: bool,
}

/// The announced writes that make up one save, and the processes and jobs that write.
#[derive(Default)]
struct AnnouncedSave {
    timing: SaveTiming,
    /// The matches of the first pattern, and all paths in them that were written.
    checkpoints: BTreeSet<PathBuf>,
    paths: BTreeSet<PathBuf>,
    failed: BTreeSet<PathBuf>,
    /// The first write of each process that has written.
    writers: BTreeMap<MemberProcessId, FirstWrite>,
    jobs: BTreeSet<(MemberProcessId, u64)>,
    may_grow: bool,
    has_next_save: bool,
}

/// The announced saves that are not complete yet. Decides to which save each write belongs.
#[derive(Default)]
pub(super) struct AnnouncedSaveQueue {
    /// The first pattern of `checkpoint.files`.
    pattern: String,
    /// The number of ranks.
    processes: u32,
    /// There are several open saves while a save in the background overlaps the next save.
    open: VecDeque<AnnouncedSave>,
    last_start: Duration,
    is_last_in_background: bool,
    /// The steps of the processes that train.
    steps: BTreeMap<MemberProcessId, u64>,
    /// For each running job: the steps of its process when the job started.
    jobs: BTreeMap<(MemberProcessId, u64), u64>,
    /// For each call site that has written checkpoints: the start of the site's first save.
    sites: BTreeMap<i64, Duration>,
    /// The call sites that write an extra file, such as `best.pt`, ahead of the checkpoint.
    leading_sites: BTreeSet<i64>,
}

impl AnnouncedSaveQueue {
    pub fn new(pattern: String, processes: u32) -> AnnouncedSaveQueue {
        AnnouncedSaveQueue {
            pattern,
            processes,
            ..AnnouncedSaveQueue::default()
        }
    }

    /// Handles all records except writes.
    pub fn add_record(&mut self, HookRecord { author, fact, .. }: &HookRecord) {
        let job = (author.process, author.job);
        match fact {
            HookEvent::Step => _ = self.steps.insert(author.process, author.steps),
            HookEvent::JobRuns => _ = self.jobs.insert(job, author.steps),
            HookEvent::JobEnds { may_be_partial } => {
                self.jobs.remove(&job);
                for save in &mut self.open {
                    save.may_grow |= save.jobs.remove(&job) && *may_be_partial;
                }
            }
            _ => {}
        }
    }

    pub fn oldest(&self) -> Option<AnnouncedSaveStatus> {
        let save = self.open.front()?;
        let mut writers = save.writers.iter();
        let is_helper = |((process, _), steps): (&(MemberProcessId, u64), &u64)| {
            save.writers
                .get(process)
                .is_some_and(|first| first.steps == *steps)
        };
        Some(AnnouncedSaveStatus {
            timing: save.timing,
            is_unfinished: !save.jobs.is_empty() || !save.failed.is_empty(),
            may_grow: save.may_grow || self.jobs.iter().any(is_helper),
            has_stepped: !save.may_grow
                && writers.all(|(process, first)| self.steps.get(process) > Some(&first.steps)),
            has_next_save: save.has_next_save,
        })
    }

    /// How far a script that saves in the background has got: the start of its oldest open save, or
    /// of its last save.
    pub fn background_start(&self) -> Option<Duration> {
        let oldest = self.oldest();
        (self.is_last_in_background || oldest.is_some_and(|status| status.is_unfinished))
            .then(|| oldest.map_or(self.last_start, |status| status.timing.start))
    }

    pub fn remove_oldest(&mut self) {
        self.open.pop_front();
    }

    /// The checkpoints of the saves after the oldest save.
    pub fn later_checkpoints(&self) -> Vec<&Path> {
        self.open
            .iter()
            .skip(1)
            .flat_map(|save| &save.checkpoints)
            .map(PathBuf::as_path)
            .collect()
    }

    /// Whether the oldest save can no longer become a checkpoint once this write happens.
    pub fn spoils_oldest(&self, write: &AnnouncedWrite, author: &RecordAuthor) -> bool {
        let is_hit = |save: &AnnouncedSave| {
            let is_own = save.jobs.contains(&(author.process, author.job));
            let mut paths = write.path.iter().chain(&write.source);
            save.has_next_save
                && !is_own
                && (!save.failed.is_empty() || paths.any(|path| overlaps(&save.checkpoints, path)))
        };
        self.open.len() > OPEN_MAX || self.open.iter().any(is_hit)
    }

    pub fn may_end_before(
        &self,
        write: &AnnouncedWrite,
        record: &HookRecord,
        timeline: &TrainingTimeline,
    ) -> bool {
        self.open
            .back()
            .is_some_and(|save| self.is_next(save, write, record, timeline, true))
    }

    /// Marks the newest save as over if this write belongs to the next save. `looks_whole`: whether
    /// the newest save is like the save before.
    pub fn end_before(
        &mut self,
        write: &AnnouncedWrite,
        record: &HookRecord,
        timeline: &TrainingTimeline,
        looks_whole: bool,
    ) {
        let job = (record.author.process, record.author.job);
        let is_of_older = self
            .open
            .iter()
            .rev()
            .skip(1)
            .any(|save| save.jobs.contains(&job));
        let is_next =
            |save| !is_of_older && self.is_next(save, write, record, timeline, looks_whole);
        if self.open.back().is_some_and(is_next)
            && let Some(save) = self.open.back_mut()
        {
            save.has_next_save = true;
            // One thread may write all checkpoints.
            save.jobs.remove(&job);
        }
    }

    fn is_next(
        &self,
        save: &AnnouncedSave,
        write: &AnnouncedWrite,
        HookRecord { author, time, .. }: &HookRecord,
        timeline: &TrainingTimeline,
        looks_whole: bool,
    ) -> bool {
        // A new process, such as one for each epoch, takes the place of the last. Any other process
        // is a further rank.
        let successor = save
            .writers
            .values()
            .next()
            .filter(|_| author.began > save.timing.start);

        let Some(FirstWrite {
            steps,
            site: first_site,
            path: first_path,
        }) = save.writers.get(&author.process).or(successor)
        else {
            return false;
        };

        let checkpoint = self.checkpoint_of(write);
        let mut paths = write.path.iter().chain(&write.source);
        if author.steps > *steps {
            return checkpoint.is_some() || paths.any(|path| overlaps(&save.checkpoints, path));
        }

        // From here on, no step has been seen since the save began.
        let is_new_job = author.job > 0 && author.began > save.timing.end;
        let has_reported = (author.job == 0 || is_new_job)
            && timeline.reports.has_any(
                save.timing.end,
                if is_new_job { author.began } else { *time },
            );
        let is_finishing = checkpoint.is_some()
            && write
                .source
                .as_ref()
                .is_some_and(|draft| overlaps(&save.paths, draft));
        if is_finishing || write.change == FileChangeKind::Failed {
            return false;
        }

        let is_part = |path: &Path| {
            save.checkpoints.iter().any(|saved| {
                saved == path
                    || ranks::compare(saved, path, self.processes) == Some(RankEvidence::Named)
            })
        };

        let overwrites = write.change != FileChangeKind::Edit
            && paths.clone().any(|path| overlaps(&save.paths, path));
        if !overwrites && checkpoint.is_none_or(is_part) {
            let is_leading =
                self.leading_sites.contains(&write.site) && author.job == 0 && checkpoint.is_none();
            // A file that is only ever edited is saved again when the same code returns to it after
            // a report.
            return is_leading
                || (has_reported
                    && write.site == *first_site
                    && write.path.as_ref() == Some(first_path));
        }

        // The script writes a file of the save again, or begins another checkpoint. Some saves do
        // that, too.
        let is_first_again = checkpoint.is_some()
            && write
                .path
                .as_deref()
                .is_some_and(|path| is_numbered_alike(path, first_path));
        let is_whole_checkpoint = |path: &PathBuf| {
            save.checkpoints
                .iter()
                .any(|saved| saved.starts_with(path) || save.paths.contains(saved))
        };

        let is_known = |first: &Duration| *first < save.timing.start;
        let is_new_code = checkpoint.is_some()
            && self.sites.values().any(is_known)
            && !self.sites.contains_key(&write.site);
        has_reported
            || (is_first_again && write.site == *first_site && save.failed.is_empty())
            || (looks_whole
                && (is_new_code
                    || (is_first_again && *steps == 0)
                    || (overwrites && paths.any(is_whole_checkpoint))))
    }

    /// `answered`: when the script may go on.
    pub fn add_write(
        &mut self,
        write: &AnnouncedWrite,
        HookRecord { author, time, .. }: &HookRecord,
        step_count: u64,
        answered: Duration,
    ) {
        let Some(path) = &write.path else { return };
        let job = (author.process, author.job);
        let checkpoint = self.checkpoint_of(write);
        if checkpoint.is_none() && self.sites.is_empty() && write.change != FileChangeKind::Remove {
            self.leading_sites.insert(write.site);
        }

        let is_background =
            author.job > 0 || (step_count > 0 && !self.steps.contains_key(&author.process));
        let save_of_job = self.open.iter().position(|save| save.jobs.contains(&job));
        if checkpoint.is_some()
            && save_of_job.is_none()
            && self.open.back().is_none_or(|save| save.has_next_save)
        {
            // A thread or process from before the last save, or from before the training, gets its
            // weights at an unknown time.
            let is_time_known =
                author.began > self.last_start && (author.steps > 0 || step_count == 0);
            let (start, steps) = match (is_background, is_time_known) {
                (false, _) => (*time, Some(step_count)),
                (true, true) => (author.began, Some(author.steps)),
                (true, false) => (*time, None),
            };
            let timing = SaveTiming {
                start,
                end: start,
                steps_and_site: steps.map(|steps| (steps, write.site)),
            };
            self.open.push_back(AnnouncedSave {
                timing,
                ..AnnouncedSave::default()
            });
            self.last_start = start;
            self.is_last_in_background = is_background;
        }

        let Some(save) = save_of_job
            .or(self.open.len().checked_sub(1))
            .and_then(|index| self.open.get_mut(index))
        else {
            return;
        };

        match write.change {
            FileChangeKind::Failed if overlaps(&save.paths, path) => {
                _ = save.failed.insert(path.clone())
            }
            FileChangeKind::Failed | FileChangeKind::Edit => {}
            FileChangeKind::Replace | FileChangeKind::Name | FileChangeKind::Remove => {
                _ = save.failed.remove(path)
            }
        }

        if !is_background
            && !save.has_next_save
            && save
                .writers
                .get(&author.process)
                .is_none_or(|first| first.steps == author.steps)
        {
            save.timing.end = answered;
        }

        let Some(checkpoint) = checkpoint else { return };
        if self.jobs.contains_key(&job)
            && save
                .timing
                .steps_and_site
                .is_some_and(|(steps, _)| steps <= author.steps)
        {
            save.jobs.insert(job);
        } else {
            save.may_grow |= is_background;
        }

        self.sites.entry(write.site).or_insert(save.timing.start);
        let current = FirstWrite {
            steps: author.steps,
            site: write.site,
            path: path.clone(),
        };
        let is_alone = save.writers.len() == 1 && !is_background;
        let first = save
            .writers
            .entry(author.process)
            .or_insert_with(|| current.clone());
        // What was written so far did not look whole, and the script begins again.
        if write.change != FileChangeKind::Edit
            && first.site != current.site
            && (*path == first.path
                || (!save.checkpoints.contains(checkpoint) && is_numbered_alike(path, &first.path)))
        {
            *first = current;
            if is_alone {
                save.timing.start = *time;
            }
        }

        save.checkpoints.insert(checkpoint.to_owned());
        save.paths.insert(path.clone());
    }

    /// The checkpoint to which a write adds.
    fn checkpoint_of<'a>(&self, write: &'a AnnouncedWrite) -> Option<&'a Path> {
        let path = write.path.as_deref().filter(|_| {
            !matches!(
                write.change,
                FileChangeKind::Remove | FileChangeKind::Failed
            )
        })?;
        checkpoint_above(&self.pattern, path)
    }
}

fn overlaps(paths: &BTreeSet<PathBuf>, other: &Path) -> bool {
    paths
        .iter()
        .any(|path| path.starts_with(other) || other.starts_with(path))
}

fn is_numbered_alike(one: &Path, other: &Path) -> bool {
    ranks::without_numbers(one) == ranks::without_numbers(other)
}
