//! Logs the start and the end of each attempt, with the place and the reason. Each running attempt
//! is a span.
//!
//! The state may be several log entries ahead of the effect that is logged. So the facts about an
//! attempt come from its record in the trial's history.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::{AttemptRecord, Sweep, Trial, TrialState};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::{AttemptEnd, LostCause, SAVED_NOTHING};
use bonfire_domain::model::secrets::hide_secrets_of;
use bonfire_domain::{Attempt, AttemptId, Cluster, Leader, SlotId, TrialId, WorkerId};
use tracing::Span;

#[derive(Default)]
pub(super) struct AttemptLogger {
    running: BTreeMap<TrialId, Running>,
    /// Trials whose attempts have reported their end. No effect shows that a trial has paused, so
    /// these trials are checked after each batch of effects.
    ending: BTreeSet<TrialId>,
    /// Attempts that a lost worker is about to get back.
    returning: BTreeSet<AttemptId>,
}

struct Running {
    attempt: Attempt,
    span: Span,
    /// The worker of the first member. `None` for an external trial.
    worker: Option<WorkerId>,
    /// Why the attempt was told to stop.
    stop_reason: Option<String>,
}

impl AttemptLogger {
    /// The logger of a new leader, which finds attempts running.
    pub(super) fn take_over(cluster: &Cluster, leader: &Leader) -> AttemptLogger {
        let mut logger = AttemptLogger::default();
        for sweep in cluster.sweeps() {
            for trial in sweep.running().iter().filter_map(|n| sweep.live_trial(*n)) {
                let id = sweep.attempt_of(trial);
                let running = logger.insert(cluster, sweep, id, trial.slot);
                running.stop_reason = leader.why_stopping(cluster, id);
                tracing::info!(parent: &running.span, "this leader takes over an attempt");
            }
        }
        logger
    }

    /// Notes a command that the leader proposes.
    pub(super) fn proposed(&mut self, command: &Command) {
        match command {
            Command::Report { event, .. } => match event {
                WorkerEvent::Ended { id, .. } => _ = self.ending.insert(id.trial),
                WorkerEvent::Checkpointed { id, checkpoint } => {
                    if let Some(Running { span, .. }) = self.get(*id) {
                        let step = checkpoint.step;
                        tracing::debug!(parent: &*span, step, "a worker reports a checkpoint");
                    }
                }
                _ => {}
            },
            Command::ResumeAttempt { members, .. } => {
                self.returning.extend(members.iter().map(|(id, _)| *id));
            }
            _ => {}
        }
    }

    /// An attempt, or one of its members, starts. An external trial has no `slot`.
    pub(super) fn started(
        &mut self,
        cluster: &Cluster,
        leader: &Leader,
        id: AttemptId,
        slot: Option<SlotId>,
    ) {
        let Some(sweep) = cluster.sweep(id.trial.sweep) else {
            return;
        };
        let Some(trial) = sweep.trial(id.trial.number) else {
            return;
        };

        if self.get(id).is_none() {
            self.log_end(cluster, leader, id.trial);
            self.insert(cluster, sweep, id, slot);
        } else if slot.is_none() {
            return; // a client has repeated its request
        }

        let message = if self.returning.remove(&id) {
            "a lost attempt goes on, because its worker is back"
        } else if cluster.is_queued(sweep, &trial) {
            "an attempt starts when its slot is free"
        } else {
            "an attempt starts"
        };
        let worker = slot.and_then(|slot| cluster.worker(slot.worker));
        let device = worker
            .zip(slot)
            .and_then(|(worker, slot)| worker.info.slots.get(usize::from(slot.slot.0)));
        let Some(Running { span, .. }) = self.get(id) else {
            return;
        };

        tracing::info!(
            parent: &*span,
            worker = worker.map(|worker| worker.info.name.as_str()),
            member = (sweep.spec.resources.workers > 1).then_some(id.attempt.member()),
            slot = slot.map(|slot| slot.slot.0),
            device = device.map(|slot| slot.device.as_str()),
            from_step = record_of(&trial, id.attempt).map(|record| record.from_step),
            "{message}"
        );
        tracing::debug!(
            parent: &*span,
            places = ?cluster.places_of(id).iter().map(|place| &place.slots).collect::<Vec<_>>(),
            priority = sweep.spec.resources.priority,
            target_epoch = trial.target_epoch,
            "an attempt is placed"
        );
    }

    /// An attempt is told to stop. A group gets one such order for each member.
    pub(super) fn stopping(&mut self, id: AttemptId, reason: Option<String>) {
        if let Some(running) = self.get(id)
            && reason.is_some()
            && reason != running.stop_reason
        {
            tracing::info!(parent: &running.span, reason, "an attempt is told to stop");
            running.stop_reason = reason;
        }
    }

    /// Logs the ends that no effect has shown. `checks_all`: also of the attempts that have not
    /// reported their end, such as those of a paused sweep on a lost worker.
    pub(super) fn find_ends(&mut self, cluster: &Cluster, leader: &Leader, checks_all: bool) {
        let trials: Vec<TrialId> = if checks_all {
            self.ending.clear();
            self.running.keys().copied().collect()
        } else {
            self.ending.iter().copied().collect()
        };
        for trial in trials {
            self.log_end(cluster, leader, trial);
        }
    }

    /// Logs the end of the trial's attempt, if there is a new one. Returns whether there is.
    pub(super) fn log_end(&mut self, cluster: &Cluster, leader: &Leader, id: TrialId) -> bool {
        let attempt = self.running.get(&id).map(|running| running.attempt);
        let is_current = |attempt| cluster.current(AttemptId { trial: id, attempt }).is_some();
        if attempt.is_some_and(is_current) {
            return false;
        }

        self.ending.remove(&id);
        let Some(running) = self.running.remove(&id) else {
            return false;
        };
        if let Some(sweep) = cluster.sweep(id.sweep)
            && let Some(trial) = sweep.trial(id.number)
        {
            running.log_end(cluster, leader, sweep, &trial);
        }
        true
    }

    fn get(&mut self, id: AttemptId) -> Option<&mut Running> {
        let running = self.running.get_mut(&id.trial)?;
        (running.attempt == id.attempt.without_member()).then_some(running)
    }

    fn insert(
        &mut self,
        cluster: &Cluster,
        sweep: &Sweep,
        id: AttemptId,
        slot: Option<SlotId>,
    ) -> &mut Running {
        let attempt = id.attempt.without_member();
        let worker = slot.map(|slot| slot.worker);
        let state = worker.and_then(|worker| cluster.worker(worker));
        // Spans have the level error, so that warnings keep their fields under any filter.
        let span = tracing::error_span!(
            "attempt",
            sweep = sweep.name,
            trial = sweep.label_of(id.trial.number),
            attempt = attempt.0,
            worker = state.map(|state| state.info.name.as_str()),
            user = sweep.owner(),
        );

        let running = Running {
            attempt,
            span,
            worker,
            stop_reason: None,
        };
        self.running
            .entry(id.trial)
            .insert_entry(running)
            .into_mut()
    }
}

impl Running {
    fn log_end(self, cluster: &Cluster, leader: &Leader, sweep: &Sweep, trial: &Trial) {
        let Some(record) = record_of(trial, self.attempt) else {
            return;
        };
        let Some((ended, end)) = &record.ended else {
            return;
        };

        if sweep.is_overruled(trial.number, self.attempt) {
            let reason = "a lost worker is back, and its copy of the trial is ahead";
            tracing::info!(parent: &self.span, reason, "an attempt is overruled");
            return;
        }

        let checkpoint = trial.last_checkpoint();
        let has_saved = checkpoint.is_some_and(|checkpoint| checkpoint.attempt == self.attempt);
        let end_text = match end {
            AttemptEnd::Yielded if !has_saved => SAVED_NOTHING.to_owned(),
            end => hide_secrets_of(&sweep.spec, &end.to_string()),
        };
        // If the next attempt has already started, the trial was pending in between.
        let state = if trial.attempt == self.attempt {
            trial.state
        } else {
            TrialState::Pending
        };
        let reason = self.reason(cluster, leader, trial, end);
        let reason = reason.map(|reason| hide_secrets_of(&sweep.spec, &reason));

        // The level of an event must be a constant.
        macro_rules! log {
            ($level:ident, $message:literal) => {
                tracing::$level!(
                    parent: &self.span,
                    trial_state = state.name(),
                    seconds = ended.0.saturating_sub(record.started.0) as f64 / 1e3,
                    checkpoint_step = checkpoint.map(|checkpoint| checkpoint.step),
                    value = trial.value,
                    end = end_text,
                    reason,
                    $message
                )
            };
        }
        match end {
            AttemptEnd::Failed { .. } => log!(warn, "an attempt failed"),
            AttemptEnd::Lost(_) => log!(warn, "an attempt is lost"),
            _ => log!(info, "an attempt ended"),
        }
    }

    /// What the text of `end` does not say about the end, or about the trial's new state.
    fn reason(
        &self,
        cluster: &Cluster,
        leader: &Leader,
        trial: &Trial,
        end: &AttemptEnd,
    ) -> Option<String> {
        let of_trial = trial.why().filter(|reason| *reason != end.to_string());
        let of_attempt = match end {
            AttemptEnd::Lost(LostCause::WorkerGone) => leader
                .lost_workers(cluster)
                .find(|lost| Some(lost.info.worker) == self.worker)
                .map(|lost| format!("its worker is lost: {}", lost.reason)),
            AttemptEnd::Yielded if self.stop_reason.is_none() => {
                Some("its worker has handed it back: see the worker's log".to_owned())
            }
            AttemptEnd::Yielded | AttemptEnd::Stopped => self.stop_reason.clone(),
            _ => None,
        };
        of_trial.or(of_attempt)
    }
}

fn record_of(trial: &Trial, attempt: Attempt) -> Option<&AttemptRecord> {
    let is_wanted =
        |record: &&AttemptRecord| record.attempt.without_member() == attempt.without_member();
    trial.history.iter().rfind(is_wanted)
}
