//! Downloads what an attempt needs before its executor begins. Rows that do not fit into the cache are read later, in pieces.

mod folder;
mod pretrained;
mod program;
mod resources;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bonfire_domain::checkpoint::{Checkpoint, CheckpointManifest, MANIFEST_BYTES_MAX};
use bonfire_domain::dataset::{
    BlobRef, DatasetFile, DatasetManifest, Preparation, PreparedManifest,
};
use bonfire_domain::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::order::{SlotInfo, StartOrder};
use bonfire_domain::spec::Spec;
use bonfire_domain::{Digest, Slot, SweepId, WorkerId};
use tokio::sync::{mpsc, oneshot};

use super::blobs::cache::Pin;
use super::blobs::fetcher::{BlobFetcher, FetchError};
use super::blobs::on_cache;
use super::blobs::server::BlobServer;
use super::proxy::Proxy;
use crate::gpus::Gpu;
use crate::machine::address::AddressFinder;
use crate::machine::ports::PortRange;
use crate::protocol::ends::damaged_dataset;
use crate::protocol::frames::{Begin, LocalBlob, LocalCheckpoint, PrepareOrder};
use folder::FolderLocks;
use pretrained::StoredPieces;

pub use folder::TrialFolder;

/// Time between two checks whether the coordinator has accepted prepared data.
const ACCEPTED_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Data that is not accepted within this time is prepared again.
const ACCEPTED_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout is longer by a second for this many bytes, because the coordinator may have to check them.
const CHECKED_BYTES_PER_SECOND: u64 = 50 << 20;

/// Requests of the loader to the agent.
pub enum LoaderRequest {
    /// Prepare a dataset in the slot's executor.
    Prepare {
        slot: Slot,
        job: Box<PrepareOrder>,
        /// Gets the prepared manifest as JSON.
        result: oneshot::Sender<Result<String, AttemptEnd>>,
    },
    /// Data was prepared here and uploaded.
    Prepared {
        slot: Slot,
        key: Digest,
        manifest: String,
    },
}

/// What attempts need to know about this worker and its machine.
#[derive(Clone)]
pub struct Host {
    /// The folder for temporary files of attempts.
    pub spool: PathBuf,
    pub slots: Arc<[SlotInfo]>,
    pub gpus: Arc<[Gpu]>,
    pub cores: usize,
    /// Whether users' programs may run here.
    pub runs_programs: bool,
    pub worker: WorkerId,
    pub address: AddressFinder,
    pub ports: Option<PortRange>,
    /// Whether the fleet encrypts its connections.
    pub encrypts: bool,
    /// For programs that log with MLflow's client.
    pub proxy: Option<Proxy>,
}

/// Downloads data and checkpoints. Cheap to clone.
#[derive(Clone)]
pub struct Loader {
    pub fetcher: BlobFetcher,
    host: Host,
    agent: mpsc::Sender<LoaderRequest>,
    /// By the key of the preparation.
    prepared: Arc<Mutex<BTreeMap<Digest, Arc<PreparedData>>>>,
    /// Blobs that an executor needed, but of which the fleet had no intact copy.
    gone: Arc<Mutex<BTreeSet<Digest>>>,
    folders: FolderLocks,
}

/// Prepared data that an attempt has requested.
#[derive(Default)]
struct PreparedData {
    /// `None` until the data is prepared. Locked meanwhile, so that only one attempt prepares it.
    ///
    /// It holds only for the sweep that has asked last. Before another one, the fleet may have deleted the data with its dataset.
    manifest: tokio::sync::Mutex<Option<(SweepId, Arc<String>)>>,
}

/// An attempt that is ready to begin.
pub struct Loaded {
    pub begin: Box<Begin>,
    /// Keeps the files in the cache until the attempt has ended.
    pub pins: Vec<Pin>,
    /// Set if rows are read in pieces. Must be kept until the attempt has ended.
    pub blob_server: Option<BlobServer>,
    /// Set for a program. Must be kept until its files are uploaded.
    pub folder: Option<TrialFolder>,
}

impl Loader {
    pub fn new(fetcher: BlobFetcher, host: Host, agent: mpsc::Sender<LoaderRequest>) -> Loader {
        Loader {
            fetcher,
            host,
            agent,
            prepared: Arc::default(),
            gone: Arc::default(),
            folders: Arc::default(),
        }
    }

    /// The folder for temporary files of an attempt.
    pub fn spool_of(&self, order: &StartOrder) -> PathBuf {
        let (trial, attempt) = (order.id.trial, order.id.attempt.0);
        self.host
            .spool
            .join(format!("{}-{}-{attempt}", trial.sweep.0, trial.number))
    }

    /// Creates the order to begin an attempt that needs no files.
    pub fn begin_without_files(&self, order: Box<StartOrder>) -> Box<Begin> {
        Box::new(Begin {
            spool: self.spool_of(&order),
            order: *order,
            data: Vec::new(),
            resume: None,
            program: None,
            member: None,
            gpu: None,
        })
    }

    /// Downloads everything that an attempt needs.
    ///
    /// # Errors
    /// How the attempt ends if that is not possible.
    pub async fn load(&self, order: Box<StartOrder>, spec: &Spec) -> Result<Loaded, AttemptEnd> {
        let mut pins = Vec::new();
        let resume = match &order.from {
            Some(Checkpoint {
                manifest: Some(manifest),
                step,
                ..
            }) => Some(self.load_checkpoint(*manifest, *step, &mut pins).await?),
            _ => None,
        };
        let mut program = match &spec.program {
            Some(program) => {
                let mut local = self.load_program(&order, program, &mut pins).await?;
                self.assign_resources(&order, spec, &mut local);
                Some(local)
            }
            None => None,
        };
        // Programs read the original files.
        let (data, mut blob_server) = match order.dataset.filter(|_| program.is_none()) {
            Some(version) => self.load_rows(&order, spec, version, &mut pins).await?,
            None => (Vec::new(), None),
        };
        if let Some(program) = program.as_mut().filter(|_| order.members.len() > 1) {
            program.blobs = Some(blob_server.insert(self.start_blob_server()?).socket.clone());
        }
        let mut folder = None;
        if let Some(program) = &mut program {
            let taken = folder.insert(self.take_folder(&order).await);
            program.trial_dir.clone_from(&taken.path);
        }
        let spool = self.spool_of(&order);
        let member = self.member_info(&order).await;
        Ok(Loaded {
            begin: Box::new(Begin {
                gpu: self.gpu_of(&order, spec)?,
                member,
                order: *order,
                data,
                resume,
                spool,
                program,
            }),
            pins,
            blob_server,
            folder,
        })
    }

    async fn load_checkpoint(
        &self,
        manifest: BlobRef,
        step: u64,
        pins: &mut Vec<Pin>,
    ) -> Result<LocalCheckpoint, AttemptEnd> {
        let from_error = |error: FetchError| match error {
            FetchError::Gone { .. } => failed(Failure::DamagedCheckpoint { step }, error),
            error => failed(Failure::Io, error),
        };
        // Of the attempts that continue from it at the same time, only the first one downloads or checks the chunks.
        let lock = self.fetcher.cache.transfer_lock(manifest.digest);
        let (_turn, is_first) = match lock.try_lock() {
            Ok(turn) => (turn, true),
            Err(_) => (lock.lock().await, false),
        };
        let json = self
            .fetcher
            .read(manifest.digest, MANIFEST_BYTES_MAX)
            .await
            .map_err(from_error)?;
        let manifest = CheckpointManifest::parse(&json).map_err(|e| {
            failed(
                Failure::DamagedCheckpoint { step },
                format!("its manifest is invalid: {e}"),
            )
        })?;
        let chunks = manifest.chunks();
        pins.push(
            self.fetcher
                .cache
                .pin(chunks.iter().map(|blob| blob.digest)),
        );
        let fetch = |fetcher: BlobFetcher, blob| async move {
            match !is_first && fetcher.has_intact(blob, false).await {
                true => Ok(()),
                false => fetcher.fetch(blob, true).await,
            }
        };
        let fetched = self
            .fetcher
            .transfer_all(chunks.iter().copied().collect(), fetch);
        fetched.await.map_err(from_error)?;
        let files = chunks.into_iter().map(|b| self.local_blob(b)).collect();
        Ok(LocalCheckpoint { manifest, files })
    }

    /// The prepared manifest as JSON. Prepares the data if no worker has done so yet.
    async fn prepared_manifest(
        &self,
        preparation: &Preparation,
        slot: Slot,
        sweep: Option<SweepId>,
    ) -> Result<Arc<String>, AttemptEnd> {
        let key = preparation.key();
        let data = {
            let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(prepared.entry(key).or_default())
        };
        let mut manifest = data.manifest.lock().await;
        if let Some((_, json)) = manifest.as_ref().filter(|(of, _)| Some(*of) == sweep) {
            return Ok(Arc::clone(json));
        }
        let mut pieces = StoredPieces::Use;
        let json = loop {
            if let Some(json) = self.fetch_accepted(key).await? {
                break Arc::new(json);
            }
            let bytes = self.prepare(preparation, slot, pieces).await?;
            pieces = StoredPieces::Ignore;
            // If several workers prepare the same data, the coordinator accepts the first manifest. It accepts none whose files are being
            // deleted; the data is then prepared again.
            if let Some(json) = self.wait_accepted(key, bytes).await? {
                break Arc::new(json);
            }
        };
        *manifest = sweep.map(|sweep| (sweep, Arc::clone(&json)));
        Ok(json)
    }

    /// The accepted manifest, if there is one within [`ACCEPTED_TIMEOUT`].
    async fn wait_accepted(&self, key: Digest, bytes: u64) -> Result<Option<String>, AttemptEnd> {
        let mut waited = Duration::ZERO;
        while waited < ACCEPTED_TIMEOUT + Duration::from_secs(bytes / CHECKED_BYTES_PER_SECOND) {
            tokio::time::sleep(ACCEPTED_CHECK_INTERVAL).await;
            waited += ACCEPTED_CHECK_INTERVAL;
            if let Some(json) = self.fetch_accepted(key).await? {
                return Ok(Some(json));
            }
        }
        Ok(None)
    }

    async fn fetch_accepted(&self, key: Digest) -> Result<Option<String>, AttemptEnd> {
        let manifest = self
            .fetcher
            .call(|coordinator| async move { coordinator.fleet.fetch_prepared(key).await });
        manifest.await.map_err(|e| failed(Failure::Io, e))
    }

    /// Prepares data in the slot's executor, uploads it, and reports it. Returns its size in bytes.
    async fn prepare(
        &self,
        preparation: &Preparation,
        slot: Slot,
        pieces: StoredPieces,
    ) -> Result<u64, AttemptEnd> {
        let key = preparation.key();
        let (dataset, mut files) = self.dataset(preparation.version).await?;
        let valid = match preparation.valid {
            Some(version) => {
                let (valid, valid_files) = self.dataset(version).await?;
                files.extend(valid_files);
                Some(valid)
            }
            None => None,
        };
        let rows = files.iter().map(|file| file.rows).sum();
        let mut pins = Vec::new();
        let files = match self.claim(&files, &mut pins).await? {
            true => self.fetch_files(files, &mut pins).await,
            false => Ok(Vec::new()),
        };
        let mut files = files.map_err(from_data_error)?;
        let mut features = self
            .load_network(preparation, slot, &mut files, &mut pins)
            .await?;
        let computes_features = preparation.computes_features();
        if computes_features && pieces == StoredPieces::Use {
            features = self.stored_pieces(preparation, rows).await?;
        }
        let server = self.start_blob_server()?;
        let preparation = serde_json::to_string(preparation).map_err(|e| failed(Failure::Io, e))?;
        let job = Box::new(PrepareOrder {
            key: Digest::of(server.socket.name.as_bytes()),
            preparation,
            dataset,
            valid,
            features,
            gpu: self.gpu_at(slot).filter(|_| computes_features),
            files,
            threads: self.host.cores,
            socket: server.socket.clone(),
        });
        let (result, prepared) = oneshot::channel();
        self.send(LoaderRequest::Prepare { slot, job, result })
            .await?;
        let json = prepared
            .await
            .map_err(|_| failed(Failure::Io, "preparing the data was interrupted"))??;
        let bytes = read_manifest(&json)?.blobs().map(|blob| blob.bytes).sum();
        self.send(LoaderRequest::Prepared {
            slot,
            key,
            manifest: json,
        })
        .await?;
        Ok(bytes)
    }

    /// The manifest of a dataset version as JSON, and its files.
    async fn dataset(&self, version: Digest) -> Result<(String, Vec<DatasetFile>), AttemptEnd> {
        let text = self
            .fetcher
            .call(|coordinator| async move { coordinator.fleet.fetch_dataset(version).await });
        let text = text.await.map_err(|e| failed(Failure::Io, e))?;
        let manifest: DatasetManifest = serde_json::from_str(&text).map_err(|e| {
            failed(
                Failure::Io,
                format!("the manifest of the dataset is invalid: {e}"),
            )
        })?;
        Ok((text, manifest.files))
    }

    async fn send(&self, request: LoaderRequest) -> Result<(), AttemptEnd> {
        self.agent
            .send(request)
            .await
            .map_err(|_| failed(Failure::Io, FetchError::ShuttingDown))
    }

    async fn fetch_files(
        &self,
        files: Vec<DatasetFile>,
        pins: &mut Vec<Pin>,
    ) -> Result<Vec<LocalBlob>, FetchError> {
        pins.push(
            self.fetcher
                .cache
                .pin(files.iter().map(|file| file.blob.digest)),
        );
        let mut local = Vec::new();
        for DatasetFile { blob, .. } in files {
            self.fetcher.fetch(blob, false).await?;
            local.push(self.local_blob(blob));
        }
        Ok(local)
    }

    /// Makes room for files and pins them, if they fit into the cache. Returns whether they do.
    async fn claim(&self, files: &[DatasetFile], pins: &mut Vec<Pin>) -> Result<bool, AttemptEnd> {
        let blobs: Vec<BlobRef> = files.iter().map(|file| file.blob).collect();
        let pin = on_cache(&self.fetcher.cache, move |cache| cache.claim(&blobs)).await?;
        Ok(pin.map(|pin| pins.push(pin)).is_some())
    }

    fn start_blob_server(&self) -> Result<BlobServer, AttemptEnd> {
        let (spool, gone) = (self.host.spool.clone(), Arc::clone(&self.gone));
        BlobServer::start(self.fetcher.clone(), spool, gone).map_err(|e| {
            failed(
                Failure::Io,
                format!("cannot open a socket for the executor: {e}"),
            )
        })
    }

    fn local_blob(&self, blob: BlobRef) -> LocalBlob {
        LocalBlob {
            blob,
            path: self.fetcher.cache.path(blob.digest),
        }
    }
}

fn total_bytes(files: &[DatasetFile]) -> u64 {
    files.iter().map(|file| file.blob.bytes).sum()
}

fn read_manifest(json: &str) -> Result<PreparedManifest, AttemptEnd> {
    serde_json::from_str(json).map_err(|e| {
        let text = format!("the manifest of the prepared data is invalid: {e}");
        failed(Failure::Io, text)
    })
}

/// How an attempt ends if its data cannot be downloaded.
fn from_data_error(error: FetchError) -> AttemptEnd {
    match error {
        FetchError::Gone { .. } => damaged_dataset(error),
        error => failed(Failure::Io, error),
    }
}
