//! Why a request has failed, and whether other runs are affected.

/// Why a request has failed. The text contains no credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The server does not answer, or is overloaded. Other requests would fail, too.
    Unreachable,
    /// The server has asked for a pause, and has not acted on the request.
    Busy,
    /// The server wants other credentials.
    Unauthorized,
    /// The server finds the content of the request invalid, or too large.
    Invalid,
    /// The server does not have the run or the experiment.
    Missing,
    Other,
}

impl FailureKind {
    /// The reason in Prometheus' metrics.
    pub fn label(self) -> &'static str {
        match self {
            FailureKind::Unreachable | FailureKind::Busy => "unreachable",
            FailureKind::Unauthorized => "unauthorized",
            FailureKind::Invalid | FailureKind::Missing | FailureKind::Other => "failed",
        }
    }

    /// Whether requests for other runs would fail in the same way.
    pub fn affects_all_runs(self) -> bool {
        matches!(
            self,
            FailureKind::Unreachable | FailureKind::Busy | FailureKind::Unauthorized
        )
    }
}

impl Failure {
    pub fn other(text: impl ToString) -> Failure {
        Failure {
            kind: FailureKind::Other,
            text: text.to_string(),
        }
    }

    pub fn unreachable(why: &str) -> Failure {
        Failure {
            kind: FailureKind::Unreachable,
            text: format!("the server cannot be reached: {why}"),
        }
    }
}
