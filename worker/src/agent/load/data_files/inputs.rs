//! Builds the folder with the `inputs` of a step from the outputs and checkpoints that its upstream
//! steps have stored.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use bonfire_domain::cluster::input_folder::{Content, InputFolder};
use bonfire_domain::dataset::{BlobRef, DatasetFile};
use bonfire_domain::messages::order::{Activity, StartOrder};
use bonfire_domain::model::checkpoint::{CheckpointManifest, MANIFEST_BYTES_MAX, ORIGIN_FILE};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::outputs::{Writer, WriterStatus};
use bonfire_domain::spec::Spec;
use bonfire_domain::{Digest, TrialId};
use bonfire_runtime::protocol::frames::LocalProgram;
use serde::de::DeserializeOwned;

use super::folder::{FILE_OVERHEAD_BYTES, FolderGuard, FolderPlan, PACKS_AT_A_TIME};
use super::{DataFiles, seal};
use crate::agent::blobs::archive::restore::unpack;
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::load::{Loader, Stage};
use crate::agent::outputs::request_policy;

/// A byte range of a blob, with the file and the offset to which the range is copied.
#[derive(Clone)]
struct RangeCopy {
    range: Range<u64>,
    file: String,
    offset: u64,
}

impl Loader {
    /// Builds the inputs folder, and records its path in `local`. Returns `None` if the program has
    /// no inputs.
    pub(in crate::agent::load) async fn load_inputs(
        &self,
        order: &StartOrder,
        spec: &Spec,
        local: &mut LocalProgram,
    ) -> Result<Option<DataFiles>, AttemptEnd> {
        if spec.step.inputs.is_empty() {
            return Ok(None);
        }

        let trial = &order.id.trial;
        if !spec.input_values().is_empty() {
            local.input_values = self.ask("/v1/inputs/values", trial).await?;
        }
        let listed: Result<InputFolder, String> = self.ask("/v1/inputs", trial).await?;
        let folder = &Arc::new(listed.map_err(|missing| failed(Failure::Unusable, missing))?);
        let blobs: Vec<_> = range_copies(folder)
            .into_keys()
            .map(|blob| DatasetFile { blob, rows: 0 })
            .collect();

        let plan = FolderPlan {
            setting: "inputs",
            remedy: "name only the needed files, as in SWEEP/PATH",
            key: Digest::of(&postcard::to_vec(&**folder).unwrap_or_default()),
            bytes: folder.bytes(FILE_OVERHEAD_BYTES),
            blobs: &blobs,
        };

        let guard = &Arc::new(
            self.fetcher
                .cache
                .transfer_lock(plan.key)
                .lock_owned()
                .await,
        );
        let folder_use = self
            .use_folder(order, plan, guard, |entry, keeps_blobs| async move {
                self.write_inputs(folder, &seal::files_in(&entry), keeps_blobs, guard)
                    .await
            })
            .await?;
        local.inputs_folder = Some(folder_use.path());
        Ok(Some(DataFiles::Folder { _use: folder_use }))
    }

    /// Tells a step in place which of its files later steps name. The executor needs them to copy
    /// the outputs, whereas the agent learns of them when it stores the outputs.
    pub(in crate::agent::load) async fn load_named_paths(
        &self,
        order: &StartOrder,
        spec: &Spec,
        local: &mut LocalProgram,
    ) -> Result<(), AttemptEnd> {
        if !spec.runs_in_place() || spec.step.file.is_none() {
            return Ok(());
        }
        let writer = Writer {
            id: order.id,
            trial: Some(order.label.clone()),
            has_finished: false,
        };
        let policy = request_policy(&self.fetcher, &writer, 0).await;
        if let WriterStatus::Known(facts) = policy.map_err(fetch_failure)?.standing {
            local.named_by_steps = facts.named_by_steps;
        }
        Ok(())
    }

    async fn ask<T: DeserializeOwned>(&self, path: &str, trial: &TrialId) -> Result<T, AttemptEnd> {
        self.fetcher
            .call(|coordinator| async move { coordinator.blobs.post(path, trial).await })
            .await
            .map_err(fetch_failure)
    }

    async fn write_inputs(
        &self,
        folder: &Arc<InputFolder>,
        into: &Path,
        keeps_blobs: bool,
        guard: &FolderGuard,
    ) -> Result<(), AttemptEnd> {
        let stage = Arc::new(
            self.progress
                .begin(Activity::DownloadingData, folder.bytes(0)),
        );
        let listed = Arc::clone(folder);
        self.run_locked(guard, into, move |_, into| create_files(&listed, into))
            .await?;

        let copies_by_blob: Vec<_> = range_copies(folder).into_iter().collect();
        for batch in copies_by_blob.chunks(PACKS_AT_A_TIME) {
            let batch = batch.to_vec();
            let digests: Vec<Digest> = batch.iter().map(|(blob, _)| blob.digest).collect();
            let pin = self.fetcher.cache.pin(digests.clone());
            self.fetch_with_progress(batch.iter().map(|(blob, _)| *blob).collect(), &stage, true)
                .await
                .map_err(fetch_failure)?;
            self.run_locked(guard, into, move |cache, into| {
                for (blob, copies) in &batch {
                    copy_ranges(&cache.path(blob.digest), copies, into)?;
                }
                drop(pin);
                if !keeps_blobs {
                    cache.delete(&digests);
                }
                Ok(())
            })
            .await?;
        }

        // Checkpoints are written after the outputs, and so replace outputs with the same paths.
        // That is intended: those outputs may be from a later epoch than the checkpoint.
        for (path, content) in &folder.0 {
            if let Content::Checkpoint(checkpoint) = content
                && let Some(manifest) = checkpoint.manifest
            {
                self.write_checkpoint(manifest, &into.join(path), &stage, guard)
                    .await?;
            }
        }

        let listed = Arc::clone(folder);
        self.run_locked(guard, into, move |_, into| create_symlinks(&listed, into))
            .await
    }

    async fn write_checkpoint(
        &self,
        manifest: BlobRef,
        into: &Path,
        stage: &Arc<Stage>,
        guard: &FolderGuard,
    ) -> Result<(), AttemptEnd> {
        let json = self
            .fetcher
            .read(manifest.digest, MANIFEST_BYTES_MAX)
            .await
            .map_err(fetch_failure)?;
        let manifest = CheckpointManifest::parse(&json).map_err(|problem| {
            failed(
                Failure::Unusable,
                format!("inputs: a checkpoint is damaged: {problem}"),
            )
        })?;

        let parts: Vec<_> = manifest.parts.iter().map(|part| (part, into)).collect();
        unpack(&self.fetcher, &parts, into, &|| Arc::new(stage.counter()))
            .await
            .map_err(fetch_failure)?;

        // Only the checkpoints of `checkpoint.files` have this file, so an error is ignored.
        self.run_locked(guard, into, |_, into| {
            fs::remove_file(into.join(ORIGIN_FILE)).or(Ok(()))
        })
        .await
    }
}

fn range_copies(folder: &InputFolder) -> BTreeMap<BlobRef, Vec<RangeCopy>> {
    let mut copies: BTreeMap<BlobRef, Vec<RangeCopy>> = BTreeMap::new();
    for (file, content) in &folder.0 {
        let (Content::Spans(spans) | Content::Executable(spans)) = content else {
            continue;
        };
        let mut offset = 0;
        for (blob, range) in spans.iter().filter(|(_, range)| !range.is_empty()) {
            copies.entry(*blob).or_default().push(RangeCopy {
                range: range.clone(),
                file: file.clone(),
                offset,
            });
            offset += range.end - range.start;
        }
    }
    copies
}

fn create_files(folder: &InputFolder, into: &Path) -> io::Result<()> {
    for (name, content) in &folder.0 {
        // A client may have sent a spec that was never validated.
        if name.split('/').any(|part| matches!(part, "" | "..")) {
            return Err(io::Error::other(format!("{name} is outside the folder")));
        }
        let path = into.join(name);
        fs::create_dir_all(path.with_file_name(""))?;
        match content {
            Content::Spans(_) => fs::write(path, "")?,
            Content::Executable(_) => {
                fs::write(&path, "")?;
                fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
            }
            Content::EmptyFolder => fs::create_dir_all(path)?,
            Content::Text(text) => fs::write(path, text)?,
            Content::Checkpoint(_) | Content::Link(_) => {}
        }
    }
    Ok(())
}

/// Creates the symlinks. Must be called when all files and folders exist, so that the worker writes
/// nothing through a symlink.
fn create_symlinks(folder: &InputFolder, into: &Path) -> io::Result<()> {
    for (name, content) in &folder.0 {
        let path = into.join(name);
        // Skip the symlink if a checkpoint has created a file with this name, or if one of the
        // parent folders is a symlink.
        if let Content::Link(target) = content
            && !path.exists()
            && !path
                .ancestors()
                .take_while(|ancestor| *ancestor != into)
                .any(Path::is_symlink)
        {
            std::os::unix::fs::symlink(target, path)?;
        }
    }
    Ok(())
}

fn copy_ranges(blob: &Path, copies: &[RangeCopy], into: &Path) -> io::Result<()> {
    let mut source = File::open(blob)?;
    for RangeCopy {
        range,
        file,
        offset,
    } in copies
    {
        let mut target = File::options().write(true).open(into.join(file))?;
        source.seek(SeekFrom::Start(range.start))?;
        target.seek(SeekFrom::Start(*offset))?;
        let bytes = range.end - range.start;
        if io::copy(&mut (&source).take(bytes), &mut target)? != bytes {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

fn fetch_failure(error: FetchError) -> AttemptEnd {
    let failure = if matches!(error, FetchError::Gone { .. }) {
        Failure::Unusable
    } else {
        Failure::Io
    };
    failed(failure, format!("inputs: {error}"))
}
