//! Gets the manifest of prepared data. One worker of the fleet prepares the data while the other
//! workers wait, unless the work can be divided among them.

use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bonfire_domain::dataset::{DatasetFile, Preparation};
use bonfire_domain::leader::lease::WHOLE;
use bonfire_domain::messages::order::Activity;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::{Digest, Slot, SweepId};
use bonfire_runtime::protocol::frames::PrepareOrder;
use tokio::sync::oneshot;

use super::lease::Waiting;
use super::pretrained::StoredPieces;
use super::progress::LoadProgress;
use super::{Loader, LoaderRequest, from_data_error, read_manifest};

/// Time between two checks whether the coordinator has accepted prepared data.
const ACCEPTED_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Data that is not accepted within this time is prepared again.
const ACCEPTED_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout grows by one second per this many bytes, because the coordinator may have to verify
/// the data.
const CHECKED_BYTES_PER_SECOND: u64 = 50 << 20;
/// While an attempt waits for another attempt on this worker, it copies that attempt's progress at
/// this interval.
const COPY_INTERVAL: Duration = Duration::from_millis(250);

/// Prepared data that an attempt has requested.
#[derive(Default)]
pub(super) struct PreparedData {
    /// `None` until the data is prepared. The lock is held during the preparation, so that only one
    /// attempt of this worker does the work.
    ///
    /// The manifest is only valid for the sweep that requested it last. By the time another sweep
    /// asks, the fleet may have deleted the data.
    manifest: tokio::sync::Mutex<Option<(SweepId, Arc<String>)>>,
    /// The progress of the attempt that locked `manifest` last.
    progress: Mutex<LoadProgress>,
}

/// What an executor is to prepare.
pub(super) struct Task<'a> {
    pub preparation: &'a Preparation,
    /// The manifests of the dataset and of the validation dataset, as JSON.
    pub dataset: String,
    pub valid: Option<String>,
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
            let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(prepared.entry(preparation.key()).or_default())
        };

        let shared = || data.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let stage = self.progress.begin(Activity::PreparingRows, 0);
        let mut lock = pin!(data.manifest.lock());
        let mut manifest = loop {
            if let Ok(manifest) = tokio::time::timeout(COPY_INTERVAL, &mut lock).await {
                break manifest;
            }
            let status = shared().status();
            stage.set(status.unwrap_or((Activity::PreparingRows, 0, 0)));
        };
        drop(stage);

        if let Some((_, json)) = manifest.as_ref().filter(|(of, _)| Some(*of) == sweep) {
            return Ok(Arc::clone(json));
        }

        *shared() = self.progress.clone();
        let json = match self.fetch_accepted(preparation.key()).await? {
            Some(json) => Arc::new(json),
            None => Arc::new(self.prepare_once(preparation, slot).await?),
        };
        *manifest = sweep.map(|sweep| (sweep, Arc::clone(&json)));
        Ok(json)
    }

    /// Waits until the fleet has the prepared data, and does any of the work that no other worker
    /// is doing.
    async fn prepare_once(
        &self,
        preparation: &Preparation,
        slot: Slot,
    ) -> Result<String, AttemptEnd> {
        // Prepare the features before taking the lease, because workers that wait for the lease
        // would not help with the features.
        for source in preparation.sources_of_features() {
            Box::pin(self.prepared_manifest(&source, slot, None)).await?;
        }

        let key = preparation.key();
        let mut pieces = StoredPieces::Use;
        let mut may_divide = preparation.fixed_encoding().is_some();
        let mut joined = None;
        let mut waiting = Waiting::default();
        let mut stage = None;

        loop {
            if let Some(json) = self.fetch_accepted(key).await? {
                return Ok(json);
            }

            let _lease = match self.take_lease(preparation, WHOLE, 1).await? {
                Some((reply, lease)) if reply.is_shared && may_divide => {
                    drop((lease, stage.take()));
                    may_divide = false;
                    joined = self.prepare_together(preparation, slot).await?;
                    continue;
                }
                Some((reply, None)) => {
                    let begin = || self.progress.begin(Activity::WaitingForRows, 0);
                    let status = (Activity::WaitingForRows, reply.done, reply.total);
                    stage.get_or_insert_with(begin).set(status);
                    waiting.pause().await;
                    continue;
                }
                Some((_, lease)) => lease,
                None => None,
            };

            stage = None;
            let bytes = match joined.take() {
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
        let manifest = self
            .fetcher
            .call(|coordinator| async move { coordinator.fleet.fetch_prepared(key).await });
        manifest.await.map_err(|e| failed(Failure::Io, e))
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
        let valid = match preparation.valid {
            Some(version) => {
                let (valid, valid_files) = self.dataset(version).await?;
                files.extend(valid_files);
                Some(valid)
            }
            None => None,
        };
        Ok(Task {
            preparation,
            dataset,
            valid,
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
        let files = if self.claim(&task.files, &mut pins).await? {
            self.fetch_files(task.files, &mut pins).await
        } else {
            Ok(Vec::new())
        };
        let mut files = files.map_err(from_data_error)?;
        let mut features = self
            .load_network(preparation, slot, &mut files, &mut pins)
            .await?;

        let computes_features = preparation.computes_features();
        if computes_features && task.pieces == StoredPieces::Use {
            features = self.stored_pieces(preparation, rows).await?;
        }

        let server = self.start_blob_server(None)?;
        let preparation = serde_json::to_string(preparation).map_err(|e| failed(Failure::Io, e))?;
        let job = Box::new(PrepareOrder {
            key: Digest::of(server.socket.name.as_bytes()),
            preparation,
            dataset: task.dataset,
            valid: task.valid,
            features,
            part: task.part,
            gpu: self.gpu_at(slot).filter(|_| computes_features),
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
