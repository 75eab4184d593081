//! Output: results on stdout, progress and errors on stderr.

pub mod confirmation;
pub mod drift;
pub mod errors;
pub mod json;
pub mod leaderboard;
pub mod password;
pub mod progress;
pub mod table;
pub mod text;
pub mod usage;

use std::io::{self, Write};
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Serialize;

use crate::args::{Global, OutputForm};
use errors::{Exit, Failure, Outcome, cannot_write};

/// Whether results are JSON documents, and whether notes are left out. Global, because stdout and stderr are.
static IS_JSON: AtomicBool = AtomicBool::new(false);
static IS_QUIET: AtomicBool = AtomicBool::new(false);

/// Why a result could not be written to stdout. The command continues, and reports it at its end.
static WRITE_ERROR: OnceLock<String> = OnceLock::new();

/// # Errors
/// A part of the result could not be written to stdout.
pub fn check_written() -> Result<(), Failure> {
    match WRITE_ERROR.get() {
        None => Ok(()),
        Some(why) => Err(Failure::failed(format!("cannot write to stdout: {why}"))),
    }
}

/// Sets how this process prints.
pub fn configure(global: &Global) {
    IS_JSON.store(global.output == OutputForm::Json, Ordering::Relaxed);
    IS_QUIET.store(global.quiet, Ordering::Relaxed);
}

pub fn is_json() -> bool {
    IS_JSON.load(Ordering::Relaxed)
}

fn is_quiet() -> bool {
    IS_QUIET.load(Ordering::Relaxed)
}

/// Prints the result of a command: with `-o json` the document, otherwise the text.
pub fn print_result(document: &impl Serialize, text: impl FnOnce() -> String) -> Outcome {
    match is_json() {
        true => json::print(document),
        false => print(&text()),
    }
    Ok(Exit::Done)
}

/// Prints a result to stdout. A closed pipe (`| head`) is no error; others are reported at the end.
pub fn print(text: &str) {
    let end = if text.ends_with('\n') { "" } else { "\n" };
    write(&[text, end]);
}

/// Writes a part of the result to stdout. Returns whether the reader is still there.
pub fn write(parts: &[&str]) -> bool {
    let mut out = io::stdout().lock();
    let mut parts = parts.iter();
    let written = parts.try_for_each(|part| out.write_all(part.as_bytes()));
    let written = written.and_then(|()| out.flush());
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
pub fn save_report(file: &Path, page: &str) -> Result<(), Failure> {
    std::fs::write(file, page).map_err(cannot_write(file))?;
    note(&format!("the report is in {}", file.display()));
    Ok(())
}

/// Prints assumptions about the data to stderr. If there are many, only the first ones.
pub fn notices(notices: &[String]) {
    const SHOWN: usize = 20;
    for notice in notices.iter().take(SHOWN) {
        note(&format!("note: {notice}"));
    }
    if notices.len() > SHOWN {
        note(&format!(
            "and {} more notes like these",
            notices.len() - SHOWN
        ));
    }
}

/// Prints a note to stderr.
pub fn note(text: &str) {
    if !is_quiet() {
        say(text);
    }
}

/// Prints a line to stderr. Errors and notes may quote what the user wrote, so passwords are hidden here.
pub fn say(text: &str) {
    say_whole(&crate::output::password::hide_in(text));
}

/// Like [`say`], but hides nothing. For a text that the user must judge, whose author could make any part look like a password.
pub fn say_whole(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}
