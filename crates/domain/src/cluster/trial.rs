//! A trial: its parameters, its history and the transitions between its states.
//!
//! Some sweeps evaluate each trial on several *instances*, such as folds or seeds. Each reported
//! value is then the result on one instance, and the trial's value is the mean.

pub(super) mod external;
pub(super) mod extra_training;
pub(super) mod fork;
pub(super) mod history;
pub(super) mod metrics;
pub(super) mod observations;
pub mod repeat;
pub(super) mod stages;
pub(super) mod value;

use bonfire_search::{Assignment, Ending, Event, Goal};
use serde::{Deserialize, Serialize};

use crate::id::{Attempt, LogIndex, SlotId, WallMs};
use crate::model::checkpoint::Checkpoint;
use crate::model::fault::{AttemptEnd, Failure, LostCause};
use crate::model::reason::Reason;
pub use crate::model::trial_values::Observation;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialState {
    /// The trial waits for a slot or for an external client.
    Pending,
    /// An attempt runs or is queued on a slot, or an external client has the trial.
    Running,
    /// The trial waits at a rung, or its sweep is paused.
    Paused,
    Completed,
    Pruned,
    Failed,
    Cancelled,
}

use TrialState::{Cancelled, Completed, Failed, Paused, Pending, Pruned, Running};

/// All allowed transitions. A trial leaves a final state when a user resumes the trial or its ended
/// sweep.
const TRANSITIONS: &[(TrialState, &[TrialState])] = &[
    (Pending, &[Running, Paused, Pruned, Failed, Cancelled]),
    (
        Running,
        &[Pending, Paused, Completed, Pruned, Failed, Cancelled],
    ),
    (Paused, &[Pending, Pruned, Cancelled]),
    (Completed, &[Pending, Paused]),
    (Pruned, &[Pending, Paused]),
    (Failed, &[Pending]),
    (Cancelled, &[Pending, Paused]),
];

impl TrialState {
    pub const ALL: [TrialState; 7] = [
        Pending, Running, Paused, Completed, Pruned, Failed, Cancelled,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Pending => "pending",
            Running => "running",
            Paused => "paused",
            Completed => "completed",
            Pruned => "pruned",
            Failed => "failed",
            Cancelled => "cancelled",
        }
    }

    /// Whether a trial stays in this state unless a user resumes the trial.
    pub fn is_terminal(self) -> bool {
        self.ending().is_some()
    }

    /// The result that samplers get, if the state is final.
    pub fn ending(self) -> Option<Ending> {
        match self {
            Completed => Some(Ending::Completed),
            Pruned => Some(Ending::Pruned),
            Failed => Some(Ending::Failed),
            Cancelled => Some(Ending::Cancelled),
            Pending | Running | Paused => None,
        }
    }

    /// Whether the transition is allowed.
    pub fn may_become(self, next: TrialState) -> bool {
        TRANSITIONS
            .iter()
            .any(|(from, to)| *from == self && to.contains(&next))
    }
}

/// Why a running attempt was told to stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopRequest {
    /// The scheduler has pruned the trial.
    Prune { reason: String },
    /// A user stopped the trial, or the sweep was cancelled.
    Cancel,
    /// A limit of the sweep was reached.
    Limit,
    /// Save a checkpoint and free the slot: the sweep is paused, the worker is drained, or the slot
    /// is needed for another trial.
    Yield,
    /// Like `Cancel`, but saves a checkpoint first.
    CancelSaved,
    /// The scheduler has found that the trial has converged: save a checkpoint and end.
    Converge { reason: String },
}

impl StopRequest {
    /// Whether the attempt saves a checkpoint before it ends.
    pub fn saves(&self) -> bool {
        matches!(
            self,
            StopRequest::Yield | StopRequest::CancelSaved | StopRequest::Converge { .. }
        )
    }

    /// The priority of the request. A new request replaces an earlier request only if the new rank
    /// is higher.
    fn rank(&self) -> u8 {
        match self {
            StopRequest::Yield => 0,
            StopRequest::Limit => 1,
            StopRequest::Prune { .. } | StopRequest::Converge { .. } => 2,
            StopRequest::CancelSaved => 3,
            StopRequest::Cancel => 4,
        }
    }
}

/// One attempt in the history of a trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttemptRecord {
    /// The id of the attempt. For an attempt on several workers, the id of the member with the
    /// highest number so far.
    pub attempt: Attempt,
    /// The name of the worker. For an attempt on several workers, the name of the first worker and
    /// the number of other workers.
    pub worker: String,
    pub numerics: String,
    /// The step that the attempt resumed from.
    pub from_step: u64,
    pub started: WallMs,
    pub ended: Option<(WallMs, AttemptEnd)>,
}

impl AttemptRecord {
    /// Records the end of the attempt. The stored time is never before the start, even if the clock
    /// was set back.
    pub(super) fn end(&mut self, at: WallMs, end: AttemptEnd) {
        self.ended = Some((at.max(self.started), end));
    }

    pub(crate) fn failed_or_lost(&self) -> bool {
        matches!(
            self.outcome(),
            Some(AttemptEnd::Failed { .. } | AttemptEnd::Lost(_))
        )
    }

    /// Returns how the attempt has ended.
    pub(crate) fn outcome(&self) -> Option<&AttemptEnd> {
        self.ended.as_ref().map(|(_, end)| end)
    }
}

/// Maximum number of attempts in the history of a trial. The oldest ones are removed.
pub const ATTEMPTS_KEPT: usize = 16;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Trial {
    pub number: u32,
    pub parameters: Assignment,
    pub state: TrialState,
    /// The latest attempt that is not overruled (see `attempt/reinstate.rs`). That attempt is the
    /// current attempt while the trial is running.
    pub attempt: Attempt,
    /// Slot of the running attempt, or of its first member. External trials have none.
    pub slot: Option<SlotId>,
    /// The epoch at which the trial ends, or pauses to be compared with other trials.
    pub target_epoch: u64,
    pub stop_request: Option<StopRequest>,
    pub created: LogIndex,
    pub observations: Vec<Observation>,
    pub ended: Option<LogIndex>,
    /// The best objective so far. If the reported values are results on instances, this field holds
    /// their mean. An external client's final report may replace the value.
    pub value: Option<f64>,
    pub checkpoints: Vec<Checkpoint>,
    pub history: Vec<AttemptRecord>,
    /// The number of attempts since the last new checkpoint that failed through the trial's own
    /// fault.
    pub faults: u32,
    /// The number of attempts that failed or were lost for other causes, such as a worker or a
    /// disk.
    pub lost: u32,
    /// The parent trial and the step that this trial was forked from.
    pub parent: Option<(u32, u64)>,
    /// False if the trial has resumed in another numerics class, and so is not bit-exact.
    pub exact: bool,
    /// Why the trial is in its state, if the state needs an explanation.
    pub reason: Option<Reason>,
    /// The sum of the clock corrections (`Command::ShiftTimes`) during the latest attempt, in
    /// milliseconds.
    pub(crate) shifted_ms: i64,
    #[serde(skip)]
    pub(super) step_bound: StepBound,
}

/// An upper bound on the steps of the observations of a trial that runs on workers. The bound is a
/// cache, so it is not stored, and all bounds compare as equal.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StepBound(Option<u64>);

impl PartialEq for StepBound {
    fn eq(&self, _: &StepBound) -> bool {
        true
    }
}

impl Trial {
    pub fn new(number: u32, parameters: Assignment, target_epoch: u64, created: LogIndex) -> Trial {
        Trial {
            number,
            parameters,
            state: Pending,
            attempt: Attempt::NONE,
            slot: None,
            target_epoch,
            stop_request: None,
            created,
            observations: Vec::new(),
            ended: None,
            value: None,
            checkpoints: Vec::new(),
            history: Vec::new(),
            faults: 0,
            lost: 0,
            parent: None,
            exact: true,
            reason: None,
            shifted_ms: 0,
            step_bound: StepBound::default(),
        }
    }

    /// Whether the trial already has an observation at `step`. Call this method before adding each
    /// observation, because it also updates `step_bound`. A step above that bound needs no search.
    pub(super) fn has_observed_step(&mut self, step: u64) -> bool {
        let steps = || self.observations.iter().map(|o| o.step);
        let bound = self.step_bound.0.or_else(|| steps().max());
        self.step_bound.0 = bound.max(Some(step));
        Some(step) <= bound && steps().rev().any(|earlier| earlier == step)
    }

    /// The number of epochs that the trial had trained at its last evaluation.
    pub fn epochs(&self) -> u64 {
        self.observations.iter().map(|o| o.epoch).max().unwrap_or(0)
    }

    /// The reason for the trial's state, if any. A trial that waited at a rung until its sweep
    /// ended has no stored reason, so this method supplies the text.
    pub fn why(&self) -> Option<String> {
        let target = self.target_epoch;
        let was_waiting = self.state == TrialState::Pruned && self.epochs() >= target;
        let not_promoted = || format!("was not promoted beyond epoch {target}");
        let reason = self.reason.as_deref().map(str::to_owned);
        reason.or_else(|| was_waiting.then(not_promoted))
    }

    /// Returns the record of `attempt`, which is given without a member.
    pub(crate) fn record_of(&self, attempt: Attempt) -> Option<&AttemptRecord> {
        let mut records = self.history.iter();
        records.find(|record| record.attempt.without_member() == attempt)
    }

    /// Returns how the last attempt has ended.
    pub(crate) fn last_end(&self) -> Option<&AttemptEnd> {
        self.history.last()?.outcome()
    }

    /// Returns the detail of the last attempt's end, if that was the failure `wanted`.
    pub(super) fn detail_of_failure(&self, wanted: Failure) -> Option<&str> {
        match self.last_end()? {
            AttemptEnd::Failed { failure, detail } if *failure == wanted => Some(detail),
            _ => None,
        }
    }

    /// Whether the latest attempt ended at its target epoch. A value at that epoch is no proof: the
    /// attempt may have been lost before it could save a checkpoint.
    pub(crate) fn ended_at_target(&self) -> bool {
        self.last_end() == Some(&AttemptEnd::Reached)
    }

    /// Whether the latest attempt ended with a failure. A lost attempt does not count.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.last_end(), Some(AttemptEnd::Failed { .. }))
    }

    /// Why the trial's values cannot be compared with those of other trials, if its worker has
    /// found that.
    pub(crate) fn incomparable_reason(&self) -> Option<&str> {
        self.detail_of_failure(Failure::Incomparable)
    }

    /// Whether a member of a running trial's attempt has failed or was lost, so that the other
    /// members only finish their uploads.
    pub(crate) fn is_failing(&self) -> bool {
        self.history
            .last()
            .is_some_and(AttemptRecord::failed_or_lost)
    }

    /// The number of attempts in a row that ended with an unexplained SIGKILL and no new
    /// checkpoint. This pattern is typical of a trial that needs too much memory.
    pub(super) fn kills_without_progress(&self, resumable_step: u64) -> u32 {
        // Losses before a user resumed the trial do not count.
        self.lost
            .min(self.losses_without_progress(LostCause::Sigkill, resumable_step))
    }

    /// Number of attempts in a row that were lost for this cause, without a new checkpoint.
    pub(super) fn losses_without_progress(&self, cause: LostCause, resumable_step: u64) -> u32 {
        let is_loss = |record: &&AttemptRecord| {
            record.outcome() == Some(&AttemptEnd::Lost(cause)) && record.from_step == resumable_step
        };
        let losses = self.history.iter().rev().take_while(is_loss).count();
        u32::try_from(losses).unwrap_or(u32::MAX)
    }

    /// Whether the trial is a fork that began at `step` and has not itself evaluated the model at
    /// that step.
    pub(crate) fn has_inherited(&self, step: u64) -> bool {
        let is_start = self.parent.is_some_and(|(_, start)| start == step);
        is_start && !self.observations.iter().any(|o| o.step == step)
    }

    pub fn last_checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoints.last()
    }

    /// Records the objective of an evaluation. If `is_mean` is set, the values are results on
    /// instances, and the trial's value is their mean.
    pub(super) fn add_observation(&mut self, goal: Goal, is_mean: bool, observation: Observation) {
        self.observations.push(observation);
        if is_mean {
            let values = || self.observations.iter().map(|o| o.value);
            let count = values().filter(|v| v.is_finite()).count();
            let sum: f64 = values().filter(|v| v.is_finite()).sum();
            self.value = (count > 0).then_some(sum / count as f64);
            return;
        }

        let value = observation.value;
        if !value.is_nan() && self.value.is_none_or(|best| goal.better(value, best)) {
            self.value = Some(value);
        }
    }

    /// Asks the current attempt to stop. An earlier request with a higher rank stays in force, so
    /// pausing the sweep cannot make a stopped trial run again.
    pub(super) fn request_stop(&mut self, stop_request: StopRequest) {
        let earlier = self.stop_request.as_ref();
        if earlier.is_none_or(|earlier| earlier.rank() < stop_request.rank()) {
            self.stop_request = Some(stop_request);
        }
    }

    /// The event for samplers at the end of a trial whose values are results on instances.
    pub(crate) fn mean_event(&self) -> Option<(Event, f64)> {
        let value = self.value?;
        let event = Event::Observed {
            number: self.number,
            at: self.observations.len() as u64,
            value,
        };
        Some((event, value))
    }

    /// The time from which the time limit of the latest attempt is measured: the attempt's start,
    /// plus all shifts of the clock since then.
    pub fn limit_start(&self) -> Option<WallMs> {
        let started = self.history.last()?.started;
        Some(WallMs(started.0.saturating_add_signed(self.shifted_ms)))
    }

    /// The highest number of an attempt. It is above `attempt` if later attempts were overruled.
    pub fn highest_attempt(&self) -> Attempt {
        self.history
            .iter()
            .map(|record| record.attempt.without_member())
            .fold(self.attempt, Attempt::max)
    }

    pub fn next_attempt(&self) -> Attempt {
        self.highest_attempt().next()
    }

    /// Makes `record` the current attempt and adds it to the history.
    pub(super) fn set_attempt(&mut self, record: AttemptRecord) {
        self.attempt = record.attempt.without_member();
        self.shifted_ms = 0;
        if self.history.len() >= ATTEMPTS_KEPT {
            self.history.remove(0);
        }
        self.history.push(record);
    }

    /// Records how the latest attempt ended, unless an end is already recorded.
    pub(super) fn record_end(&mut self, at: WallMs, end: AttemptEnd) {
        if let Some(record) = self.history.last_mut()
            && record.ended.is_none()
        {
            record.end(at, end);
        }
    }

    /// Whether `attempt` is the current attempt. Reports from other attempts are ignored.
    pub fn is_current(&self, attempt: Attempt) -> bool {
        self.state == Running && self.attempt == attempt.without_member()
    }

    /// The number of consecutive failed or lost attempts, up to the latest attempt. This number
    /// determines the backoff before the next attempt.
    pub fn tries(&self) -> u32 {
        let failures = self
            .history
            .iter()
            .rev()
            .take_while(|record| record.failed_or_lost())
            .count();
        // Failures before a user resumed the trial do not count.
        let counted = self.faults.saturating_add(self.lost);
        counted.min(u32::try_from(failures).unwrap_or(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_trials_can_only_become_pending_or_paused() {
        for from in TrialState::ALL {
            assert!(TRANSITIONS.iter().any(|(s, _)| *s == from), "{from:?}");
            assert!(!from.may_become(from));
            for next in TrialState::ALL
                .into_iter()
                .filter(|s| s.is_terminal() || *s == Running)
            {
                assert!(
                    !from.is_terminal() || !from.may_become(next),
                    "{from:?} {next:?}"
                );
            }
        }
        assert!(Failed.may_become(Pending));
        assert!(!Pending.may_become(Completed));
    }

    /// `ends`: how the attempts of a trial have ended, oldest first.
    #[track_caller]
    fn check_tries(ends: &[AttemptEnd], expected: u32) {
        let mut trial = Trial::new(0, Assignment::new(), 1, LogIndex(1));
        for end in ends {
            trial.set_attempt(AttemptRecord {
                attempt: trial.attempt.next(),
                worker: "w1".to_owned(),
                numerics: String::new(),
                from_step: 0,
                started: WallMs(0),
                ended: Some((WallMs(1), end.clone())),
            });
            trial.lost += u32::from(matches!(end, AttemptEnd::Lost(_)));
        }
        assert_eq!(trial.tries(), expected, "{ends:?}");
    }

    #[test]
    fn failures_before_a_success_do_not_delay_the_next_attempt() {
        let lost = AttemptEnd::Lost(LostCause::Killed);
        check_tries(&[], 0);
        check_tries(&[lost.clone(), lost.clone()], 2);
        check_tries(&[lost.clone(), AttemptEnd::Reached], 0);
        check_tries(&[lost.clone(), AttemptEnd::Yielded, lost], 1);
    }
}
