//! A program's checkpoint as the executor hands it to the agent: a folder with a subfolder for each
//! part, and a [`Draft`].

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{CheckpointManifest, CheckpointPart};
use bonfire_proto::wire::CHUNKS_MAX;
use serde::{Deserialize, Serialize};

use super::spool::{Version, versions_below};

/// The names of the parts: what the program has saved, and the files beside that. Earlier releases
/// have further parts like the second.
pub const PARTS: [&str; 2] = ["files", "files.2"];
/// The folders in the attempt's folder into which the agent restores them.
pub const UNPACKED: &str = "resume";
pub const UNPACKED_BESIDE: &str = "resume-beside";
const DRAFT: &str = ".bonfire-draft.json";

#[derive(Serialize, Deserialize)]
pub struct Draft {
    /// Without parts.
    pub manifest: CheckpointManifest,
    /// The files in the folder when the checkpoint was complete.
    pub versions: Vec<(String, Version)>,
}

impl Draft {
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        fs::write(folder.join(DRAFT), serde_json::to_vec(self)?)
    }

    pub fn read(folder: &Path) -> io::Result<Draft> {
        Ok(serde_json::from_slice(&fs::read(folder.join(DRAFT))?)?)
    }
}

/// # Errors
/// A file has changed. It was a hard link to a file of the program, and the hook has not announced
/// the write.
pub fn check_unchanged(folder: &Path, versions: &[(String, Version)]) -> io::Result<()> {
    let now: BTreeSet<_> = versions_below(folder).into_iter().collect();
    match versions.iter().find(|version| !now.contains(version)) {
        Some((_, (name, ..))) => Err(io::Error::other(format!(
            "{name} was overwritten from outside Python; set BONFIRE_HOOK: off in env"
        ))),
        None => Ok(()),
    }
}

/// Gives a manifest the chunks of its [`PARTS`].
pub fn add_parts(manifest: &mut CheckpointManifest, parts: [Vec<BlobRef>; 2]) {
    for (name, chunks) in PARTS
        .into_iter()
        .zip(parts)
        .filter(|(_, chunks)| !chunks.is_empty())
    {
        let name = name.to_owned();
        let bytes = chunks.iter().map(|chunk| chunk.bytes).sum();
        manifest.parts.push(CheckpointPart {
            name,
            bytes,
            chunks,
        });
    }
}

/// Writes a manifest to the file that is named by its digest.
pub fn write_manifest(folder: &Path, manifest: &CheckpointManifest) -> io::Result<BlobRef> {
    let json = serde_json::to_vec(manifest)?;
    let blob = BlobRef {
        digest: bonfire_domain::Digest::of(&json),
        bytes: json.len() as u64,
    };
    fs::write(folder.join(blob.digest.hex()), json).map(|()| blob)
}

/// All chunks of a checkpoint, without duplicates.
///
/// # Errors
/// There are too many. The coordinator would refuse the checkpoint, and with it all later events of
/// this worker.
pub fn chunks_of(manifest: &CheckpointManifest) -> io::Result<Vec<BlobRef>> {
    let chunks: Vec<BlobRef> = manifest.chunks().into_iter().collect();
    if chunks.len() > CHUNKS_MAX {
        return Err(io::Error::other("it has more than 2 TiB, the maximum"));
    }
    Ok(chunks)
}
