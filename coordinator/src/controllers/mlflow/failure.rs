//! Why something was not sent, and whether other runs are affected.

/// Why something was not sent. The text contains no credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) kind: FailureKind,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The server does not answer, or is overloaded. Other requests would fail, too.
    Unreachable,
    /// The server wants other credentials.
    Unauthorized,
    /// The server finds the content of the request invalid.
    Invalid,
    /// The server does not have the run or the experiment.
    Missing,
    Other,
}

impl FailureKind {
    /// The reason in Prometheus' metrics.
    pub(super) fn label(self) -> &'static str {
        match self {
            FailureKind::Unreachable => "unreachable",
            FailureKind::Unauthorized => "unauthorized",
            FailureKind::Invalid | FailureKind::Missing | FailureKind::Other => "failed",
        }
    }

    /// Whether requests for other runs would fail in the same way.
    pub(super) fn affects_all_runs(self) -> bool {
        matches!(self, FailureKind::Unreachable | FailureKind::Unauthorized)
    }
}

impl Failure {
    pub(super) fn other(text: impl ToString) -> Failure {
        Failure {
            kind: FailureKind::Other,
            text: text.to_string(),
        }
    }

    pub(super) fn unreachable(why: &str) -> Failure {
        Failure {
            kind: FailureKind::Unreachable,
            text: format!("the server cannot be reached: {why}"),
        }
    }
}
