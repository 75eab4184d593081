//! Errors, with MLflow's codes.

/// Why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    NotFound,
    Exists,
    Invalid,
    /// It belongs to somebody else.
    Forbidden,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub code: Code,
    pub message: String,
}

#[derive(Debug, thiserror::Error)]
pub enum RunsError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// An error of the database, usually because of a full disk.
    #[error("the database of runs: {0}{hint}", hint = hint_for(.0))]
    Database(#[from] rusqlite::Error),
}

/// SQLite names a full disk only if a write has failed, and not if a sync has.
fn hint_for(error: &rusqlite::Error) -> &'static str {
    match error.sqlite_error_code() {
        Some(rusqlite::ErrorCode::SystemIoFailure) => "; the disk may be full",
        _ => "",
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> RunsError {
    refuse(Code::Invalid, message)
}

pub(crate) fn not_found(message: impl Into<String>) -> RunsError {
    refuse(Code::NotFound, message)
}

pub(crate) fn exists(message: impl Into<String>) -> RunsError {
    refuse(Code::Exists, message)
}

fn refuse(code: Code, message: impl Into<String>) -> RunsError {
    let message = message.into();
    Refusal { code, message }.into()
}
