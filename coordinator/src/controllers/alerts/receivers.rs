//! The webhooks that get alerts: what each webhook knows, and the message that is on its way there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bonfire_domain::Digest;
use bonfire_domain::messages::command::Command;
use bonfire_domain::model::alert::SentAlertId;
use bonfire_domain::spec::Notify;
use bonfire_domain::view::alerts::AlertDocument;
use tokio::task::JoinSet;

use super::changes::{Change, KnownAlerts, Subjects};
use crate::controllers::webhooks::{Delivery, Webhook, Webhooks};

/// The pause after all attempts to deliver a message have failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);
/// The beginning of the receiver id of the fleet's webhook.
const FLEET_PREFIX: &str = "fleet-";

/// The alerts that webhooks know according to the replicated log, as JSON.
pub(super) type Records = BTreeMap<SentAlertId, String>;

/// A webhook, and the current alerts that are meant for that webhook.
pub(super) struct Subscription {
    /// Depends on the address, so that a new address gets all current alerts.
    receiver: String,
    webhook: Webhook,
    alerts: Vec<AlertDocument>,
}

pub(super) struct Receivers {
    webhooks: Webhooks,
    by_id: BTreeMap<String, Receiver>,
    /// At most one message for each receiver, so that its messages arrive in order.
    deliveries: JoinSet<(String, Change, Delivery)>,
}

#[derive(Default)]
struct Receiver {
    known: KnownAlerts,
    /// The keys of known alerts that the webhook has refused. They are not recorded, so the next
    /// leader tries again: the operator may have corrected its environment.
    refused: BTreeSet<String>,
    is_sending: bool,
    paused_until: Option<Instant>,
}

impl Subscription {
    pub(super) fn of_fleet(notify: &Notify, alerts: Vec<AlertDocument>) -> Subscription {
        Subscription {
            receiver: format!("{FLEET_PREFIX}{}", digest(notify)),
            webhook: Webhook {
                notify: notify.clone(),
                of: "the fleet".to_owned(),
                is_of_sweep: false,
            },
            alerts,
        }
    }

    pub(super) fn of_sweep(webhook: Webhook, alerts: Vec<AlertDocument>) -> Subscription {
        Subscription {
            receiver: digest(&webhook.notify),
            webhook,
            alerts,
        }
    }
}

fn digest(notify: &Notify) -> String {
    Digest::of(format!("{} {}", notify.url, notify.secret).as_bytes()).short()
}

pub(super) fn is_of_fleet(id: &SentAlertId) -> bool {
    id.receiver.starts_with(FLEET_PREFIX)
}

impl Receivers {
    pub(super) fn new(webhooks: Webhooks) -> Receivers {
        Receivers {
            webhooks,
            by_id: BTreeMap::new(),
            deliveries: JoinSet::new(),
        }
    }

    /// Starts to send the next message to each receiver that is due one.
    pub(super) fn send_due(
        &mut self,
        subscriptions: Vec<Subscription>,
        subjects: &Subjects,
        recorded: &Records,
        now: Instant,
    ) {
        // Several sweeps may have the same webhook, such as the steps of a pipeline.
        let mut merged: BTreeMap<String, (Webhook, Vec<AlertDocument>)> = BTreeMap::new();
        for subscription in subscriptions {
            let entry = merged.entry(subscription.receiver);
            let (_, alerts) = entry.or_insert((subscription.webhook, Vec::new()));
            alerts.extend(subscription.alerts);
        }
        self.by_id
            .retain(|id, receiver| receiver.is_sending || merged.contains_key(id));

        for (id, (webhook, alerts)) in merged {
            let entry = self.by_id.entry(id.clone());
            let receiver = entry.or_insert_with(|| Receiver::from_records(&id, recorded));
            let hears_ends = id.starts_with(FLEET_PREFIX);
            let Some(change) = receiver.next_change(&alerts, subjects, hears_ends, now) else {
                continue;
            };

            receiver.is_sending = true;
            let webhooks = self.webhooks.clone();
            self.deliveries.spawn(async move {
                let delivery = webhooks.send(&webhook, change.body()).await;
                (id, change, delivery)
            });
        }
    }

    pub(super) fn is_sending(&self) -> bool {
        !self.deliveries.is_empty()
    }

    /// Waits until a delivery has ended, but not longer than `time`. Safe to cancel.
    pub(super) async fn wait(&mut self, time: Duration) {
        let (id, change, delivery) = tokio::select! {
            Some(Ok(ended)) = self.deliveries.join_next() => ended,
            () = tokio::time::sleep(time) => return,
        };
        let Some(receiver) = self.by_id.get_mut(&id) else {
            return;
        };

        receiver.is_sending = false;
        match delivery {
            Delivery::Accepted => receiver.known.apply(change),
            Delivery::Refused => {
                receiver.refused.insert(change.alert.key());
                receiver.known.apply(change);
            }
            Delivery::Failed => receiver.paused_until = Some(Instant::now() + FAILURE_PAUSE),
        }
    }

    /// The commands that bring the records in the log up to date.
    pub(super) fn missing_records(&self, recorded: &Records) -> Vec<Command> {
        let mut accepted = BTreeMap::new();
        for (id, receiver) in &self.by_id {
            for (key, alert) in &receiver.known.alerts {
                if !receiver.refused.contains(key) {
                    let receiver = id.clone();
                    let key = key.clone();
                    accepted.insert(SentAlertId { receiver, key }, alert);
                }
            }
        }

        let record = |id: &SentAlertId, alert| Command::RecordAlert {
            id: id.clone(),
            alert,
        };
        let ended = recorded.keys().filter(|id| !accepted.contains_key(id));
        let new = accepted.iter().filter(|(id, _)| !recorded.contains_key(id));
        ended
            .map(|id| record(id, None))
            .chain(new.map(|(id, alert)| record(id, serde_json::to_string(alert).ok())))
            .collect()
    }
}

impl Receiver {
    fn from_records(receiver_id: &str, recorded: &Records) -> Receiver {
        let mut receiver = Receiver::default();
        for (id, json) in recorded {
            if id.receiver == receiver_id
                && let Ok(alert) = serde_json::from_str(json)
            {
                receiver.known.alerts.insert(id.key.clone(), alert);
            }
        }
        receiver
    }

    /// `hears_ends` is false for the webhook of a sweep: a trouble may go on although it no longer
    /// affects the sweep.
    fn next_change(
        &mut self,
        alerts: &[AlertDocument],
        subjects: &Subjects,
        hears_ends: bool,
        now: Instant,
    ) -> Option<Change> {
        self.refused
            .retain(|key| self.known.alerts.contains_key(key));
        let changes = self.known.due(alerts, subjects, now);
        if self.is_sending || self.paused_until.is_some_and(|end| now < end) {
            return None;
        }

        for change in changes {
            if hears_ends || !change.has_ended {
                return Some(change);
            }
            self.known.apply(change);
        }
        None
    }
}
