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

/// The polling interval. Some holds come from workers' reports, which are not in the Raft log. So
/// waiting for the next log entry would miss them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of messages that wait for a slow webhook. Further messages are only logged.
const QUEUE_MAX: usize = 1_024;

type Holds = BTreeMap<HoldKey, HoldDocument>;

/// Watches the holds until the coordinator stops. Cordons that users have set before the call are
/// not reported.
pub(crate) async fn run(app: App, webhook: Notify, stop: CancellationToken) {
    let (queue, mut messages) = mpsc::channel::<Value>(QUEUE_MAX);
    let deliver = async {
        let http = if webhook.url.is_empty() {
            None
        } else {
            notifications::client()
        };
        while let Some(body) = messages.recv().await {
            if let Some(http) = &http {
                notifications::send(http.clone(), webhook.clone(), body).await;
            }
        }
    };

    let watch = async {
        let mut previous_holds: Option<Holds> = None;
        loop {
            match app.read_local(read_holds).await {
                Ok(Some((holds, worker_names))) => {
                    let before = previous_holds.take().unwrap_or_else(|| cordons(&holds));
                    for body in change_messages(&before, &holds, &worker_names) {
                        tracing::info!("{}", body["text"].as_str().unwrap_or_default());
                        let _ = queue.try_send(body);
                    }
                    previous_holds = Some(holds);
                }
                Ok(None) | Err(AppError::Busy) => {}
                Err(_) => return,
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };

    tokio::select! {
        () = stop.cancelled() => {}
        () = deliver => {}
        () = watch => {}
    }
}

/// The holds that users have set, and quarantines. Only these have a `since`.
fn cordons(holds: &Holds) -> Holds {
    let mut cordons = holds.clone();
    cordons.retain(|_, hold| hold.since.is_some());
    cordons
}

/// The holds, and the names of the workers in the fleet.
fn read_holds(view: &View<'_>) -> Option<(Holds, BTreeSet<String>)> {
    let names = view
        .cluster
        .workers()
        .map(|worker| worker.info.name.clone());
    let holds = view::notable_holds(view.cluster, view.leader?);
    Some((holds, names.collect()))
}

/// The webhook's messages about holds that have begun or ended.
fn change_messages(before: &Holds, now: &Holds, worker_names: &BTreeSet<String>) -> Vec<Value> {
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
        let has_same_target = |(other_name, _, other_device, other_sweep): &HoldKey| {
            (other_name, other_device, other_sweep) == (name, device, sweep)
        };
        if !now.contains_key(key) && worker_names.contains(name) && !now.keys().any(has_same_target)
        {
            let device_prefix = device.as_ref().map(|device| format!("{device} of "));
            let text = match state.as_str() {
                "no-driver" => format!("the GPU driver of {name} works again"),
                "no-engine" => format!("{name} can run containers again"),
                _ => format!(
                    "{}{name} is no longer {state}",
                    device_prefix.unwrap_or_default()
                ),
            };
            bodies.push(body("back", name, hold, text));
        }
    }

    for ((name, ..), hold) in now.iter().filter(|(key, _)| !before.contains_key(*key)) {
        bodies.push(body("set_aside", name, hold, hold.line(name)));
    }
    bodies
}
