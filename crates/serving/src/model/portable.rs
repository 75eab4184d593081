//! A checkpoint of a built-in model as one file, with all that another fleet needs to continue it.
//!
//! The file is a tar archive in which each entry is named by the digest of its content, so that any
//! damage is noticed. The first entry has the [`Contents`] as JSON. The other entries are the blobs
//! of the checkpoint and of its spec.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use bonfire_client::{Client, Error, cannot_write, documents};
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::checkpoint::{CheckpointManifest, CheckpointPart, MANIFEST_BYTES_MAX};
use bonfire_domain::search::Value;
use bonfire_domain::spec::{ImportedCheckpoint, Notify, Spec, TrainingStage};
use bonfire_domain::view::{CheckpointDocument, TrialDocument, value_from_json};
use serde::{Deserialize, Serialize};

use super::checkpoint_data::read_part;
use super::weights;

pub const EXTENSION: &str = "checkpoint";
const FORMAT: u16 = 1;
const TAR_BLOCK_BYTES: u64 = 512;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Contents {
    format: u16,
    pub checkpoint: ImportedCheckpoint,
    /// The spec of the checkpoint's sweep.
    pub spec: Spec,
    /// All stages of the checkpoint's trial, including the stages after the checkpoint. Not empty.
    pub stages: Vec<TrainingStage>,
    pub dataset: Option<Digest>,
    /// The number of training rows, if the fleet still knew it.
    pub training_rows: Option<u64>,
}

/// The first thing that is read of [`Contents`], since later formats may have other fields.
#[derive(Deserialize)]
struct Format {
    format: u16,
}

/// A file whose contents are complete and undamaged.
#[derive(Clone, Debug)]
pub struct PortableCheckpoint {
    pub path: PathBuf,
    pub contents: Contents,
    pub blobs: PlacedBlobs,
}

/// Blobs in a file, each with its offset.
type PlacedBlobs = Vec<(BlobRef, u64)>;

impl Contents {
    /// Describes a checkpoint of the fleet.
    ///
    /// # Errors
    /// The fleet does not answer.
    pub async fn of(
        client: &Client,
        document: &CheckpointDocument,
        manifest: &CheckpointManifest,
        trial: &TrialDocument,
    ) -> Result<Contents, Error> {
        let sweep = document.trial.split('/').next().unwrap_or_default();
        let mut spec = documents::spec(&client.fleet, sweep).await?;
        spec.tracking.notify = Notify::default();
        spec.continuation.checkpoint = None;
        spec.continuation.stages.clear();

        let chunks: Vec<BlobRef> = manifest.chunks().into_iter().collect();
        let chunk_bytes: u64 = chunks.iter().map(|chunk| chunk.bytes).sum();
        let digest = document.manifest.as_deref().and_then(Digest::parse);
        let checkpoint = ImportedCheckpoint {
            name: document.checkpoint.clone(),
            step: document.step,
            epoch: document.epoch,
            manifest: BlobRef {
                digest: digest.ok_or_else(|| Error::failed("the checkpoint has no manifest"))?,
                bytes: document.bytes.saturating_sub(chunk_bytes),
            },
            chunks,
            numerics: manifest.numerics.clone(),
            exact: manifest.exact && trial.exact,
        };

        let prepared = weights::prepared(client, trial).await?;
        Ok(Contents {
            format: FORMAT,
            checkpoint,
            stages: stages_of(trial, &spec)?,
            spec,
            dataset: trial.dataset.as_deref().and_then(Digest::parse),
            training_rows: prepared.map(|prepared| prepared.train.rows),
        })
    }

    fn blobs(&self) -> BTreeSet<BlobRef> {
        let mut blobs: BTreeSet<BlobRef> = self.spec.blob_refs().into_iter().collect();
        blobs.extend(&self.checkpoint.chunks);
        blobs.insert(self.checkpoint.manifest);
        blobs
    }

    /// Writes the archive. `path` is only used for errors.
    ///
    /// # Errors
    /// A blob is missing or damaged, or the file cannot be written.
    pub async fn write(
        &self,
        client: &Client,
        to: &mut impl Write,
        path: &Path,
    ) -> Result<(), Error> {
        let failed = cannot_write(path);
        let json = serde_json::to_vec(self).unwrap_or_default();
        let first = BlobRef::of(&json);
        begin_entry(to, first).map_err(&failed)?;
        to.write_all(&json).map_err(&failed)?;
        end_entry(to, first).map_err(&failed)?;

        let trial = self.checkpoint.name.split('@').next().unwrap_or_default();
        for blob in self.blobs() {
            let part = CheckpointPart {
                name: "checkpoint".to_owned(),
                bytes: blob.bytes,
                chunks: vec![blob],
            };
            begin_entry(to, blob).map_err(&failed)?;
            read_part(client, trial, &part, |bytes| {
                to.write_all(bytes).map_err(&failed)
            })
            .await?;
            end_entry(to, blob).map_err(&failed)?;
        }
        to.write_all(&[0; 2 * TAR_BLOCK_BYTES as usize])
            .map_err(&failed)
    }
}

/// The stages of a trial. A seed that differs from the sweep's seed becomes a parameter.
fn stages_of(trial: &TrialDocument, sweep: &Spec) -> Result<Vec<TrainingStage>, Error> {
    let mut first_steps: Vec<u64> = trial.stages.iter().map(|stage| stage.from_step).collect();
    if first_steps.is_empty() {
        first_steps.push(0);
    }

    let stage = |from_step: u64| {
        let then = trial.at_step(from_step + 1);
        let train = documents::trial_spec(&then.spec, &then.row.trial)?.train;
        let mut stage = TrainingStage {
            from_step,
            epochs: train.epochs,
            parameters: (then.row.parameters.iter())
                .filter_map(|(name, value)| Some((name.clone(), value_from_json(value)?)))
                .collect(),
        };
        if train.seed != sweep.train.seed {
            let seed = Value::Int(train.seed.cast_signed());
            stage.parameters.insert("train.seed".to_owned(), seed);
        }
        Ok(stage)
    };
    first_steps.into_iter().map(stage).collect()
}

fn begin_entry(to: &mut impl Write, blob: BlobRef) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_path(blob.digest.hex())?;
    header.set_size(blob.bytes);
    header.set_mode(0o644);
    header.set_cksum();
    to.write_all(header.as_bytes())
}

fn end_entry(to: &mut impl Write, blob: BlobRef) -> io::Result<()> {
    let padding = blob.bytes.next_multiple_of(TAR_BLOCK_BYTES) - blob.bytes;
    to.write_all(&vec![0; padding as usize])
}

impl PortableCheckpoint {
    /// Whether a file begins like such an archive.
    pub fn is_one(path: &Path) -> bool {
        let first_name = || {
            let mut archive = tar::Archive::new(File::open(path).ok()?);
            digest_of(&archive.entries().ok()?.next()?.ok()?)
        };
        first_name().is_some()
    }

    /// Reads the whole file, and checks each entry.
    ///
    /// # Errors
    /// The file is no such archive, has a newer format, or is damaged.
    pub fn open(path: &Path) -> Result<PortableCheckpoint, Error> {
        let shown = path.display();
        let file =
            File::open(path).map_err(|e| Error::invalid(format!("cannot read {shown}: {e}")))?;
        if !PortableCheckpoint::is_one(path) {
            let failure = Error::invalid(format!(
                "{shown} is no exported checkpoint of a built-in model"
            ));
            return Err(failure.hint(
                "bonfire checkpoint export --all writes one; to start from weights alone, use model.from",
            ));
        }

        let damaged = |problem: &dyn std::fmt::Display| {
            Error::invalid(format!("{shown} is damaged: {problem}")).hint("copy or export it again")
        };
        let (json, blobs) = read_entries(file).map_err(|e| damaged(&e))?;
        let Format { format } = serde_json::from_slice(&json).map_err(|e| damaged(&e))?;
        if format != FORMAT {
            let text = format!("{shown} has format {format}, and this version reads {FORMAT}");
            return Err(Error::invalid(text).hint("upgrade bonfire"));
        }

        let contents: Contents = serde_json::from_slice(&json).map_err(|e| damaged(&e))?;
        let found: BTreeSet<BlobRef> = blobs.iter().map(|(blob, _)| *blob).collect();
        if found != contents.blobs() || contents.stages.is_empty() {
            return Err(damaged(&"a part is missing"));
        }
        Ok(PortableCheckpoint {
            path: path.to_owned(),
            contents,
            blobs,
        })
    }
}

fn digest_of(entry: &tar::Entry<'_, File>) -> Option<Digest> {
    Digest::parse(entry.path().ok()?.to_str()?)
}

/// The content of the first entry, and the other entries with their offsets.
fn read_entries(file: File) -> io::Result<(Vec<u8>, PlacedBlobs)> {
    let mut json = Vec::new();
    let mut blobs = Vec::new();
    for (index, entry) in tar::Archive::new(file).entries()?.enumerate() {
        let mut entry = entry?;
        let mut hash = blake3::Hasher::new();
        if index == 0 {
            entry
                .by_ref()
                .take(MANIFEST_BYTES_MAX)
                .read_to_end(&mut json)?;
            hash.update(&json);
        }
        hash.update_reader(&mut entry)?;

        let digest = Digest(*hash.finalize().as_bytes());
        if digest_of(&entry) != Some(digest) {
            return Err(io::Error::other(
                "a part is cut off, or has other bytes than were written",
            ));
        }
        if index > 0 {
            let bytes = hash.count();
            blobs.push((BlobRef { digest, bytes }, entry.raw_file_position()));
        }
    }
    Ok((json, blobs))
}
