//! Asks the worker for the files of `data.stream`. `docs/contributing/protocol.md` has the
//! requests.

use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;

use ureq::http::Response;
use ureq::{Agent, Body};

use super::FileEntry;
use crate::{Error, Result};

/// Below the worker's limit for a request.
const RANGES_MAX: usize = 1 << 16;
/// Enough for the threads of a loader.
const CONNECTIONS_MAX: usize = 256;

/// A file to read. Both ranges are positions among the bytes of all files.
pub struct FileRequest {
    pub bytes: Range<u64>,
    /// The piece that the worker downloads for the file.
    pub piece: Range<u64>,
}

/// An HTTP client that lists and reads the files of a streamed dataset through the worker.
pub struct FileStreamClient {
    address: String,
    agent: Agent,
}

impl FileStreamClient {
    pub fn new(address: String) -> FileStreamClient {
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_idle_connections(CONNECTIONS_MAX)
            .max_idle_connections_per_host(CONNECTIONS_MAX);
        FileStreamClient {
            address,
            agent: config.build().into(),
        }
    }

    pub fn list(&self, prefix: &str) -> Result<Vec<FileEntry>> {
        let request = || self.agent.get(format!("{}/index", self.address)).call();
        send_request(request, |index| {
            let count = read_number(index)?;
            let sizes: Vec<u64> = (0..count)
                .map(|_| read_number(index))
                .collect::<io::Result<_>>()?;
            let mut entries = Vec::new();
            let mut start = 0;
            for (size, path) in sizes.into_iter().zip(index.split(0)) {
                let path = String::from_utf8(path?).map_err(io::Error::other)?;
                if path.starts_with(prefix) {
                    entries.push(FileEntry {
                        path,
                        bytes: start..start + size,
                    });
                }
                start += size;
            }
            Ok(entries)
        })
    }

    pub fn read(&self, wanted: &[FileRequest]) -> Result<Vec<Vec<u8>>> {
        let mut contents = Vec::with_capacity(wanted.len());
        for wanted in wanted.chunks(RANGES_MAX) {
            let numbers = wanted
                .iter()
                .flat_map(|file| [&file.bytes, &file.piece])
                .flat_map(|range| [range.start, range.end - range.start]);
            let body: Vec<_> = numbers.flat_map(u64::to_le_bytes).collect();
            let request = || {
                self.agent
                    .post(format!("{}/read", self.address))
                    .send(&body[..])
            };
            send_request(request, |answer| {
                for file in wanted {
                    let mut content = vec![0; (file.bytes.end - file.bytes.start) as usize];
                    answer.read_exact(&mut content)?;
                    contents.push(content);
                }
                // The connection can only be reused once the response is read to the end.
                answer.fill_buf().map(drop)
            })?;
        }
        Ok(contents)
    }
}

fn send_request<T>(
    request: impl Fn() -> std::result::Result<Response<Body>, ureq::Error>,
    receive: impl FnOnce(&mut dyn BufRead) -> io::Result<T>,
) -> Result<T> {
    let failed = |cause: String| Error::cannot("read", "data.files", cause);
    // The worker may just have closed a connection that was idle.
    let mut response = request()
        .or_else(|_| request())
        .map_err(|e| failed(e.to_string()))?;
    if !response.status().is_success() {
        return Err(failed(
            response.body_mut().read_to_string().unwrap_or_default(),
        ));
    }
    let received = receive(&mut BufReader::new(response.body_mut().as_reader()));
    received.map_err(|e| failed(format!("{e}; see the warnings of bonfire sweep show")))
}

fn read_number(source: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    source.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}
