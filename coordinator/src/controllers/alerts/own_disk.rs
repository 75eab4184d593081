//! Tells the fleet's webhook that the disk of this coordinator is full.
//!
//! Each coordinator does so for itself, and remembers only in memory what it has sent: it cannot
//! write its log, and it hands over the lead if it can.

use std::time::Instant;

use bonfire_domain::spec::Notify;
use bonfire_domain::view::alerts::{AlertDocument, DISK_FULL};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::POLL_INTERVAL;
use super::changes::Subjects;
use super::receivers::{Receivers, Records, Subscription};
use crate::controllers::webhooks::Webhooks;
use crate::observe::health::Health;

pub(super) fn alert(health: &Health, address: &str) -> Option<AlertDocument> {
    let reason = health.full_disk()?;
    let text = format!(
        "the disk of the coordinator {address} is full: free some space there, and it continues by itself"
    );
    Some(AlertDocument {
        coordinator: Some(address.to_owned()),
        reason: Some(reason),
        ..AlertDocument::new(DISK_FULL, text)
    })
}

/// Runs until `stop`. `health` is replaced whenever one of several coordinators changes its role.
pub(crate) async fn watch_own_disk(
    health: watch::Receiver<Health>,
    address: String,
    notify: Notify,
    stop: CancellationToken,
) {
    if notify.is_off() {
        return;
    }

    let mut receivers = Receivers::new(Webhooks::default());
    while !stop.is_cancelled() {
        let alerts = alert(&health.borrow(), &address).into_iter().collect();
        let subscriptions = vec![Subscription::of_fleet(&notify, alerts)];
        receivers.send_due(
            subscriptions,
            &Subjects::default(),
            &Records::new(),
            Instant::now(),
        );
        stop.run_until_cancelled(receivers.wait(POLL_INTERVAL))
            .await;
    }
}
