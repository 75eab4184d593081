//! Why a running coordinator does not serve a call.
//!
//! The status `unavailable` carries the cause as a code in its metadata.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// The key of the code in the metadata.
const KEY: &str = "bonfire-cause";

/// The message of [`Cause::NoLeader`].
pub const NO_LEADER: &str = "the coordinators have no leader";
/// The beginning of the message of [`Cause::TooManyConnections`].
pub const TOO_MANY_CONNECTIONS: &str = "the coordinator has too many connections";

/// If several coordinators give different causes, the variant that sorts last wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A coordinator responds, but there is no leader.
    NoLeader,
    /// The message says how to raise the limit.
    TooManyConnections,
}

impl Cause {
    /// The status with which a coordinator refuses a call.
    pub fn status(self, message: &str) -> Status {
        let mut status = Status::unavailable(message);
        let code = MetadataValue::from_static(self.code());
        status.metadata_mut().insert(KEY, code);
        status
    }

    pub(super) fn of(status: &Status) -> Option<Cause> {
        let code = status.metadata().get(KEY)?;
        [Cause::NoLeader, Cause::TooManyConnections]
            .into_iter()
            .find(|cause| code == cause.code())
    }

    fn code(self) -> &'static str {
        match self {
            Cause::NoLeader => "no-leader",
            Cause::TooManyConnections => "too-many-connections",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_decides_whatever_the_message_says() {
        for cause in [Cause::NoLeader, Cause::TooManyConnections] {
            let response = cause.status(NO_LEADER).into_http::<()>();
            let received = Status::from_header_map(response.headers());
            assert_eq!(received.as_ref().and_then(Cause::of), Some(cause));
        }
    }
}
