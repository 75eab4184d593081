//! The exit codes of commands.

use bonfire_client::{Error, ErrorKind};

/// The exit codes, on which scripts rely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Done = 0,
    Failed = 1,
    Invalid = 2,
    NotFound = 3,
    Unreachable = 4,
}

/// The result of a command: its exit code, or why it failed.
pub type Outcome = Result<Exit, Error>;

impl From<ErrorKind> for Exit {
    fn from(kind: ErrorKind) -> Exit {
        match kind {
            ErrorKind::Failed => Exit::Failed,
            ErrorKind::Invalid => Exit::Invalid,
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::Unreachable => Exit::Unreachable,
        }
    }
}
