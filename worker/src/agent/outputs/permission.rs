//! The proofs that are required to delete an output (invariant I23). Each constructor takes the
//! evidence for one reason to delete.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bonfire_domain::WallMs;
use bonfire_domain::cluster::ONLY_FOR_THE_BEST;
use bonfire_domain::model::outputs::AttemptFacts;

use super::calls::DeliveryReceipt;
use super::list::{OutputFile, OutputRole};

/// Why a file may be deleted. The text is for the trial's log.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Permission(&'static str);

/// Which files of a folder may be deleted.
pub(super) enum DeletionPermits {
    Everything(#[expect(dead_code, reason = "it is only a proof")] Permission),
    Files(BTreeMap<PathBuf, FilePermit>),
}

/// Permits deleting a file, but only while the file has this size and modification time.
pub(super) struct FilePermit {
    bytes: u64,
    modified: i128,
    _permission: Permission,
}

impl Permission {
    pub fn reason(self) -> &'static str {
        self.0
    }

    // The fleet has stored the file.

    pub fn delivered(_: &DeliveryReceipt) -> Permission {
        Permission("stored as an artifact")
    }

    pub fn in_checkpoint(role: OutputRole, facts: &AttemptFacts) -> Option<Permission> {
        match role {
            OutputRole::Saved(step) if facts.stored_steps.contains(&step) => {
                Some(Permission("a stored checkpoint has these files"))
            }
            // A shared checkpoint is written by several members, and reported by the first. That
            // member's attempt can only succeed after the last checkpoint. So if the attempt has
            // ended without a failure, the fleet has these checkpoints.
            OutputRole::Shared
                if !facts.is_running && !facts.is_broken && facts.newest_step.is_some() =>
            {
                Some(Permission("belongs to a shared checkpoint"))
            }
            _ => None,
        }
    }

    // A person has asked for the deletion.

    pub fn by_checkpoint_keep(role: OutputRole, facts: &AttemptFacts) -> Option<Permission> {
        let is_replaced =
            matches!(role, OutputRole::Saved(step) if Some(step) <= facts.newest_step);
        is_replaced.then_some(Permission(
            "replaced by a newer checkpoint; checkpoint.keep says how many stay",
        ))
    }

    /// `matches_keep`: whether `keep` matches the file, if the spec has `keep`.
    pub fn by_keep(matches_keep: Option<bool>) -> Option<Permission> {
        (matches_keep == Some(false)).then_some(Permission("does not match keep"))
    }

    /// `is_discarded`: whether the leader has told the attempt to discard its checkpoints. That
    /// alone is not enough, because a lost worker gets the same order.
    pub fn by_cancel(is_discarded: bool, facts: &AttemptFacts) -> Option<Permission> {
        (is_discarded && facts.is_cancelled && !facts.is_broken)
            .then_some(Permission("belongs to a checkpoint that was given up"))
    }

    /// `is_same_fleet`: whether the folder was created for the fleet that has deleted the sweep.
    pub fn by_deletion(is_same_fleet: bool) -> Option<Permission> {
        is_same_fleet.then_some(Permission("its sweep is deleted"))
    }

    pub fn by_time_limit(
        since: WallMs,
        now: WallMs,
        keep_seconds: Option<u64>,
    ) -> Option<Permission> {
        let has_expired = now.0.saturating_sub(since.0) / 1_000 >= keep_seconds?;
        has_expired.then_some(Permission("not stored within limits.output_keep_seconds"))
    }

    // The trial has lost in a search.

    pub fn beaten(facts: &AttemptFacts) -> Option<Permission> {
        facts.is_beaten.then_some(Permission(ONLY_FOR_THE_BEST))
    }

    // The file is not an output.

    pub fn no_output(role: OutputRole) -> Option<Permission> {
        match role {
            OutputRole::Cache => Some(Permission("a cache; name it in the spec under keep")),
            OutputRole::Credentials => Some(Permission("credentials")),
            _ => None,
        }
    }

    /// Permits deleting a checkpoint that the program had opened but not written. All its files
    /// must be empty. A single empty file proves nothing: it may be a marker that the checkpoint
    /// needs.
    pub fn empty<'a>(mut checkpoint: impl Iterator<Item = &'a OutputFile>) -> Option<Permission> {
        checkpoint
            .all(|file| file.bytes == 0)
            .then_some(Permission("empty"))
    }
}

impl DeletionPermits {
    pub fn none() -> DeletionPermits {
        DeletionPermits::Files(BTreeMap::new())
    }

    pub fn add(&mut self, file: &OutputFile, permission: Permission) {
        if let DeletionPermits::Files(files) = self {
            let permit = FilePermit {
                bytes: file.bytes,
                modified: file.modified,
                _permission: permission,
            };
            files.insert(file.path.clone(), permit);
        }
    }

    pub fn cover(&self, file: &OutputFile) -> bool {
        match self {
            DeletionPermits::Everything(_) => true,
            DeletionPermits::Files(files) => files.get(&file.path).is_some_and(|permit| {
                permit.bytes == file.bytes && permit.modified == file.modified
            }),
        }
    }
}
