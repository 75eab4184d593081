//! The exit codes of commands.

use bonfire_client::{Error, ErrorKind};

/// The exit codes, on which scripts rely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Done,
    Failed,
    Invalid,
    NotFound,
    Unreachable,
    /// That of a user's command.
    Program(u8),
}

impl Exit {
    pub fn done_if(has_succeeded: bool) -> Exit {
        if has_succeeded {
            Exit::Done
        } else {
            Exit::Failed
        }
    }

    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Invalid => 2,
            Exit::NotFound => 3,
            Exit::Unreachable => 4,
            Exit::Program(code) => code,
        }
    }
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

/// The text of an error and its hint, as one message.
pub fn with_hint(failure: Error) -> String {
    match failure.hint {
        Some(hint) => format!("{}; {hint}", failure.text),
        None => failure.text,
    }
}
