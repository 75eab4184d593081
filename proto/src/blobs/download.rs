//! Downloads blobs from the coordinator, or directly from its object store.

use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use bonfire_domain::Digest;
use bytes::{Bytes, BytesMut};
use http::{Method, Request, StatusCode, header};
use hyper::body::Incoming;

use super::file_sink::FileSink;
use super::relay::relay_state;
use super::retry::Retries;
use super::signed::{
    self, BYTES_HEADER, DETOUR_HEADER, DIRECT_HEADER, STORE_CHUNK_BYTES, store_chunk_range,
};
use super::{HttpClient, blob_path, header_number, header_text, presigned_url};
use crate::client::ClientError;

/// The end of a range that reaches to the end of the blob.
const BLOB_END: u64 = u64::MAX;

/// The route that a download takes if the coordinator has an object store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    Direct,
    /// Used for missing or damaged objects, so that the coordinator notices the fault, too.
    ThroughCoordinator,
}

/// Where received bytes go.
enum Sink<'a> {
    Memory {
        bytes: &'a mut BytesMut,
        bytes_max: u64,
    },
    File(&'a mut FileSink),
}

/// A download in progress.
struct Download<'a> {
    digest: Digest,
    /// The bytes that are still missing.
    missing: Range<u64>,
    route: Route,
    sink: Sink<'a>,
    retries: Retries,
}

/// The body of a response.
enum ResponseBody {
    Coordinator(Incoming),
    Store(bonfire_web::Response),
}

impl HttpClient {
    /// Downloads a blob and verifies its digest.
    ///
    /// # Errors
    /// [`ClientError::NotFound`]; [`ClientError::InvalidRequest`] if it is larger than `bytes_max`.
    pub async fn get(&self, digest: Digest, bytes_max: u64) -> Result<Bytes, ClientError> {
        let mut route = Route::Direct;
        loop {
            let bytes = self
                .fetch_to_memory(digest, 0..BLOB_END, route, bytes_max)
                .await?;
            match Digest::of(&bytes) {
                actual if actual == digest => return Ok(bytes),
                _ if self.is_from_store(route) => route = Route::ThroughCoordinator,
                actual => return Err(digest_mismatch(digest, actual)),
            }
        }
    }

    /// Downloads a byte range of a blob. The caller must verify the bytes, because the digest only
    /// covers the whole blob.
    ///
    /// # Errors
    /// [`ClientError::NotFound`]; [`ClientError::Damaged`] if the blob ends before the range does.
    pub async fn get_range(&self, digest: Digest, range: Range<u64>) -> Result<Bytes, ClientError> {
        let length = range.end.saturating_sub(range.start);
        let end = range.end;
        let bytes = self
            .fetch_to_memory(digest, range, Route::Direct, length)
            .await?;
        if (bytes.len() as u64) < length {
            let text = format!("blob {} has fewer than {end} bytes", digest.short());
            return Err(ClientError::Damaged(text));
        }
        Ok(bytes)
    }

    /// Downloads a blob to `path` and verifies its digest. Until the download is complete, the file
    /// has the extension `part`. An interrupted download resumes from that file.
    pub async fn get_file(&self, digest: Digest, path: &Path) -> Result<(), ClientError> {
        let part = path.with_extension("part");
        let mut route = Route::Direct;
        let mut is_resumed = part.exists();
        loop {
            match self.fetch_file(digest, &part, route).await {
                Ok(()) => break,
                // The partial file was damaged and is deleted. The blob itself may be intact.
                Err(ClientError::Damaged(_)) if is_resumed => is_resumed = false,
                Err(ClientError::Damaged(_)) if self.is_from_store(route) => {
                    route = Route::ThroughCoordinator;
                }
                Err(error @ ClientError::Full { is_local: true, .. }) => {
                    let _ = tokio::fs::remove_file(&part).await; // it would keep the disk full
                    return Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        tokio::fs::rename(&part, path)
            .await
            .map_err(|e| ClientError::local(path, &e))
    }

    /// Downloads a blob into the byte range `target` of an existing file, and verifies its digest.
    /// The file is not synced.
    pub async fn get_into(
        &self,
        digest: Digest,
        path: &Path,
        target: Range<u64>,
    ) -> Result<(), ClientError> {
        let mut route = Route::Direct;
        loop {
            let mut file = FileSink::open(path, Some(target.start)).await?;
            self.download(digest, 0..BLOB_END, route, Sink::File(&mut file))
                .await?;
            file.flush().await?;

            let written = file.written();
            let target_bytes = target.end - target.start;
            if written.bytes == target_bytes && written.digest == digest {
                return Ok(());
            }
            // A retry only helps if the bytes stayed within `target`. Any excess has overwritten
            // other data in the file.
            if written.bytes > target_bytes || !self.is_from_store(route) {
                return Err(digest_mismatch(digest, written.digest));
            }
            route = Route::ThroughCoordinator;
        }
    }

    fn is_from_store(&self, route: Route) -> bool {
        route == Route::Direct && self.has_object_store()
    }

    async fn fetch_to_memory(
        &self,
        digest: Digest,
        range: Range<u64>,
        route: Route,
        bytes_max: u64,
    ) -> Result<Bytes, ClientError> {
        let mut bytes = BytesMut::new();
        let sink = Sink::Memory {
            bytes: &mut bytes,
            bytes_max,
        };
        self.download(digest, range, route, sink).await?;
        Ok(bytes.freeze())
    }

    /// Appends the missing bytes to a partial file, and verifies the file's digest.
    async fn fetch_file(
        &self,
        digest: Digest,
        part: &Path,
        route: Route,
    ) -> Result<(), ClientError> {
        let mut file = FileSink::open(part, None).await?;
        let downloaded = self
            .download(
                digest,
                file.written().bytes..BLOB_END,
                route,
                Sink::File(&mut file),
            )
            .await;
        // Flush even after an error, so that the next call need not download these bytes again.
        downloaded.and(file.flush().await)?;

        let actual = file.written().digest;
        if actual != digest {
            // Delete the damaged file, so that the next call starts from the beginning.
            tokio::fs::remove_file(part)
                .await
                .map_err(|e| ClientError::local(part, &e))?;
            return Err(digest_mismatch(digest, actual));
        }
        file.sync().await
    }

    /// Downloads a byte range, cut off at the end of the blob. Resumes after lost connections.
    async fn download(
        &self,
        digest: Digest,
        missing: Range<u64>,
        route: Route,
        sink: Sink<'_>,
    ) -> Result<(), ClientError> {
        let mut download = Download {
            digest,
            missing,
            route,
            sink,
            retries: Retries::default(),
        };
        while !download.missing.is_empty() {
            match self.download_more(&mut download).await {
                Ok(()) => {}
                // A part of the last write may be missing in the file, so a retry would leave a
                // gap.
                Err(error @ ClientError::Full { is_local: true, .. }) => return Err(error),
                Err(error) => download.retries.pause(self, error).await?,
            }
        }
        Ok(())
    }

    /// Requests the missing bytes, and receives as many as a single response contains.
    async fn download_more(&self, download: &mut Download<'_>) -> Result<(), ClientError> {
        let mut request = Request::builder().method(Method::GET);
        request = match (download.missing.start, download.missing.end) {
            (0, BLOB_END) => request,
            (start, BLOB_END) => request.header(header::RANGE, format!("bytes={start}-")),
            (start, end) => request.header(header::RANGE, format!("bytes={start}-{}", end - 1)),
        };
        let direct_error = download.retries.take_direct_error();
        if let Some(direct_error) = &direct_error {
            request = request.header(DETOUR_HEADER, header_text(direct_error));
        } else if download.route == Route::Direct {
            request = request.header(DIRECT_HEADER, "true");
        }

        let path = blob_path(download.digest);
        let problem = download.retries.problem.take();
        let response = self.request(request, &path, problem, None).await?;
        let position = match response.status() {
            StatusCode::OK => Some(0),
            StatusCode::PARTIAL_CONTENT => Some(download.missing.start),
            // Nothing is missing: the connection was lost after the last byte.
            StatusCode::RANGE_NOT_SATISFIABLE => None,
            StatusCode::TEMPORARY_REDIRECT if download.route == Route::Direct => {
                let url = presigned_url(&response)?;
                let blob_bytes = header_number(&response, BYTES_HEADER);
                return self.download_chunk(download, &url, blob_bytes).await;
            }
            _ => return Err(self.response_error(response).await),
        };

        if let Some(position) = position {
            if let Some(direct_error) = direct_error {
                relay_state().note_relayed_transfer(direct_error, Instant::now());
            }
            let source = ResponseBody::Coordinator(response.into_body());
            self.receive(download, source, position).await?;
        }

        // The coordinator has sent all that it has, so nothing is missing any more.
        download.missing.end = download.missing.start;
        Ok(())
    }

    /// Downloads from the stored chunk that contains the first missing byte.
    async fn download_chunk(
        &self,
        download: &mut Download<'_>,
        url: &bonfire_web::Url,
        blob_bytes: u64,
    ) -> Result<(), ClientError> {
        download.missing.end = download.missing.end.min(blob_bytes);
        let chunk = store_chunk_range(blob_bytes, download.missing.start / STORE_CHUNK_BYTES);
        let requested = download.missing.start..download.missing.end.min(chunk.end);
        if requested.is_empty() {
            return Ok(());
        }

        let range = (requested != chunk)
            .then(|| requested.start - chunk.start..requested.end - chunk.start);
        let response = self
            .store
            .get(url, range)
            .await
            .map_err(|problem| download.retries.store_error(problem))?;
        if let Some(response) = response {
            relay_state().end();
            if let Sink::Memory { bytes, .. } = &mut download.sink {
                bytes.reserve((requested.end - requested.start) as usize);
            }
            let position = match response.status() {
                StatusCode::OK => chunk.start,
                _ => requested.start,
            };
            self.receive(download, ResponseBody::Store(response), position)
                .await?;
        }

        // The object is missing or too short if some of the requested bytes have not arrived.
        if download.missing.start < requested.end {
            download.route = Route::ThroughCoordinator;
        }
        Ok(())
    }

    /// Passes the missing bytes of a body to the sink. `position`: where in the blob the body
    /// starts.
    async fn receive(
        &self,
        download: &mut Download<'_>,
        mut source: ResponseBody,
        mut position: u64,
    ) -> Result<(), ClientError> {
        loop {
            let chunk = match &mut source {
                ResponseBody::Coordinator(body) => self.next_chunk(body).await?,
                ResponseBody::Store(response) => signed::next_chunk(response)
                    .await
                    .map_err(|problem| download.retries.store_error(problem))?,
            };
            let Some(chunk) = chunk else {
                return Ok(());
            };

            let length = chunk.len() as u64;
            let index = |offset: u64| offset.saturating_sub(position).min(length) as usize;
            let new = chunk.slice(index(download.missing.start)..index(download.missing.end));
            download.append(new).await?;
            (self.on_progress)(download.missing.start);
            position += length;
            if position > download.missing.end {
                return Ok(());
            }
        }
    }
}

impl Download<'_> {
    async fn append(&mut self, new: Bytes) -> Result<(), ClientError> {
        match &mut self.sink {
            Sink::Memory { bytes, bytes_max } => {
                if (bytes.len() + new.len()) as u64 > *bytes_max {
                    return Err(ClientError::InvalidRequest(format!(
                        "blob {} has more than {bytes_max} bytes, the maximum for this request",
                        self.digest.short()
                    )));
                }
                bytes.extend_from_slice(&new);
            }
            Sink::File(file) => file.append(new.clone()).await?,
        }
        if !new.is_empty() {
            self.missing.start += new.len() as u64;
            self.retries.note_progress();
        }
        Ok(())
    }
}

fn digest_mismatch(digest: Digest, actual: Digest) -> ClientError {
    ClientError::Damaged(format!(
        "blob {} arrived damaged (its content has the digest {}): try again",
        digest.short(),
        actual.short()
    ))
}
