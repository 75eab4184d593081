//! Serves the data reader of a program that uses `data.stream`. The program finds the URL in
//! `BONFIRE_FILES`; `docs/contributing/protocol.md` describes the requests.
//!
//! The program addresses bytes by their position in a [`Tree`]: all its files, concatenated.

mod tree;

use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Frame, Incoming};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::Body;
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::pieces::{RangeReader, RangeRequest};

pub use tree::{Source, Tree};

/// Maximum number of ranges in a request.
const RANGES_MAX: usize = 1 << 18;
/// The encoded size of a range. A range is four numbers: its position and length, and the position
/// and length of the chunk that contains it.
const RANGE_BYTES: usize = 32;
/// A response is read and sent in parts of this size, so that it needs little memory.
const PART_BYTES: u64 = 16 << 20;
const INDEX_PART_BYTES: usize = 1 << 20;
/// Downloads count as wasted above this multiple of the bytes that the program has read. The factor
/// leaves a margin, because a machine may also download rows of another machine. That happens if
/// there are more machines than the reader has lanes (separately read parts of the data), and the
/// cache is not to blame for it.
const WASTE_FACTOR: u64 = 3;

/// The minimum cache size for prefetching. In a smaller cache, prefetched chunks could evict the
/// chunks whose rows are being shuffled together.
const PREFETCH_CACHE_BYTES_MIN: u64 = 2 << 30;
/// Maximum number of queued prefetch requests. Further requests are dropped.
const PREFETCH_REQUESTS_MAX: usize = 1_024;

/// Shows a warning on the sweep, once for each topic.
pub type Warn = Box<dyn Fn(&str, String) + Send + Sync>;

/// The files that one attempt may read.
pub struct FileStream {
    tree: Arc<Tree>,
    reader: Arc<RangeReader>,
    prefetch_sender: mpsc::Sender<Vec<RangeRequest>>,
    _prefetch_task: AbortOnDropHandle<()>,
    cache_bytes: u64,
    read_bytes: AtomicU64,
    warn: Warn,
    has_warned_of_waste: AtomicBool,
    has_warned_of_error: AtomicBool,
}

/// A range of positions in the tree that a program requests.
#[derive(Debug, PartialEq)]
struct TreeRange {
    range: Range<u64>,
    /// The chunk that contains `range`, which is downloaded as a whole.
    fetch_range: Range<u64>,
}

/// The unanswered ranges of a request. They are in reverse order: the last element is served next.
type Ranges = Vec<TreeRange>;

/// The status and the text of an error response.
type ErrorReply = (StatusCode, String);

/// A body that a task produces.
struct StreamedBody {
    parts: mpsc::Receiver<io::Result<Bytes>>,
    _task: Option<AbortOnDropHandle<()>>,
}

/// Answers a request of the program's data reader.
///
/// - `stream`: `None` if the attempt has ended.
/// - `call`: the path below the stream's URL.
pub(super) async fn respond(
    stream: Option<Arc<FileStream>>,
    call: &str,
    request: Request<Incoming>,
) -> Response<Body> {
    let result = match (stream, request.method().clone(), call) {
        (None, ..) => Err((
            StatusCode::FORBIDDEN,
            "the trial with this address has ended".to_owned(),
        )),
        (Some(stream), Method::POST, "read") => stream.read(request.into_body()).await,
        (Some(stream), Method::POST, "ahead") => stream.read_ahead(request.into_body()).await,
        (Some(stream), Method::GET, "index") => stream.index().await,
        (Some(stream), Method::GET, "pieces") => {
            stream.on_tree(|tree| full_response(row_groups(tree))).await
        }
        (Some(stream), ..) => stream.tar_row_offsets(call),
    };
    result.unwrap_or_else(|(status, text)| {
        let mut response = full_response(text.into());
        *response.status_mut() = status;
        response
    })
}

impl FileStream {
    /// - `cache_bytes`: the capacity of this worker's cache.
    pub fn new(tree: Arc<Tree>, reader: RangeReader, cache_bytes: u64, warn: Warn) -> FileStream {
        let reader = Arc::new(reader);
        let (prefetch_sender, requests) = mpsc::channel(PREFETCH_REQUESTS_MAX);
        FileStream {
            tree,
            prefetch_sender,
            _prefetch_task: AbortOnDropHandle::new(tokio::spawn(
                Arc::clone(&reader).read_ahead(requests),
            )),
            reader,
            cache_bytes,
            read_bytes: AtomicU64::new(0),
            warn,
            has_warned_of_waste: AtomicBool::new(false),
            has_warned_of_error: AtomicBool::new(false),
        }
    }

    /// Responds with the number of files, their sizes, and their zero-terminated paths.
    async fn index(&self) -> Result<Response<Body>, ErrorReply> {
        let (count, bytes) = self.on_tree(measure_index).await?;
        let tree = Arc::clone(&self.tree);
        let (sender, parts) = mpsc::channel(1);

        tokio::task::spawn_blocking(move || send_index(&tree, count, &sender));

        Ok(StreamedBody { parts, _task: None }.into_response(bytes))
    }

    /// Runs `work` on a blocking thread, because the tree may have millions of files.
    async fn on_tree<T: Send + 'static>(&self, work: fn(&Tree) -> T) -> Result<T, ErrorReply> {
        let tree = Arc::clone(&self.tree);
        let result = tokio::task::spawn_blocking(move || work(&tree)).await;
        result.map_err(|_| self.error_reply(&FetchError::ShuttingDown))
    }

    /// Responds with the offset of each row of a tar file, and the offset at which the last row
    /// ends.
    fn tar_row_offsets(&self, call: &str) -> Result<Response<Body>, ErrorReply> {
        let number = call.strip_prefix("members/").and_then(|n| n.parse().ok());
        let file = number.and_then(|number| self.tree.file(number));
        let file = file.ok_or_else(|| {
            (
                StatusCode::NOT_FOUND,
                "there is no such request or file".to_owned(),
            )
        })?;
        let offsets = file.row_offsets().into_iter().flat_map(u64::to_le_bytes);
        Ok(full_response(offsets.collect()))
    }

    async fn receive_ranges(&self, body: Incoming) -> Result<Ranges, ErrorReply> {
        let invalid = |text| (StatusCode::BAD_REQUEST, text);
        let body = Limited::new(body, RANGES_MAX * RANGE_BYTES)
            .collect()
            .await
            .map_err(|_| {
                invalid(format!(
                    "the request is incomplete or has more than {RANGES_MAX} ranges"
                ))
            })?;
        parse(&body.to_bytes(), self.tree.bytes()).map_err(invalid)
    }

    async fn read_ahead(&self, body: Incoming) -> Result<Response<Body>, ErrorReply> {
        let mut requests = Vec::new();
        for TreeRange { range, fetch_range } in self.receive_ranges(body).await?.into_iter().rev() {
            self.tree.locate(range, &fetch_range, &mut requests);
        }
        if self.cache_bytes >= PREFETCH_CACHE_BYTES_MIN {
            // If the prefetch request is dropped, its ranges are downloaded when they are read.
            let _ = self.prefetch_sender.try_send(requests);
        }
        Ok(full_response(Bytes::new()))
    }

    async fn read(self: Arc<Self>, body: Incoming) -> Result<Response<Body>, ErrorReply> {
        let mut ranges = self.receive_ranges(body).await?;
        let lengths = ranges
            .iter()
            .map(|TreeRange { range, .. }| range.end - range.start);
        let bytes = lengths.fold(0, u64::saturating_add);
        let first = self.read_part(&mut ranges).await?;
        if ranges.is_empty() {
            return Ok(full_response(first));
        }

        let (sender, parts) = mpsc::channel(1);
        let task = tokio::spawn(async move {
            let mut part = Ok(first);
            // An error closes the connection. The warning on the sweep gives the reason.
            while sender.send(part).await.is_ok() && !ranges.is_empty() {
                let read = self.read_part(&mut ranges).await;
                part = read.map_err(|(_, text)| io::Error::other(text));
            }
        });
        let task = Some(AbortOnDropHandle::new(task));
        Ok(StreamedBody { parts, _task: task }.into_response(bytes))
    }

    /// Reads the next [`PART_BYTES`], and removes them from `ranges`.
    async fn read_part(&self, ranges: &mut Ranges) -> Result<Bytes, ErrorReply> {
        let mut requests = Vec::<RangeRequest>::with_capacity(ranges.len());
        let mut remaining_bytes = PART_BYTES;
        while let Some(TreeRange { range, fetch_range }) = ranges.pop() {
            let end = range.end.min(range.start + remaining_bytes);
            self.tree
                .locate(range.start..end, &fetch_range, &mut requests);
            remaining_bytes -= end - range.start;
            if end < range.end {
                ranges.push(TreeRange {
                    range: end..range.end,
                    fetch_range,
                });
                break;
            }
        }

        let bytes = self
            .reader
            .read(requests)
            .await
            .map_err(|error| self.error_reply(&error))?;
        self.count_read_bytes(bytes.len() as u64);
        Ok(bytes.into())
    }

    /// Counts the bytes read, and warns if chunks are evicted from the cache before their rows are
    /// used. Without such evictions, everything downloaded but not yet used fits into the cache.
    fn count_read_bytes(&self, bytes: u64) {
        let read = self.read_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let downloaded = self.reader.downloaded_bytes();
        let is_wasted = downloaded.saturating_sub(self.cache_bytes) > read * WASTE_FACTOR;
        if is_wasted && !self.has_warned_of_waste.swap(true, Ordering::Relaxed) {
            let [downloaded, read, cache] =
                [downloaded, read, self.cache_bytes].map(|bytes| bytes.div_ceil(1 << 20));
            let text = format!(
                "a worker downloads the same pieces again and again ({downloaded} MiB for {read} MiB of rows), because its cache of {cache} MiB is too small \
                 for the order in which they are read: raise cache_bytes_max of the workers, run fewer trials on each, or shuffle with bonfire.DataLoader"
            );
            (self.warn)("stream-cache", text);
        }
    }

    /// Turns an error into a response. Also shows a warning, because the program may hide the
    /// error.
    fn error_reply(&self, error: &FetchError) -> ErrorReply {
        let text = match error {
            FetchError::Gone { .. } => format!(
                "data.files is damaged: {error}; add the dataset again (bonfire dataset add --as-files) and resume"
            ),
            FetchError::InPlace(text) => text.clone(),
            _ => format!("cannot download data.files: {error}"),
        };
        if !self.has_warned_of_error.swap(true, Ordering::Relaxed) {
            (self.warn)("stream-error", text.clone());
        }
        (StatusCode::BAD_GATEWAY, text)
    }
}

/// The number of files, and the size in bytes of the index that [`send_index`] sends.
fn measure_index(tree: &Tree) -> (u64, u64) {
    tree.files()
        .map(|(folder, file)| folder.len() + file.path.len())
        .fold((0, 8), |(count, bytes), length| {
            // 8 bytes for the count; for each file, 8 for its size and 1 for the zero after its
            // path.
            (count + 1, bytes + 9 + length as u64)
        })
}

/// Sends the index of `count` files in parts. Stops when the program disconnects.
fn send_index(tree: &Tree, count: u64, sender: &mpsc::Sender<io::Result<Bytes>>) {
    let mut part = count.to_le_bytes().to_vec();
    // Returns whether the program is still connected.
    let mut add = |items: &[&[u8]]| {
        for item in items {
            part.extend_from_slice(item);
        }
        part.len() < INDEX_PART_BYTES
            || sender
                .blocking_send(Ok(std::mem::take(&mut part).into()))
                .is_ok()
    };

    let is_connected = tree
        .files()
        .all(|(_, file)| add(&[&file.bytes.to_le_bytes()]))
        && tree
            .files()
            .all(|(folder, file)| add(&[folder.as_bytes(), file.path.as_bytes(), &[0]]));
    if is_connected {
        let _ = sender.blocking_send(Ok(part.into()));
    }
}

/// Lists each Parquet row group and each run of JSON Lines as four numbers: file number, row count,
/// offset and size.
fn row_groups(tree: &Tree) -> Bytes {
    let groups = tree.files().zip(0_u64..).flat_map(|((_, file), number)| {
        file.pieces
            .iter()
            .flat_map(move |group| [number, group.rows, group.offset, group.bytes])
    });
    groups.flat_map(u64::to_le_bytes).collect()
}

/// Parses the ranges of a request. `bytes`: the size of the tree.
fn parse(body: &[u8], bytes: u64) -> Result<Ranges, String> {
    let (ranges, rest) = body.as_chunks::<RANGE_BYTES>();
    if !rest.is_empty() {
        return Err(format!(
            "each range of the request must have {RANGE_BYTES} bytes"
        ));
    }
    ranges
        .iter()
        .rev()
        .map(|encoded| parse_range(encoded, bytes))
        .collect()
}

fn parse_range(encoded: &[u8; RANGE_BYTES], bytes: u64) -> Result<TreeRange, String> {
    let number = |n: usize| u64::from_le_bytes(encoded.as_chunks::<8>().0[n]);
    let [range, fetch_range] = [0, 2].map(|n| number(n)..number(n).saturating_add(number(n + 1)));
    if fetch_range.start <= range.start && range.end <= fetch_range.end && fetch_range.end <= bytes
    {
        Ok(TreeRange { range, fetch_range })
    } else {
        Err(format!(
            "the bytes {range:?} must be within their piece {fetch_range:?}, and that within the {bytes} bytes of the files"
        ))
    }
}

fn full_response(bytes: Bytes) -> Response<Body> {
    Response::new(
        Full::new(bytes)
            .map_err(|never| match never {})
            .boxed_unsync(),
    )
}

impl StreamedBody {
    fn into_response(self, bytes: u64) -> Response<Body> {
        let mut response = Response::new(self.boxed_unsync());
        response
            .headers_mut()
            .insert(header::CONTENT_LENGTH, bytes.into());
        response
    }
}

impl hyper::body::Body for StreamedBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.parts.poll_recv(context).map_ok(Frame::data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(numbers: &[u64]) -> Result<Ranges, String> {
        let body = numbers.iter().flat_map(|number| number.to_le_bytes());
        parse(&body.collect::<Vec<u8>>(), 100)
    }

    #[test]
    fn ranges_must_be_within_their_pieces_and_the_files() {
        assert_eq!(
            check(&[5, 1, 0, 10, 90, 10, 90, 10]),
            Ok(vec![
                TreeRange {
                    range: 90..100,
                    fetch_range: 90..100
                },
                TreeRange {
                    range: 5..6,
                    fetch_range: 0..10
                }
            ])
        );
        for invalid in [
            &[5, 1, 0][..],
            &[5, 6, 0, 10],
            &[5, 1, 6, 10],
            &[5, 1, 0, 101],
            &[5, u64::MAX, 0, u64::MAX],
        ] {
            assert!(check(invalid).is_err(), "{invalid:?}");
        }
    }
}
