//! The blobs of a fleet, for work that blocks its thread.

use std::io;
use std::sync::Arc;

use bonfire_data::DataError;
use bonfire_data::files::Store;
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::client::ClientError;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use crate::dataset::import::keep_files;
use crate::{Client, Error};

pub(super) struct FleetStore {
    blobs: HttpClient,
    runtime: Handle,
    stop: CancellationToken,
    /// The blobs that the work relies on.
    needed: Mutex<Vec<Digest>>,
    /// The error of the last request that has failed, with its kind and hint.
    failure: Mutex<Option<Error>>,
}

impl FleetStore {
    /// Does the work on another thread. The coordinator keeps the blobs that it has found or
    /// uploaded, although nothing refers to them.
    pub async fn run<T: Send + 'static>(
        client: &Client,
        work: impl FnOnce(&FleetStore) -> Result<T, DataError> + Send + 'static,
    ) -> Result<T, Error> {
        let store = Arc::new(FleetStore {
            blobs: client.fleet.blobs(),
            runtime: Handle::current(),
            stop: client.stop.child_token(),
            needed: Mutex::default(),
            failure: Mutex::default(),
        });
        // The thread also ends if this future is dropped.
        let _guard = store.stop.clone().drop_guard();
        let own = Arc::clone(&store);
        let result = tokio::select! {
            result = tokio::task::spawn_blocking(move || work(&own)) => result,
            never = keep_files(&store.blobs, || store.needed.lock().clone()) => match never {},
        };
        match result.map_err(|e| Error::failed(format!("the transfer ended early: {e}")))? {
            Ok(value) => Ok(value),
            Err(DataError::Cancelled) => Err(Error::failed("interrupted")),
            Err(error @ DataError::Download(_)) => {
                let failure = store.failure.lock().take();
                Err(failure.unwrap_or_else(|| error.into()))
            }
            Err(error) => Err(error.into()),
        }
    }

    fn wait<T>(
        &self,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Result<T, DataError> {
        let result = self
            .runtime
            .block_on(self.stop.run_until_cancelled(request));
        result.ok_or(DataError::Cancelled)?.map_err(|error| {
            let inner = io::Error::other(error.to_string());
            *self.failure.lock() = Some(error.into());
            DataError::Download(inner)
        })
    }
}

impl Store for FleetStore {
    fn has(&self, blob: BlobRef) -> Result<bool, DataError> {
        self.needed.lock().push(blob.digest);
        Ok(self.wait(self.blobs.size(blob.digest))? == Some(blob.bytes))
    }

    fn get(&self, blob: BlobRef) -> Result<Vec<u8>, DataError> {
        Ok(self.wait(self.blobs.get(blob.digest, blob.bytes))?.into())
    }

    fn put(&self, content: Vec<u8>) -> Result<BlobRef, DataError> {
        let bytes = content.len() as u64;
        let digest = self.wait(self.blobs.put(content.into()))?;
        self.needed.lock().push(digest);
        Ok(BlobRef { digest, bytes })
    }
}
