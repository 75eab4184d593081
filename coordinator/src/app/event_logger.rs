//! Logs what the state machines return: sweeps, attempts, workers, and why sweeps wait.

mod attempts;
mod changes;

use std::collections::BTreeMap;

use bonfire_domain::cluster::SweepState;
use bonfire_domain::leader::Action;
use bonfire_domain::messages::command::Admission;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::messages::order::Order;
use bonfire_domain::model::secrets::hide_secrets_of;
use bonfire_domain::{Cluster, Leader, SweepId, TrialId, WorkerId};

use self::attempts::AttemptLogger;
pub(crate) use self::changes::RequestedChange;

/// The reasons why sweeps wait are checked after this many ticks.
const TICKS_BETWEEN_CHECKS: u32 = 10;

#[derive(Default)]
pub(super) struct EventLogger {
    ticks: u32,
    /// The last logged reason of each waiting sweep.
    reasons: BTreeMap<SweepId, String>,
    /// The last logged admission of each worker.
    admissions: BTreeMap<WorkerId, Admission>,
    attempts: AttemptLogger,
}

impl EventLogger {
    /// The logger of a coordinator that has just become the leader.
    pub(super) fn take_over(cluster: &Cluster, leader: &Leader) -> EventLogger {
        EventLogger {
            attempts: AttemptLogger::take_over(cluster, leader),
            ..EventLogger::default()
        }
    }

    /// Logs an effect if it is interesting for users.
    pub(super) fn log(&mut self, cluster: &Cluster, leader: &Leader, effect: &Effect) {
        match *effect {
            Effect::SweepCreated { sweep } => {
                if let Some(sweep) = cluster.sweep(sweep) {
                    tracing::info!(sweep = sweep.name, user = sweep.owner(), "a sweep started");
                }
            }
            Effect::SweepEnded { sweep } => {
                if let Some(sweep) = cluster.sweep(sweep) {
                    let reason = sweep.reason.as_deref();
                    tracing::info!(
                        sweep = sweep.name,
                        user = sweep.owner(),
                        state = sweep.state.name(),
                        reason = reason.map(|reason| hide_secrets_of(&sweep.spec, reason)),
                        "a sweep ended"
                    );
                }
            }
            Effect::Start { slot, id } => self.attempts.started(cluster, leader, id, Some(slot)),
            Effect::TrialAssigned { id, .. } => self.attempts.started(cluster, leader, id, None),
            Effect::Stop { id, .. } => self.attempts.stopping(id, leader.why_stopping(cluster, id)),
            Effect::TrialReady { trial, tries } => {
                self.attempts.log_end(cluster, leader, trial);
                if tries > 0
                    && let Some(sweep) = cluster.sweep(trial.sweep)
                {
                    tracing::debug!(
                        sweep = sweep.name,
                        trial = sweep.label_of(trial.number),
                        failures_in_a_row = tries,
                        "a trial is retried after a delay"
                    );
                }
            }
            Effect::TrialEnded { trial } => {
                // The end of an attempt already has the trial's new state.
                let had_attempt = self.attempts.log_end(cluster, leader, trial);
                if !had_attempt {
                    log_trial_end(cluster, trial);
                }
            }
            Effect::WorkerChanged { worker } => self.log_admission(cluster, worker),
            Effect::WorkerLost { worker, ref name } => {
                self.admissions.remove(&worker);
                let mut lost_workers = leader.lost_workers(cluster);
                match lost_workers.find(|lost| lost.info.worker == worker) {
                    Some(lost) => {
                        tracing::warn!(worker = name, reason = %lost.reason, "a worker is lost");
                    }
                    None => tracing::info!(worker = name, "a worker has left or was restarted"),
                }
            }
            Effect::Refused(ref refusal) => {
                tracing::debug!(reason = %refusal, "a command is refused");
            }
            _ => {}
        }
    }

    /// Must be called after each batch of effects.
    pub(super) fn finish_batch(&mut self, cluster: &Cluster, leader: &Leader) {
        self.attempts.find_ends(cluster, leader, false);
    }

    /// Logs an action of the leader if no effect will show it.
    pub(super) fn log_action(&mut self, action: &Action) {
        match action {
            Action::Propose { commands, .. } => {
                for command in commands {
                    self.attempts.proposed(command);
                }
            }
            Action::Order {
                order: Order::TakeBack { id },
                ..
            } => {
                let reason = "it still waits for its slot, and may start sooner on another one";
                self.attempts.stopping(*id, Some(reason.to_owned()));
            }
            _ => {}
        }
    }

    fn log_admission(&mut self, cluster: &Cluster, id: WorkerId) {
        let Some(state) = cluster.worker(id) else {
            return;
        };
        if self.admissions.insert(id, state.admission.clone()).as_ref() == Some(&state.admission) {
            return;
        }

        let worker = &state.info.name;
        let slots = state.info.slots.len();
        match &state.admission {
            Admission::Open => tracing::info!(worker, slots, "a worker accepts trials"),
            Admission::Draining => tracing::info!(worker, "a worker accepts no new trials"),
            Admission::Quarantined { reason } => {
                tracing::warn!(worker, reason, "a worker is quarantined");
            }
        }
    }

    /// Regularly logs why running sweeps wait, if that has changed.
    pub(super) fn tick(&mut self, cluster: &Cluster, leader: &Leader) {
        self.ticks = (self.ticks + 1) % TICKS_BETWEEN_CHECKS;
        if self.ticks != 0 {
            return;
        }

        self.attempts.find_ends(cluster, leader, true);
        for (sweep, reason) in self.changed_reasons(cluster, leader) {
            tracing::info!(sweep, "{reason}");
        }
    }

    /// Returns the name and the new reason of each sweep whose reason to wait has changed.
    ///
    /// Only two kinds of sweep are checked: those with running trials, and the first waiting sweep
    /// of each queue. The sweeps behind it in its queue have the same requirements.
    fn changed_reasons(&mut self, cluster: &Cluster, leader: &Leader) -> Vec<(String, String)> {
        let mut changed = Vec::new();
        let running: Vec<_> = leader
            .foremost_sweeps()
            .into_iter()
            .filter_map(|id| cluster.sweep(id))
            .filter(|sweep| sweep.state == SweepState::Running)
            .collect();
        let reasons = leader.why_sweeps(cluster, running.iter().copied());

        for sweep in running {
            match (reasons.get(&sweep.id), self.reasons.get(&sweep.id)) {
                (Some(reason), logged)
                    if logged.map(|text| without_progress(text))
                        != Some(without_progress(reason)) =>
                {
                    changed.push((sweep.name.clone(), reason.clone()));
                }
                (None, Some(_)) => changed.push((sweep.name.clone(), "no longer waits".to_owned())),
                _ => {}
            }
        }

        self.reasons = reasons;
        changed
    }
}

/// Logs the end of a trial that had no running attempt.
fn log_trial_end(cluster: &Cluster, id: TrialId) {
    if let Some(sweep) = cluster.sweep(id.sweep)
        && let Some(trial) = sweep.trial(id.number)
    {
        tracing::info!(
            sweep = sweep.name,
            trial = sweep.label_of(id.number),
            user = sweep.owner(),
            trial_state = trial.state.name(),
            value = trial.value,
            reason = trial.why().map(|why| hide_secrets_of(&sweep.spec, &why)),
            "a trial ended"
        );
    }
}

/// Strips the numbers from a reason that reports a download's progress. They change with each
/// heartbeat, so the reason would be logged again and again.
fn without_progress(reason: &str) -> &str {
    match reason.split_once(": ") {
        Some((text, _)) if reason.contains(" %)") => text,
        _ => reason,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_domain::leader::Time;
    use bonfire_domain::messages::command::Command;
    use bonfire_domain::{LeaderConfig, LogIndex, WallMs, spec};

    use super::*;

    #[test]
    fn reasons_are_logged_when_they_change() {
        let text = b"kind: sweep\nversion: 1\nname: waits\nmodel: { kind: noop, x: 0.5 }\n";
        let mut cluster = Cluster::new();
        let command = Command::SubmitSweep {
            request: 1,
            name: "waits".to_owned(),
            spec: spec::check(text, &[]).unwrap().canonical(),
            dataset: None,
            origin: Default::default(),
            at: WallMs(0),
        };
        cluster.apply(LogIndex(1), command);
        let (leader, _) = Leader::new(Time::default(), LeaderConfig::default(), &cluster);
        let mut event_logger = EventLogger::default();
        let lines = event_logger.changed_reasons(&cluster, &leader);
        assert_eq!(lines.len(), 1);
        assert_eq!(lines[0].0, "waits");
        assert!(lines[0].1.contains("no worker"), "{lines:?}");
        assert!(event_logger.changed_reasons(&cluster, &leader).is_empty());
        event_logger.reasons.clear();
        assert_eq!(event_logger.changed_reasons(&cluster, &leader), lines);
    }
}
