//! Opens everything that a coordinator keeps in its data directory.

use std::sync::Arc;

use bonfire_consensus::{DiskLog, Recovered};
use bonfire_proto::Token;
use bonfire_store::LocalBlobs;

use crate::access::tls::Encryption;
use crate::access::tokens::{self, Tokens};
use crate::blobs::missing_blobs::BlobStores;
use crate::blobs::store::Attachment;
use crate::config::CoordinatorConfig;
use crate::config::data_dir::{DataDir, check_restore_finished};
use crate::config::error::StartError;
use crate::controllers::mlflow::Server;
use crate::tracking::runs::Runs;

/// The open parts of a data directory, without the log.
pub(crate) struct Disk {
    pub(crate) data: Arc<DataDir>,
    pub(crate) encryption: Option<Encryption>,
    pub(crate) tokens: Tokens,
    pub(crate) worker_token: Option<Token>,
    pub(crate) blobs: LocalBlobs,
    pub(crate) runs: Runs,
    /// The object store. If there is one, `blobs` only has segments of metrics.
    pub(crate) store: Option<Attachment>,
    /// The MLflow server to which the leader sends sweeps.
    pub(crate) mlflow: Option<Arc<Server>>,
}

impl Disk {
    /// Locks and opens a data directory, without its object store. Blocks on the disk.
    ///
    /// # Errors
    /// [`StartError::InUse`] if another coordinator uses the directory; otherwise the problem and
    /// the file.
    pub(crate) fn open(config: &CoordinatorConfig) -> Result<Disk, StartError> {
        check_restore_finished(&config.data)?;
        let data = DataDir::open(&config.data)?;
        let encryption = if config.encrypts() {
            Some(Encryption::open(data.path(), config)?)
        } else {
            None
        };

        let authority = encryption.as_ref().map(|e| e.authority.clone());
        // A coordinator inside a CLI command leaves an existing token file unchanged, unless it
        // encrypts. Other commands then need the authority's fingerprint in that file to connect.
        let keeps_token_file = config.for_command && authority.is_none();
        let token = data.open_token(authority, keeps_token_file)?;

        let worker_token = if config.for_command {
            None
        } else {
            tokens::open_worker_token(data.path(), token.authority(), tokens::system_time())
                .inspect_err(|error| tracing::warn!(%error, "cannot create a token for workers"))
                .ok()
        };
        if let Err(error) = tokens::jobs::inherit_if_copied(&data) {
            tracing::warn!(%error, "cannot note which jobs of pools this directory has started");
        }

        let blobs = LocalBlobs::open(&data.blobs())?;
        let runs = Runs::open(&data.runs())?;
        let tokens = Tokens::watch(data.path(), token);
        let mlflow = match &config.mlflow {
            Some(address) => Some(Arc::new(Server::new(address, tokens.clone())?)),
            None => None,
        };

        Ok(Disk {
            tokens,
            mlflow,
            worker_token,
            data: Arc::new(data),
            encryption,
            blobs,
            runs,
            store: None,
        })
    }

    /// Finds and checks the object store, if there is one.
    pub(crate) async fn attach_store(
        &mut self,
        config: &CoordinatorConfig,
    ) -> Result<(), StartError> {
        let token = self.tokens.fleet();
        self.store = Attachment::open(config, &self.data, &token, &self.blobs, &self.runs).await?;
        Ok(())
    }

    pub(crate) fn blob_stores(&self) -> BlobStores {
        BlobStores::new(&self.blobs, &self.runs, self.store.is_some())
    }

    /// Converts the directory first, if an earlier release has written it.
    pub(crate) fn open_log(&self) -> Result<(DiskLog, Recovered), StartError> {
        self.data.convert()?;
        let (mut log, recovered) = DiskLog::open(&self.data.log()).map_err(StartError::Log)?;
        log.guard_writes(self.data.ownership.write_guard());
        check_log_not_lost(&self.data, &self.blobs, &recovered)?;
        Ok((log, recovered))
    }
}

/// Refuses to start with an empty log if there are blobs. In that case the log was lost, and all
/// blobs would be deleted as unused.
fn check_log_not_lost(
    data: &DataDir,
    blobs: &LocalBlobs,
    recovered: &Recovered,
) -> Result<(), StartError> {
    let removed = recovered.cut_bytes();
    if removed > 0 {
        tracing::warn!(bytes = removed, log = %data.log().display(), "the last write to the log was incomplete and is removed");
    }

    if recovered.is_empty()
        && let Some(blob) = blobs.list()?.into_iter().find(|blob| !blob.part)
    {
        return Err(StartError::LogMissing {
            log: data.log(),
            blob: blobs.path(blob.digest),
        });
    }
    Ok(())
}
