//! Keeps each complete checkpoint until its value is known, and hands it over. At the program's
//! end, says what has stayed uncertain.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_runtime::protocol::spool::{
    FURTHER_RIVALS, RIVAL, Version, note_source, versions_below,
};
use bonfire_store::free_bytes;

use super::candidates::CandidatePlace;
use super::progress::CompletedSave;
use super::ranks::without_numbers;
use super::timeline::SaveTiming;
use super::{
    CompleteCheckpointCopy, PairedPosition, ProgramExitKind, ReportedEvaluation, WatcherThread,
    delete,
};
use crate::folder::{BESIDE, CheckpointOrigin, copy_with, link_file};

const ASSUMED: &str = "bonfire has assumed which value belongs to which checkpoint, because a pipe, a buffer or work in the background \
may delay either. The other candidates for the best weights, if there are any, are among the trial's files, in possibly-best. To make it \
certain, call bonfire.save";

/// The candidates on each side of a value take at most this part of the free space.
const FREE_SPACE_DIVISOR: u64 = 8;

/// The path of a checkpoint's copy in a separate folder. Dropping the value deletes the folder.
pub(super) struct TemporaryCheckpointCopy(PathBuf);

impl Drop for TemporaryCheckpointCopy {
    fn drop(&mut self) {
        self.0.parent().into_iter().for_each(delete);
    }
}

/// A checkpoint that may have the best weights.
pub(super) struct CandidateCopy {
    copy: TemporaryCheckpointCopy,
    /// Where the program has saved the checkpoint.
    original: PathBuf,
}

/// A complete checkpoint whose position in the training is not known yet.
pub(super) struct UnpairedCheckpoint {
    timing: SaveTiming,
    copy: TemporaryCheckpointCopy,
    origin: CheckpointOrigin,
    versions: Vec<(String, Version)>,
    /// See [`CompleteCheckpointCopy::earlier`].
    earlier: Vec<PathBuf>,
}

impl WatcherThread {
    pub(super) fn take_snapshot(&mut self, complete: CompletedSave) {
        self.writers.clear();
        self.count += 1;
        match self.snapshot(complete) {
            Ok(snapshot) => self.snapshots.push_back(snapshot),
            Err(error) => self.log(&error),
        }
        self.forget_save();
    }

    fn snapshot(
        &mut self,
        CompletedSave { path, timing }: CompletedSave,
    ) -> io::Result<UnpairedCheckpoint> {
        if self.announced_save().is_some() {
            self.update_copies(&path)?;
        }
        let parts = self.progress.last_parts().to_vec();
        parts.iter().for_each(|part| note_source(&self.spool, part));
        let has_all = |folder: &&Path| parts.iter().all(|part| part.starts_with(folder));
        let parent = path.ancestors().find(has_all).filter(|_| parts.len() > 1);
        let origin = CheckpointOrigin {
            parent: parent.map(Path::to_owned),
            path,
            ..CheckpointOrigin::default()
        };
        let folder = self.saves.join(format!("watched-{}", self.count));
        let copy = TemporaryCheckpointCopy(self.copies.arrange(&origin, &parts, &folder)?);
        self.others.report_saved(self.copies.files(), &parts);
        Ok(UnpairedCheckpoint {
            timing,
            copy,
            origin,
            versions: versions_below(&folder),
            earlier: Vec::new(),
        })
    }

    pub(super) fn update_copies(&mut self, checkpoint: &Path) -> io::Result<()> {
        // Any checkpoint that waits for its value may turn out to be the best.
        let waiting = self.snapshots.iter().map(|snapshot| &snapshot.origin.path);
        let best: Vec<_> = self
            .best
            .iter()
            .map(|best| &best.0)
            .chain(waiting)
            .chain(&self.trainings.finals)
            .map(PathBuf::as_path)
            .collect();
        let is_announced = self.announced_save().is_some();
        // A linked file is replaced before the next write, which must not happen to a file of the
        // user.
        let may_link =
            |path: &Path| is_announced && self.work == self.private && self.announced.has(path);
        self.copies
            .update(&self.listing, checkpoint, &best, &self.others, may_link)
    }

    /// Hands over the checkpoints whose position is known. `now`: `Duration::MAX` after the
    /// program's end.
    pub(super) fn publish(&mut self, now: Duration) {
        self.progress.announced_save = self.announced_save();
        while let Some((timing, pair)) = self.progress.take_pair(now) {
            let has_snapshot = self
                .snapshots
                .front()
                .is_some_and(|snapshot| snapshot.timing == timing);
            let snapshot = has_snapshot.then(|| self.snapshots.pop_front()).flatten();

            let Some((
                UnpairedCheckpoint {
                    mut copy,
                    mut origin,
                    mut versions,
                    earlier,
                    ..
                },
                pair,
            )) = snapshot.zip(pair)
            else {
                continue;
            };

            let pair = self.without_doubtful_value(timing, pair);
            let begins_training =
                self.trainings
                    .add_save(&origin.path, timing, pair, &self.progress.timeline);
            let folder = copy.0.parent().unwrap_or(&copy.0).to_owned();

            if self.progress.timeline.has_objective {
                if let PairedPosition::At(ReportedEvaluation {
                    value: Some(value), ..
                }) = pair.position
                    && self
                        .best
                        .as_ref()
                        .is_none_or(|(_, best)| self.goal.better(value, *best))
                {
                    self.best = Some((origin.path.clone(), value));
                }
                let bytes: u64 = versions_below(&copy.0).iter().map(|file| file.1.1).sum();
                let room = free_bytes(&self.saves) / FREE_SPACE_DIVISOR / bytes.max(1);
                self.candidates
                    .add_save(timing.start, &pair, room as usize, || {
                        let candidate = TemporaryCheckpointCopy(
                            folder.with_extension("rival").join(copy.0.file_name()?),
                        );
                        copy_with(&folder, candidate.0.parent()?, &link_file).ok()?;
                        delete(&candidate.0.with_file_name(BESIDE));
                        Some(CandidateCopy {
                            copy: candidate,
                            original: self.work.join(&origin.path),
                        })
                    });
            }

            match self.trainings.add_missing(&self.work, &folder) {
                Ok(added) => versions.extend(added),
                Err(error) => self.log(&error),
            }

            origin.finals.clone_from(&self.trainings.finals);
            let timeline = &self.progress.timeline;
            origin.best = self.best.clone();
            origin.delays = self.progress.delays();
            origin.loop_sites = timeline.loop_sites.clone();
            origin.usual_values = timeline.usual_values;
            origin.folders = self.folders.clone();
            origin.has_assumed = self.candidates.has_assumed;

            if let Err(error) = origin.write(&folder.join(BESIDE)) {
                self.log(&error);
                continue;
            }

            for later in &mut self.snapshots {
                if without_numbers(&later.origin.path) == without_numbers(&origin.path) {
                    later.earlier.push(Path::new(BESIDE).join(&origin.path));
                }
            }

            let is_last = now == Duration::MAX && self.snapshots.is_empty();
            let copy = std::mem::take(&mut copy.0);
            // Fails only if the attempt has ended.
            let _ = self.found.send(CompleteCheckpointCopy {
                copy,
                versions,
                earlier,
                position: pair.position,
                start: timing.start,
                steps: self.progress.timeline.steps_behind(timing),
                is_last,
                begins_training,
                has_earlier_trainings: !origin.finals.is_empty(),
            });
        }
    }

    pub(super) fn finish(&mut self, exit: ProgramExitKind) {
        self.add_remote_records();
        self.complete_ended_saves(false);
        // The first scan may copy, and the second scan checks the copy.
        self.scan(false);
        self.scan(false);

        // After an unclear end, only the size of an earlier checkpoint shows that this one is
        // complete.
        let may_count = exit == ProgramExitKind::Clean
            || (exit == ProgramExitKind::AfterSignal && self.progress.knows_size());
        let lacks_part = self.others.misses_member() && !self.progress.is_signalled();
        if let Some(complete) = self.progress.finish(may_count && !lacks_part) {
            self.take_snapshot(complete);
        }

        self.progress.timeline.read_until = Duration::MAX;
        self.publish(Duration::MAX);
        let candidates = self
            .candidates
            .finish(exit == ProgramExitKind::Clean && !self.progress.is_signalled());
        if self.progress.timeline.has_objective
            && (candidates.is_some() || self.has_assumed_earlier)
        {
            self.outbox.warn("checkpoint-order", ASSUMED);
        }

        for (place, candidate) in candidates.unwrap_or_default() {
            if let Err(error) = self.keep_candidate(place, &candidate) {
                self.log(&error);
            }
        }

        for path in self
            .progress
            .changed_extra_files()
            .filter(|_| exit != ProgramExitKind::Clean)
        {
            eprintln!("the last version of {} may be incomplete", path.display());
        }

        match (self.progress.pending(), &self.last_seen) {
            (Some(path), _) => eprintln!(
                "the last version of {} may be incomplete, so it counts as a file and not as a checkpoint",
                path.display()
            ),
            // A program that was stopped early, or had nothing left to train, may have the right
            // pattern.
            (None, None)
                if exit == ProgramExitKind::Clean
                    && !self.progress.is_signalled()
                    && !self.has_continued =>
            {
                let text = format!(
                    "the program wrote nothing that matches checkpoint.files: {}; bonfire trial artifact list shows what it wrote",
                    self.patterns[0]
                );
                self.outbox.warn("no-checkpoint", &text);
            }
            (None, _) => {}
        }
    }

    /// Moves a candidate into the working directory, from where it becomes an artifact.
    fn keep_candidate(&self, place: CandidatePlace, candidate: &CandidateCopy) -> io::Result<()> {
        let copy = &candidate.copy.0;
        let rivals = self.private.join(RIVAL);
        let folder = match place {
            CandidatePlace::Neighbour(0) => rivals,
            CandidatePlace::Neighbour(distance) => rivals.join(format!("{distance}-before")),
            // The program has left this checkpoint, so it is an output already.
            CandidatePlace::Further(_) if is_same_version(copy, &candidate.original) => {
                return Ok(());
            }
            CandidatePlace::Further(number) => {
                rivals.join(FURTHER_RIVALS).join(format!("save-{number}"))
            }
        };
        fs::create_dir_all(&folder)?;
        fs::rename(copy, folder.join(copy.file_name().unwrap_or_default()))
    }
}

fn is_same_version(copy: &Path, original: &Path) -> bool {
    versions_below(copy) == versions_below(original)
}
