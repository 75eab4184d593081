//! Copies a client's bytes to a forwarded port, and tells a person's input from the traffic of a
//! forgotten browser tab.

use std::io::{self, Read, Write};

use crate::activity::Activity;

const CHUNK_BYTES_MAX: usize = 64 << 10;
/// The first byte of a WebSocket's ping and pong. Source: RFC 6455, section 5.2.
const PING: u8 = 0x89;
const PONG: u8 = 0x8a;
/// A client's frame has this bit beside its length, and then a mask.
const MASKED: u8 = 0x80;
const MASK_BYTES: usize = 4;
/// Browsers send this header with a request that a person has caused.
const BY_USER: &str = "\r\nsec-fetch-user:";

/// Copies until the client has no more to send.
pub(super) fn copy(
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
        if !is_ping(chunk) && !is_poll(chunk) {
            activity.note();
        }
        server.write_all(chunk)?;
    }
}

/// Whether a chunk is one whole ping or pong of a WebSocket. A frame that arrives in parts counts
/// as input, which only lets the job live longer.
fn is_ping(chunk: &[u8]) -> bool {
    match chunk {
        [PING | PONG, length @ MASKED..=u8::MAX, rest @ ..] => {
            rest.len() == MASK_BYTES + usize::from(length - MASKED)
        }
        _ => false,
    }
}

/// Whether a chunk is one whole HTTP request with which a page asks for news.
fn is_poll(chunk: &[u8]) -> bool {
    let is_whole_get = chunk.starts_with(b"GET ") && chunk.ends_with(b"\r\n\r\n");
    is_whole_get
        && !String::from_utf8_lossy(chunk)
            .to_lowercase()
            .contains(BY_USER)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(chunk: &[u8], is_input: bool) {
        let activity = Activity::default();
        let mut copied = Vec::new();
        copy(chunk, &mut copied, &activity).unwrap();
        assert_eq!(copied, chunk);
        assert_eq!(activity.take(), is_input);
    }

    #[test]
    fn pings_and_polls_are_no_input() {
        check(b"\x8a\x80mask", false);
        check(b"\x89\x82maskhi", false);
        check(b"GET /api/kernels HTTP/1.1\r\nHost: a\r\n\r\n", false);
    }

    #[test]
    fn messages_saves_clicks_and_unknown_bytes_are_input() {
        check(b"\x81\x82maskhi", true);
        check(b"\x8a\x80mask\x81\x82maskhi", true);
        check(b"PUT /api/contents/a HTTP/1.1\r\n\r\n", true);
        check(b"GET /lab HTTP/1.1\r\nSec-Fetch-User: ?1\r\n\r\n", true);
        check(b"SSH-2.0", true);
    }
}
