//! Decides when a program that must end gets SIGTERM, and when SIGKILL. No I/O.

use std::time::{Duration, Instant};

use crate::save::lag::{CheckpointLag, ValueToSave};

/// Time for a program to end before it is killed, without and with saving a checkpoint.
const STOP_GRACE: Duration = Duration::from_secs(4);
const SAVE_GRACE: Duration = Duration::from_secs(50);
/// If SIGTERM has come from outside, the program has probably had the signal, too. A second SIGTERM
/// may interrupt a save, so the second signal is delayed by this time.
const SECOND_SIGNAL_DELAY: Duration = Duration::from_secs(20);
/// How long a checkpoint of `checkpoint.files` may take to count, after its last write.
const PENDING_MAX: Duration = Duration::from_secs(15);
/// A program that has written nothing for this long is not saving.
const WRITE_PAUSE_MAX: Duration = Duration::from_secs(5);
/// This long after the order to stop, the program's writes no longer delay the signals.
const WRITING_MAX: Duration = Duration::from_secs(1_800);

/// A snapshot of the program's training and saving, from which [`ProgramShutdown`] decides the next
/// action.
#[derive(Clone, Copy, Debug)]
pub struct ProgramObservation {
    pub now: Instant,
    pub epoch: u64,
    /// Whether there is no further checkpoint to wait for.
    pub has_saved: bool,
    /// Whether the program has begun a checkpoint of `checkpoint.files` that does not count yet.
    pub is_pending: bool,
    /// See [`CheckpointLag::delay`].
    pub save_delay: Duration,
    /// Whether the first worker still waits for a checkpoint, to which this worker may contribute.
    pub follows_first: bool,
    /// When the program last wrote something large.
    pub last_write: Option<Instant>,
    pub has_outside_signal: bool,
}

/// What to do next with a program that must end: wait, send SIGTERM, or send SIGKILL.
#[derive(Debug, PartialEq)]
pub enum ShutdownAction {
    Wait,
    Terminate,
    Kill { after: Duration },
}

/// The state of a program's shutdown, from the order to stop through the wait for a checkpoint to
/// SIGTERM and SIGKILL.
#[derive(Debug)]
pub struct ProgramShutdown {
    /// Whether the program may save first.
    pub save: bool,
    pub is_signalled: bool,
    /// Whether the grace period is over.
    pub is_expired: bool,
    /// See [`Shells::have_ended_well`](crate::shells::SuspendedShells::have_ended_well).
    pub have_commands_ended_well: bool,
    ordered_at: Instant,
    /// The grace period counts from here: from the order, or from the end of the wait for a
    /// checkpoint.
    grace_from: Instant,
    /// The value whose checkpoint should follow, and the number of checkpoints at the time of the
    /// order.
    awaited: Option<ValueToSave>,
    saves_before: u64,
    /// The time between two values, once the wait has moved on to a later value.
    interval: Option<Duration>,
    /// The program's epoch at the end of the grace period, if the program was writing then.
    overtime_epoch: Option<u64>,
}

impl ProgramShutdown {
    pub fn new(save: bool, now: Instant) -> ProgramShutdown {
        ProgramShutdown {
            save,
            is_signalled: false,
            is_expired: false,
            have_commands_ended_well: false,
            ordered_at: now,
            grace_from: now,
            awaited: None,
            saves_before: 0,
            interval: None,
            overtime_epoch: None,
        }
    }

    pub fn await_checkpoint(&mut self, value: Option<ValueToSave>, saves: &CheckpointLag) {
        self.awaited = value;
        self.saves_before = saves.checkpoint_count();
    }

    /// For a program without checkpoints, whose weights are only kept as files. The program writes
    /// the weights just before or just after a value, so SIGTERM at the next value could truncate
    /// the files.
    /// The wait moves on, once, to the middle of the following epoch.
    pub fn await_middle_of_epoch(&mut self, saves: &CheckpointLag) {
        let (Some(awaited), Some(last), Some(at)) =
            (self.awaited, saves.last_value, saves.reported_at)
        else {
            return;
        };
        if last.epoch > awaited.epoch && self.interval.is_none() && !self.is_signalled {
            let save_by = at + saves.interval / 2;
            self.awaited = Some(ValueToSave { save_by, ..last });
            self.interval = Some(saves.interval);
        }
    }

    /// Whether the program has saved since the order. A checkpoint of an earlier evaluation than
    /// the awaited one is not enough.
    pub fn has_checkpoint(&self, saves: &CheckpointLag) -> bool {
        saves.checkpoint_count() > self.saves_before
            && saves.saved_step() >= self.awaited.map(|value| value.step)
    }

    /// Whether [`ProgramObservation::last_write`] is needed even without a pending checkpoint.
    pub fn depends_on_writing(&self) -> bool {
        self.awaited.is_some() || self.is_signalled
    }

    pub fn may_signal(&self, now: Instant, has_outside_signal: bool) -> bool {
        !has_outside_signal || now - self.ordered_at >= SECOND_SIGNAL_DELAY
    }

    pub fn decide(&mut self, facts: &ProgramObservation) -> ShutdownAction {
        if self.is_expired {
            return ShutdownAction::Wait;
        }
        if !self.is_signalled && self.is_saving(facts) {
            self.grace_from = facts.now;
            return ShutdownAction::Wait;
        }
        if !self.is_signalled && self.may_signal(facts.now, facts.has_outside_signal) {
            self.is_signalled = true;
            return ShutdownAction::Terminate;
        }
        if self.expire(facts, self.save) {
            ShutdownAction::Kill {
                after: facts.now - self.ordered_at,
            }
        } else {
            ShutdownAction::Wait
        }
    }

    /// Whether the grace period is over. A program that is still writing may finish the write, but
    /// not train another epoch.
    pub fn expire(&mut self, facts: &ProgramObservation, may_save: bool) -> bool {
        let grace = if may_save { SAVE_GRACE } else { STOP_GRACE };
        if facts.now - self.grace_from >= grace {
            let epoch = *self.overtime_epoch.get_or_insert(facts.epoch);
            self.is_expired |= !(may_save && self.is_writing(facts) && facts.epoch <= epoch);
        }
        self.is_expired
    }

    /// Whether SIGTERM would cost a checkpoint now.
    fn is_saving(&self, facts: &ProgramObservation) -> bool {
        if !self.save || facts.has_saved || facts.now - self.ordered_at >= WRITING_MAX {
            return false;
        }
        let quiet = facts.now - facts.last_write.unwrap_or(self.ordered_at);
        let is_awaited = self.awaited.is_some_and(|value| {
            let may_begin =
                facts.now < value.save_by + facts.save_delay * 2 && facts.epoch <= value.epoch;
            // Some programs print the next epoch while still writing.
            may_begin || (self.is_writing(facts) && facts.epoch <= value.epoch.saturating_add(1))
        });
        is_awaited || facts.follows_first || (facts.is_pending && quiet < PENDING_MAX)
    }

    fn is_writing(&self, facts: &ProgramObservation) -> bool {
        // With short epochs, the pauses between saves are short, too.
        let interval = self.interval.filter(|_| !self.is_signalled);
        let pause = interval.map_or(WRITE_PAUSE_MAX, |i| WRITE_PAUSE_MAX.min(i / 4));
        let is_recent = |time: Instant| facts.now - time < pause;
        facts.last_write.is_some_and(is_recent) && facts.now - self.ordered_at < WRITING_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds after the order at which a program that never ends gets SIGTERM and is killed.
    ///
    /// - `awaits`: whether the value of epoch 1 is not saved yet, and the program has 30 s to begin
    ///   the save.
    /// - `program`: changes the facts of each second.
    fn signals(
        save: bool,
        awaits: bool,
        program: impl Fn(u64, &mut ProgramObservation),
    ) -> Vec<u64> {
        let start = Instant::now();
        let mut stop = ProgramShutdown::new(save, start);
        let value = ValueToSave {
            step: 1,
            epoch: 1,
            save_by: start + Duration::from_secs(30),
        };
        stop.await_checkpoint(awaits.then_some(value), &CheckpointLag::default());
        let mut facts = ProgramObservation {
            now: start,
            epoch: 1,
            has_saved: false,
            is_pending: false,
            save_delay: Duration::ZERO,
            follows_first: false,
            last_write: None,
            has_outside_signal: false,
        };
        let acts = |second: &u64| {
            facts.now = start + Duration::from_secs(*second);
            program(*second, &mut facts);
            stop.decide(&facts) != ShutdownAction::Wait
        };
        (0..4_000).filter(acts).collect()
    }

    fn writes_until(end: u64) -> impl Fn(u64, &mut ProgramObservation) {
        move |second, facts| {
            if second < end {
                facts.last_write = Some(facts.now);
            }
        }
    }

    #[test]
    fn a_program_with_nothing_to_save_is_signalled_at_once() {
        assert_eq!(signals(true, false, |_, _| {}), [0, 50]);
        assert_eq!(signals(false, true, writes_until(600)), [0, 4]);
        let outside = |_, facts: &mut ProgramObservation| facts.has_outside_signal = true;
        assert_eq!(signals(true, false, outside), [20, 50]);
    }

    #[test]
    fn a_program_that_saves_after_its_report_gets_the_time_for_that() {
        assert_eq!(signals(true, true, |_, _| {}), [30, 79]);
        assert_eq!(signals(true, true, |s, f| f.has_saved = s >= 7)[0], 7);
        assert_eq!(signals(true, true, |s, f| f.epoch = 1 + s / 3)[0], 3);
        let is_late =
            |_, facts: &mut ProgramObservation| facts.save_delay = Duration::from_secs(100);
        assert_eq!(signals(true, true, is_late)[0], 230);
        assert_eq!(signals(true, true, writes_until(600))[0], 604);
        assert_eq!(signals(true, true, writes_until(u64::MAX))[0], 1_800);
        assert_eq!(signals(true, false, |_, f| f.is_pending = true)[0], 15);
    }

    #[test]
    fn a_program_is_not_killed_while_it_writes_unless_it_trains_on() {
        assert_eq!(signals(true, false, writes_until(600)), [0, 604]);
        let trains = |second, facts: &mut ProgramObservation| {
            facts.last_write = Some(facts.now);
            facts.epoch = second / 20;
        };
        assert_eq!(signals(true, false, trains), [0, 60]);
    }

    #[test]
    fn a_program_without_checkpoints_is_signalled_between_two_values() {
        // The program reports every 20 s, and then writes for some seconds.
        let signal = |writes: u64| {
            let start = Instant::now();
            let at = |second| start + Duration::from_secs(second);
            let saves = |epoch: u64| {
                let mut saves = CheckpointLag::default();
                saves.last_value = Some(ValueToSave {
                    step: epoch,
                    epoch,
                    save_by: at(epoch * 20 + 30),
                });
                saves.reported_at = Some(at(epoch * 20));
                saves.interval = Duration::from_secs(20);
                saves
            };
            let mut stop = ProgramShutdown::new(true, start);
            stop.await_checkpoint(saves(0).last_value, &saves(0));
            (0..100).find(|second| {
                let epoch = second / 20;
                stop.await_middle_of_epoch(&saves(epoch));
                let facts = ProgramObservation {
                    now: at(*second),
                    epoch,
                    has_saved: false,
                    is_pending: false,
                    save_delay: Duration::ZERO,
                    follows_first: false,
                    last_write: Some(at((*second).min(epoch * 20 + writes))),
                    has_outside_signal: false,
                };
                stop.decide(&facts) == ShutdownAction::Terminate
            })
        };
        assert_eq!([signal(1), signal(12)], [Some(30), Some(37)]);
    }
}
