//! Who has made the request that the current task handles.

use super::permissions::Party;

/// Who has made a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The name of the token; `None` for the fleet's own token.
    pub(crate) name: Option<String>,
    pub(crate) party: Party,
}

tokio::task_local! {
    /// See [`caller`].
    pub(crate) static CALLER: Option<Caller>;
}

/// The name of the named token that the current request has sent. `None` if it has sent the fleet's own token.
///
/// Also `None` for paths that need no token, and in tasks that a handler has spawned. So check permissions only in the handler itself.
pub(crate) fn caller() -> Option<String> {
    current()?.name
}

/// The run of the trial for which the current request is made, if there is one.
pub(crate) fn calling_run() -> Option<String> {
    match current()?.party {
        Party::Trial { run } => Some(run),
        _ => None,
    }
}

pub(crate) fn current() -> Option<Caller> {
    CALLER.try_with(Clone::clone).ok().flatten()
}
