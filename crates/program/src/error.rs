//! Turns an I/O error into the end of an attempt.

use std::error::Error;
use std::io;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};

pub fn io_failed(what: &'static str) -> impl Fn(io::Error) -> AttemptEnd {
    move |error| {
        failed(
            Failure::Io,
            format!("cannot {what}: {}", root_cause(&error)),
        )
    }
}

/// The innermost cause of an error. The errors of the `tar` crate do not show that cause.
pub fn root_cause(error: &dyn Error) -> String {
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}
