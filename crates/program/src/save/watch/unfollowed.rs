//! Warns of ways of saving and printing that the watcher cannot follow, and names the cure.

use std::path::Path;
use std::time::Duration;

use super::WatcherThread;
use super::pairing::{CheckpointPairing, PairedPosition};
use super::timeline::{OUTPUT_WAIT_MAX, ReportedEvaluation, SaveTiming};
use crate::report::hook::now;

/// A save that may run in the background only counts as left open after this time.
const BACKGROUND_SAVE_MAX: Duration = Duration::from_secs(600);
const HELD_OUTPUT: &str = "a value has reached the output over 30 seconds after the script printed it, so checkpoints may lack their values. Let the commands around the script pass each line on at once, as with conda run --no-capture-output or grep --line-buffered";

#[derive(Default)]
pub(super) struct Unfollowed {
    has_late_output: bool,
    /// The start of the last save whose files have stayed open while the training went on.
    open_save: Option<Duration>,
}

impl WatcherThread {
    /// Must be called before the evaluation is added to the timeline.
    pub(super) fn check_delay(&mut self, evaluation: &ReportedEvaluation) {
        let is_late = now() > evaluation.time + OUTPUT_WAIT_MAX
            && self
                .progress
                .timeline
                .lacks_line(evaluation.time + Duration::from_nanos(1));
        if is_late && !std::mem::replace(&mut self.unfollowed.has_late_output, true) {
            self.outbox.warn("held-output", HELD_OUTPUT);
        }
    }

    /// Must be called if a file of the pending save is open for writing.
    pub(super) fn check_open_file(&mut self, checkpoint: &Path) {
        let Some(save) = self.progress.timing() else {
            return;
        };
        // The first value after a save may be its own.
        let later = self
            .progress
            .timeline
            .values
            .iter()
            .rev()
            .take_while(|value| value.time > save.end);
        let has_gone_on = later.filter(|value| !value.is_repeat).count() >= 2;
        let is_in_foreground = self.announced_save().is_some_and(|status| {
            !status.is_unfinished && !status.may_grow && !status.has_next_save
        });
        if has_gone_on
            && (is_in_foreground || now() > save.start + BACKGROUND_SAVE_MAX)
            && self.unfollowed.open_save.replace(save.start).is_none()
        {
            let text = format!(
                "{} cannot be stored with its value, because a match of checkpoint.files stays open while the training goes on. Close the file after each save (for a memmap, save a copy), and leave logs out of checkpoint.files",
                checkpoint.display()
            );
            self.outbox.warn("open-checkpoint", &text);
        }
    }

    /// A file that has stayed open may have later weights than those of the time when it was
    /// opened.
    pub(super) fn without_doubtful_value(
        &self,
        save: SaveTiming,
        pair: CheckpointPairing,
    ) -> CheckpointPairing {
        if self.unfollowed.open_save != Some(save.start) {
            return pair;
        }
        let last = self.progress.timeline.values.back();
        CheckpointPairing {
            position: PairedPosition::After(last.map(|value| value.position.step)),
            is_assumed: false,
        }
    }
}
