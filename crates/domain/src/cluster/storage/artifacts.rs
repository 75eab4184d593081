//! Artifacts: files that users attach to trials by name. The content of an artifact is stored as a
//! blob. A new file replaces the artifact with the same name.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Library, Outcome};
use crate::dataset::BlobRef;
use crate::id::{Digest, SweepId, TrialId, WallMs};
use crate::messages::effect::Refusal;

/// Maximum number of artifacts of a trial.
pub const ARTIFACTS_MAX: usize = 1_000;
/// Longest name of an artifact, in bytes.
pub const ARTIFACT_NAME_BYTES_MAX: usize = 256;

/// A file attached to a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Artifact {
    pub blob: BlobRef,
    pub added: WallMs,
}

/// Checks the name of an artifact, which must be a relative path.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_artifact_name(name: &str) -> Result<(), &'static str> {
    if name.is_empty() || name.len() > ARTIFACT_NAME_BYTES_MAX {
        return Err("it must have 1 to 256 bytes");
    }
    if name.chars().any(|c| c.is_control() || c == '\\') {
        return Err("it must have no control characters and no backslash");
    }
    if name.split('/').any(|part| matches!(part, "" | "." | "..")) {
        Err("it must be a relative path without empty parts, '.' and '..'")
    } else {
        Ok(())
    }
}

impl Library {
    /// A trial's artifacts by name.
    pub fn artifacts(&self, trial: TrialId) -> Option<&BTreeMap<String, Artifact>> {
        self.artifacts.get(&trial).map(Arc::as_ref)
    }

    pub(in crate::cluster) fn attach(
        &mut self,
        trial: TrialId,
        name: String,
        blob: BlobRef,
        at: WallMs,
    ) -> Outcome {
        if let Err(problem) = check_artifact_name(&name) {
            let problem = problem.to_owned();
            return Err(Refusal::InvalidArtifactName { problem });
        }
        if self.blobs.is_marked_for_deletion(&blob.digest) {
            return Err(Refusal::BeingDeleted { chunks: 1 });
        }

        let artifacts = Arc::make_mut(self.artifacts.entry(trial).or_default());
        if artifacts.len() >= ARTIFACTS_MAX && !artifacts.contains_key(&name) {
            return Err(Refusal::LimitReached {
                limit: ARTIFACTS_MAX as u32,
                what: "artifacts of a trial",
            });
        }

        let artifact = Artifact { blob, added: at };
        let old = artifacts.insert(name, artifact);
        self.blobs.add_references(&[blob.digest]);
        if let Some(old) = old {
            self.blobs.release(&[old.blob.digest]);
        }
        Ok(vec![])
    }

    /// Removes an artifact, but only if its content is still `digest`. Returns whether the artifact
    /// was removed.
    pub(in crate::cluster) fn detach(
        &mut self,
        trial: TrialId,
        name: &str,
        digest: Digest,
    ) -> bool {
        let Some(artifacts) = self.artifacts.get_mut(&trial) else {
            return false;
        };
        let is_same = artifacts.get(name).is_some_and(|a| a.blob.digest == digest);
        if is_same {
            Arc::make_mut(artifacts).remove(name);
            self.blobs.release(&[digest]);
        }
        is_same
    }

    /// Removes the artifacts of a deleted sweep.
    pub(in crate::cluster) fn remove_artifacts(&mut self, sweep: SweepId) {
        for (_, artifacts) in self
            .artifacts
            .extract_if(.., |trial, _| trial.sweep == sweep)
        {
            for artifact in artifacts.values() {
                self.blobs.release(&[artifact.blob.digest]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::cluster::Cluster;
    use crate::cluster::invariants::check_all;
    use crate::id::LogIndex;
    use crate::messages::command::{Command, SweepAction};
    use crate::messages::effect::Effect;

    #[track_caller]
    fn check(name: &str, is_valid: bool) {
        assert_eq!(check_artifact_name(name).is_ok(), is_valid, "{name:?}");
    }

    #[test]
    fn names_are_relative_paths() {
        check("plot.png", true);
        check("plots/confusion 1.png", true);
        check("", false);
        check("/etc/passwd", false);
        check("a/../b", false);
        check("./a", false);
        check("a//b", false);
        check("a\nb", false);
        check(&"a".repeat(257), false);
    }

    #[test]
    fn same_name_replaces_artifact_and_deleting_sweep_removes_all() {
        let mut cluster = Cluster::new();
        let mut index = 0;
        let mut apply = |cluster: &mut Cluster, command| {
            index += 1;
            let effects = cluster.apply(LogIndex(index), command);
            check_all(cluster).unwrap();
            effects
        };

        let text = "kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop }\n";
        let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
        let at = WallMs(1);
        let create = Command::SubmitSweep {
            request: 1,
            name: "a".to_owned(),
            spec: spec.canonical(),
            dataset: None,
            origin: Default::default(),
            at,
        };
        apply(&mut cluster, create);
        let sweep = SweepId(0);
        let trial = TrialId { sweep, number: 0 };

        let create = Command::CreateTrials {
            sweep,
            first: 0,
            seen: LogIndex(0),
            parameters: vec![Default::default()],
            exhausted: None,
            at,
        };

        let blob = |bytes: &[u8]| BlobRef {
            digest: Digest::of(bytes),
            bytes: bytes.len() as u64,
        };
        let add = |name: &str, bytes: &[u8]| Command::AddArtifact {
            trial,
            name: name.to_owned(),
            blob: blob(bytes),
            at,
        };
        let refused = apply(&mut cluster, add("a", b"1"));
        assert_eq!(refused, [Effect::Refused(Refusal::NoSuchTrial)]);

        apply(&mut cluster, create);
        apply(&mut cluster, add("a", b"1"));
        apply(&mut cluster, add("b", b"1"));
        apply(&mut cluster, add("a", b"2"));
        apply(&mut cluster, add("a", b"2"));
        let artifacts: Vec<_> = cluster
            .library()
            .artifacts(trial)
            .unwrap()
            .iter()
            .map(|(n, a)| (n.as_str(), a.blob))
            .collect();
        assert_eq!(artifacts, [("a", blob(b"2")), ("b", blob(b"1"))]);

        assert!(cluster.library().blobs().garbage().is_empty());
        apply(&mut cluster, add("b", b"3"));
        assert!(
            cluster
                .library()
                .blobs()
                .garbage()
                .contains(&Digest::of(b"1"))
        );
        let restored = Cluster::decode(&cluster.encode()).unwrap();
        assert_eq!(restored, cluster);

        for action in [SweepAction::Cancel { save: false }, SweepAction::Delete] {
            if action == SweepAction::Delete {
                let ending = crate::messages::command::SweepEnding::Cancelled;
                let reason = String::new();
                let finish = Command::Finish {
                    sweep,
                    ending,
                    reason,
                    at,
                };
                apply(&mut cluster, finish);
            }
            apply(&mut cluster, Command::ControlSweep { sweep, action, at });
        }

        assert_eq!(cluster.library().artifacts(trial), None);
        assert_eq!(cluster.library().blobs().referenced().count(), 0);
    }
}
