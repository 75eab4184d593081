//! Calls the webhook in a sweep's spec when the sweep ends, fails or has a new best trial.

mod records;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::cluster::{Revision, Sweep, SweepState, TrialState};
use bonfire_domain::{SweepId, view};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::records::{END_EVENTS, Records, Unsent, record_id};
use super::webhooks::{FLUSH_TIMEOUT, RECORD_TIMEOUT, Webhook, Webhooks};
use crate::app::{App, AppError, View};

pub(super) use records::is_of_due_message;

/// Time between two updates of the records, each of which reads all sweeps.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before the sweeps are read again if the main loop is busy.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct SweepStatus {
    state: SweepState,
    best_value: Option<f64>,
}

type SweepStatuses = BTreeMap<SweepId, SweepStatus>;

struct Message {
    webhook: Webhook,
    body: Value,
    /// Set when the message has arrived, or has been reported as not arrived.
    is_done: Arc<AtomicBool>,
}

/// What has happened since an earlier revision of the replicated state.
struct Changes {
    revision: Revision,
    /// `None` for a deleted sweep.
    statuses: Vec<(SweepId, Option<SweepStatus>)>,
    messages: Vec<(SweepId, &'static str, Message)>,
    /// The messages are left to the next real coordinator: they were due before this command.
    is_for_later: bool,
}

/// Watches all sweeps until the coordinator stops. Of the events from before the call, only the
/// ends with [a record](records) are reported.
pub(crate) async fn run(app: App, webhooks: Webhooks, stop: CancellationToken) {
    let mut changes = app.changes();
    let mut last_revision = None;
    let mut is_stopping = false;
    let mut statuses = Arc::new(SweepStatuses::new());
    let deliveries = TaskTracker::new();
    let mut unsent = Unsent::default();
    let mut next_record = Instant::now();
    // A former leader must not go on with messages that the next leader sends.
    let abandon = CancellationToken::new();
    let _abandon = abandon.clone().drop_guard();

    // Each sweep has its own queue, so that a slow webhook does not delay the messages of other
    // sweeps.
    let mut queues: BTreeMap<SweepId, mpsc::UnboundedSender<Message>> = BTreeMap::new();

    // The loop reads once more after `stop`, because `bonfire run` stops the coordinator as soon as
    // its sweep has ended.
    loop {
        let before = Arc::clone(&statuses);
        let is_time_to_record = Instant::now() >= next_record;
        // One read for both, or a sweep could end in between and lose its record.
        let read = move |view: &View<'_>| {
            let records = is_time_to_record.then(|| Records::read(view)).flatten();
            (changes_since(view, last_revision, &before), records)
        };
        // A local read, because the other coordinators may no longer answer during shutdown.
        match app.read_local(read).await {
            Ok((update, records)) => {
                last_revision = Some(update.revision);
                let statuses = Arc::make_mut(&mut statuses);
                for (sweep, status) in update.statuses {
                    if let Some(status) = status {
                        statuses.insert(sweep, status);
                    } else {
                        statuses.remove(&sweep);
                        queues.remove(&sweep);
                    }
                }

                for (sweep, event, message) in update.messages {
                    if END_EVENTS.contains(&event) {
                        unsent.insert(record_id(sweep, event), &message.is_done);
                    }
                    if update.is_for_later {
                        continue;
                    }

                    let queue = queues.entry(sweep).or_insert_with(|| {
                        let (sender, receiver) = mpsc::unbounded_channel();
                        let delivery = deliver(webhooks.clone(), receiver);
                        deliveries.spawn(abandon.clone().run_until_cancelled_owned(delivery));
                        sender
                    });
                    // Only fails if the task has panicked.
                    let _ = queue.send(message);
                }

                record(&app, &mut unsent, records).await;
                if is_time_to_record {
                    next_record = Instant::now() + RECORD_INTERVAL;
                }
            }
            Err(AppError::Busy) => {
                tokio::time::sleep(BUSY_PAUSE).await;
                continue;
            }
            Err(_) => return,
        }

        if is_stopping {
            break;
        }

        is_stopping = tokio::select! {
            () = stop.cancelled() => true,
            Ok(()) = changes.changed() => false,
            () = tokio::time::sleep_until(next_record.into()) => false,
        };
    }

    drop(queues); // ends the tasks after their last messages
    deliveries.close();
    let flushed = tokio::time::timeout(FLUSH_TIMEOUT, deliveries.wait()).await;
    if flushed.is_err() {
        tracing::error!(
            "the webhook of a sweep has not accepted its last message, and the coordinator ends or no longer leads: check notify.url"
        );
    }

    // If a sweep has ended since the last read, its record must stay for the next leader.
    let read = move |view: &View<'_>| {
        let update = changes_since(view, last_revision, &statuses);
        (update.messages, Records::read(view))
    };
    if let Ok((messages, records)) = app.read_local(read).await
        && messages.is_empty()
    {
        record(&app, &mut unsent, records).await;
    }
}

async fn record(app: &App, unsent: &mut Unsent, records: Option<Records>) {
    let commands = records.map(|records| unsent.missing_records(records));
    if let Some(commands) = commands.filter(|commands| !commands.is_empty()) {
        let _ = tokio::time::timeout(RECORD_TIMEOUT, app.propose_all(commands)).await;
    }
}

/// Sends the messages of a sweep in order. If several better trials are found while a message is
/// being sent, only the last of these trials is reported.
async fn deliver(webhooks: Webhooks, mut queue: mpsc::UnboundedReceiver<Message>) {
    let is_best = |message: &Message| message.body["event"] == "best";
    let mut messages = Vec::new();
    while queue.recv_many(&mut messages, usize::MAX).await > 0 {
        // Reversed, because `dedup_by` keeps the first of a run of duplicates.
        messages.reverse();
        messages.dedup_by(|earlier, later| is_best(earlier) && is_best(later));
        for message in messages.drain(..).rev() {
            webhooks.send(&message.webhook, message.body).await;
            message.is_done.store(true, Ordering::Relaxed);
        }
    }
}

/// Looks at the sweeps that have changed after `last_revision` and have a webhook. Returns their
/// new statuses, and the notifications to send.
fn changes_since(
    view: &View<'_>,
    last_revision: Option<Revision>,
    previous: &SweepStatuses,
) -> Changes {
    let mut statuses = Vec::new();
    let mut messages = Vec::new();
    for id in view.cluster.changed_sweeps(last_revision) {
        let Some(sweep) = view.cluster.sweep(id) else {
            statuses.push((id, None));
            continue;
        };

        let notify = &sweep.spec.tracking.notify;
        if notify.is_off() {
            continue;
        }

        let status = SweepStatus {
            state: sweep.state.clone(),
            best_value: sweep.best_trial().map(|(value, _)| value),
        };
        let recorded = view.cluster.sent_alerts();
        for event in events(previous.get(&sweep.id), &status).filter(|e| notify.tells(e)) {
            if last_revision.is_some() || recorded.contains_key(&record_id(id, event)) {
                let row = view::sweep_row(sweep, view.time.wall);
                let message = Message {
                    webhook: Webhook {
                        notify: notify.clone(),
                        of: sweep.name.clone(),
                        is_of_sweep: true,
                    },
                    body: body(event, &row, last_error(sweep)),
                    is_done: Arc::default(),
                };
                messages.push((sweep.id, event, message));
            }
        }
        statuses.push((id, Some(status)));
    }

    Changes {
        revision: view.cluster.revision(),
        statuses,
        messages,
        is_for_later: last_revision.is_none() && view.is_for_command,
    }
}

/// The events that have happened between two statuses of a sweep.
fn events(
    previous: Option<&SweepStatus>,
    current: &SweepStatus,
) -> impl Iterator<Item = &'static str> + use<> {
    let has_ended = current.state.is_terminal()
        && previous.is_none_or(|previous| previous.state != current.state);
    let has_failed = has_ended && current.state == SweepState::Failed;
    let previous_best = previous.and_then(|previous| previous.best_value);
    let is_better = current.best_value.is_some() && current.best_value != previous_best;

    [
        ("best", is_better),
        ("failed", has_failed),
        ("ended", has_ended),
    ]
    .into_iter()
    .filter_map(|(event, has_happened)| has_happened.then_some(event))
}

/// The content of a notification.
fn body(event: &str, row: &view::SweepRow, error: Option<String>) -> Value {
    json!({
        "text": summary(event, row, error.as_deref()),
        "owner": row.owner,
        "error": error,
        "event": event,
        "sweep": row.sweep,
        "state": row.state,
        "reason": row.reason,
        "objective": row.objective,
        "best": row.best,
        "counts": row.counts,
        "seconds": row.seconds,
        "tags": row.tags,
    })
}

/// The error of a sweep's newest failed trial. `None` until the sweep has ended.
fn last_error(sweep: &Sweep) -> Option<String> {
    if !sweep.state.is_terminal() || sweep.count(TrialState::Failed) == 0 {
        return None;
    }

    let trials = sweep.trials();
    let failed = trials
        .iter()
        .rfind(|trial| trial.state == TrialState::Failed)?;
    let why = failed.why()?;
    Some(format!(
        "{}: {}",
        sweep.label_of(failed.number),
        why.lines().next()?
    ))
}

/// The text of a notification, for a chat service.
fn summary(event: &str, row: &view::SweepRow, error: Option<&str>) -> String {
    let mut text = row.sweep.clone();
    if let Some(owner) = &row.owner {
        text += &format!(" of {owner}");
    }
    text += &match event {
        "best" => " has a new best trial".to_owned(),
        "failed" => " has failed".to_owned(),
        _ => format!(" has ended as {}", row.state),
    };

    if let Some(reason) = &row.reason {
        text += &format!(" ({reason})");
    }
    if let Some(best) = &row.best {
        text += &format!("\n{}: {} {}", best.trial, row.objective.metric, best.value);
        for (name, value) in best.further_results() {
            text += &format!(", {name} {value}");
        }
        for caveat in &best.caveats {
            text += &format!("\n{caveat}");
        }
    }
    if let Some(error) = error {
        text += &format!("\n{error}");
    }
    text
}

#[cfg(test)]
mod tests {
    use bonfire_domain::spec::Notify;
    use tokio::net::TcpListener;

    use super::*;

    #[track_caller]
    fn check(before: Option<SweepStatus>, now: SweepStatus, expected: &[&str]) {
        let found: Vec<_> = events(before.as_ref(), &now).collect();
        assert_eq!(found, expected, "{before:?} {now:?}");
    }

    #[test]
    fn each_event_is_reported_once() {
        let status = |state, best_value| SweepStatus { state, best_value };
        let running = |best| status(SweepState::Running, best);
        check(None, running(None), &[]);
        check(Some(running(None)), running(Some(0.5)), &["best"]);
        check(Some(running(Some(0.5))), running(Some(0.5)), &[]);
        let failed = status(SweepState::Failed, None);
        check(Some(running(None)), failed.clone(), &["failed", "ended"]);
        check(Some(failed.clone()), failed, &[]);
        let done = status(SweepState::Completed, Some(0.7));
        check(Some(running(Some(0.5))), done, &["best", "ended"]);
    }

    #[tokio::test]
    async fn messages_arrive_in_order_without_outdated_values() {
        let (received, mut bodies) = mpsc::unbounded_channel();
        let router = axum::Router::new().fallback(move |body: String| {
            received.send(body).unwrap();
            async {}
        });
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", server.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(server, router).await });
        let notify = Notify {
            url,
            ..Notify::default()
        };
        let (queue, messages) = mpsc::unbounded_channel();
        for (event, best) in [("best", 3), ("best", 2), ("ended", 2), ("best", 1)] {
            let body = json!({ "event": event, "best": best });
            let webhook = Webhook {
                notify: notify.clone(),
                of: "a".to_owned(),
                is_of_sweep: true,
            };
            let is_done = Arc::default();
            queue
                .send(Message {
                    webhook,
                    body,
                    is_done,
                })
                .unwrap();
        }
        drop(queue);
        deliver(Webhooks::default(), messages).await;
        for (event, best) in [("best", 2), ("ended", 2), ("best", 1)] {
            let expected = json!({ "event": event, "best": best });
            assert_eq!(bodies.try_recv().unwrap(), expected.to_string());
        }
        assert!(bodies.try_recv().is_err());
    }
}
