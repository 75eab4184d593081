//! Decides which messages a receiver of alerts is due. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bonfire_domain::cluster::{Cluster, Sweep, SweepState};
use bonfire_domain::leader::Leader;
use bonfire_domain::model::hold::machine_of;
use bonfire_domain::view::alerts::{
    AlertDocument, BLOCKED, DISK_FULL, LOST, UNREACHABLE, UNSTORED_OUTPUTS,
    workers_of_unknown_health,
};
use serde_json::{Value, json};

/// A shorter silence is a restart or a hiccup of the network, and needs nobody.
const SILENCE_MIN: Duration = Duration::from_secs(120);
/// A trouble that tends to come and go has ended only after this time without it.
const RECOVERY_MIN: Duration = Duration::from_secs(60);

/// The names of the workers and sweeps that alerts may be about.
#[derive(Default)]
pub(super) struct Subjects {
    in_fleet: BTreeSet<String>,
    of_unknown_health: BTreeSet<String>,
    /// For each host, its newest worker with a default name.
    by_host: BTreeMap<String, String>,
    /// The sweeps that are open, and the steps that have succeeded.
    sound_steps: BTreeSet<String>,
}

impl Subjects {
    pub(super) fn of(cluster: &Cluster, leader: &Leader) -> Subjects {
        let mut workers: Vec<_> = cluster.workers().collect();
        workers.sort_by_key(|worker| worker.joined);
        let infos = workers.iter().map(|worker| &worker.info);
        let with_default_name = infos.clone().filter(|info| machine_of(info) != info.name);

        let is_sound = |sweep: &&Sweep| {
            let mut related = sweep.predecessors().chain(sweep.downstream_steps());
            let has_succeeded = sweep.state == SweepState::Completed;
            !sweep.state.is_terminal() || (has_succeeded && related.next().is_some())
        };
        let sound = cluster.sweeps().filter(is_sound);

        Subjects {
            in_fleet: infos.map(|info| info.name.clone()).collect(),
            of_unknown_health: workers_of_unknown_health(cluster, leader),
            by_host: with_default_name
                .map(|info| (machine_of(info).to_owned(), info.name.clone()))
                .collect(),
            sound_steps: sound.map(|sweep| sweep.name.clone()).collect(),
        }
    }

    /// A default name is the host and four digits, which change at each start.
    fn on_host_of(&self, name: &str) -> Option<&String> {
        let (host, digits) = name.rsplit_once('-')?;
        let is_default = digits.len() == 4 && digits.bytes().all(|byte| byte.is_ascii_digit());
        if is_default {
            self.by_host.get(host)
        } else {
            None
        }
    }
}

/// The beginning or the end of an alert.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) alert: AlertDocument,
    pub(super) has_ended: bool,
    pub(super) text: String,
}

/// The alerts that one receiver knows, by their keys.
#[derive(Default)]
pub(super) struct KnownAlerts {
    pub(super) alerts: BTreeMap<String, AlertDocument>,
    /// Since when an alert is current but not known, or known but not current.
    differs_since: BTreeMap<String, Instant>,
}

impl Change {
    /// The message for a webhook.
    pub(super) fn body(&self) -> Value {
        let mut body = json!(self.alert);
        body["text"] = json!(self.text);
        body["event"] = json!(match (self.alert.is_hold(), self.has_ended) {
            (true, false) => "set_aside",
            (true, true) => "back",
            (false, false) => "attention",
            (false, true) => "resolved",
        });
        body
    }
}

impl KnownAlerts {
    /// The changes that the receiver should hear now, the ends first. A change stays due until it
    /// is passed to [`KnownAlerts::apply`].
    pub(super) fn due(
        &mut self,
        current: &[AlertDocument],
        subjects: &Subjects,
        now: Instant,
    ) -> Vec<Change> {
        let current: BTreeMap<String, &AlertDocument> =
            current.iter().map(|alert| (alert.key(), alert)).collect();
        let earlier = std::mem::take(&mut self.differs_since);
        let mut has_lasted = |key: &String, time: Duration| {
            let since = earlier.get(key).copied().unwrap_or(now);
            self.differs_since.insert(key.clone(), since);
            now.duration_since(since) >= time
        };

        let mut changes = Vec::new();
        let mut obsolete = Vec::new();
        for (key, alert) in &self.alerts {
            // A worker that has not reported to a new leader yet may still have its trouble.
            let is_unsure = |name| alert.state != LOST && subjects.of_unknown_health.contains(name);
            if current.contains_key(key) || alert.worker.as_ref().is_some_and(is_unsure) {
                continue;
            }

            if is_obsolete(alert, &current, subjects) {
                obsolete.push(key.clone());
            } else if has_lasted(key, end_delay(alert)) {
                changes.push(Change {
                    alert: alert.clone(),
                    has_ended: true,
                    text: end_text(alert, subjects),
                });
            }
        }

        for (key, alert) in &current {
            if !self.alerts.contains_key(key) && has_lasted(key, start_delay(alert)) {
                changes.push(Change {
                    alert: (*alert).clone(),
                    has_ended: false,
                    text: alert.text.clone(),
                });
            }
        }

        self.alerts.retain(|key, _| !obsolete.contains(key));
        changes
    }

    /// Records that the receiver has heard a change.
    pub(super) fn apply(&mut self, change: Change) {
        let key = change.alert.key();
        self.differs_since.remove(&key);
        if change.has_ended {
            self.alerts.remove(&key);
        } else {
            self.alerts.insert(key, change.alert);
        }
    }
}

/// Whether an alert has ended without good news: its worker has left or is lost, or another trouble
/// has taken its place.
fn is_obsolete(
    alert: &AlertDocument,
    current: &BTreeMap<String, &AlertDocument>,
    subjects: &Subjects,
) -> bool {
    let has_left = |name| alert.state != LOST && !subjects.in_fleet.contains(name);
    let takes_its_place = |other: &&AlertDocument| {
        other.subject() == alert.subject() && other.is_hold() == alert.is_hold()
    };
    alert.worker.as_ref().is_some_and(has_left) || current.values().any(takes_its_place)
}

fn start_delay(alert: &AlertDocument) -> Duration {
    match alert.state.as_str() {
        UNREACHABLE => SILENCE_MIN,
        _ => Duration::ZERO,
    }
}

fn end_delay(alert: &AlertDocument) -> Duration {
    match alert.state.as_str() {
        UNREACHABLE | DISK_FULL | UNSTORED_OUTPUTS => RECOVERY_MIN,
        _ => Duration::ZERO,
    }
}

fn end_text(alert: &AlertDocument, subjects: &Subjects) -> String {
    let name = match (&alert.worker, &alert.coordinator) {
        (Some(worker), _) => worker.clone(),
        (None, Some(address)) => format!("the coordinator {address}"),
        (None, None) => alert.sweep.clone().unwrap_or_default(),
    };
    match (alert.state.as_str(), &alert.device) {
        (LOST, _) if subjects.in_fleet.contains(&name) => format!("{name} is back"),
        (LOST, _) => match subjects.on_host_of(&name) {
            Some(worker) => format!("{name} is no longer lost: its machine now runs {worker}"),
            None => format!("{name} was removed, or has come back under another name"),
        },
        (DISK_FULL, _) => format!("the disk of {name} is no longer full"),
        (UNSTORED_OUTPUTS, _) => format!("unstored outputs no longer fill the disk of {name}"),
        (BLOCKED, _) if subjects.sound_steps.contains(&name) => {
            format!("{name} no longer blocks its pipeline")
        }
        (BLOCKED, _) => format!("{name} was not mended, but no step waits for it any longer"),
        ("no-driver", _) => format!("the GPU driver of {name} works again"),
        ("no-engine", _) => format!("{name} can run containers again"),
        _ if alert.worker.is_none() && alert.sweep.is_some() => {
            format!("{name} no longer waits for its owner")
        }
        (state, Some(device)) => format!("{device} of {name} is no longer {state}"),
        (state, None) => format!("{name} is no longer {state}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has a second, the state of the worker `m` or "", what the leader knows about `m`,
    /// and the expected message or "".
    #[track_caller]
    fn check(steps: &[(u64, &str, &str, &str)]) {
        let start = Instant::now();
        let mut known = KnownAlerts::default();
        for &(second, state, contact, expected) in steps {
            let names = |has_m: bool| has_m.then(|| "m".to_owned()).into_iter().collect();
            let subjects = Subjects {
                in_fleet: names(contact != "gone"),
                of_unknown_health: names(contact == "silent"),
                ..Subjects::default()
            };
            let alert = AlertDocument {
                worker: Some("m".to_owned()),
                ..AlertDocument::new(state, state.to_owned())
            };
            let current = if state.is_empty() {
                vec![]
            } else {
                vec![alert]
            };

            let mut messages = Vec::new();
            for change in known.due(&current, &subjects, start + Duration::from_secs(second)) {
                let body = change.body();
                messages.push(format!("{} {}", body["event"], body["text"]).replace('"', ""));
                known.apply(change);
            }
            assert_eq!(messages.join("; "), expected, "at {second} s");
        }
    }

    #[test]
    fn a_disk_that_fills_again_and_again_gives_two_messages() {
        check(&[
            (0, DISK_FULL, "answers", "attention disk-full"),
            (1, "", "answers", ""),
            (50, DISK_FULL, "answers", ""),
            (51, "", "answers", ""),
            (110, "", "answers", ""),
            (
                111,
                "",
                "answers",
                "resolved the disk of m is no longer full",
            ),
            (200, "", "answers", ""),
        ]);
    }

    #[test]
    fn a_trouble_does_not_end_while_its_worker_is_silent() {
        check(&[
            (0, "unhealthy", "answers", "set_aside unhealthy"),
            (500, "", "silent", ""),
            (501, "unhealthy", "answers", ""),
            (502, "", "answers", "back m is no longer unhealthy"),
        ]);
    }

    #[test]
    fn only_a_long_silence_is_told_and_a_loss_is_no_recovery() {
        check(&[
            (0, UNREACHABLE, "silent", ""),
            (100, "", "answers", ""),
            (101, UNREACHABLE, "silent", ""),
            (220, UNREACHABLE, "silent", ""),
            (221, UNREACHABLE, "silent", "attention unreachable"),
            (700, LOST, "gone", "attention lost"),
            (900, LOST, "gone", ""),
            (901, "", "answers", "resolved m is back"),
        ]);
    }
}
