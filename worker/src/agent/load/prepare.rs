//! Gets the manifest of prepared data. One worker of the fleet prepares the data while the other
//! workers wait, unless the work can be divided among them. A lease from the coordinator says which
//! worker does the work. A manifest is *accepted* once the coordinator has recorded it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::dataset::{DatasetFile, Preparation};
use bonfire_domain::leader::lease::WHOLE;
use bonfire_domain::messages::order::Activity;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Separate;
use bonfire_domain::{Digest, Slot, SweepId};
use bonfire_runtime::protocol::frames::PrepareOrder;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::lease::PollBackoff;
use super::pretrained::StoredPieces;
use super::progress::{LoadProgress, StageStatus};
use super::{Loader, LoaderRequest, from_data_error, read_manifest};

/// Time between two checks whether the coordinator has accepted prepared data.
const ACCEPTED_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Data that is not accepted within this time is prepared again.
const ACCEPTED_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout grows by one second per this many bytes, because the coordinator may have to verify
/// the data.
const CHECKED_BYTES_PER_SECOND: u64 = 50 << 20;
/// An attempt that waits for another attempt on this worker shows that attempt's progress as its
/// own. The progress is copied at this interval.
const PROGRESS_COPY_INTERVAL: Duration = Duration::from_millis(250);

/// Prepared data that an attempt has requested.
#[derive(Default)]
pub(super) struct PreparedData {
    /// `None` until the data is prepared. The lock is held during the preparation, so that only one
    /// attempt of this worker does the work.
    ///
    /// The manifest is only valid for the sweep that requested it last. By the time another sweep
    /// asks, the fleet may have deleted the data.
    manifest: tokio::sync::Mutex<Option<CachedManifest>>,
    /// The progress of the attempt that locked `manifest` last.
    progress: Mutex<LoadProgress>,
}

struct CachedManifest {
    sweep: SweepId,
    json: Arc<String>,
}

/// What an executor is to prepare.
pub(super) struct Task<'a> {
    pub preparation: &'a Preparation,
    /// The manifests of the dataset and of the separate ones, as JSON.
    pub dataset: String,
    pub separate: Separate<String>,
    /// The files that the executor reads.
    pub files: Vec<DatasetFile>,
    /// See [`PrepareOrder::part`].
    pub part: Option<(Vec<Vec<String>>, usize)>,
    pub pieces: StoredPieces,
}

impl Loader {
    /// The prepared manifest as JSON. Prepares the data if no worker has done so yet.
    pub(super) async fn prepared_manifest(
        &self,
        preparation: &Preparation,
        slot: Slot,
        sweep: Option<SweepId>,
    ) -> Result<Arc<String>, AttemptEnd> {
        let data = {
            let mut prepared = self.prepared.lock();
            Arc::clone(prepared.entry(preparation.key()).or_default())
        };

        let holder_progress = || data.progress.lock();
        let stage = self.progress.begin(Activity::PreparingRows, 0);
        let mut lock = pin!(data.manifest.lock());
        let mut manifest = loop {
            if let Ok(manifest) = tokio::time::timeout(PROGRESS_COPY_INTERVAL, &mut lock).await {
                break manifest;
            }
            let status = holder_progress().status();
            stage.set(status.unwrap_or(StageStatus::new(Activity::PreparingRows, 0, 0)));
        };
        drop(stage);

        if let Some(cached) = manifest.as_ref()
            && Some(cached.sweep) == sweep
        {
            return Ok(Arc::clone(&cached.json));
        }

        *holder_progress() = self.progress.clone();
        let json = match self.fetch_accepted(preparation.key()).await? {
            Some(json) => Arc::new(json),
            None => Arc::new(self.prepare_once(preparation, slot).await?),
        };
        *manifest = sweep.map(|sweep| CachedManifest {
            sweep,
            json: Arc::clone(&json),
        });
        Ok(json)
    }

    /// Waits until the fleet has the prepared data, and does any of the work that no other worker
    /// is doing.
    async fn prepare_once(
        &self,
        preparation: &Preparation,
        slot: Slot,
    ) -> Result<String, AttemptEnd> {
        // Compute the features of a pretrained network before taking the lease. Other workers can
        // help with the features, but not while they wait for this lease.
        for source in preparation.sources_of_features() {
            Box::pin(self.prepared_manifest(&source, slot, None)).await?;
        }

        let key = preparation.key();
        let mut pieces = StoredPieces::Use;
        let mut may_divide = preparation.fixed_encoding().is_some();
        let mut combined_manifest = None;
        let mut backoff = PollBackoff::default();
        let mut stage = None;

        loop {
            if let Some(json) = self.fetch_accepted(key).await? {
                return Ok(json);
            }

            let _lease = match self.take_lease(preparation, WHOLE, 1).await? {
                Some((reply, lease)) if reply.is_shared && may_divide => {
                    drop((lease, stage.take()));
                    may_divide = false;
                    combined_manifest = self.prepare_together(preparation, slot).await?;
                    continue;
                }
                Some((reply, None)) => {
                    let begin = || self.progress.begin(Activity::WaitingForRows, 0);
                    let status =
                        StageStatus::new(Activity::WaitingForRows, reply.done, reply.total);
                    stage.get_or_insert_with(begin).set(status);
                    backoff.pause().await;
                    continue;
                }
                Some((_, lease)) => lease,
                None => None,
            };

            stage = None;
            let bytes = match combined_manifest.take() {
                Some(json) => self.report_prepared(key, slot, json).await?,
                None => self.prepare(preparation, slot, pieces).await?,
            };
            pieces = StoredPieces::Ignore;
            may_divide = false;

            // The coordinator accepts the first manifest for a key, but rejects a manifest whose
            // files are missing. After a rejection, the data is prepared again.
            if let Some(json) = self.wait_accepted(key, bytes).await? {
                return Ok(json);
            }
        }
    }

    /// The accepted manifest, if there is one within [`ACCEPTED_TIMEOUT`].
    async fn wait_accepted(&self, key: Digest, bytes: u64) -> Result<Option<String>, AttemptEnd> {
        let mut waited = Duration::ZERO;
        while waited < ACCEPTED_TIMEOUT + Duration::from_secs(bytes / CHECKED_BYTES_PER_SECOND) {
            tokio::time::sleep(ACCEPTED_CHECK_INTERVAL).await;
            waited += ACCEPTED_CHECK_INTERVAL;
            self.progress.touch();
            if let Some(json) = self.fetch_accepted(key).await? {
                return Ok(Some(json));
            }
        }
        Ok(None)
    }

    pub(super) async fn fetch_accepted(&self, key: Digest) -> Result<Option<String>, AttemptEnd> {
        self.fetcher
            .call(|coordinator| async move { coordinator.fleet.fetch_prepared(key).await })
            .await
            .map_err(|error| failed(Failure::Io, error))
    }

    /// Prepares all the data in the slot's executor, uploads the result, and reports it. Returns
    /// the size of the prepared data in bytes.
    pub(super) async fn prepare(
        &self,
        preparation: &Preparation,
        slot: Slot,
        pieces: StoredPieces,
    ) -> Result<u64, AttemptEnd> {
        let task = self.whole_task(preparation).await?;
        let json = self.run_task(Task { pieces, ..task }, slot).await?;
        self.report_prepared(preparation.key(), slot, json).await
    }

    pub(super) async fn whole_task<'a>(
        &self,
        preparation: &'a Preparation,
    ) -> Result<Task<'a>, AttemptEnd> {
        let (dataset, mut files) = self.dataset(preparation.version).await?;
        let mut separate = Separate::default();
        for (key, version) in preparation.separate().each() {
            let (manifest, own_files) = self.dataset(version).await?;
            files.extend(own_files);
            separate.set(key, manifest);
        }
        Ok(Task {
            preparation,
            dataset,
            separate,
            files,
            part: None,
            pieces: StoredPieces::Ignore,
        })
    }

    /// Runs a task in the slot's executor. Returns the manifest as JSON, or the result of the part,
    /// once the files are uploaded.
    pub(super) async fn run_task(&self, task: Task<'_>, slot: Slot) -> Result<String, AttemptEnd> {
        let preparation = task.preparation;
        let rows = task.files.iter().map(|file| file.rows).sum();
        let mut pins = Vec::new();
        let mut files = if self.try_reserve_cache(&task.files, &mut pins).await? {
            self.fetch_files(task.files, &mut pins)
                .await
                .map_err(from_data_error)?
        } else {
            Vec::new()
        };
        let mut features = self
            .load_network(preparation, slot, &mut files, &mut pins)
            .await?;

        let computes_features = preparation.computes_features();
        if computes_features && task.pieces == StoredPieces::Use {
            features = self.stored_pieces(preparation, rows).await?;
        }

        let server = self.start_blob_server(None)?;
        let preparation =
            serde_json::to_string(preparation).map_err(|error| failed(Failure::Io, error))?;
        let gpu = if computes_features {
            self.gpu_at(slot)
        } else {
            None
        };
        let job = Box::new(PrepareOrder {
            key: Digest::of(server.socket.name.as_bytes()),
            preparation,
            dataset: task.dataset,
            separate: task.separate,
            features,
            part: task.part,
            gpu,
            files,
            threads: self.host.cores,
            socket: server.socket.clone(),
        });

        let (result, prepared) = oneshot::channel();
        let stage = self.progress.begin(Activity::PreparingRows, 0);
        self.send(LoaderRequest::Prepare {
            slot,
            job,
            stage,
            result,
        })
        .await?;
        let interrupted = |_| failed(Failure::Io, "preparing the data was interrupted");
        prepared.await.map_err(interrupted)?
    }

    /// Reports prepared data to the agent. Returns the size of the data in bytes.
    async fn report_prepared(
        &self,
        key: Digest,
        slot: Slot,
        manifest: String,
    ) -> Result<u64, AttemptEnd> {
        let bytes = read_manifest(&manifest)?
            .blobs()
            .map(|blob| blob.bytes)
            .sum();
        self.send(LoaderRequest::Prepared {
            slot,
            key,
            manifest,
        })
        .await?;
        Ok(bytes)
    }
}
