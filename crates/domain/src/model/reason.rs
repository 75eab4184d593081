//! Reasons on which later decisions depend.
//!
//! The log, snapshots and documents store these reasons as sentences, without a code. So the
//! sentences never change, and only this file and `view/reasons.rs` recognise them.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize, Serializer};

use crate::model::fault::AttemptEnd;

/// The beginning of the description of an edit in the history of a sweep.
pub(crate) const EDIT: &str = "changed ";

/// Follows the exit code in the failure message of a program that has filled the disk.
pub const FILLED_DISK: &str = "its files have filled the worker's disk";

/// The prefix of the reason of a trial that runs in place, in its user's folder, and must not
/// restart automatically.
pub(crate) const PAUSED_IN_PLACE: &str = "paused to protect its folder: ";
/// The prefix of the reason of a running sweep whose remaining trials are all paused in place. Only
/// the sweep's owner can resume them.
pub(crate) const AWAITS_OWNER: &str = "waits for its owner: ";
/// The reason of an in-place sweep after a restore. The sweep's name follows.
pub(crate) const RESTORED_IN_PLACE: &str = "restored from a backup, so its folder may have newer results, and an old copy may still run. \
    To continue from the backup's state: bonfire sweep resume";

/// Whether a sweep with this reason does nothing more until its owner resumes a trial.
pub fn awaits_owner(reason: Option<&str>) -> bool {
    reason.is_some_and(|reason| reason.starts_with(AWAITS_OWNER))
}

/// What a user has done to a sweep with this reason, in the word of the audit log.
pub(crate) fn user_action(reason: &str) -> Option<&str> {
    reason.strip_suffix(" by a user")
}

/// Whether the worker reports that the program filled the disk and then failed.
pub(crate) fn has_filled_disk(end: &AttemptEnd) -> bool {
    matches!(end, AttemptEnd::Failed { detail, .. } if detail.contains(FILLED_DISK))
}

/// Why a trial is in its state, or why a sweep gets no more trials. A reason is stored and shown as
/// its sentence.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub enum Reason {
    /// An edit has cancelled the trial before it started.
    Withdrawn,
    /// The trial trained speculatively, was never promoted, and ended with its sweep.
    NeverPromoted,
    /// A user has reopened the sweep for individual trials, so the sampler creates no more trials.
    Reopened,
    /// A reason that is only displayed. Create it with `into`, which recognises the sentences of
    /// the other variants.
    Other(String),
}

impl Deref for Reason {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Reason::Withdrawn => "the search was changed before this trial started",
            Reason::NeverPromoted => "went on while slots were idle, and its turn did not come",
            Reason::Reopened => "the trials for which it was reopened have ended",
            Reason::Other(text) => text,
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl From<String> for Reason {
    fn from(text: String) -> Reason {
        [Reason::Withdrawn, Reason::NeverPromoted, Reason::Reopened]
            .into_iter()
            .find(|reason| **reason == *text)
            .unwrap_or(Reason::Other(text))
    }
}

impl From<&str> for Reason {
    fn from(text: &str) -> Reason {
        text.to_owned().into()
    }
}

impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

/// The description of an edit in the history of a sweep.
pub fn describe_edit(changes: &[String]) -> String {
    format!("{EDIT}{}", changes.join("; "))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn reasons_are_stored_as_the_sentences_of_released_versions() {
        for (reason, sentence) in [
            (
                Reason::Withdrawn,
                "the search was changed before this trial started",
            ),
            (
                Reason::NeverPromoted,
                "went on while slots were idle, and its turn did not come",
            ),
            (
                Reason::Reopened,
                "the trials for which it was reopened have ended",
            ),
            (
                Reason::Other("stopped by a user".to_owned()),
                "stopped by a user",
            ),
        ] {
            let stored = postcard::to_vec(sentence).unwrap();
            assert_eq!(postcard::to_vec(&reason).unwrap(), stored);
            assert_eq!(postcard::from_bytes::<Reason>(&stored).unwrap(), reason);
        }
    }
}
