//! Prints what the libraries report.

use bonfire_client::{Progress, Report, Reporter};

use super::progress::Transfer;

pub const REPORTER: Reporter = &Stderr;

#[derive(Debug)]
struct Stderr;

impl Report for Stderr {
    fn note(&self, text: &str) {
        super::note(text);
    }

    fn notices(&self, notices: &[String]) {
        super::notices(notices);
    }

    fn warn(&self, text: &str) {
        super::warn(text);
    }

    fn alert(&self, text: &str) {
        super::warn_always(text);
    }

    fn relay(&self, line: &str) {
        super::say(line);
    }

    fn transfer(&self, what: &str, unit: &'static str) -> Box<dyn Progress> {
        Box::new(Transfer::new(what, unit))
    }
}

impl Progress for Transfer {
    fn update(&mut self, done: u64, total: Option<u64>) {
        Transfer::update(self, done, total);
    }
}
