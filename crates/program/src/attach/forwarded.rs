//! Copies clients' bytes to forwarded ports, and tells a person's input from the traffic of a
//! forgotten browser tab. Such a tab answers pings, and repeats the same requests: JupyterLab asks
//! for its kernels, and stores its unchanged layout.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Read, Write};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::activity::Activity;

const CHUNK_BYTES_MAX: usize = 64 << 10;
/// Maximum number of chunks that are remembered. The memory is cleared when it is full.
const SEEN_MAX: usize = 4_096;
/// The first byte of a WebSocket's ping and pong. Source: RFC 6455, section 5.2.
const PING: u8 = 0x89;
const PONG: u8 = 0x8a;
/// A client's frame has this bit beside its length, and then a mask.
const MASKED: u8 = 0x80;
const MASK_BYTES: usize = 4;

/// The hashes of the chunks that the forwarded connections of a program have carried. All clones
/// share the hashes.
#[derive(Clone, Default)]
pub(super) struct ForwardedTraffic(Arc<Mutex<HashSet<u64>>>);

impl ForwardedTraffic {
    /// Copies until the client has no more to send. A message that arrives in unusual parts counts
    /// as input, which only lets the job live longer.
    pub fn copy(
        &self,
        mut client: impl Read,
        mut server: impl Write,
        activity: &Activity,
    ) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        loop {
            let chunk = match client.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => &buffer[..count],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            if !is_ping(chunk) && self.is_new(chunk) {
                activity.note();
            }
            server.write_all(chunk)?;
        }
    }

    /// Whether a chunk is not a repetition. Remembers the chunk.
    fn is_new(&self, chunk: &[u8]) -> bool {
        let hash = hash_without_time(chunk);
        let mut seen = self.0.lock();
        if seen.len() == SEEN_MAX {
            seen.clear();
        }
        seen.insert(hash)
    }
}

/// Whether a chunk is one whole ping or pong of a WebSocket. Their masks are random.
fn is_ping(chunk: &[u8]) -> bool {
    match chunk {
        [PING | PONG, length @ MASKED..=u8::MAX, rest @ ..] => {
            rest.len() == MASK_BYTES + usize::from(length - MASKED)
        }
        _ => false,
    }
}

/// Hashes a chunk without the digits in the first line of an HTTP request, because pages put the
/// time into their URLs to bypass caches.
fn hash_without_time(chunk: &[u8]) -> u64 {
    let first_line = chunk.split(|byte| *byte == b'\r').next().unwrap_or(chunk);
    let is_request = first_line.ends_with(b" HTTP/1.1");
    let (request_line, rest) = chunk.split_at(if is_request { first_line.len() } else { 0 });

    let mut hasher = DefaultHasher::new();
    for byte in request_line.iter().filter(|byte| !byte.is_ascii_digit()) {
        byte.hash(&mut hasher);
    }
    rest.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Each chunk comes over a connection of its own.
    #[track_caller]
    fn check(chunks: &[(&[u8], bool)]) {
        let traffic = ForwardedTraffic::default();
        let activity = Activity::default();
        for (number, &(chunk, is_input)) in chunks.iter().enumerate() {
            let mut copied = Vec::new();
            traffic.copy(chunk, &mut copied, &activity).unwrap();
            assert_eq!(copied, chunk);
            assert_eq!(activity.take(), is_input, "chunk {number}");
        }
    }

    #[test]
    fn pings_are_no_input_but_messages_are() {
        check(&[
            (b"\x8a\x80mask", false),
            (b"\x89\x82maskhi", false),
            (b"\x81\x82maskhi", true),
            (b"\x8a\x80mask\x81\x82maskhi", true),
        ]);
    }

    #[test]
    fn a_request_is_input_unless_only_its_time_is_new() {
        check(&[
            (b"GET /api/kernels?17 HTTP/1.1\r\n\r\n", true),
            (b"PUT /layout?18 HTTP/1.1\r\n\r\n{\"tab\": 1}", true),
            (b"GET /api/kernels?27 HTTP/1.1\r\n\r\n", false),
            (b"PUT /layout?28 HTTP/1.1\r\n\r\n{\"tab\": 1}", false),
            (b"PUT /layout?38 HTTP/1.1\r\n\r\n{\"tab\": 2}", true),
            (b"step 1", true),
            (b"step 2", true),
        ]);
    }
}
