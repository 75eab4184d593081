//! Decides when a checkpoint that a program writes by itself is complete. No I/O.
//!
//! That its files are closed proves nothing: a folder is written file by file, and an exception closes a file, too. So a copy only counts
//! once the program has gone on. See docs/contributing/decisions/0033-checkpoints-count-when-the-program-goes-on.md.

mod delays;
mod further;
mod pairs;
mod save;
mod sizes;

use std::collections::VecDeque;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use self::delays::LATE_FILE_MAX;
use self::further::Further;
use self::pairs::Ended;
use self::save::{CopyState, Save};
use self::sizes::{Sizes, look_finished, sizes};
use super::listing::{Files, Listing};
use super::pairing::pair;
use super::ranks::{self, Ranks};
use super::timeline::{Evaluation, Moment, Timeline};
use super::writes::Told;

/// A checkpoint that looks finished is complete if nothing has changed for this long.
const QUIET: Duration = Duration::from_secs(5);
/// If the program must stop, half of its time between two saves is enough, but no less than this. Otherwise, with short epochs, only the
/// next value would make a checkpoint count, and SIGTERM would always hit the save that follows it.
const HURRIED_QUIET_MIN: Duration = Duration::from_millis(250);
/// If a file of a folder is written again within this time, that may be a part of the same save.
const REWRITE_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Processes that save together begin within this time, even if the first one reports a value meanwhile.
const RANK_DELAY_MAX: Duration = Duration::from_millis(250);

/// The last copy is a complete checkpoint.
#[derive(Debug, PartialEq)]
pub(super) struct Complete {
    pub path: PathBuf,
    pub moment: Moment,
}

/// Follows the saves of a program. All times are counted from 1970.
#[derive(Default)]
pub(super) struct Progress {
    /// The files after the last save.
    before: Files,
    current: Files,
    last_look: Duration,
    save: Option<Save>,
    last_sizes: Option<Sizes>,
    /// When the last complete save began and ended.
    last_times: Option<Range<Duration>>,
    is_hurried: bool,
    pub timeline: Timeline,
    /// Set while the hook announces the writes of the pending save. No change of the files ends that save.
    pub told: Option<Told>,
    /// The saves that wait for their place.
    ended: VecDeque<Ended>,
    further: Further,
    /// Whether a pattern of further files matches nothing.
    lacks_further: bool,
    /// How long after the last checkpoint with a value that has come, if it came after it.
    validation: Option<Duration>,
    /// Whether there has been a checkpoint from after the training began, and one that belongs to an evaluation.
    has_trained: bool,
    knows_delays: bool,
    is_signalled: bool,
    /// The number of ranks, and the parts of the last complete save.
    processes: u32,
    last_parts: Vec<PathBuf>,
}

impl Progress {
    /// - `files`: those that exist before the program starts.
    /// - `restored`: the checkpoint among them from which it continues, and all its parts.
    pub fn new(
        files: Files,
        restored: Option<(&Path, &[PathBuf])>,
        timeline: Timeline,
    ) -> Progress {
        Progress {
            last_sizes: restored.map(|(path, parts)| sizes(&Files::new(), &files, path, parts)),
            before: files.clone(),
            current: files,
            timeline,
            ..Progress::default()
        }
    }

    pub fn with_processes(self, processes: u32) -> Progress {
        Progress { processes, ..self }
    }

    /// Must be called when there is an order to end the program.
    pub fn hurry(&mut self) {
        self.is_hurried = true;
    }

    /// The files, such as `best.pt`, that have changed since the last checkpoint and are no part of the pending one.
    pub fn further_changes(&self) -> impl Iterator<Item = &PathBuf> {
        let is_further = |path: &&PathBuf| {
            self.before.get(*path) != self.current.get(*path)
                && self.save.as_ref().is_none_or(|save| !save.has(path))
        };
        self.current.keys().filter(is_further)
    }

    pub fn last_parts(&self) -> &[PathBuf] {
        &self.last_parts
    }

    pub fn is_signalled(&self) -> bool {
        self.is_signalled
    }

    /// The copy has a file from the wrong process.
    pub fn discard_copy(&mut self) {
        if let Some(save) = &mut self.save {
            save.copy = CopyState::Missing;
            save.intact = None;
        }
    }

    pub fn add_evaluation(&mut self, evaluation: Evaluation) {
        self.further.add_value(evaluation.time);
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

    /// Whether the pending save is like the one before. Only a signal casts doubt on the first one.
    pub fn may_be_whole(&self) -> bool {
        self.save.as_ref().is_some_and(|save| {
            if self.knows_size() {
                self.looks_finished(save)
            } else {
                !save.is_interrupted
            }
        })
    }

    /// Whether the last look has found a change of the pending checkpoint.
    pub fn has_just_changed(&self) -> bool {
        let save = self.save.as_ref();
        save.is_some_and(|save| save.seen == self.last_look)
    }

    /// The checkpoint that must be copied as soon as its files are closed.
    pub fn to_copy(&self) -> Option<&Path> {
        let save = self.save.as_ref().filter(|save| {
            save.copy == CopyState::Missing && !save.is_emptied(&self.before, &self.current)
        });
        save.map(|save| save.path.as_path())
    }

    pub fn set_copied(&mut self) {
        self.save
            .iter_mut()
            .for_each(|save| save.copy = CopyState::Made);
    }

    /// Takes the files as they are at `now`.
    ///
    /// - `is_prefix`: whether a file that has grown still begins with its copy.
    /// - `may_wait`: whether it is a good sign that nothing happens. It is not if a process that was writing has ended.
    pub fn look(
        &mut self,
        listing: &Listing,
        now: Duration,
        is_prefix: impl Fn(&Path) -> bool,
        may_wait: bool,
    ) -> Option<Complete> {
        self.lacks_further = listing.lacks_further;
        let complete = if listing.files == self.current {
            self.unchanged(now, may_wait)
        } else {
            match listing.newest_changed(&self.current) {
                Some(_) => self.further.add_own_change(now, listing.lacks_further),
                None if listing.has_changed(&self.current) => self.further.add_change(now),
                None => {}
            }
            if let Some(save) = &mut self.save {
                save.check_further_files(&self.current, &listing.files);
            }
            let complete = self.end_save(listing, now, is_prefix);
            if let Some(save) = &mut self.save {
                save.check_parts(&self.current, &listing.files);
            }
            self.current.clone_from(&listing.files);
            self.continue_save(listing, now);
            complete
        };
        self.last_look = now;
        complete
    }

    /// Whether there is an earlier checkpoint to compare with.
    pub fn knows_size(&self) -> bool {
        self.last_sizes.is_some()
    }

    /// Must be called after the last look. `may_count`: whether the program has ended in a way that suggests a complete checkpoint.
    pub fn finish(&mut self, may_count: bool) -> Option<Complete> {
        let save = self
            .save
            .as_ref()
            .filter(|save| save.copy == CopyState::Checked)?;
        // The handler of a signal may end the program at any point, also with exit code 0.
        let is_smaller = self.last_sizes.is_some() && !self.looks_finished(save);
        // A thread that is a daemon ends with the program.
        if self.told.is_some_and(|told| told.is_unfinished)
            && !(may_count && self.knows_size() && !is_smaller)
        {
            return None;
        }
        let may_be_cut = !may_count || save.is_interrupted || (self.is_signalled && is_smaller);
        // An error of the program may be what has closed the file. An order to end, as at a limit, has come later.
        // But a trial that continued from it would never report a value that is still to come.
        let may_use = self.is_hurried && !self.timeline.awaits_value(save.start);
        let is_whole =
            (save.is_settled && !self.is_validating(save)) || (save.was_whole && may_use);
        if may_be_cut && !is_whole {
            return None;
        }
        let earlier_parts = self.last_parts.clone();
        let mut complete = self.complete(None)?;
        // One process may have written its last part long after the others.
        let is_missing = |part: &PathBuf| {
            ranks::compare(&complete.path, part, self.processes) == Some(Ranks::Named)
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

    fn unchanged(&mut self, now: Duration, may_wait: bool) -> Option<Complete> {
        let save = self
            .save
            .as_mut()
            .filter(|save| save.copy != CopyState::Missing)?;
        save.copy = CopyState::Checked;
        let save = self.save.as_ref()?;
        let quiet = now.saturating_sub(save.seen);
        let needed = match self.last_times.as_ref().filter(|_| self.is_hurried) {
            Some(last) => (save.start.saturating_sub(last.end) / 2).clamp(HURRIED_QUIET_MIN, QUIET),
            None => QUIET,
        };
        let needed = needed.max(self.late_files(save));
        let looks_whole = may_wait && !self.is_signalled && self.looks_finished(save);
        let save = self.save.as_mut()?;
        save.is_settled |= looks_whole && quiet >= needed;
        save.was_whole |= looks_whole && self.last_sizes.is_some();
        let save = self.save.as_ref()?;
        let moment = self.moment()?;
        let mut is_settled = save.is_settled;
        if let Some(told) = self.told {
            let lacks_part = save.parts.len() < self.last_parts.len();
            let may_grow = told.may_grow && !told.is_over && !self.looks_finished(save);
            if told.is_unfinished || may_grow || (lacks_part && self.is_signalled) {
                return None;
            }
            if told.is_over || (told.has_stepped && !lacks_part) {
                return self.complete(None);
            }
            // The next step will tell, unless the training is over.
            is_settled &= self.timeline.step_count() == 0
                || told.may_grow
                || self.is_hurried
                || quiet >= LATE_FILE_MAX;
        }
        // Further files may follow the validation, so the value is awaited first.
        let own = pair(&self.timeline, moment, None, now).filter(|_| self.ended.is_empty())?;
        // With steps, a further value may still belong to the same weights.
        let awaits_step =
            self.told.is_some_and(|told| !told.may_grow) && self.timeline.step_count() > 0;
        if is_settled || (!awaits_step && self.timeline.has_gone_on(&own.place, moment.end)) {
            return self.complete(None);
        }
        None
    }

    /// Ends the pending save if the change belongs to the next one.
    fn end_save(
        &mut self,
        listing: &Listing,
        now: Duration,
        is_prefix: impl Fn(&Path) -> bool,
    ) -> Option<Complete> {
        let save = self.save.as_ref().filter(|_| self.told.is_none())?;
        let is_written = |path: &Path| self.before.get(path) != self.current.get(path);
        let mut files = listing.files.iter().filter(|(path, _)| save.has(path));
        let grows = files.any(|(path, new)| match self.current.get(path) {
            None => true,
            Some(old) if old == new => false,
            Some(old) => {
                let is_appended =
                    new.bytes > old.bytes && (save.copy == CopyState::Missing || is_prefix(path));
                // A new link or mode changes only the time of the inode.
                let is_same = (new.bytes, new.modified) == (old.bytes, old.modified);
                let is_opened = old.bytes == 0 && save.is_emptied(&self.before, &self.current);
                // A write sets the time before the size, and some formats go back to fill in a header.
                let is_touched = new.bytes == old.bytes
                    && save.copy == CopyState::Missing
                    && save.intact.is_none()
                    && self.further.last_value < old.changed;
                let goes_on = is_appended || is_same || is_opened || is_touched;
                !is_written(path) || (new.inode == old.inode && goes_on)
            }
        });
        let mut files = self.current.iter().filter(|(path, _)| save.has(path));
        let is_rewritten = files.any(|(path, old)| listing.files.get(path) != Some(old));
        let newest = listing.newest_changed(&self.current);
        let other = newest.filter(|path| !save.parts.iter().any(|part| part == path));
        let has_other = other.is_some();
        let is_part = match other.and_then(|path| ranks::compare(&save.path, path, self.processes))
        {
            Some(Ranks::Named) => true,
            // With a value between them, these are the checkpoints of the first epochs.
            Some(Ranks::Possible) => {
                !self.timeline.has_any_after(save.start)
                    || now.saturating_sub(save.end) < RANK_DELAY_MAX
            }
            None => false,
        };
        if grows || is_part || !(is_rewritten || has_other) {
            return None;
        }
        let seen = save.intact.as_ref().map_or(save.seen, |copy| copy.since);
        let lifetime = self.last_look.saturating_sub(seen);
        // Otherwise the rest of this save may have happened unseen.
        let was_watched = !is_rewritten
            || lifetime > now.saturating_sub(self.last_look)
            || (self.knows_size() && self.looks_finished(save));
        // It has stayed for much of a short epoch. The next value may still be on its way, as those of event files are.
        let has_lasted =
            |last: &Range<Duration>| lifetime * 2 >= save.start.saturating_sub(last.start);
        let is_certain = has_other
            || self.last_times.as_ref().is_some_and(has_lasted)
            || lifetime >= REWRITE_PAUSE_MIN
            || self.timeline.has_any_after(save.start)
            || self.looks_finished(save);
        // One process may train on and save alone after the others have been ended.
        let lacks_part = self.is_signalled && save.parts.len() < self.last_parts.len();
        let is_copied = save.copy == CopyState::Checked || save.intact.is_some();
        if is_copied && was_watched && !lacks_part {
            return self.complete((!is_certain).then_some(now));
        }
        self.skip(self.moment());
        None
    }

    /// Begins a save, or notes that the pending one has changed.
    fn continue_save(&mut self, listing: &Listing, now: Duration) {
        let earlier = self.save.take();
        let Some(newest) = listing.newest_changed(&self.before) else {
            return;
        };
        let compare = |path: &Path| ranks::compare(newest, path, self.processes);
        let mut parts = listing.all_changed(&self.before);
        parts.retain(|part| *part == newest || compare(part).is_some());
        // The program continues from the part of the first process, if that is known.
        let first = parts.first().copied();
        let first = first.filter(|first| compare(first) == Some(Ranks::Named));
        let path = first.unwrap_or(newest);
        let files = self.current.iter();
        let files = files.filter(|(file, stamp)| {
            parts.iter().any(|part| file.starts_with(part))
                && self.before.get(*file) != Some(*stamp)
        });
        // A file that was written under another name began long before it got this one. One that is written in place is older than its save.
        let new = files.clone().filter(|(file, stamp)| {
            let old = self.before.get(*file);
            old.is_none_or(|old| old.inode != stamp.inode)
        });
        // So is a link to a file of an earlier save.
        let last_save = self.before.values().map(|stamp| stamp.changed).max();
        let created = new.map(|(_, stamp)| stamp.changed.saturating_sub(stamp.age));
        let created = created.filter(|time| Some(*time) > last_save).min();
        let times = files.filter_map(|(file, stamp)| match self.before.get(file) {
            // A file that is being truncated has its new size before its new time, for as long as the disk is busy.
            Some(old) if old.changed == stamp.changed => (stamp.bytes > 0).then_some(now),
            _ => Some(stamp.changed),
        });
        let timed = earlier.as_ref().filter(|save| save.has_times);
        let has_times = timed.is_some() || times.clone().next().is_some();
        let seen_empty = earlier.as_ref().map(|save| save.start);
        let first = times.clone().chain(created).chain(seen_empty).min();
        let start = timed.map(|save| save.start).or(first).unwrap_or(now);
        let own = times.max().unwrap_or(now);
        let any = self.current.values().map(|stamp| stamp.changed).max();
        let next_end = |save: &Save| save.next_end(own, any.unwrap_or(own));
        let (end, has_paused) = timed.map_or((own, false), next_end);
        let parts: Vec<PathBuf> = parts.iter().map(|part| part.to_path_buf()).collect();
        let is_interrupted = earlier.as_ref().is_some_and(|save| save.is_interrupted);
        let same = earlier.filter(|save| save.parts == parts);
        self.save = Some(Save {
            path: path.to_owned(),
            parts,
            start,
            end,
            has_times,
            has_paused,
            seen: now,
            copy: CopyState::Missing,
            intact: same.and_then(|save| save.intact),
            is_settled: false,
            was_whole: false,
            is_interrupted,
        });
    }

    fn looks_finished(&self, save: &Save) -> bool {
        look_finished(&self.sizes(save), self.last_sizes.as_ref())
    }

    fn sizes(&self, save: &Save) -> Sizes {
        sizes(&self.before, &self.current, &save.path, &save.parts)
    }

    /// `overwritten`: see [`Ended`].
    fn complete(&mut self, overwritten: Option<Duration>) -> Option<Complete> {
        let moment = self.moment()?;
        let save = self.save.take()?;
        self.last_sizes = Some(self.sizes(&save));
        if !self.has_trained {
            self.further.add_first_delay();
        }
        self.ended.push_back(Ended {
            moment,
            is_copied: true,
            overwritten,
        });
        self.last_parts = save.parts;
        self.last_times = Some(save.start..save.end);
        self.before.clone_from(&self.current);
        Some(Complete {
            path: save.path,
            moment,
        })
    }
}

#[cfg(test)]
mod tests;
