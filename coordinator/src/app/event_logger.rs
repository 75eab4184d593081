//! Logs what happens in the fleet: sweeps, workers, failed attempts, and why sweeps wait.

use std::collections::BTreeMap;

use bonfire_domain::cluster::SweepState;
use bonfire_domain::messages::command::Admission;
use bonfire_domain::messages::effect::Effect;
use bonfire_domain::{Cluster, Leader, SweepId};

/// The reasons why sweeps wait are checked after this many ticks.
const TICKS_BETWEEN_CHECKS: u32 = 10;

#[derive(Default)]
pub(super) struct EventLogger {
    ticks: u32,
    /// The last logged reason of each waiting sweep.
    reasons: BTreeMap<SweepId, String>,
}

impl EventLogger {
    /// Logs an effect if it is interesting for users.
    pub(super) fn log(&self, cluster: &Cluster, effect: &Effect) {
        match effect {
            Effect::SweepCreated { sweep } => {
                if let Some(sweep) = cluster.sweep(*sweep) {
                    tracing::info!(sweep = sweep.name, "a sweep started");
                }
            }
            Effect::SweepEnded { sweep } => {
                if let Some(sweep) = cluster.sweep(*sweep) {
                    let state = sweep.state.name();
                    let reason = sweep.reason.as_deref().unwrap_or_default();
                    tracing::info!(sweep = sweep.name, state, reason, "a sweep ended");
                }
            }
            Effect::TrialReady { trial, tries } if *tries > 0 => {
                if let Some(sweep) = cluster.sweep(trial.sweep)
                    && let Some(trial) = sweep.trial(trial.number)
                {
                    let name = format!("{}/{}", sweep.name, trial.number);
                    let attempt = trial.attempt.0;
                    let reason = trial.reason.as_deref().unwrap_or_default();
                    tracing::info!(trial = name, attempt, reason, "an attempt failed");
                }
            }
            Effect::Reinstated { id } => {
                if let Some(sweep) = cluster.sweep(id.trial.sweep) {
                    tracing::info!(
                        trial = sweep.label_of(id.trial.number),
                        attempt = id.attempt.0,
                        "a lost worker is back, and its copy of a trial overrules the restart"
                    );
                }
            }
            Effect::WorkerChanged { worker } => {
                if let Some(worker) = cluster.worker(*worker) {
                    let name = &worker.info.name;
                    let slots = worker.info.slots.len();
                    match &worker.admission {
                        Admission::Open => tracing::info!(name, slots, "a worker accepts trials"),
                        Admission::Draining => {
                            tracing::info!(name, "a worker accepts no new trials")
                        }
                        Admission::Quarantined { reason } => {
                            tracing::warn!(name, reason, "a worker is quarantined");
                        }
                    }
                }
            }
            Effect::WorkerLost { name, .. } => tracing::info!(name, "a worker is gone"),
            _ => {}
        }
    }

    /// Regularly logs why running sweeps wait, if that has changed.
    pub(super) fn tick(&mut self, cluster: &Cluster, leader: &Leader) {
        self.ticks = (self.ticks + 1) % TICKS_BETWEEN_CHECKS;
        if self.ticks != 0 {
            return;
        }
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
        let command = Command::CreateSweep {
            request: 1,
            name: "waits".to_owned(),
            spec: spec::check(text, &[]).unwrap().canonical(),
            dataset: None,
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
