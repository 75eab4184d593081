//! All that a command says besides its result. [`send`] decides whether that is text on stderr, or
//! a line of JSON on stdout.
//!
//! Programs rely on the names of kinds and fields, which `docs/reference/interfaces.md` lists.

use std::collections::BTreeMap;

use bonfire_client::{Conflict, Error};
use bonfire_domain::model::password;
use bonfire_domain::spec::Problem;
use bonfire_domain::view::{BestDocument, LoadingDocument};
use serde::Serialize;
use serde_json::Value;

use super::errors::Exit;
use super::{is_json_lines, is_quiet, json, log};

/// What a message is, with the facts that programs need besides its text.
#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum MessageKind<'a> {
    /// What the command does or has done.
    Note,
    /// An assumption about the data, or a finding in it.
    Notice,
    /// What to type next. A program that wraps the command has its own advice.
    Hint,
    /// A probable mistake.
    Warning { problems: Vec<SpecProblem<'a>> },
    /// Why the command has failed.
    Error {
        hint: Option<&'a str>,
        exit_code: u8,
        cause: Option<&'static str>,
        problems: Vec<SpecProblem<'a>>,
        /// The lines that people see before the error.
        details: &'a str,
    },
    /// The sweeps of all steps of a pipeline, in order, also those that stay.
    Steps { sweeps: &'a [String] },
    /// The command has created this sweep, and follows it now.
    Submitted { sweep: &'a str },
    /// The command has continued this sweep, and follows it now.
    Resumed { sweep: &'a str },
    Progress {
        sweep: &'a str,
        state: &'a str,
        reason: Option<&'a str>,
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        loading: &'a [LoadingDocument],
        counts: &'a BTreeMap<String, u32>,
        limit: Option<u32>,
        metric: &'a str,
        best: Option<&'a BestDocument>,
        seconds: f64,
        seconds_left: Option<f64>,
    },
    /// Progress of an upload, download or import.
    Transfer {
        done: u64,
        total: Option<u64>,
        unit: &'a str,
    },
    /// A line that a trial has printed.
    TrialLog { trial: &'a str },
    /// A log record of a coordinator, worker or server in this process.
    Log {
        time: &'a str,
        level: &'a str,
        target: &'a str,
        fields: BTreeMap<&'a str, &'a Value>,
    },
}

/// A [`Problem`] as programs get it. Values from `--set` have no line and column.
#[derive(Debug, Serialize)]
pub struct SpecProblem<'a> {
    key: &'a str,
    text: &'a str,
    /// Set for a file that the spec extends.
    #[serde(skip_serializing_if = "Option::is_none")]
    file: Option<&'a str>,
    line: Option<u32>,
    column: Option<u32>,
}

impl<'a> From<&'a Problem> for SpecProblem<'a> {
    fn from(problem: &'a Problem) -> SpecProblem<'a> {
        let is_in_file = problem.line > 0;
        SpecProblem {
            key: &problem.path,
            text: &problem.message,
            file: problem.file.as_deref(),
            line: is_in_file.then_some(problem.line),
            column: is_in_file.then_some(problem.column),
        }
    }
}

impl<'a> From<&'a Error> for MessageKind<'a> {
    fn from(failure: &'a Error) -> MessageKind<'a> {
        MessageKind::Error {
            hint: failure.hint.as_deref(),
            exit_code: Exit::from(failure.kind).code(),
            cause: (failure.conflict == Some(Conflict::LowerLimits)).then_some("lower_limits"),
            problems: failure.problems.iter().map(SpecProblem::from).collect(),
            details: &failure.details,
        }
    }
}

/// Whether passwords are hidden in a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Passwords {
    Hide,
    Show,
}

/// Sends a message, unless `--quiet` is given.
pub fn tell(kind: &MessageKind<'_>, text: &str) {
    if !is_quiet() {
        send(kind, text, Passwords::Hide);
    }
}

/// Writes a message in the form that `--output` asks for.
pub(super) fn send(kind: &MessageKind<'_>, text: &str, passwords: Passwords) {
    log::write_message(if is_json_lines() {
        for_programs(kind, text, passwords)
    } else {
        for_people(kind, text, passwords)
    });
}

fn for_people(kind: &MessageKind<'_>, text: &str, passwords: Passwords) -> String {
    let text = match kind {
        MessageKind::Notice => format!("note: {text}"),
        MessageKind::Warning { .. } => format!("warning: {text}"),
        MessageKind::TrialLog { .. } => bonfire_client::text::attempt_end(text),
        _ => text.to_owned(),
    };
    match passwords {
        Passwords::Hide => password::hide_in(&text),
        Passwords::Show => text,
    }
}

pub(super) fn for_programs(kind: &MessageKind<'_>, text: &str, passwords: Passwords) -> String {
    // Cannot fail, because all keys are strings.
    let mut message = serde_json::to_value(kind).unwrap_or_default();
    message["text"] = text.into();
    if passwords == Passwords::Hide {
        hide_passwords(&mut message);
    }
    json::line(&message)
}

/// Each string is treated by itself: in the finished line, a password would seem to go on over
/// quotes and commas.
fn hide_passwords(value: &mut Value) {
    match value {
        Value::String(text) => *text = password::hide_in(text),
        Value::Array(values) => values.iter_mut().for_each(hide_passwords),
        Value::Object(fields) => fields.values_mut().for_each(hide_passwords),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_in_every_field() {
        let secret = "postgres://ann:TOP@db/shop password='TOP\"";
        let mut failure = Error::invalid(secret).hint(secret).details(secret.into());
        failure.problems = vec![Problem::at_path("source.url", secret)];
        let line = for_programs(&MessageKind::from(&failure), secret, Passwords::Hide);
        let hidden = "postgres://ann:***@db/shop password=***";
        let expected = serde_json::json!({
            "kind": "error", "text": hidden, "hint": hidden, "details": hidden, "exit_code": 2, "cause": null,
            "problems": [{ "key": "source.url", "text": hidden, "line": null, "column": null }],
        });
        assert_eq!(serde_json::from_str::<Value>(&line).ok(), Some(expected));
        assert!(for_programs(&MessageKind::Note, secret, Passwords::Show).contains("ann:TOP@db"));
    }
}
