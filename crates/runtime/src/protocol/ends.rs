//! What the agent and the executors agree on about the end of an attempt.

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};

/// Exit status of an executor that got no memory: `ENOMEM`.
pub const NO_MEMORY: i32 = libc::ENOMEM;
/// Number of log lines in the description of a failure.
pub const LAST_LINES: usize = 10;

/// How an attempt ends if the fleet has no intact copy of a file of its dataset.
pub fn damaged_dataset(error: impl std::fmt::Display) -> AttemptEnd {
    let text = format!("{error}; add the dataset again (bonfire dataset add) and resume");
    failed(Failure::DamagedData, text)
}

/// Describes an end for the log before the uploads. Only the agent knows whether a checkpoint was
/// stored, and says so after them.
pub fn before_uploads(end: &AttemptEnd) -> String {
    match end {
        AttemptEnd::Yielded => AttemptEnd::Stopped.to_string(),
        end => end.to_string(),
    }
}

/// For `map_err`: an I/O failure whose text begins with `context`.
pub fn io_failure<E: std::fmt::Display>(context: &str) -> impl Fn(E) -> AttemptEnd {
    move |error| failed(Failure::Io, format!("{context}: {error}"))
}
