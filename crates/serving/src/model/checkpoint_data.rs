//! Reads checkpoints: their manifests, their parts, and the files that a program has saved.

use std::collections::VecDeque;
use std::fs;
use std::io::{self, Write};
use std::path::Path;

use bonfire_client::{Client, Error, cannot_write};
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{
    CheckpointManifest, CheckpointPart, FILES_PART, MANIFEST_BYTES_MAX, ORIGIN_FILE,
};
use bonfire_domain::view::CheckpointDocument;
use bonfire_launch::files::only_entry;
use bonfire_proto::blobs::signed::{store_chunk_count, store_chunk_range};
use bonfire_proto::client::ClientError;
use tempfile::TempDir;
use tokio_util::task::AbortOnDropHandle;

/// The extensions of tables, scripts and specs.
const INPUTS: [&str; 10] = [
    "csv", "tsv", "jsonl", "parquet", "xlsx", "py", "ipynb", "sh", "yaml", "yml",
];

/// The manifest of a checkpoint.
///
/// # Errors
/// The checkpoint has none (`noop`), or it is damaged.
pub async fn manifest(
    client: &Client,
    document: &CheckpointDocument,
) -> Result<CheckpointManifest, Error> {
    let name = &document.checkpoint;
    let Some(hex) = &document.manifest else {
        return Err(Error::failed(format!(
            "{name} has no weights, since its model has no parameters"
        )));
    };
    let digest =
        Digest::parse(hex).ok_or_else(|| Error::failed(format!("{hex} is not a digest")))?;
    let bytes = client
        .fleet
        .blobs()
        .get(digest, MANIFEST_BYTES_MAX)
        .await
        .map_err(|e| {
            download_failure(e, digest, &document.trial).context(format!("manifest of {name}"))
        })?;
    CheckpointManifest::parse(&bytes).map_err(|e| Error::failed(format!("manifest of {name}: {e}")))
}

/// Describes why a part of a checkpoint cannot be downloaded. A missing blob has exit code 1 and
/// not 3, because the checkpoint exists.
fn download_failure(error: ClientError, digest: Digest, trial: &str) -> Error {
    let failure = match error {
        ClientError::NotFound(_) => Error::failed(format!(
            "blob {} is missing on the coordinator, or was damaged and set aside there; if the trial runs, a newer checkpoint may just have replaced this one",
            digest.hex()
        )),
        error => Error::from(error),
    };
    failure.hint_command(format!(
        "use another checkpoint, since earlier ones may be undamaged: see bonfire checkpoint list {trial}"
    ))
}

/// Reads a part in order and checks the digest of each chunk. `trial` is only used for errors.
///
/// Large chunks are read in pieces and checked at their end. So after an error, the consumer must
/// discard all that it got.
///
/// # Errors
/// A chunk is missing or damaged, the part has a wrong length, or the consumer fails.
pub async fn read_part(
    client: &Client,
    trial: &str,
    part: &CheckpointPart,
    mut consume: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let blobs = client.fleet.blobs();
    let mut transfer = client
        .reporter
        .transfer(&format!("reading {}", part.name), "bytes");
    let of_chunk =
        |chunk: BlobRef| (0..store_chunk_count(chunk.bytes)).map(move |index| (chunk, index));
    let pieces: Vec<(BlobRef, u64)> = part.chunks.iter().copied().flat_map(of_chunk).collect();
    let mut bytes = 0;
    let mut ahead = pieces.iter();
    let mut downloads = VecDeque::new();
    let mut hash = blake3::Hasher::new();

    for &(chunk, index) in &pieces {
        let free = blobs.transfers_max() - downloads.len();
        for &(BlobRef { digest, bytes }, index) in ahead.by_ref().take(free) {
            let blobs = blobs.clone();
            let download = tokio::spawn(async move {
                match store_chunk_count(bytes) {
                    1 => blobs.get(digest, bytes).await,
                    _ => {
                        blobs
                            .get_range(digest, store_chunk_range(bytes, index))
                            .await
                    }
                }
            });
            downloads.push_back(AbortOnDropHandle::new(download));
        }

        let Some(download) = downloads.pop_front() else {
            break;
        };

        let failed = |error| {
            download_failure(error, chunk.digest, trial).context(format!("part {}", part.name))
        };
        let received = download
            .await
            .map_err(|e| Error::failed(e.to_string()))?
            .map_err(failed)?;
        if let count @ 2.. = store_chunk_count(chunk.bytes) {
            hash.update(&received);
            if index + 1 == count
                && Digest(*std::mem::take(&mut hash).finalize().as_bytes()) != chunk.digest
            {
                let text = format!("blob {} is damaged", chunk.digest.hex());
                return Err(failed(ClientError::Damaged(text)));
            }
        }

        bytes += received.len() as u64;
        consume(&received)?;
        transfer.update(bytes, Some(part.bytes));
    }

    if bytes != part.bytes {
        return Err(Error::failed(format!(
            "part {} has {bytes} bytes, its manifest says {}",
            part.name, part.bytes
        )));
    }

    Ok(())
}

/// The part with the files of a program; `None` for built-in models.
pub fn files_part(manifest: &CheckpointManifest) -> Option<&CheckpointPart> {
    manifest.part(FILES_PART)
}

/// The ending of the file that a program has saved, such as `.pth.tar`. Libraries choose their
/// loader by it.
pub async fn ending_of(client: &Client, document: &CheckpointDocument) -> Option<String> {
    let chunk = *files_part(&manifest(client, document).await.ok()?)?
        .chunks
        .first()?;
    let headers = client
        .fleet
        .blobs()
        .get_range(chunk.digest, 0..chunk.bytes.min(4 << 10))
        .await
        .ok()?;
    let mut archive = tar::Archive::new(&headers[..]);
    let first = archive
        .entries()
        .ok()?
        .next()?
        .ok()
        .filter(|entry| entry.header().entry_type().is_file())?;
    let name = first.path().ok()?.to_str()?.to_owned();
    let is_ending = |part: &&str| {
        part.starts_with(char::is_alphabetic) && part.chars().all(|c| c.is_ascii_alphanumeric())
    };
    let endings = name.split_once('.')?.1.rsplit('.').take_while(is_ending);
    Some(endings.fold(String::new(), |later, ending| format!(".{ending}{later}")))
}

/// Writes the file or folder that a program has saved to a path.
///
/// # Errors
/// The checkpoint is damaged, the folder exists, or the disk cannot be written.
pub async fn export(
    client: &Client,
    trial: &str,
    part: &CheckpointPart,
    to: &Path,
) -> Result<(), Error> {
    let folder = folder_beside(to)?;
    let unpacked = folder.path().join("files");
    unpack_part(client, trial, part, &unpacked, to).await?;
    move_entry(&unpacked, to)
}

/// Like [`export`], but writes a folder that also has the files of the further patterns of
/// `checkpoint.files`.
///
/// # Errors
/// As there.
pub async fn export_all(
    client: &Client,
    trial: &str,
    manifest: &CheckpointManifest,
    to: &Path,
) -> Result<(), Error> {
    let folder = folder_beside(to)?;
    let unpacked = folder.path().join("files");
    for part in &manifest.parts {
        unpack_part(client, trial, part, &unpacked, to).await?;
    }
    // Only checkpoints of `checkpoint.files` have it.
    let _ = fs::remove_file(unpacked.join(ORIGIN_FILE));
    fs::rename(unpacked, to).map_err(cannot_write(to))
}

/// Unpacks an archive while it arrives. `to` is only used for errors.
async fn unpack_part(
    client: &Client,
    trial: &str,
    part: &CheckpointPart,
    unpacked: &Path,
    to: &Path,
) -> Result<(), Error> {
    let failed = cannot_write(to);
    let (mut reader, mut writer) = io::pipe().map_err(&failed)?;
    let target = unpacked.to_owned();
    let unpacking = tokio::task::spawn_blocking(move || {
        tar::Archive::new(&mut reader).unpack(target)?;
        io::copy(&mut reader, &mut io::sink())
    });
    let mut is_closed = false;
    let read = read_part(client, trial, part, |chunk| {
        let written = writer.write_all(chunk);
        is_closed = written.is_err();
        written.map_err(&failed)
    })
    .await;
    drop(writer);
    let written = unpacking.await.unwrap_or_else(|e| Err(io::Error::other(e)));
    // The side that fails first makes the other one fail, too.
    if !is_closed {
        read?;
    }
    written.map(drop).map_err(&failed)
}

/// Like [`export`], for an archive in memory.
///
/// # Errors
/// As there.
pub fn unpack(archive: &[u8], to: &Path) -> Result<(), Error> {
    let folder = folder_beside(to)?;
    let unpacked = folder.path().join("files");
    let written = tar::Archive::new(archive).unpack(&unpacked);
    written.map_err(cannot_write(to))?;
    move_entry(&unpacked, to)
}

fn move_entry(unpacked: &Path, to: &Path) -> Result<(), Error> {
    let entry = only_entry(unpacked).map_err(cannot_write(to))?;
    // A program's checkpoint may itself be a table.
    if entry.extension() != to.extension() {
        check_not_input(to)?;
    }
    fs::rename(entry, to).map_err(cannot_write(to))
}

/// Weights replace an earlier export, but not a file whose name shows that it is something else.
///
/// # Errors
/// The path is that of an existing table, script or spec.
pub fn check_not_input(to: &Path) -> Result<(), Error> {
    let extension = to.extension().unwrap_or_default().to_ascii_lowercase();
    if to.is_file() && INPUTS.iter().any(|input| extension == *input) {
        let text = format!("the weights would replace your file {}", to.display());
        return Err(Error::failed(text).hint("choose another name for the weights"));
    }
    Ok(())
}

/// A temporary folder from which files can be moved to a path.
pub(super) fn folder_beside(to: &Path) -> Result<TempDir, Error> {
    if to.is_dir() {
        let text = format!("{} already exists", to.display());
        return Err(Error::invalid(text).hint("name a new folder or file"));
    }
    let parent = to.parent().filter(|path| !path.as_os_str().is_empty());
    tempfile::tempdir_in(parent.unwrap_or(Path::new("."))).map_err(cannot_write(to))
}
