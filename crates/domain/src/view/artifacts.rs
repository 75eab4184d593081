//! The documents of artifacts, the files attached to a trial.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::time_text;
use crate::cluster::{Artifact, Cluster};
use crate::dataset::BlobRef;
use crate::id::{Digest, TrialId, WallMs};
use crate::model::outputs::{FileManifest, Links};

/// A file attached to a trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArtifactDocument {
    pub name: String,
    pub bytes: u64,
    pub digest: String,
    pub added: String,
}

/// A file that an attempt has written. Several attempts may have written files of the same name.
struct WrittenFile<'a> {
    name: &'a str,
    blob: BlobRef,
    added: WallMs,
    attempt: u32,
    /// Whether the file arrived after its attempt was lost or replaced. Such a file is always
    /// listed below `attempt-N/`.
    is_late: bool,
}

/// The artifacts of a trial, ordered by name. Packed files are listed in a [`FileManifest`], which
/// is not in the replicated state. They are left out unless `manifests` has their manifest.
///
/// If several files share a name, the newest file keeps the name, and the older files are listed
/// below `attempt-N/`.
pub fn artifacts_of(
    cluster: &Cluster,
    id: TrialId,
    manifests: &BTreeMap<Digest, Arc<FileManifest>>,
) -> Vec<ArtifactDocument> {
    let Some((sweep, trial)) = cluster.sweep(id.sweep).zip(cluster.trial(id)) else {
        return Vec::new();
    };

    let mut files: Vec<WrittenFile<'_>> = Vec::new();
    for (name, Artifact { blob, added }) in cluster.library().artifacts(id).into_iter().flatten() {
        let writer = trial
            .history
            .iter()
            .rfind(|record| record.started <= *added);
        let attempt = writer.map_or(1, |record| record.attempt.without_member().0);
        files.push(WrittenFile {
            name,
            blob: *blob,
            added: *added,
            attempt,
            is_late: false,
        });
    }

    for set in sweep.outputs(id.number) {
        let manifest = set
            .files
            .packed
            .as_ref()
            .and_then(|packed| manifests.get(&packed.manifest.digest));
        let packed = manifest
            .into_iter()
            .flat_map(|manifest| &manifest.files)
            .map(|file| (&file.name, file.content));
        let entries = set.files.entries.iter().map(|(name, blob)| (name, *blob));
        for (name, blob) in entries.chain(packed) {
            files.push(WrittenFile {
                name,
                blob,
                added: set.added,
                attempt: set.attempt.without_member().0,
                is_late: set.is_late,
            });
        }
    }

    // Sort by attempt before time, since a clock may have been set back.
    files.sort_by_key(|file| (file.attempt, file.added));

    let mut by_name: BTreeMap<String, (WallMs, BlobRef)> = BTreeMap::new();
    for WrittenFile {
        name,
        blob,
        added,
        attempt,
        is_late,
    } in files.into_iter().rev()
    {
        let below_attempt = |name: &str| format!("attempt-{attempt}/{name}");
        let mut name = if is_late {
            below_attempt(name)
        } else {
            name.to_owned()
        };
        if has_path_conflict(&by_name, &name) {
            name = below_attempt(&name);
        }
        while by_name.get(&name).is_some_and(|(_, newer)| *newer != blob) {
            name = below_attempt(&name);
        }
        by_name.entry(name).or_insert((added, blob));
    }

    let document = |(name, (added, blob)): (String, (WallMs, BlobRef))| ArtifactDocument {
        name,
        bytes: blob.bytes,
        digest: blob.digest.hex(),
        added: time_text(added),
    };
    by_name.into_iter().map(document).collect()
}

/// Whether adding `name` would make one path both a file and a folder, so that the files could not
/// be downloaded together.
fn has_path_conflict<T>(by_name: &BTreeMap<String, T>, name: &str) -> bool {
    // In ASCII, `0` directly follows `/`, so this range holds all names below `name/`.
    let mut descendants = by_name.range(format!("{name}/")..format!("{name}0"));
    let mut ancestors = name.match_indices('/').map(|(end, _)| &name[..end]);
    descendants.next().is_some() || ancestors.any(|folder| by_name.contains_key(folder))
}

/// The symbolic links among a trial's outputs. If several links share a name, the newest link wins.
pub fn links_of(
    cluster: &Cluster,
    id: TrialId,
    manifests: &BTreeMap<Digest, Arc<FileManifest>>,
) -> Links {
    let mut links = Links::new();
    for set in cluster
        .sweep(id.sweep)
        .map_or(&[][..], |sweep| sweep.outputs(id.number))
    {
        let manifest = set
            .files
            .packed
            .as_ref()
            .and_then(|packed| manifests.get(&packed.manifest.digest));
        let prefix = if set.is_late {
            format!("attempt-{}/", set.attempt.without_member().0)
        } else {
            String::new()
        };
        links.extend(
            manifest
                .into_iter()
                .flat_map(|manifest| &manifest.links)
                .map(|(name, target)| (format!("{prefix}{name}"), target.clone())),
        );
    }

    links
}
