//! Errors of calls to the coordinator, and their exit codes.

use std::error::Error;
use std::io;
use std::path::Path;

use bonfire_domain::text::root_cause;
use tonic::{Code, Status};

use super::Cause;
use crate::WireError;

/// Why a call has failed. The texts never contain the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The connection failed, was lost, or timed out. The call may succeed later.
    #[error("cannot reach {address}: {reason}")]
    Unreachable {
        address: String,
        reason: String,
        /// `None` if no coordinator has said why.
        cause: Option<Cause>,
    },
    /// The object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request is invalid, for example because of a malformed name or a wrong token.
    #[error("{0}")]
    InvalidRequest(String),
    /// The request is not possible in the current state, or comes from an outdated attempt.
    #[error("{0}")]
    Rejected(String),
    /// An error of the coordinator. `retry`: the same call may succeed later, for example if a
    /// queue was full.
    #[error("{reason}")]
    Failed { reason: String, retry: bool },
    /// A disk is full, on this machine (`is_local`) or on the coordinator.
    #[error("{reason}")]
    Full { reason: String, is_local: bool },
    /// The received data does not match its digest.
    #[error("{0}")]
    Damaged(String),
    /// A file on this machine cannot be read or written.
    #[error("{0}")]
    Local(String),
    /// The coordinator's response is invalid.
    #[error("the coordinator's response is invalid: {0}")]
    InvalidResponse(#[from] WireError),
}

impl ClientError {
    /// The exit code for a command: 1 failed, 2 invalid request, 3 not found, 4 unreachable.
    pub fn exit_code(&self) -> u8 {
        match self {
            ClientError::Unreachable { .. } => 4,
            ClientError::NotFound(_) => 3,
            ClientError::InvalidRequest(_) => 2,
            ClientError::Rejected(_)
            | ClientError::Failed { .. }
            | ClientError::Full { .. }
            | ClientError::Damaged(_)
            | ClientError::Local(_)
            | ClientError::InvalidResponse(_) => 1,
        }
    }

    /// Whether the same call may succeed later.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            ClientError::Unreachable { .. }
                | ClientError::Full { .. }
                | ClientError::Failed { retry: true, .. }
        )
    }

    /// Why a running coordinator has not served the call.
    pub fn cause(&self) -> Option<Cause> {
        match self {
            ClientError::Unreachable { cause, .. } => *cause,
            _ => None,
        }
    }

    /// Converts an error of a file on this machine.
    pub fn local(path: &Path, error: &io::Error) -> ClientError {
        let reason = format!("{}: {error}", path.display());
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ClientError::Full {
                reason,
                is_local: true,
            },
            _ => ClientError::Local(reason),
        }
    }

    pub(crate) fn token_refused(address: &str) -> ClientError {
        ClientError::InvalidRequest(format!(
            "the fleet at {address} refused the token: it may have expired, or been revoked or replaced; use one from its data directory (--token-file DIR/token, for workers DIR/worker-token)"
        ))
    }

    /// Converts a gRPC status. A lost connection can result in any code, so it is also recognised
    /// by the status having an underlying error (`source`).
    pub(crate) fn from_status(address: &str, status: &Status) -> ClientError {
        let reason = status.message().to_owned();
        let is_connection_lost = match status.code() {
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => true,
            // tonic reports a request above the size limit as `OutOfRange`, also with a source.
            code => status.source().is_some() && code != Code::OutOfRange,
        };
        match status.code() {
            _ if is_connection_lost => ClientError::Unreachable {
                address: address.to_owned(),
                reason: connection_error(status),
                cause: Cause::of(status),
            },
            Code::NotFound => ClientError::NotFound(reason),
            Code::InvalidArgument
            | Code::OutOfRange
            | Code::Unimplemented
            | Code::AlreadyExists
            | Code::PermissionDenied => ClientError::InvalidRequest(reason),
            Code::Unauthenticated => ClientError::token_refused(address),
            Code::FailedPrecondition | Code::Aborted => ClientError::Rejected(reason),
            Code::ResourceExhausted => ClientError::Failed {
                reason,
                retry: true,
            },
            _ => ClientError::Failed {
                reason,
                retry: false,
            },
        }
    }
}

fn connection_error(status: &Status) -> String {
    let text = match status.source() {
        Some(error) => root_cause(error),
        None => status.message().to_owned(),
    };
    match text.as_str() {
        "" => "the connection was lost".to_owned(),
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(code: Code, exit_code: u8, is_temporary: bool) {
        let error = ClientError::from_status("127.0.0.1:7400", &Status::new(code, "because"));
        assert_eq!(
            (error.exit_code(), error.is_temporary()),
            (exit_code, is_temporary),
            "{error:?}"
        );
    }

    #[test]
    fn statuses_map_to_exit_codes() {
        check(Code::Unavailable, 4, true);
        check(Code::DeadlineExceeded, 4, true);
        check(Code::NotFound, 3, false);
        check(Code::InvalidArgument, 2, false);
        check(Code::Unauthenticated, 2, false);
        check(Code::FailedPrecondition, 1, false);
        check(Code::ResourceExhausted, 1, true);
        check(Code::Internal, 1, false);
    }
}
