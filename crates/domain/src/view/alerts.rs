//! What needs a person. The first page, `top`, Prometheus and the webhooks all show this list.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::steps::blockages;
use super::{HoldDocument, notable_holds};
use crate::cluster::{Cluster, Sweep, SweepState, WorkerState, list_names};
use crate::id::SweepId;
use crate::leader::Leader;
use crate::model::hold::HoldKind;
use crate::model::worker::WorkerInfo;
use crate::placement::check_fit;

/// The states of alerts. The alert of a hold has the state of that hold instead.
pub const LOST: &str = "lost";
pub const UNREACHABLE: &str = "unreachable";
pub const DISK_FULL: &str = "disk-full";
/// Outputs exist only on a worker, whose disk is running out of space.
pub const UNSTORED_OUTPUTS: &str = "unstored-outputs";
pub const AWAITS_OWNER: &str = "awaits-owner";
/// A job in place may still run on a lost worker.
pub const STRANDED: &str = "stranded";
pub const BLOCKED: &str = "blocked";
pub const WEBHOOK_FAILING: &str = "webhook-failing";

/// A trouble of a worker, a GPU, a coordinator or a sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertDocument {
    pub state: String,
    pub worker: Option<String>,
    pub device: Option<String>,
    /// The address of a coordinator.
    pub coordinator: Option<String>,
    pub sweep: Option<String>,
    pub owner: Option<String>,
    pub reason: Option<String>,
    pub by: Option<String>,
    pub until: Option<String>,
    /// A sentence with the subject, the trouble and the remedy.
    pub text: String,
    /// The sweeps that cannot go on because of the trouble.
    #[serde(skip)]
    pub affected: Vec<SweepId>,
}

impl AlertDocument {
    pub fn new(state: &str, text: String) -> AlertDocument {
        AlertDocument {
            state: state.to_owned(),
            text,
            ..AlertDocument::default()
        }
    }

    /// Identifies the alert for as long as its trouble lasts, even if the text changes. Keys are
    /// stored in the log.
    pub fn key(&self) -> String {
        format!("{} {}", self.state, self.subject())
    }

    /// Identifies what is in trouble.
    pub fn subject(&self) -> String {
        let parts = [&self.worker, &self.device, &self.coordinator, &self.sweep];
        let parts = parts.map(|part| part.as_deref().unwrap_or_default());
        parts.join("|")
    }

    /// Whether a worker or a GPU is [set aside](crate::model::hold).
    pub fn is_hold(&self) -> bool {
        let others = [LOST, UNREACHABLE, DISK_FULL, UNSTORED_OUTPUTS];
        self.worker.is_some() && !others.contains(&self.state.as_str())
    }

    /// False for a worker or a GPU that somebody has closed or drained on purpose.
    pub fn needs_person(&self) -> bool {
        ![HoldKind::Closed.name(), HoldKind::Draining.name()].contains(&self.state.as_str())
    }

    fn of_worker(state: &str, worker: &WorkerInfo, reason: String) -> AlertDocument {
        AlertDocument {
            worker: Some(worker.name.clone()),
            reason: Some(reason.clone()),
            ..AlertDocument::new(state, reason)
        }
    }

    fn of_hold(worker: String, hold: HoldDocument) -> AlertDocument {
        let alert = AlertDocument::new(&hold.state, hold.line(&worker));
        AlertDocument {
            worker: Some(worker),
            device: hold.device,
            sweep: hold.sweep,
            reason: hold.reason,
            by: hold.by,
            until: hold.until,
            ..alert
        }
    }

    /// `what`: the beginning of the text, which the owner and the reason follow.
    fn of_sweep(state: &str, sweep: &Sweep, what: &str, reason: String) -> AlertDocument {
        let text = match sweep.owner() {
            Some(owner) => format!("{what} (owner: {owner}): {reason}"),
            None => format!("{what}: {reason}"),
        };
        AlertDocument {
            sweep: Some(sweep.name.clone()),
            owner: sweep.owner().map(str::to_owned),
            reason: Some(reason),
            affected: vec![sweep.id],
            ..AlertDocument::new(state, text)
        }
    }
}

/// The alerts about workers and sweeps. Those about coordinators are not in the replicated state.
pub fn alerts(cluster: &Cluster, leader: &Leader) -> Vec<AlertDocument> {
    let is_open = |sweep: &&Sweep| matches!(sweep.state, SweepState::Running | SweepState::Paused);
    let open: Vec<&Sweep> = cluster.sweeps().filter(is_open).collect();
    let without_worker = without_usable_worker(cluster, leader, &open);

    let mut alerts = dead_machines(cluster, &without_worker);
    alerts.extend(worker_troubles(cluster, leader, &without_worker));
    let holds = notable_holds(cluster, leader).into_iter();
    alerts.extend(holds.map(|((worker, ..), hold)| AlertDocument::of_hold(worker, hold)));
    alerts.extend(open.iter().filter_map(|sweep| paused_job(sweep)));
    alerts.extend(blocked_pipelines(cluster, &open));
    alerts
}

/// The names of the workers whose health the leader does not know now, for example because they
/// have not connected to a new leader yet.
pub fn workers_of_unknown_health(cluster: &Cluster, leader: &Leader) -> BTreeSet<String> {
    let answers = |id| leader.contact(id).is_some_and(|contact| contact.answers());
    let silent = cluster.workers().filter(|worker| !answers(worker.id()));
    let mut names: BTreeSet<String> = silent.map(|worker| worker.info.name.clone()).collect();

    let holds = crate::leader::holds(cluster, Some(leader)).into_iter();
    let checked = holds.filter(|hold| hold.kind == HoldKind::Checking);
    names.extend(checked.map(|hold| hold.name.to_owned()));
    names
}

fn fits(sweep: &Sweep, worker: &WorkerInfo) -> bool {
    check_fit(&sweep.spec, &worker.labels, worker.memory, &worker.slots).is_ok()
}

/// The waiting sweeps that fit no worker of the fleet, except for workers with a full disk.
fn without_usable_worker<'a>(
    cluster: &Cluster,
    leader: &Leader,
    open: &[&'a Sweep],
) -> Vec<&'a Sweep> {
    let has_space = |worker: &&WorkerState| leader.why_disk_full(cluster, worker.id()).is_none();
    let usable: Vec<&WorkerState> = cluster.workers().filter(has_space).collect();
    if cluster.lost_workers().is_empty() && usable.len() == cluster.workers().count() {
        return Vec::new();
    }

    // Fitting is slow in a long queue, and only a sweep's own webhook needs the result.
    let lacks_worker = |sweep: &&Sweep| {
        sweep.spec.tracking.notify.tells("attention")
            && sweep.waits_for_workers()
            && !usable.iter().any(|worker| fits(sweep, &worker.info))
    };
    open.iter().copied().filter(lacks_worker).collect()
}

fn dead_machines(cluster: &Cluster, without_worker: &[&Sweep]) -> Vec<AlertDocument> {
    let mut alerts = Vec::new();
    for lost in cluster.lost_workers() {
        let name = &lost.info.name;
        let reason = &lost.reason;
        let waiting = without_worker.iter().filter(|s| fits(s, &lost.info));
        alerts.push(AlertDocument {
            text: format!(
                "{name} is lost: {reason}. If it is gone for good: bonfire fleet remove {name}"
            ),
            affected: waiting.map(|sweep| sweep.id).collect(),
            ..AlertDocument::of_worker(LOST, &lost.info, reason.clone())
        });
    }
    alerts
}

fn worker_troubles(
    cluster: &Cluster,
    leader: &Leader,
    without_worker: &[&Sweep],
) -> Vec<AlertDocument> {
    let mut alerts = Vec::new();
    for worker in cluster.workers() {
        let unstored = leader.unstored_outputs(cluster, worker.id());
        if let Some(reason) = leader.why_silent(cluster, worker.id()) {
            alerts.push(AlertDocument::of_worker(UNREACHABLE, &worker.info, reason));
        } else if let Some(mut reason) = leader.why_disk_full(cluster, worker.id()) {
            reason.extend(unstored.map(|unstored| format!("; {unstored}")));
            let running = worker.attempts().map(|(_, id)| id.trial.sweep);
            let waiting = without_worker.iter().filter(|s| fits(s, &worker.info));
            alerts.push(AlertDocument {
                affected: running.chain(waiting.map(|sweep| sweep.id)).collect(),
                ..AlertDocument::of_worker(DISK_FULL, &worker.info, reason)
            });
        } else if let Some(reason) = unstored {
            alerts.push(AlertDocument::of_worker(
                UNSTORED_OUTPUTS,
                &worker.info,
                reason,
            ));
        }
    }
    alerts
}

/// The alert for a job in place that bonfire must not restart by itself.
fn paused_job(sweep: &Sweep) -> Option<AlertDocument> {
    let (state, reason) = if sweep.state == SweepState::Paused {
        (AWAITS_OWNER, sweep.why_paused_by_restore()?)
    } else if let Some(reason) = sweep.why_awaits_consent() {
        (AWAITS_OWNER, reason)
    } else {
        (STRANDED, sweep.why_paused_in_place()?)
    };
    let what = format!("{} waits for its owner", sweep.name);
    Some(AlertDocument::of_sweep(state, sweep, &what, reason))
}

/// One alert for each step that needs a remedy. The alert is about that step, so that it stays the
/// same while the steps behind it are paused, resumed or cancelled.
fn blocked_pipelines(cluster: &Cluster, open: &[&Sweep]) -> Vec<AlertDocument> {
    let mut blockages = blockages(cluster, open);
    let mut by_cause: BTreeMap<SweepId, (String, Vec<&Sweep>)> = BTreeMap::new();
    for sweep in open.iter().filter(|sweep| sweep.awaits_steps()) {
        if let Some(blockage) = blockages.remove(&sweep.id) {
            let entry = by_cause.entry(blockage.step);
            let (_, blocked) = entry.or_insert((blockage.why, Vec::new()));
            blocked.push(sweep);
        }
    }

    let alert = |(cause, (why, blocked)): (SweepId, (String, Vec<&Sweep>))| {
        let names: Vec<String> = blocked.iter().map(|step| step.name.clone()).collect();
        let what = format!("the pipeline with {} cannot go on", list_names(&names));
        // The step that has failed may be the only one with a webhook.
        let with_awaited = blocked.iter().flat_map(|s| s.awaited().chain([s.id]));
        Some(AlertDocument {
            affected: with_awaited.collect(),
            ..AlertDocument::of_sweep(BLOCKED, cluster.sweep(cause)?, &what, why)
        })
    };
    by_cause.into_iter().filter_map(alert).collect()
}
