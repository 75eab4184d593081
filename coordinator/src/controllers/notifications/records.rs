//! Records in the log which `failed` and `ended` messages are still due, so that the next leader
//! sends them.
//!
//! A record is made while its sweep is open, and removed after the message. So a sweep that has
//! ended under an older version has no record, and is not told again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bonfire_domain::SweepId;
use bonfire_domain::messages::command::Command;
use bonfire_domain::model::alert::SentAlertId;

use crate::app::View;

pub(super) const END_EVENTS: [&str; 2] = ["failed", "ended"];
/// The beginning of the receiver id in these records.
const PREFIX: &str = "sweep-";
/// Limits the size of a log entry. The next round records the rest.
const COMMANDS_MAX: usize = 1_000;

pub(super) fn record_id(sweep: SweepId, event: &str) -> SentAlertId {
    SentAlertId {
        receiver: format!("{PREFIX}{}", sweep.0),
        key: event.to_owned(),
    }
}

/// Whether a record is of a due message, and not of an alert.
pub(in crate::controllers) fn is_of_due_message(id: &SentAlertId) -> bool {
    id.receiver.starts_with(PREFIX)
}

/// What the replicated state says about due messages.
pub(super) struct Records {
    recorded: BTreeSet<SentAlertId>,
    /// The messages that open sweeps may get later.
    expected: BTreeSet<SentAlertId>,
    /// A command such as `run` adds no records: it tells its user of a message that has not
    /// arrived.
    may_add: bool,
}

impl Records {
    /// `None` unless this coordinator leads.
    pub(super) fn read(view: &View<'_>) -> Option<Records> {
        view.leader?;

        let mut expected = BTreeSet::new();
        for sweep in view.cluster.sweeps() {
            let notify = &sweep.spec.tracking.notify;
            if !notify.is_off() && !sweep.state.is_terminal() {
                let events = END_EVENTS.iter().filter(|event| notify.tells(event));
                expected.extend(events.map(|event| record_id(sweep.id, event)));
            }
        }

        let all = view.cluster.sent_alerts().keys();
        Some(Records {
            recorded: all.filter(|id| is_of_due_message(id)).cloned().collect(),
            expected,
            may_add: !view.is_for_command,
        })
    }
}

/// The messages about ends, each with a flag that is set after its last attempt.
#[derive(Default)]
pub(super) struct Unsent(BTreeMap<SentAlertId, Arc<AtomicBool>>);

impl Unsent {
    pub(super) fn insert(&mut self, id: SentAlertId, is_done: &Arc<AtomicBool>) {
        self.0.insert(id, Arc::clone(is_done));
    }

    /// The commands that bring the records in the log up to date.
    pub(super) fn missing_records(&mut self, records: Records) -> Vec<Command> {
        self.0.retain(|_, is_done| !is_done.load(Ordering::Relaxed));
        let mut due = records.expected;
        due.extend(self.0.keys().cloned());

        let record = |id: &SentAlertId, alert| Command::RecordAlert {
            id: id.clone(),
            alert,
        };
        let done = records.recorded.difference(&due);
        let mut commands: Vec<Command> = done.map(|id| record(id, None)).collect();
        if records.may_add {
            let new = due.difference(&records.recorded);
            commands.extend(new.map(|id| record(id, Some(String::new()))));
        }
        commands.truncate(COMMANDS_MAX);
        commands
    }
}
