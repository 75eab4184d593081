//! Errors of commands: exit code, description, and what to do next.

use std::path::Path;
use std::{fmt, io};

use bonfire_data::DataError;
use bonfire_domain::spec::Problem;
use bonfire_proto::TokenError;
use bonfire_proto::client::{Cause, ClientError};

/// Hint if several coordinators have no leader.
pub const START_MORE: &str = "start the other coordinators: more than half of them must run";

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
pub type Outcome = Result<Exit, Failure>;

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub exit: Exit,
    /// Starts in lower case and ends without a full stop. May have several lines.
    pub text: String,
    /// What to do about it.
    pub hint: Option<String>,
    /// Whether the hint ends with a command that lacks the flags for the fleet.
    pub hint_needs_flags: bool,
    /// Lines before the error, such as the problems of a spec with their positions.
    pub details: String,
    /// The problems of a spec that `details` shows, for programs.
    pub problems: Vec<Problem>,
    /// Set if the coordinator has refused a request for one of these reasons.
    pub conflict: Option<Conflict>,
}

/// Refusals that commands treat differently from others with the same exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// What was to be created exists already.
    Exists,
    /// What was to be deleted is still used.
    InUse,
    /// The role of the token does not allow it.
    Forbidden,
    /// The sweep that was to be resumed has higher limits than the spec.
    LowerLimits,
}

impl Failure {
    pub fn new(exit: Exit, text: impl Into<String>) -> Failure {
        Failure {
            exit,
            text: text.into(),
            hint: None,
            hint_needs_flags: false,
            details: String::new(),
            problems: Vec::new(),
            conflict: None,
        }
    }

    pub fn failed(text: impl Into<String>) -> Failure {
        Failure::new(Exit::Failed, text)
    }

    pub fn invalid(text: impl Into<String>) -> Failure {
        Failure::new(Exit::Invalid, text)
    }

    pub fn not_found(text: impl Into<String>) -> Failure {
        Failure::new(Exit::NotFound, text)
    }

    pub fn unreachable(text: impl Into<String>) -> Failure {
        Failure::new(Exit::Unreachable, text)
    }

    /// Adds what to do next, unless it is already set.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint.get_or_insert(hint.into());
        self
    }

    /// Like [`Failure::hint`], for a hint that ends with a command. [`Failure::with_flags`] completes it.
    #[must_use]
    pub fn hint_command(mut self, hint: impl Into<String>) -> Failure {
        self.hint_needs_flags |= self.hint.is_none();
        self.hint(hint)
    }

    /// Adds flags to the command of [`Failure::hint_command`], so that it uses the same fleet.
    #[must_use]
    pub fn with_flags(mut self, flags: &str) -> Failure {
        if let Some(hint) = &mut self.hint
            && std::mem::take(&mut self.hint_needs_flags)
        {
            hint.push_str(flags);
        }
        self
    }

    /// Adds lines before the error.
    #[must_use]
    pub fn details(mut self, lines: String) -> Failure {
        self.details = lines;
        self
    }

    /// Adds the file or object in front of the text.
    #[must_use]
    pub fn context(mut self, what: impl fmt::Display) -> Failure {
        self.text = format!("{what}: {}", self.text);
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}error: {}", self.details, self.text.trim_end())?;
        match &self.hint {
            Some(hint) => write!(f, "\n  next: {hint}"),
            None => Ok(()),
        }
    }
}

/// For `map_err`: a file or folder that cannot be written.
pub fn cannot_write(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::failed(format!("cannot write {}: {error}", path.display()))
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let exit = match error.exit_code() {
            2 => Exit::Invalid,
            3 => Exit::NotFound,
            4 => Exit::Unreachable,
            _ => Exit::Failed,
        };
        let failure = Failure::new(exit, error.to_string());
        match &error {
            ClientError::Unreachable { cause: Some(Cause::NoLeader), .. } => {
                failure.hint(START_MORE)
            }
            ClientError::Unreachable { .. } => failure.hint("is a coordinator running there? start one with bonfire up, or name another with --coordinator"),
            ClientError::Full { .. } | ClientError::Failed { retry: true, .. } => {
                failure.hint("try again")
            }
            _ => failure,
        }
    }
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Failure {
        let exit = if error.is_user_error() {
            Exit::Invalid
        } else {
            Exit::Failed
        };
        Failure::new(exit, error.to_string())
    }
}

impl From<TokenError> for Failure {
    fn from(error: TokenError) -> Failure {
        let text = match &error {
            TokenError::Read { source, .. } => format!("{error}: {source}"),
            TokenError::Form { .. } => error.to_string(),
        };
        Failure::invalid(text).hint(
            "name the file that the coordinator has created in its data directory: --token-file FILE",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(failure: &Failure, expected: &str) {
        assert_eq!(failure.to_string(), expected);
    }

    #[test]
    fn commands_in_hints_name_the_fleet() {
        let failure = || Failure::not_found("none");
        let command = "run it, or see bonfire sweep list";
        check(
            &failure().hint_command(command).with_flags(" --data d"),
            "error: none\n  next: run it, or see bonfire sweep list --data d",
        );
        let other = failure().hint("name one").hint_command(command);
        check(
            &other.with_flags(" --data d"),
            "error: none\n  next: name one",
        );
    }

    #[test]
    fn without_a_leader_the_other_coordinators_must_be_started() {
        let error = ClientError::Unreachable {
            address: "a:1".to_owned(),
            reason: "no leader".to_owned(),
            cause: Some(Cause::NoLeader),
        };
        let expected = format!("error: cannot reach a:1: no leader\n  next: {START_MORE}");
        check(&error.into(), &expected);
    }

    #[test]
    fn a_failure_is_shown_with_its_context_and_hint() {
        check(
            &Failure::not_found("no sweep is named x"),
            "error: no sweep is named x",
        );
        check(
            &Failure::failed("disk full\n")
                .context("a.csv")
                .hint("free some space")
                .hint("not this"),
            "error: a.csv: disk full\n  next: free some space",
        );
    }
}
