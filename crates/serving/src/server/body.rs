//! Receives the body of a request, and unpacks it if it is compressed.

use std::io::Read;

use axum::extract::{FromRequest, Request};
use bonfire_domain::meaning::beginning;
use bytes::Bytes;
use flate2::read::{MultiGzDecoder, ZlibDecoder};
use http::{StatusCode, header};

use super::{BODY_BYTES_MAX, Problem, Server};

/// Maximum number of bodies that are unpacked at the same time. A small one may fill the whole
/// limit.
pub const UNPACKING_MAX: usize = 4;

/// A body of at most [`BODY_BYTES_MAX`], both as it was sent and unpacked.
pub struct Unpacked(pub Bytes);

impl FromRequest<Server> for Unpacked {
    type Rejection = Problem;

    async fn from_request(request: Request, server: &Server) -> Result<Unpacked, Problem> {
        let encoding = request
            .headers()
            .get(header::CONTENT_ENCODING)
            .map_or(&[][..], |value| value.as_bytes());
        let encoding = String::from_utf8_lossy(encoding).to_ascii_lowercase();
        let body = Bytes::from_request(request, server).await;
        let body = body.map_err(|refused| match refused.status() {
            StatusCode::PAYLOAD_TOO_LARGE => too_large("body", BODY_BYTES_MAX),
            status => Problem::new(status, refused.body_text()),
        })?;
        // Some clients name the character set here.
        if matches!(encoding.as_str(), "" | "identity" | "utf-8") {
            return Ok(Unpacked(body));
        }
        let permit = server.unpacking.clone().acquire_owned().await;
        let unpacked = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            unpack(&encoding, &body, BODY_BYTES_MAX)
        });
        let unpacked = unpacked
            .await
            .map_err(|e| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()))?;
        Ok(Unpacked(unpacked?.into()))
    }
}

fn unpack(encoding: &str, body: &[u8], bytes_max: usize) -> Result<Vec<u8>, Problem> {
    let reader: Box<dyn Read + '_> = match encoding {
        "gzip" | "x-gzip" => Box::new(MultiGzDecoder::new(body)),
        "deflate" => Box::new(ZlibDecoder::new(body)),
        _ => {
            let text = format!(
                "the Content-Encoding {:?} is not supported; use gzip, deflate or none",
                beginning(encoding)
            );
            return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, text));
        }
    };
    let mut unpacked = Vec::new();
    let read = reader.take(bytes_max as u64 + 1).read_to_end(&mut unpacked);
    read.map_err(|e| {
        Problem::bad_request(format!(
            "the Content-Encoding is {encoding}, but the body cannot be unpacked: {e}"
        ))
    })?;
    if unpacked.len() > bytes_max {
        Err(too_large("unpacked body", bytes_max))
    } else {
        Ok(unpacked)
    }
}

fn too_large(what: &str, bytes_max: usize) -> Problem {
    let text = format!(
        "the {what} is larger than {} MB; send the rows in several requests",
        bytes_max >> 20
    );
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use flate2::Compression;
    use flate2::read::GzEncoder;

    use super::*;

    fn gzip(length: usize) -> Vec<u8> {
        let plain = vec![b'a'; length];
        let mut packed = Vec::new();
        let mut encoder = GzEncoder::new(&plain[..], Compression::fast());
        encoder.read_to_end(&mut packed).unwrap();
        packed
    }

    #[track_caller]
    fn check(encoding: &str, body: &[u8], expected: Result<usize, u16>) {
        let found = unpack(encoding, body, 1_000).map(|bytes| bytes.len());
        assert_eq!(found.map_err(|problem| problem.status.as_u16()), expected);
    }

    #[test]
    fn the_limit_is_on_the_unpacked_size() {
        check("gzip", &gzip(1_000), Ok(1_000));
        check("gzip", &gzip(1_001), Err(413));
        check("gzip", &[gzip(400), gzip(400)].concat(), Ok(800));
        check("gzip", &[gzip(600), gzip(600)].concat(), Err(413));
    }

    #[test]
    fn damaged_bodies_and_unknown_encodings_are_refused() {
        let packed = gzip(100);
        check("gzip", &packed[..packed.len() - 1], Err(400));
        check("deflate", b"{\"rows\": []}", Err(400));
        check("br", &packed, Err(415));
    }
}
