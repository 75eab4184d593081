//! Decides from the changes of the files where one save ends and the next save begins.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::super::listing::CheckpointListing;
use super::super::ranks::{self, RankEvidence};
use super::save::{PendingSave, SaveCopyState};
use super::{CompletedSave, REWRITE_PAUSE_MIN, SaveTracker};

/// Processes that save together begin within this time, even if the first process reports a value
/// meanwhile.
const RANK_DELAY_MAX: Duration = Duration::from_millis(250);

impl SaveTracker {
    /// Ends the pending save if the change belongs to the next save.
    pub(super) fn end_save(
        &mut self,
        listing: &CheckpointListing,
        now: Duration,
        is_prefix: impl Fn(&Path) -> bool,
    ) -> Option<CompletedSave> {
        let save = self
            .save
            .as_ref()
            .filter(|_| self.announced_save.is_none())?;
        let is_written = |path: &Path| self.before.get(path) != self.current.get(path);
        let mut files = listing.files.iter().filter(|(path, _)| save.has(path));
        let grows = files.any(|(path, new)| match self.current.get(path) {
            None => true,
            Some(old) if old == new => false,
            Some(old) => {
                let is_appended = new.bytes > old.bytes
                    && (save.copy == SaveCopyState::Missing || is_prefix(path));
                // A new link or mode changes only the time of the inode.
                let is_same = (new.bytes, new.modified) == (old.bytes, old.modified);
                let is_opened = old.bytes == 0 && save.is_emptied(&self.before, &self.current);
                // A write sets the time before the size, and some formats go back to fill in a
                // header.
                let is_touched = new.bytes == old.bytes
                    && save.copy == SaveCopyState::Missing
                    && save.intact.is_none()
                    && self.extra_files.last_value < old.changed;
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
            Some(RankEvidence::Named) => true,
            // If a value lies between the two paths, the paths are the checkpoints of the first
            // epochs.
            Some(RankEvidence::Possible) => {
                !self.timeline.has_any_after(save.start)
                    || now.saturating_sub(save.end) < RANK_DELAY_MAX
            }
            None => false,
        };

        if grows || is_part || !(is_rewritten || has_other) {
            return None;
        }

        let seen = save.intact.as_ref().map_or(save.seen, |copy| copy.since);
        let lifetime = self.last_scan.saturating_sub(seen);
        // Otherwise the rest of this save may have happened unseen.
        let was_watched = !is_rewritten
            || lifetime > now.saturating_sub(self.last_scan)
            || (self.knows_size() && self.looks_finished(save));

        // The save has lasted for much of a short epoch. The next value may still be on the way, as
        // values from event files are.
        let has_lasted =
            |last: &Range<Duration>| lifetime * 2 >= save.start.saturating_sub(last.start);
        let is_certain = has_other
            || self.last_times.as_ref().is_some_and(has_lasted)
            || lifetime >= REWRITE_PAUSE_MIN
            || self.timeline.has_any_after(save.start)
            || self.looks_finished(save);

        // One process may train on and save alone after the others have been ended.
        let lacks_part = self.is_signalled && save.parts.len() < self.last_parts.len();
        let is_copied = save.copy == SaveCopyState::Checked || save.intact.is_some();
        if is_copied && was_watched && !lacks_part {
            return self.complete((!is_certain).then_some(now));
        }

        self.skip(self.timing());
        None
    }

    /// Begins a save, or notes that the pending save has changed.
    pub(super) fn continue_save(&mut self, listing: &CheckpointListing, now: Duration) {
        let earlier = self.save.take();
        let Some(newest) = listing.newest_changed(&self.before) else {
            return;
        };

        let compare = |path: &Path| ranks::compare(newest, path, self.processes);
        let mut parts = listing.all_changed(&self.before);
        parts.retain(|part| *part == newest || compare(part).is_some());
        // The program continues from the part of the first process, if that is known.
        let first = parts
            .first()
            .copied()
            .filter(|first| compare(first) == Some(RankEvidence::Named));
        let path = first.unwrap_or(newest);
        let files = self.current.iter().filter(|(file, fingerprint)| {
            parts.iter().any(|part| file.starts_with(part))
                && self.before.get(*file) != Some(*fingerprint)
        });
        // A file that was written under another name was begun long before the rename. A file
        // written in place is older than the save.
        let new = files.clone().filter(|(file, fingerprint)| {
            let old = self.before.get(*file);
            old.is_none_or(|old| old.inode != fingerprint.inode)
        });

        // A link to a file of an earlier save is also older than this save.
        let last_save = self
            .before
            .values()
            .map(|fingerprint| fingerprint.changed)
            .max();
        let created = new
            .map(|(_, fingerprint)| fingerprint.changed.saturating_sub(fingerprint.age))
            .filter(|time| Some(*time) > last_save)
            .min();

        let times = files.filter_map(|(file, fingerprint)| match self.before.get(file) {
            // A file that is being truncated has its new size before its new time, for as long as
            // the disk is busy.
            Some(old) if old.changed == fingerprint.changed => {
                (fingerprint.bytes > 0).then_some(now)
            }
            _ => Some(fingerprint.changed),
        });

        let timed = earlier.as_ref().filter(|save| save.has_times);
        let has_times = timed.is_some() || times.clone().next().is_some();
        let seen_empty = earlier.as_ref().map(|save| save.start);
        let first = times.clone().chain(created).chain(seen_empty).min();
        let start = timed.map(|save| save.start).or(first).unwrap_or(now);
        let last_part_change = times.max().unwrap_or(now);
        let any = self
            .current
            .values()
            .map(|fingerprint| fingerprint.changed)
            .max();
        let next_end =
            |save: &PendingSave| save.next_end(last_part_change, any.unwrap_or(last_part_change));
        let (end, has_paused) = timed.map_or((last_part_change, false), next_end);

        let parts: Vec<PathBuf> = parts.iter().map(|part| part.to_path_buf()).collect();
        let is_interrupted = earlier.as_ref().is_some_and(|save| save.is_interrupted);
        let same = earlier.filter(|save| save.parts == parts);
        self.save = Some(PendingSave {
            path: path.to_owned(),
            parts,
            start,
            end,
            has_times,
            has_paused,
            seen: now,
            copy: SaveCopyState::Missing,
            intact: same.and_then(|save| save.intact),
            is_settled: false,
            was_whole: false,
            is_interrupted,
        });
    }
}
