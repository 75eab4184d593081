//! Logs when a worker or a GPU is taken out of service and when it returns, and notifies the
//! operator's webhook.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bonfire_domain::spec::Notify;
use bonfire_domain::view::{self, HoldDocument, HoldKey};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::notifications;
use crate::app::{App, AppError, View};

/// The polling interval. Workers' reports are not in the log, so there is no change to wait for.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of messages that wait for a slow receiver. Further messages are only logged.
const QUEUE_MAX: usize = 1_024;

type Holds = BTreeMap<HoldKey, HoldDocument>;

/// Watches the holds until the coordinator stops. Cordons that users have set before the call are
/// not reported.
pub(crate) async fn follow(app: App, webhook: Notify, stop: CancellationToken) {
    let (queue, mut messages) = mpsc::channel::<Value>(QUEUE_MAX);
    let deliver = async {
        let http = (!webhook.url.is_empty())
            .then(notifications::client)
            .flatten();
        while let Some(body) = messages.recv().await {
            if let Some(http) = &http {
                notifications::send(http.clone(), webhook.clone(), body).await;
            }
        }
    };

    let watch = async {
        let mut known: Option<Holds> = None;
        loop {
            match app.read_local(read).await {
                Ok(Some((holds, present))) => {
                    let closed_before = || {
                        let mut closed = holds.clone();
                        closed.retain(|_, hold| hold.since.is_some());
                        closed
                    };
                    let before = known.take().unwrap_or_else(closed_before);
                    for body in changes(&before, &holds, &present) {
                        tracing::info!("{}", body["text"].as_str().unwrap_or_default());
                        let _ = queue.try_send(body);
                    }
                    known = Some(holds);
                }
                Ok(None) | Err(AppError::Busy) => {}
                Err(_) => return,
            }
            tokio::time::sleep(PAUSE).await;
        }
    };

    tokio::select! {
        () = stop.cancelled() => {}
        () = deliver => {}
        () = watch => {}
    }
}

/// The holds, and the names of the workers in the fleet.
fn read(view: &View<'_>) -> Option<(Holds, BTreeSet<String>)> {
    let names = view.cluster.workers().map(|one| one.info.name.clone());
    let holds = view::notable_holds(view.cluster, view.leader?);
    Some((holds, names.collect()))
}

/// The messages about holds that have begun or ended.
fn changes(before: &Holds, now: &Holds, present: &BTreeSet<String>) -> Vec<Value> {
    let body = |event: &str, name: &str, hold: &HoldDocument, text: String| {
        json!({
            "event": event, "worker": name, "device": hold.device, "state": hold.state, "sweep": hold.sweep,
            "reason": hold.reason, "by": hold.by, "until": hold.until, "text": text,
        })
    };

    let mut bodies = Vec::new();
    for (key @ (name, state, device, sweep), hold) in before {
        // A worker or GPU is not back in service if the worker has left, or if another kind of hold
        // now applies.
        let is_held = |other: &HoldKey| (&other.0, &other.2, &other.3) == (name, device, sweep);
        if !now.contains_key(key) && present.contains(name) && !now.keys().any(is_held) {
            let what = device.as_ref().map(|device| format!("{device} of "));
            let text = match state.as_str() {
                "no-driver" => format!("the GPU driver of {name} works again"),
                "no-engine" => format!("{name} can run containers again"),
                _ => format!("{}{name} is no longer {state}", what.unwrap_or_default()),
            };
            bodies.push(body("back", name, hold, text));
        }
    }

    for ((name, ..), hold) in now.iter().filter(|(key, _)| !before.contains_key(*key)) {
        bodies.push(body("set_aside", name, hold, hold.line(name)));
    }
    bodies
}
