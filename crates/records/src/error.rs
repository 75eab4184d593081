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
    #[error("the database of runs: {0}")]
    Database(#[from] rusqlite::Error),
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
