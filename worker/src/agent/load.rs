//! Downloads what an attempt needs before its executor begins. Rows that do not fit into the cache
//! are streamed later.

mod accounts;
mod checkpoint;
mod data_files;
mod folder;
mod folds;
mod lease;
mod prepare;
mod pretrained;
mod program;
mod progress;
mod resources;
mod rows;
mod shared_preparation;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use bonfire_domain::dataset::{BlobRef, DatasetFile, DatasetManifest, PreparedManifest};
use bonfire_domain::messages::order::{Activity, StartOrder};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::worker::SlotInfo;
use bonfire_domain::spec::Spec;
use bonfire_domain::{AttemptId, Digest, Slot, WorkerId};
use bonfire_launch::ports::PortRange;
use bonfire_runtime::machine::address::AddressFinder;
use bonfire_runtime::protocol::ends::{damaged_dataset, io_failure};
use bonfire_runtime::protocol::frames::{Begin, LocalBlob, PrepareOrder};
use data_files::SharedFiles;
use folder::FolderLocks;
use parking_lot::Mutex;
use prepare::PreparedData;
use tokio::sync::{mpsc, oneshot};

use super::blobs::cache::Pin;
use super::blobs::fetcher::{BlobFetcher, FetchError};
use super::blobs::on_cache;
use super::blobs::server::BlobServer;
use super::outputs::{LockedTrialFolder, OutputStorage};
use super::proxy::Proxy;
use super::run_as::RunAs;
use crate::gpus::Gpu;

pub use accounts::{ACCOUNTS, Loaders};
pub use data_files::DataFiles;
pub use progress::{LoadProgress, Stage, StageStatus};

/// Requests of the loader to the agent.
pub enum LoaderRequest {
    /// Prepare a dataset in the slot's executor.
    Prepare {
        slot: Slot,
        job: Box<PrepareOrder>,
        /// Receives the progress of the executor.
        stage: Stage,
        /// Receives the prepared manifest as JSON, or the result of one part of a shared
        /// preparation.
        result: oneshot::Sender<Result<String, AttemptEnd>>,
    },
    /// This worker has prepared a dataset and uploaded the result.
    Prepared {
        slot: Slot,
        key: Digest,
        manifest: String,
    },
    /// Show a warning on the sweep. The sweep keeps only the first warning of each topic.
    Warn {
        slot: Slot,
        id: AttemptId,
        topic: String,
        text: String,
    },
}

/// What attempts need to know about this worker and its machine.
#[derive(Clone)]
pub struct Host {
    pub outputs: OutputStorage,
    /// The folder for temporary files of attempts.
    pub spool: PathBuf,
    pub slots: Arc<[SlotInfo]>,
    pub gpus: Arc<[Gpu]>,
    pub cores: usize,
    /// Whether users' programs may run here.
    pub runs_programs: bool,
    pub switches_accounts: bool,
    pub worker: WorkerId,
    pub address: AddressFinder,
    pub ports: Option<PortRange>,
    /// Whether the fleet encrypts its connections.
    pub encrypts: bool,
    /// The proxy for programs that log with MLflow's client.
    pub proxy: Option<Proxy>,
}

/// Downloads data and checkpoints. Cheap to clone.
#[derive(Clone)]
pub struct Loader {
    pub fetcher: BlobFetcher,
    /// The permissions with which all code must run that touches the files of this loader's
    /// attempts.
    pub run_as: RunAs,
    /// The progress of the attempt for which this clone loads.
    pub progress: LoadProgress,
    host: Host,
    agent: mpsc::Sender<LoaderRequest>,
    /// The prepared datasets, by the key of their preparation.
    prepared: Arc<Mutex<BTreeMap<Digest, Arc<PreparedData>>>>,
    /// Blobs that an executor needed, but of which the fleet had no intact copy.
    missing_blobs: Arc<Mutex<BTreeSet<Digest>>>,
    folder_locks: FolderLocks,
    files: Arc<SharedFiles>,
}

/// An attempt that is ready to begin.
pub struct Loaded {
    pub begin: Box<Begin>,
    /// These pins keep the attempt's files in the cache until the attempt has ended.
    pub pins: Vec<Pin>,
    /// Set if the executor reads or writes blobs on demand. Must be kept until the attempt has
    /// ended.
    pub blob_server: Option<BlobServer>,
    /// The trial's folder, if the attempt runs a program. Must be kept until the files in the
    /// folder are uploaded.
    pub folder: Option<LockedTrialFolder>,
    /// The datasets and inputs of a program. Must be kept until the attempt has ended.
    pub data_files: Vec<DataFiles>,
}

impl Loader {
    pub fn new(fetcher: BlobFetcher, host: Host, agent: mpsc::Sender<LoaderRequest>) -> Loader {
        Loader {
            files: Arc::new(SharedFiles::new(fetcher.clone())),
            fetcher,
            progress: LoadProgress::default(),
            run_as: Default::default(),
            host,
            agent,
            prepared: Arc::default(),
            missing_blobs: Arc::default(),
            folder_locks: Arc::default(),
        }
    }

    pub fn spool(&self) -> &std::path::Path {
        &self.host.spool
    }

    /// The folder for temporary files of an attempt.
    pub fn spool_of(&self, order: &StartOrder) -> PathBuf {
        let trial = order.id.trial;
        let attempt = order.id.attempt.0;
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
            threads: Default::default(),
        })
    }

    /// Downloads everything that an attempt needs.
    ///
    /// # Errors
    /// Returns how the attempt ends if its files cannot be loaded.
    pub async fn load(&self, order: Box<StartOrder>, spec: &Spec) -> Result<Loaded, AttemptEnd> {
        let mut pins = Vec::new();
        let resume = self
            .load_checkpoint(&order, spec.program.is_some(), &mut pins)
            .await?;
        let mut data_files = Vec::new();

        let mut program = match &spec.program {
            Some(program) => {
                let mut local = self.load_program(&order, program, &mut pins).await?;
                data_files.extend(self.load_data_files(&order, program, &mut local).await?);
                data_files.extend(self.load_inputs(&order, spec, &mut local).await?);
                self.load_named_paths(&order, spec, &mut local).await?;
                self.assign_resources(&order, spec, &mut local).await?;
                Some(local)
            }
            None => None,
        };

        // Only built-in models need prepared rows. Programs read the dataset's original files.
        let (data, mut blob_server) = match order.dataset {
            Some(version) if program.is_none() => {
                self.load_rows(&order, spec, version, &mut pins).await?
            }
            _ => (Vec::new(), None),
        };

        if order.members.len() > 1
            && let Some(program) = &mut program
        {
            let server = self.start_blob_server(Some(order.id))?;
            program.blobs = Some(server.socket.clone());
            blob_server = Some(server);
        }

        let mut folder = None;
        if let Some((local, program)) = program.as_mut().zip(spec.program.as_ref()) {
            let locked = self
                .take_folder(&order, program)
                .await
                .map_err(io_failure("cannot create the folders"))?;
            local.trial_dir.clone_from(&locked.folder.trial);
            folder = Some(locked);
        }

        let spool = self.spool_of(&order);
        let member = self.member_info(&order).await;
        Ok(Loaded {
            begin: Box::new(Begin {
                gpu: self.gpu_of(&order, spec)?,
                threads: self.threads_of(&order, spec),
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
            data_files,
        })
    }

    /// The manifest of a dataset version as JSON, and its files.
    async fn dataset(&self, version: Digest) -> Result<(String, Vec<DatasetFile>), AttemptEnd> {
        let text = self
            .fetcher
            .call(|coordinator| async move { coordinator.fleet.fetch_dataset(version).await })
            .await
            .map_err(|error| failed(Failure::Io, error))?;
        let manifest: DatasetManifest = serde_json::from_str(&text)
            .map_err(io_failure("the manifest of the dataset is invalid"))?;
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
        let blobs: Vec<BlobRef> = files.iter().map(|file| file.blob).collect();
        self.download(Activity::DownloadingData, &blobs).await?;
        Ok(blobs
            .into_iter()
            .map(|blob| self.local_blob(blob))
            .collect())
    }

    /// Downloads blobs into the cache, and reports the progress.
    async fn download(&self, activity: Activity, blobs: &[BlobRef]) -> Result<(), FetchError> {
        let bytes = blobs.iter().map(|blob| blob.bytes).sum();
        let stage = Arc::new(self.progress.begin(activity, bytes));
        for blob in blobs {
            let count = stage.counter();
            let fetcher = self.fetcher.with_progress(count.clone());
            fetcher.fetch(*blob, false).await?;
            count(blob.bytes);
        }
        Ok(())
    }

    /// Frees cache space for the files and pins them, if they fit. Returns whether they fit.
    async fn try_reserve_cache(
        &self,
        files: &[DatasetFile],
        pins: &mut Vec<Pin>,
    ) -> Result<bool, AttemptEnd> {
        let blobs: Vec<BlobRef> = files.iter().map(|file| file.blob).collect();
        let pin = on_cache(&self.fetcher.cache, move |cache| cache.claim(&blobs)).await?;
        let fits = pin.is_some();
        if let Some(pin) = pin {
            pins.push(pin);
        }
        Ok(fits)
    }

    /// Starts the server that transfers blobs for an executor. `claimant` is the attempt, if it has
    /// several members that each upload their part of a checkpoint through such a server.
    fn start_blob_server(&self, claimant: Option<AttemptId>) -> Result<BlobServer, AttemptEnd> {
        let spool = self.host.spool.clone();
        let missing_blobs = Arc::clone(&self.missing_blobs);
        let progress = self.progress.clone();
        let mut fetcher = self.fetcher.with_progress(move |_| progress.touch());
        fetcher.claimant = claimant;
        BlobServer::start(fetcher, spool, missing_blobs)
            .map_err(io_failure("cannot open a socket for the executor"))
    }

    fn local_blob(&self, blob: BlobRef) -> LocalBlob {
        LocalBlob {
            blob,
            path: self.fetcher.cache.path(blob.digest),
        }
    }
}

fn read_manifest(json: &str) -> Result<PreparedManifest, AttemptEnd> {
    serde_json::from_str(json).map_err(io_failure("the manifest of the prepared data is invalid"))
}

/// How an attempt ends if its data cannot be downloaded.
fn from_data_error(error: FetchError) -> AttemptEnd {
    match error {
        FetchError::Gone { .. } => damaged_dataset(error),
        FetchError::InPlace(text) => failed(Failure::Unusable, text),
        error => failed(Failure::Io, error),
    }
}
