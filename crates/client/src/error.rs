//! Errors for users: their kind, what has happened, and what to do next.

use std::path::Path;
use std::{fmt, io};

use bonfire_data::DataError;
use bonfire_domain::spec::Problem;
use bonfire_proto::TokenError;
use bonfire_proto::client::{Cause, ClientError};
use bonfire_web::WebError;

/// Hint if several coordinators have no leader.
pub const START_MORE: &str = "start the other coordinators: more than half of them must run";

/// What a caller can tell about an error without reading its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request was valid, but the work has failed.
    Failed,
    /// The user must change the request.
    Invalid,
    NotFound,
    /// The coordinator or another server does not answer. The same request may succeed later.
    Unreachable,
}

/// Why something has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub kind: ErrorKind,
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

/// Refusals that callers treat differently from others of the same kind.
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
    /// The fleet has moved on since the request was planned.
    Outdated,
}

impl Error {
    pub fn new(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error {
            kind,
            text: text.into(),
            hint: None,
            hint_needs_flags: false,
            details: String::new(),
            problems: Vec::new(),
            conflict: None,
        }
    }

    pub fn failed(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::Failed, text)
    }

    pub fn invalid(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::Invalid, text)
    }

    pub fn not_found(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::NotFound, text)
    }

    pub fn unreachable(text: impl Into<String>) -> Error {
        Error::new(ErrorKind::Unreachable, text)
    }

    /// Adds what to do next, unless it is already set.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Error {
        self.hint.get_or_insert(hint.into());
        self
    }

    /// Like [`Error::hint`], for a hint that ends with a command. [`Error::with_flags`] completes
    /// it.
    #[must_use]
    pub fn hint_command(mut self, hint: impl Into<String>) -> Error {
        self.hint_needs_flags |= self.hint.is_none();
        self.hint(hint)
    }

    /// Adds flags to the command of [`Error::hint_command`], so that it uses the same fleet.
    #[must_use]
    pub fn with_flags(mut self, flags: &str) -> Error {
        if let Some(hint) = &mut self.hint
            && std::mem::take(&mut self.hint_needs_flags)
        {
            hint.push_str(flags);
        }
        self
    }

    /// If a name is unknown, adds the command that lists the known names. Coordinators send only
    /// the text of that error.
    #[must_use]
    pub fn hint_list(self) -> Error {
        let kind = self.text.split_once(" is named ").map(|(start, _)| start);
        let list = match kind {
            Some("no sweep") => "sweep list",
            Some("no trial") => "trial list SWEEP",
            Some("no worker") => "fleet list",
            Some("no dataset") => "dataset list",
            _ => return self,
        };
        self.hint_command(format!("list the names with bonfire {list}"))
    }

    /// Adds lines before the error.
    #[must_use]
    pub fn details(mut self, lines: String) -> Error {
        self.details = lines;
        self
    }

    /// Adds the file or object in front of the text.
    #[must_use]
    pub fn context(mut self, what: impl fmt::Display) -> Error {
        self.text = format!("{what}: {}", self.text);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}error: {}", self.details, self.text.trim_end())?;
        match &self.hint {
            Some(hint) => write!(f, "\n  next: {hint}"),
            None => Ok(()),
        }
    }
}

/// For `map_err`: a file or folder that cannot be written.
pub fn cannot_write(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::failed(format!("cannot write {}: {error}", path.display()))
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        let kind = match &error {
            ClientError::InvalidRequest(_) => ErrorKind::Invalid,
            ClientError::NotFound(_) => ErrorKind::NotFound,
            ClientError::Unreachable { .. } => ErrorKind::Unreachable,
            _ => ErrorKind::Failed,
        };
        let failure = Error::new(kind, error.to_string());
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

impl From<DataError> for Error {
    fn from(error: DataError) -> Error {
        let kind = if error.is_user_error() {
            ErrorKind::Invalid
        } else {
            ErrorKind::Failed
        };
        Error::new(kind, error.to_string())
    }
}

impl From<TokenError> for Error {
    fn from(error: TokenError) -> Error {
        let text = match &error {
            TokenError::Read { source, .. } => format!("{error}: {source}"),
            TokenError::Form { .. } => error.to_string(),
        };
        Error::invalid(text).hint(
            "name the file that the coordinator has created in its data directory: --token-file FILE",
        )
    }
}

impl From<WebError> for Error {
    fn from(error: WebError) -> Error {
        Error::invalid(error.to_string())
    }
}

impl From<bonfire_web::Problem> for Error {
    fn from(problem: bonfire_web::Problem) -> Error {
        let failure = if problem.is_permanent {
            Error::invalid(problem.text)
        } else {
            Error::unreachable(problem.text)
        };
        Error {
            hint: problem.hint,
            ..failure
        }
    }
}

/// Whether an error means that the coordinator has ended.
pub fn is_unreachable(error: &ClientError) -> bool {
    matches!(error, ClientError::Unreachable { .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(failure: &Error, expected: &str) {
        assert_eq!(failure.to_string(), expected);
    }

    #[test]
    fn an_unknown_name_leads_to_its_list() {
        check(
            &Error::not_found("no worker is named x").hint_list(),
            "error: no worker is named x\n  next: list the names with bonfire fleet list",
        );
        check(
            &Error::invalid("no column is named x").hint_list(),
            "error: no column is named x",
        );
    }

    #[test]
    fn commands_in_hints_name_the_fleet() {
        let failure = || Error::not_found("none");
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
            &Error::not_found("no sweep is named x"),
            "error: no sweep is named x",
        );
        check(
            &Error::failed("disk full\n")
                .context("a.csv")
                .hint("free some space")
                .hint("not this"),
            "error: a.csv: disk full\n  next: free some space",
        );
    }
}
