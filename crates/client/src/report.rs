//! How the libraries tell their caller what they do. They never print.

use std::fmt::Debug;

/// Receives the messages and the progress of work that is under way. Texts may quote passwords, so
/// whoever shows them must hide those, see [`bonfire_domain::model::password::hide_in`].
pub trait Report: Debug + Send + Sync {
    /// What is being done, or what has been decided.
    fn note(&self, text: &str);

    /// Assumptions about the data. There may be hundreds, and the first ones matter most.
    fn notices(&self, notices: &[String]);

    /// A probable mistake, despite which the work goes on.
    fn warn(&self, text: &str);

    /// Like [`Report::warn`], for what users must see even if they have asked for nothing but
    /// results.
    fn alert(&self, text: &str);

    /// A line that a user's program has printed.
    fn relay(&self, line: &str);

    /// Begins a transfer, which ends when the result is dropped.
    ///
    /// - `unit`: `bytes`, or what is counted, such as `rows`.
    fn transfer(&self, what: &str, unit: &'static str) -> Box<dyn Progress>;
}

/// The progress of a transfer.
pub trait Progress: Send + Sync {
    fn update(&mut self, done: u64, total: Option<u64>);
}

/// A [`Report`] that can be copied to any thread. The default one ignores everything.
pub type Reporter = &'static dyn Report;

impl Default for Reporter {
    fn default() -> Reporter {
        &Silent
    }
}

#[derive(Debug)]
struct Silent;

impl Report for Silent {
    fn note(&self, _: &str) {}

    fn notices(&self, _: &[String]) {}

    fn warn(&self, _: &str) {}

    fn alert(&self, _: &str) {}

    fn relay(&self, _: &str) {}

    fn transfer(&self, _: &str, _: &'static str) -> Box<dyn Progress> {
        Box::new(Silent)
    }
}

impl Progress for Silent {
    fn update(&mut self, _: u64, _: Option<u64>) {}
}
