//! Decides for how long a checkpoint waits for what a program does after saving: extra files, and
//! the validation.
//!
//! The delays are learned from earlier saves, and stored with each checkpoint for the next start.
//! The first checkpoint of a trial has nothing to learn from, so it waits for whatever is still
//! missing.

use std::time::Duration;

use super::super::pairing::PairedPosition;
use super::super::ranks;
use super::super::timeline::SaveTiming;
use super::SaveTracker;
use super::save::PendingSave;
use crate::folder::CheckpointDelays;

/// How long a checkpoint waits for the part of another process, or for an extra file, that has not
/// been begun.
pub(super) const LATE_FILE_MAX: Duration = Duration::from_secs(60);
/// The first checkpoint waits up to this many times as long as the program has taken to reach that
/// checkpoint, and at most `LATE_FILE_MAX`.
const FIRST_WAIT_FACTOR: u32 = 10;

impl SaveTracker {
    /// `delays`: the delays stored with the checkpoint from which the program continues.
    pub fn with_delays(mut self, delays: Option<CheckpointDelays>) -> SaveTracker {
        if let Some(delays) = delays {
            self.extra_files.add_delay(delays.further);
            self.validation = delays.validation;
            self.has_trained = true;
            self.knows_delays = true;
        }
        self
    }

    /// What the next start must know. `None` until a checkpoint has had its value.
    pub fn delays(&self) -> Option<CheckpointDelays> {
        self.knows_delays.then(|| CheckpointDelays {
            further: self.extra_files.longest_delay(),
            validation: self.validation,
        })
    }

    /// Whether more files of the pending checkpoint are expected, or its value.
    pub fn expects_more(&self) -> bool {
        let save = self.save.as_ref().filter(|_| !self.is_signalled);
        save.is_some_and(|save| {
            let is_within = |wait| self.last_scan < save.seen + wait;
            is_within(self.late_file_wait(save))
                || self.is_validating(save)
                || (self.may_validate_first(save) && is_within(self.first_wait(save)))
        })
    }

    /// Whether a signal may have ended the validation of the pending checkpoint.
    pub fn may_miss_value(&self) -> bool {
        let save = self.save.as_ref().filter(|_| self.is_signalled);
        // A checkpoint that the handler of the signal has written is not followed by a validation.
        let save = save.filter(|save| save.is_interrupted);
        save.is_some_and(|save| self.is_validating(save) || self.may_validate_first(save))
    }

    /// Whether the program seems to validate what it has saved, as it did before.
    pub(super) fn is_validating(&self, save: &PendingSave) -> bool {
        let is_due = |usual| self.last_scan < save.seen + usual * 2;
        self.validation.is_some_and(is_due) && !self.timeline.has_any_after(save.start)
    }

    /// Whether this is the first checkpoint, and its value may still come.
    fn may_validate_first(&self, save: &PendingSave) -> bool {
        !self.has_trained && self.timeline.may_report_first(save.end)
    }

    /// For how long after the save's last change more files are expected.
    pub(super) fn late_file_wait(&self, save: &PendingSave) -> Duration {
        // Until the first checkpoint, only the name shows that each process may write a part.
        let parts = match self.last_parts.len() {
            0 if ranks::is_named(&save.path) => self.processes as usize,
            known => known,
        };
        if save.parts.len() < parts {
            LATE_FILE_MAX
        } else if !self.has_trained && self.lacks_further {
            self.first_wait(save)
        } else {
            self.extra_files.wait().min(LATE_FILE_MAX)
        }
    }

    fn first_wait(&self, save: &PendingSave) -> Duration {
        let lead = save.start.saturating_sub(self.timeline.started);
        lead.saturating_mul(FIRST_WAIT_FACTOR).min(LATE_FILE_MAX)
    }

    /// Must be called for each complete checkpoint.
    pub(super) fn learn(&mut self, save: SaveTiming, position: PairedPosition) {
        // A checkpoint between two evaluations says nothing about the validation at the end of an
        // epoch.
        if let PairedPosition::At(evaluation) = position {
            self.validation = evaluation.time.checked_sub(save.end);
            self.knows_delays = true;
        }
        self.has_trained |= position != PairedPosition::Start;
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;

    #[test]
    fn a_checkpoint_waits_for_a_further_file_that_has_come_late_before() {
        let first = "value a=5 7000 best=5 1000 value a=5 hurry 7000";
        assert!(check(first, &["a [5] at 1"]).expects_more());
        let both = ["a [5] at 1", "a [5] at 2"];
        check(&format!("{first} 4000"), &both);
        check(&format!("{first} best=5 5100"), &both);
        let late_value = "value a=5 7000 best=5 1000 a=5 100 late 7000";
        assert!(check(late_value, &["a [5] at 1"]).expects_more());
        // Here it comes before the checkpoint.
        check("value a=5 7000 best=5 50 value a=5 5100", &both);
    }

    #[test]
    fn a_trial_does_not_continue_behind_a_validation_that_was_cut_short() {
        let story = "epoch 1000 a=5 22000 value epoch 1000 a=5 hurry 20000";
        assert!(check(story, &["a [5] at 1"]).expects_more());
        check(&format!("{story} signal 100 crash"), &["a [5] at 1"]);
        let whole = format!("{story} 2000 value 100 signal 100 crash");
        assert!(!check(&whole, &["a [5] at 1", "a [5] at 2"]).expects_more());
    }

    #[test]
    fn the_first_checkpoint_waits_for_a_further_file_that_does_not_exist_yet() {
        let first = "start 1000 value a=5 hurry 7000";
        check(&format!("{first} signal 100 best=5"), &[]);
        let whole = check(&format!("{first} best=5 5100"), &["a [5] at 1"]);
        assert_eq!(whole.delays().unwrap().further.as_secs(), 7);
        // This one is only written at the end of the training.
        check(&format!("{first} 3100 best=5"), &["a [5] at 1"]);
    }

    #[test]
    fn the_next_start_knows_the_delays() {
        let late_file = "start 1000 value a=5 7000 best=5 5100 restored value a=5 hurry 7000";
        assert!(check(late_file, &["a [5] at 1"]).expects_more());
        let validation =
            "epoch 1000 a=5 90000 value epoch 6000 restored epoch 1000 a=5 hurry 80000";
        assert!(check(validation, &["a [5] at 1"]).expects_more());
        let neither = "start 1000 value best=5 50 a=5 5100 restored value a=5 hurry 100";
        assert!(!check(neither, &["a [5] at 1"]).expects_more());
    }

    #[test]
    fn the_first_checkpoint_waits_for_its_value_unless_the_training_goes_on() {
        let first = "start epoch 3000 a=5 hurry 25000";
        assert!(check(first, &[]).expects_more());
        assert!(!check(&format!("{first} epoch 100"), &["a [5] after 0"]).expects_more());
        assert!(!check(&format!("{first} 6000"), &[]).expects_more());
        assert!(check(&format!("{first} 6000 signal 100"), &[]).may_miss_value());
        assert!(!check(&format!("{first} value signal 100"), &[]).may_miss_value());
        check(&format!("{first} value signal 100 crash"), &["a [5] at 1"]);
    }
}
