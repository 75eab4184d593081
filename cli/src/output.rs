//! Output: results on stdout, progress and errors on stderr. With `-o jsonl`, all of them are lines
//! of JSON on stdout.

pub mod confirmation;
pub mod drift;
pub mod errors;
pub mod formulas;
pub mod json;
pub mod leaderboard;
pub mod log;
pub mod message;
pub mod progress;
mod reporter;
pub mod table;
pub mod usage;

use std::io::{self, Write};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bonfire_domain::spec::Problem;
use serde::Serialize;

use crate::args::OutputForm;
use bonfire_client::{Error, cannot_write};
use errors::{Exit, Outcome};
use message::{MessageKind, Passwords, send, tell};
pub use reporter::REPORTER;

/// The form of the output, and whether notes are left out. Global, because stdout and stderr are.
static FORM: OnceLock<OutputForm> = OnceLock::new();
static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// Why a result could not be written to stdout. The command continues, and reports it at its end.
static WRITE_ERROR: OnceLock<String> = OnceLock::new();

/// # Errors
/// A part of the result could not be written to stdout.
pub fn check_written() -> Result<(), Error> {
    match WRITE_ERROR.get() {
        None => Ok(()),
        Some(why) => Err(Error::failed(format!("cannot write to stdout: {why}"))),
    }
}

/// Sets how this process prints.
pub fn configure(form: OutputForm, is_quiet: bool) {
    FORM.get_or_init(|| form);
    IS_QUIET.store(is_quiet, Ordering::Relaxed);
}

/// Whether results are JSON documents.
pub fn is_json() -> bool {
    matches!(FORM.get(), Some(OutputForm::Json | OutputForm::Jsonl))
}

pub fn is_json_lines() -> bool {
    FORM.get() == Some(&OutputForm::Jsonl)
}

fn is_quiet() -> bool {
    IS_QUIET.load(Ordering::Relaxed)
}

/// Prints the result of a command: with `-o json` the document, otherwise the text.
pub fn print_result(document: &impl Serialize, text: impl FnOnce() -> String) -> Outcome {
    if is_json() {
        json::print(document);
    } else {
        print(&text());
    }
    Ok(Exit::Done)
}

/// Like [`print_result`], for a list. The text of an empty one is `if_empty`.
pub fn print_list(
    rows: &[impl Serialize],
    if_empty: &str,
    text: impl FnOnce() -> String,
) -> Outcome {
    if rows.is_empty() {
        print_result(&rows, || if_empty.to_owned())
    } else {
        print_result(&rows, text)
    }
}

/// Prints a result to stdout. A closed pipe (`| head`) is no error; others are reported at the end.
pub fn print(text: &str) {
    if is_json_lines() {
        write(&[&json::text_result(text)]);
        return;
    }
    let end = if text.ends_with('\n') { "" } else { "\n" };
    write(&[text, end]);
}

/// Writes a part of the result to stdout, as it is; JSON must come from [`json::part`] or
/// [`json::List`]. Returns whether the reader is still there.
pub fn write(parts: &[&str]) -> bool {
    let mut out = io::stdout().lock();
    let mut parts = parts.iter();
    let written = parts
        .try_for_each(|part| out.write_all(part.as_bytes()))
        .and_then(|()| out.flush());
    if let Err(error) = &written
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        let _ = WRITE_ERROR.set(error.to_string()); // the first is enough
    }
    written.is_ok()
}

/// Writes a web page to a file, and prints its path to stderr.
///
/// # Errors
/// The file cannot be written.
pub fn save_report(file: &Path, page: &str) -> Result<(), Error> {
    std::fs::write(file, page).map_err(cannot_write(file))?;
    note(&format!("the report is in {}", file.display()));
    Ok(())
}

/// Prints assumptions about the data. If there are many, people get only the first ones.
pub fn notices(notices: &[String]) {
    const SHOWN: usize = 20;
    let shown = if is_json_lines() { usize::MAX } else { SHOWN };
    for notice in notices.iter().take(shown) {
        tell(&MessageKind::Notice, notice);
    }
    if notices.len() > shown {
        note(&format!(
            "and {} more notes like these",
            notices.len() - shown
        ));
    }
}

/// Prints what the command does, unless `--quiet` is given.
pub fn note(text: &str) {
    tell(&MessageKind::Note, text);
}

/// Like [`note`], for advice on what to type next.
pub fn hint(text: &str) {
    tell(&MessageKind::Hint, text);
}

/// Like [`note`], for a probable mistake. People see `warning: ` before the text.
pub fn warn(text: &str) {
    let problems = Vec::new();
    tell(&MessageKind::Warning { problems }, text);
}

/// Like [`warn`], also with `--quiet`.
pub fn warn_always(text: &str) {
    warn_at(&[], text);
}

/// Like [`warn_always`], for a text that describes these problems of a spec.
pub fn warn_at(problems: &[Problem], text: &str) {
    let problems = problems.iter().map(Into::into).collect();
    send(&MessageKind::Warning { problems }, text, Passwords::Hide);
}

/// Prints an error with its details and its hint. Programs get these in fields of their own.
pub fn error(failure: &Error) {
    let text = if is_json_lines() {
        failure.text.trim_end().to_owned()
    } else {
        failure.to_string()
    };
    send(&failure.into(), &text, Passwords::Hide);
}

/// Like [`note`], also with `--quiet`. Messages may quote what the user wrote, so all of these
/// functions hide passwords.
pub fn say(text: &str) {
    send(&MessageKind::Note, text, Passwords::Hide);
}

/// Like [`say`], but hides nothing. For a text that the user must judge, whose author could make
/// any part look like a password.
pub fn say_whole(text: &str) {
    send(&MessageKind::Note, text, Passwords::Show);
}
