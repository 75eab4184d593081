//! Turns an I/O error into the end of an attempt.

use std::io;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::text::root_cause;

/// Names the innermost cause, which the errors of the `tar` crate do not show.
pub fn io_failed(what: &'static str) -> impl Fn(io::Error) -> AttemptEnd {
    move |error| {
        failed(
            Failure::Io,
            format!("cannot {what}: {}", root_cause(&error)),
        )
    }
}
