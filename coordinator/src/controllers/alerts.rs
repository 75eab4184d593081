//! Tells the log and the webhooks when something needs a person, and when that has ended.
//!
//! There is no queue of messages. Each receiver is sent the difference between the current alerts
//! and those that it knows, so a receiver that was down catches up. What a receiver knows is in the
//! replicated log, so a new leader neither repeats nor drops an alert.

mod changes;
mod own_disk;
mod receivers;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bonfire_domain::cluster::SweepState;
use bonfire_domain::spec::Notify;
use bonfire_domain::view::alerts::{self, AlertDocument, UNREACHABLE};
use tokio_util::sync::CancellationToken;

use self::changes::{KnownAlerts, Subjects};
use self::receivers::{Receivers, Subscription};
use super::notifications::is_of_due_message;
use super::webhooks::{FLUSH_TIMEOUT, RECORD_TIMEOUT, Webhook, Webhooks};
use crate::app::{App, AppError, View};
use crate::observe::health::Health;
use crate::replication::group::Coordinators;
use crate::replication::replicator::Replicator;

pub(crate) use own_disk::watch_own_disk;

/// Some alerts come from heartbeats, which are not in the Raft log. So waiting for the next log
/// entry would miss them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks of the other coordinators.
const PEER_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The sources of a leader's alerts. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Alerts {
    pub(crate) webhooks: Webhooks,
    pub(crate) health: Health,
    /// The address of this coordinator.
    pub(crate) address: String,
    pub(crate) nodes: Option<Coordinators>,
    pub(crate) replicator: Option<Replicator>,
}

/// What one round reads.
struct Situation {
    alerts: Vec<AlertDocument>,
    subjects: Subjects,
    subscriptions: Vec<Subscription>,
    recorded: receivers::Records,
}

impl Alerts {
    /// All that needs a person. `unreachable`: the coordinators that do not answer.
    pub(crate) fn attention(
        &self,
        view: &View<'_>,
        unreachable: &BTreeSet<u64>,
    ) -> Vec<AlertDocument> {
        let mut alerts: Vec<_> = own_disk::alert(&self.health, &self.address)
            .into_iter()
            .collect();
        alerts.extend(self.of_fleet(view, unreachable));
        alerts.extend(self.webhooks.failures(view.cluster));
        alerts.retain(AlertDocument::needs_person);
        alerts
    }

    /// The alerts that the leader sends to the fleet's webhook.
    fn of_fleet(&self, view: &View<'_>, unreachable: &BTreeSet<u64>) -> Vec<AlertDocument> {
        let mut alerts = Vec::new();
        for (node, address) in self.nodes.iter().flat_map(|nodes| &nodes.addresses) {
            if unreachable.contains(node) {
                let text = format!(
                    "the coordinator {address} does not answer: start it again, with the leader's version. If it is gone for good: bonfire fleet leave {address}"
                );
                alerts.push(AlertDocument {
                    coordinator: Some(address.clone()),
                    ..AlertDocument::new(UNREACHABLE, text)
                });
            }
        }
        if let Some(leader) = view.leader {
            alerts.extend(alerts::alerts(view.cluster, leader));
        }
        alerts
    }

    /// Sends alerts until the coordinator stops. `notify`: the fleet's webhook.
    pub(crate) async fn run(self, app: App, notify: Notify, stop: CancellationToken) {
        let mut rounds = Rounds {
            receivers: Receivers::new(self.webhooks.clone()),
            logged: KnownAlerts::default(),
            unreachable: BTreeSet::new(),
            sources: self,
            app,
            notify,
        };

        let mut next_peer_check = Instant::now();
        while !stop.is_cancelled() {
            if let Some(replicator) = &rounds.sources.replicator
                && Instant::now() >= next_peer_check
                && let Some(peers) = stop
                    .run_until_cancelled(replicator.unreachable_peers())
                    .await
            {
                rounds.sources.log_reachability(&rounds.unreachable, &peers);
                rounds.unreachable = peers;
                next_peer_check = Instant::now() + PEER_CHECK_INTERVAL;
            }
            if !rounds.run_one().await {
                return;
            }
            let pause = rounds.receivers.wait(POLL_INTERVAL);
            stop.run_until_cancelled(pause).await;
        }

        // `bonfire run` stops its coordinator as soon as its sweep cannot go on. What does not
        // arrive in time is sent by the next leader.
        let flush = async {
            while rounds.run_one().await && rounds.receivers.is_sending() {
                rounds.receivers.wait(POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flush).await;
    }

    /// Logs at once which coordinators have gone or come back. Their alerts wait for minutes.
    fn log_reachability(&self, before: &BTreeSet<u64>, unreachable: &BTreeSet<u64>) {
        for (node, coordinator) in self.nodes.iter().flat_map(|nodes| &nodes.addresses) {
            if unreachable.contains(node) && !before.contains(node) {
                tracing::warn!(coordinator, "a coordinator does not answer");
            } else if before.contains(node) && !unreachable.contains(node) {
                tracing::info!(coordinator, "a coordinator answers again");
            }
        }
    }

    /// `None` if this coordinator does not lead.
    fn situation(
        &self,
        view: &View<'_>,
        unreachable: &BTreeSet<u64>,
        notify: &Notify,
    ) -> Option<Situation> {
        let cluster = view.cluster;
        let subjects = Subjects::of(cluster, view.leader?);
        let alerts = self.of_fleet(view, unreachable);
        let own_disk = own_disk::alert(&self.health, &self.address);

        let mut subscriptions = Vec::new();
        if !notify.is_off() {
            subscriptions.push(Subscription::of_fleet(notify, alerts.clone()));
        }
        for sweep in cluster.sweeps() {
            let wanted = &sweep.spec.tracking.notify;
            // The fleet's webhook gets every alert anyway.
            if wanted.is_off() || !wanted.tells("attention") || wanted.url == notify.url {
                continue;
            }

            let affecting = alerts.iter().filter(|a| a.affected.contains(&sweep.id));
            let mut own: Vec<AlertDocument> = affecting.cloned().collect();
            if sweep.state == SweepState::Running {
                own.extend(own_disk.clone());
            }
            if !own.is_empty() || !sweep.state.is_terminal() {
                let webhook = Webhook {
                    notify: wanted.clone(),
                    of: sweep.name.clone(),
                    is_of_sweep: true,
                };
                subscriptions.push(Subscription::of_sweep(webhook, own));
            }
        }

        let mut recorded = cluster.sent_alerts().clone();
        recorded.retain(|id, _| !is_of_due_message(id));
        // A command in the data directory of a stopped fleet does not know the fleet's webhook, and
        // must not delete its records.
        if view.is_for_command && notify.is_off() {
            recorded.retain(|id, _| !receivers::is_of_fleet(id));
        }

        view.leader?; // only the leader sends alerts
        Some(Situation {
            alerts,
            subjects,
            subscriptions,
            recorded,
        })
    }
}

/// What the controller keeps from one round to the next.
struct Rounds {
    sources: Alerts,
    app: App,
    notify: Notify,
    receivers: Receivers,
    logged: KnownAlerts,
    unreachable: BTreeSet<u64>,
}

impl Rounds {
    /// Returns false if the main loop has ended.
    async fn run_one(&mut self) -> bool {
        let sources = self.sources.clone();
        let unreachable = self.unreachable.clone();
        let notify = self.notify.clone();
        let read = move |view: &View<'_>| sources.situation(view, &unreachable, &notify);
        let situation = match self.app.read_local(read).await {
            Ok(Some(situation)) => situation,
            Ok(None) | Err(AppError::Busy) => return true,
            Err(_) => return false,
        };

        let now = Instant::now();
        for change in self.logged.due(&situation.alerts, &situation.subjects, now) {
            let alert = &change.alert;
            let text = &change.text;
            if alert.needs_person() && !change.has_ended {
                tracing::warn!(worker = alert.worker, sweep = alert.sweep, "{text}");
            } else {
                tracing::info!(worker = alert.worker, sweep = alert.sweep, "{text}");
            }
            self.logged.apply(change);
        }

        // Sending does not wait for the log, whose disk may be full.
        let recorded = &situation.recorded;
        self.receivers
            .send_due(situation.subscriptions, &situation.subjects, recorded, now);
        let commands = self.receivers.missing_records(recorded);
        if !commands.is_empty() {
            let _ = tokio::time::timeout(RECORD_TIMEOUT, self.app.propose_all(commands)).await;
        }
        true
    }
}
