//! Decides when a checkpoint that a program writes by itself is complete. No I/O.
//!
//! Closed files prove nothing: a folder is written file by file, and an exception closes a file,
//! too. So a copy only counts once the program has gone on. See
//! docs/contributing/decisions/0033-checkpoints-count-when-the-program-goes-on.md.

mod boundaries;
mod delays;
mod extra_files;
mod pairs;
mod save;
mod sizes;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::delays::LATE_FILE_MAX;
use self::extra_files::ExtraFileDelays;
use self::pairs::EndedSave;
use self::save::{PendingSave, SaveCopyState};
use self::sizes::{SaveFileSizes, look_finished, sizes};
use super::listing::{CheckpointListing, FingerprintsByPath};
use super::pairing::pair;
use super::ranks::{self, RankEvidence};
use super::timeline::{ReportedEvaluation, SaveTiming, TrainingTimeline};
use super::writes::AnnouncedSaveStatus;

/// A checkpoint that looks finished is complete if nothing has changed for this long.
const QUIET: Duration = Duration::from_secs(5);
/// If the program must stop, half of the time between two saves is enough, but no less than this.
/// Otherwise, with short epochs, only the next value would make a checkpoint count, and SIGTERM
/// would always hit the save after that value.
const HURRIED_QUIET_MIN: Duration = Duration::from_millis(250);
/// If a file of a folder is written again within this time, that may be a part of the same save.
const REWRITE_PAUSE_MIN: Duration = Duration::from_secs(1);

/// A save that has just been found complete. The last copy of the files holds the checkpoint.
#[derive(Debug, PartialEq)]
pub(super) struct CompletedSave {
    pub path: PathBuf,
    pub timing: SaveTiming,
}

/// Follows the saves of a program from scan to scan, and decides when each save is complete. All
/// times are counted from 1970.
#[derive(Default)]
pub(super) struct SaveTracker {
    /// The files after the last save.
    before: FingerprintsByPath,
    current: FingerprintsByPath,
    last_scan: Duration,
    save: Option<PendingSave>,
    last_sizes: Option<SaveFileSizes>,
    /// When the last complete save began and ended.
    last_times: Option<Range<Duration>>,
    is_hurried: bool,
    pub timeline: TrainingTimeline,
    /// Set while the hook announces the writes of the pending save. No change of the files ends
    /// that save.
    pub announced_save: Option<AnnouncedSaveStatus>,
    /// The ended saves whose position in the training is not known yet.
    ended: VecDeque<EndedSave>,
    extra_files: ExtraFileDelays,
    /// Whether a pattern of extra files matches nothing.
    lacks_further: bool,
    /// For the last checkpoint with a value: the time from the save to the value. `None` if the
    /// value came first.
    validation: Option<Duration>,
    /// Whether there has been a checkpoint from after the training began.
    has_trained: bool,
    /// Whether a checkpoint has been paired with an evaluation.
    knows_delays: bool,
    is_signalled: bool,
    /// The number of ranks.
    processes: u32,
    /// The parts of the last complete save.
    last_parts: Vec<PathBuf>,
}

impl SaveTracker {
    /// - `files`: the files that exist before the program starts.
    /// - `restored`: the checkpoint from which the program continues, and all its parts.
    pub fn new(
        files: FingerprintsByPath,
        restored: Option<(&Path, &[PathBuf])>,
        timeline: TrainingTimeline,
    ) -> SaveTracker {
        SaveTracker {
            last_sizes: restored
                .map(|(path, parts)| sizes(&FingerprintsByPath::new(), &files, path, parts)),
            before: files.clone(),
            current: files,
            timeline,
            ..SaveTracker::default()
        }
    }

    pub fn with_processes(self, processes: u32) -> SaveTracker {
        SaveTracker { processes, ..self }
    }

    /// Must be called when there is an order to end the program.
    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// The files, such as `best.pt`, that have changed since the last checkpoint and are no part of
    /// the pending save.
    pub fn changed_extra_files(&self) -> impl Iterator<Item = &PathBuf> {
        let is_extra = |path: &&PathBuf| {
            self.before.get(*path) != self.current.get(*path)
                && self.save.as_ref().is_none_or(|save| !save.has(path))
        };
        self.current.keys().filter(is_extra)
    }

    pub fn last_parts(&self) -> &[PathBuf] {
        &self.last_parts
    }

    pub fn is_signalled(&self) -> bool {
        self.is_signalled
    }

    /// Marks the copy as missing, for example because a file came from the wrong process.
    pub fn discard_copy(&mut self) {
        if let Some(save) = &mut self.save {
            save.copy = SaveCopyState::Missing;
            save.intact = None;
        }
    }

    pub fn add_evaluation(&mut self, evaluation: ReportedEvaluation) {
        self.extra_files.add_value(evaluation.time);
        self.timeline.add_evaluation(evaluation);
    }

    /// Must be called when the program gets a signal.
    pub fn interrupt(&mut self) {
        self.is_signalled = true;
        self.save
            .iter_mut()
            .for_each(|save| save.is_interrupted = true);
    }

    /// The checkpoint that is being saved.
    pub fn pending(&self) -> Option<&Path> {
        self.save.as_ref().map(|save| save.path.as_path())
    }

    /// The files that the pending save has written.
    pub fn written(&self) -> impl Iterator<Item = &PathBuf> {
        let is_own = |path: &Path| self.save.as_ref().is_some_and(|save| save.has(path));
        self.current
            .keys()
            .filter(move |path| is_own(path) && self.before.get(*path) != self.current.get(*path))
    }

    /// Whether the pending save is like the previous save. Only a signal casts doubt on the first
    /// save.
    pub fn may_be_whole(&self) -> bool {
        self.save.as_ref().is_some_and(|save| {
            if self.knows_size() {
                self.looks_finished(save)
            } else {
                !save.is_interrupted
            }
        })
    }

    /// Whether the last scan has found a change of the pending checkpoint.
    pub fn has_just_changed(&self) -> bool {
        let save = self.save.as_ref();
        save.is_some_and(|save| save.seen == self.last_scan)
    }

    /// The checkpoint that must be copied as soon as its files are closed.
    pub fn to_copy(&self) -> Option<&Path> {
        let save = self.save.as_ref().filter(|save| {
            save.copy == SaveCopyState::Missing && !save.is_emptied(&self.before, &self.current)
        });
        save.map(|save| save.path.as_path())
    }

    pub fn set_copied(&mut self) {
        self.save
            .iter_mut()
            .for_each(|save| save.copy = SaveCopyState::Made);
    }

    /// Handles the listing of a scan at `now`.
    ///
    /// - `is_prefix`: whether a file that has grown still begins with its copy.
    /// - `trusts_quiet_time`: whether a time without changes suggests a complete save. False if a
    ///   process that was writing has ended.
    pub fn scan(
        &mut self,
        listing: &CheckpointListing,
        now: Duration,
        is_prefix: impl Fn(&Path) -> bool,
        trusts_quiet_time: bool,
    ) -> Option<CompletedSave> {
        self.lacks_further = listing.lacks_further;
        let complete = if listing.files == self.current {
            self.check_unchanged(now, trusts_quiet_time)
        } else {
            match listing.newest_changed(&self.current) {
                Some(_) => self
                    .extra_files
                    .add_checkpoint_change(now, listing.lacks_further),
                None if listing.has_changed(&self.current) => self.extra_files.add_change(now),
                None => {}
            }
            if let Some(save) = &mut self.save {
                save.check_extra_files(&self.current, &listing.files);
            }
            let complete = self.end_save(listing, now, is_prefix);
            if let Some(save) = &mut self.save {
                save.check_parts(&self.current, &listing.files);
            }
            self.current.clone_from(&listing.files);
            self.continue_save(listing, now);
            complete
        };
        self.last_scan = now;
        complete
    }

    /// Whether there is an earlier checkpoint to compare with.
    pub fn knows_size(&self) -> bool {
        self.last_sizes.is_some()
    }

    /// Must be called after the last scan. `may_count`: whether the program has ended in a way that
    /// suggests a complete checkpoint.
    pub fn finish(&mut self, may_count: bool) -> Option<CompletedSave> {
        let save = self
            .save
            .as_ref()
            .filter(|save| save.copy == SaveCopyState::Checked)?;
        // The handler of a signal may end the program at any point, also with exit code 0.
        let is_smaller = self.last_sizes.is_some() && !self.looks_finished(save);

        // A thread that is a daemon ends with the program.
        if self
            .announced_save
            .is_some_and(|status| status.is_unfinished)
            && !(may_count && self.knows_size() && !is_smaller)
        {
            return None;
        }

        let may_be_cut = !may_count || save.is_interrupted || (self.is_signalled && is_smaller);
        // An error of the program may be what has closed the file. An order to end, as at a limit,
        // has come later.
        // But a trial that continued from this checkpoint would never report a value that is still
        // to come.
        let may_use = self.is_hurried && !self.timeline.awaits_value(save.start);
        let awaits_value = self.is_validating(save) || self.may_miss_value();
        let is_whole = (save.is_settled && !awaits_value) || (save.was_whole && may_use);
        if may_be_cut && !is_whole {
            return None;
        }

        let earlier_parts = self.last_parts.clone();
        let mut complete = self.complete(None)?;
        // One process may have written its last part long after the others.
        let is_missing = |part: &PathBuf| {
            ranks::compare(&complete.path, part, self.processes) == Some(RankEvidence::Named)
                && !self.last_parts.contains(part)
                && self.current.keys().any(|file| file.starts_with(part))
        };
        let missing: Vec<PathBuf> = earlier_parts.into_iter().filter(is_missing).collect();
        if !missing.is_empty() && !self.is_signalled {
            self.last_parts.extend(missing);
            self.last_parts.sort();
            complete.path.clone_from(&self.last_parts[0]);
        }

        Some(complete)
    }

    fn check_unchanged(&mut self, now: Duration, trusts_quiet_time: bool) -> Option<CompletedSave> {
        let save = self
            .save
            .as_mut()
            .filter(|save| save.copy != SaveCopyState::Missing)?;
        save.copy = SaveCopyState::Checked;
        let save = self.save.as_ref()?;
        let quiet = now.saturating_sub(save.seen);
        let needed = match self.last_times.as_ref().filter(|_| self.is_hurried) {
            Some(last) => (save.start.saturating_sub(last.end) / 2).clamp(HURRIED_QUIET_MIN, QUIET),
            None => QUIET,
        };
        let needed = needed.max(self.late_file_wait(save));

        let looks_whole = trusts_quiet_time && !self.is_signalled && self.looks_finished(save);
        let save = self.save.as_mut()?;
        save.is_settled |= looks_whole && quiet >= needed;
        save.was_whole |= looks_whole && self.last_sizes.is_some();
        let save = self.save.as_ref()?;
        let timing = self.timing()?;
        let mut is_settled = save.is_settled;

        if let Some(status) = self.announced_save {
            let lacks_part = save.parts.len() < self.last_parts.len();
            let may_grow = status.may_grow && !status.has_next_save && !self.looks_finished(save);
            if status.is_unfinished || may_grow || (lacks_part && self.is_signalled) {
                return None;
            }
            if status.has_next_save || (status.has_stepped && !lacks_part) {
                return self.complete(None);
            }
            // The next step will tell, unless the training is over.
            is_settled &= self.timeline.step_count() == 0
                || status.may_grow
                || self.is_hurried
                || quiet >= LATE_FILE_MAX;
        }

        // Extra files may follow the validation, so the value is awaited first.
        let pairing = pair(&self.timeline, timing, None, now).filter(|_| self.ended.is_empty())?;
        // With steps, a further value may still belong to the same weights.
        let awaits_step = self.announced_save.is_some_and(|status| !status.may_grow)
            && self.timeline.step_count() > 0;
        if is_settled || (!awaits_step && self.timeline.has_gone_on(&pairing.position, timing.end))
        {
            return self.complete(None);
        }

        None
    }

    fn looks_finished(&self, save: &PendingSave) -> bool {
        look_finished(&self.sizes(save), self.last_sizes.as_ref())
    }

    fn sizes(&self, save: &PendingSave) -> SaveFileSizes {
        sizes(&self.before, &self.current, &save.path, &save.parts)
    }

    /// `overwritten`: see [`EndedSave`].
    fn complete(&mut self, overwritten: Option<Duration>) -> Option<CompletedSave> {
        let timing = self.timing()?;
        let save = self.save.take()?;
        self.last_sizes = Some(self.sizes(&save));
        if !self.has_trained {
            self.extra_files.add_first_delay();
        }
        self.ended.push_back(EndedSave {
            timing,
            is_copied: true,
            overwritten,
        });
        self.last_parts = save.parts;
        self.last_times = Some(save.start..save.end);
        self.before.clone_from(&self.current);
        Some(CompletedSave {
            path: save.path,
            timing,
        })
    }
}

#[cfg(test)]
mod tests;
