//! Who has made the request that the current task handles.

use bonfire_domain::admission::user_limits::UserLimits;

use super::permissions::{Group, Principal};

/// Who has made a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The name of the token; `None` for the fleet's own token.
    pub(crate) name: Option<String>,
    pub(crate) principal: Principal,
    /// Set for a token with the role `submitter`, and for the trials of that submitter's sweeps.
    pub(crate) submitter: Option<Submitter>,
}

impl Caller {
    /// See [`user`].
    pub(crate) fn user(&self) -> Option<&str> {
        match self.principal {
            Principal::Token(_) => self.name.as_deref(),
            _ => None,
        }
    }

    /// Whether this caller may change a sweep or a run of this owner.
    pub(crate) fn may_change(&self, owner: Option<&str>) -> bool {
        self.principal.may(Group::Change) && self.submitter.iter().all(|who| who.is(owner))
    }
}

/// A user who may only change their own work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Submitter {
    pub(crate) name: String,
    pub(crate) limits: UserLimits,
}

impl Submitter {
    pub(crate) fn is(&self, owner: Option<&str>) -> bool {
        owner == Some(self.name.as_str())
    }

    /// Why this submitter may not change `what`; `None` if the submitter is the owner.
    pub(crate) fn refusal(&self, what: &str, owner: Option<&str>) -> Option<String> {
        (!self.is(owner)).then(|| {
            format!(
                "{what} belongs to {}, and {} has the role submitter, which may only change its own work",
                owner.unwrap_or("the fleet"),
                self.name
            )
        })
    }
}

tokio::task_local! {
    /// See [`caller`].
    pub(crate) static CALLER: Option<Caller>;
}

/// The name of the token that the current request has sent. `None` for the fleet's own token, which
/// has no name.
///
/// Also `None` for paths that need no token, and in tasks that a handler has spawned. So check
/// permissions only in the handler itself.
pub(crate) fn caller() -> Option<String> {
    current()?.name
}

/// The user who owns the work that the current request creates. Unlike [`caller`], this is never
/// the name of a worker that forwards the request.
pub(crate) fn user() -> Option<String> {
    current()?.user().map(str::to_owned)
}

/// The submitter for whom the current request is made, if there is one. Like [`caller`], this
/// function only works in the handler itself.
pub(crate) fn submitter() -> Option<Submitter> {
    current()?.submitter
}

/// The run of the trial for which the current request is made, if there is one.
pub(crate) fn calling_run() -> Option<String> {
    match current()?.principal {
        Principal::Trial { run } => Some(run),
        _ => None,
    }
}

pub(crate) fn current() -> Option<Caller> {
    CALLER.try_with(Clone::clone).ok().flatten()
}
