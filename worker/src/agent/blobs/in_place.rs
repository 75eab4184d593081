//! Reads the files of an in-place dataset, whose files stay in their original location instead of
//! being copied to the fleet. Each read checks that the file has not changed since it was added.

use std::ops::Range;
use std::sync::Arc;

use bonfire_data::files::{Fence, Pack, read_in_place, stamp};
use bonfire_domain::Digest;
use bytes::Bytes;

use super::blocking;
use super::fetcher::{BlobFetcher, FetchError};

pub struct DatasetLocation {
    /// An absolute path of a folder, or a URL in a bucket.
    pub root: String,
    pub fence: Fence,
    /// A blob of the dataset's index. Cached ranges are deleted together with that blob.
    pub index: Digest,
}

#[derive(Clone)]
pub struct InPlaceFile {
    pub place: Arc<DatasetLocation>,
    pub path: String,
    pub pack: Pack,
}

impl InPlaceFile {
    /// Reads a range of the file. Waits while the bucket is unreachable.
    ///
    /// # Errors
    /// [`FetchError::InPlace`]
    pub async fn read(
        &self,
        fetcher: &BlobFetcher,
        range: Range<u64>,
    ) -> Result<Bytes, FetchError> {
        let address = &format!("{}/{}", self.place.root, self.path);
        let pack = self.pack;
        let unchanged_bytes = if address.starts_with('/') {
            let place = Arc::clone(&self.place);
            let path = address.clone();
            let read = blocking(move || read_in_place(&place.fence, &path, pack, range)).await?;
            read.map_err(|error| {
                FetchError::InPlace(format!("this worker cannot read {address}: {error}"))
            })?
            .map(Bytes::from)
        } else {
            let range = &range;
            let read = fetcher.call(|coordinator| async move {
                coordinator.blobs.get_in_place(address, range.clone()).await
            });
            let (bytes, version) = read.await.map_err(blame_dataset)?;
            let is_same =
                Pack::in_place(address, pack.data_bytes, stamp(version.as_bytes())) == pack;
            (is_same && bytes.len() as u64 == range.end - range.start).then_some(bytes)
        };

        unchanged_bytes.ok_or_else(|| {
            FetchError::InPlace(format!(
                "{address} has changed since it was added in place: add the files again, and start a new sweep with that version"
            ))
        })
    }
}

/// Treats a request that the coordinator refuses as a fault of the dataset, not of this worker.
pub fn blame_dataset(error: FetchError) -> FetchError {
    match error {
        FetchError::Call(error) => FetchError::InPlace(error.to_string()),
        other => other,
    }
}
