//! Asks the worker for the files of `data.stream`. `docs/contributing/protocol.md` has the requests.

use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;

use ureq::http::Response;
use ureq::{Agent, Body};

use super::Entry;
use crate::{Error, Result};

/// Below the worker's limit for a request.
const RANGES_MAX: usize = 1 << 16;
/// Enough for the threads of a loader.
const CONNECTIONS_MAX: usize = 256;

pub struct Stream {
    address: String,
    agent: Agent,
}

impl Stream {
    pub fn new(address: String) -> Stream {
        let config = Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .max_idle_connections(CONNECTIONS_MAX)
            .max_idle_connections_per_host(CONNECTIONS_MAX);
        Stream {
            address,
            agent: config.build().into(),
        }
    }

    pub fn list(&self, prefix: &str) -> Result<Vec<Entry>> {
        let request = || self.agent.get(format!("{}/index", self.address)).call();
        ask(request, |index| {
            let count = read_number(index)?;
            let sizes: Vec<u64> = (0..count)
                .map(|_| read_number(index))
                .collect::<io::Result<_>>()?;
            let mut entries = Vec::new();
            let mut start = 0;
            for (size, path) in sizes.into_iter().zip(index.split(0)) {
                let path = String::from_utf8(path?).map_err(io::Error::other)?;
                if path.starts_with(prefix) {
                    entries.push(Entry {
                        path,
                        bytes: start..start + size,
                    });
                }
                start += size;
            }
            Ok(entries)
        })
    }

    /// `wanted`: each range with the piece that the worker downloads for it.
    pub fn read(&self, wanted: &[[Range<u64>; 2]]) -> Result<Vec<Vec<u8>>> {
        let mut contents = Vec::with_capacity(wanted.len());
        for wanted in wanted.chunks(RANGES_MAX) {
            let numbers = wanted
                .iter()
                .flatten()
                .flat_map(|range| [range.start, range.end - range.start]);
            let body: Vec<_> = numbers.flat_map(u64::to_le_bytes).collect();
            let request = || {
                self.agent
                    .post(format!("{}/read", self.address))
                    .send(&body[..])
            };
            ask(request, |answer| {
                for [range, _] in wanted {
                    let mut content = vec![0; (range.end - range.start) as usize];
                    answer.read_exact(&mut content)?;
                    contents.push(content);
                }
                // Only after its end can the connection be used again.
                answer.fill_buf().map(drop)
            })?;
        }
        Ok(contents)
    }
}

fn ask<T>(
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
