//! Counts the rows of JSON Lines. `python/bonfire/_reader/_lines.py` does the same for a folder,
//! and the order of rows depends on both.

use std::io::{self, BufRead, BufReader, Read};

use super::Piece;

/// A piece ends with the line that makes it this large.
const PIECE_BYTES: u64 = 256 << 10;
/// A longer line is rather a whole file in another format.
const LINE_BYTES_MAX: u64 = 256 << 20;

pub(super) fn has_lines(path: &str) -> bool {
    let packed = [".gz", ".zst", ".zstd"]
        .into_iter()
        .find_map(|end| path.strip_suffix(end));
    // Corpora such as C4 call their shards `.json.gz`. A plain `.json` is mostly one document.
    [".jsonl", ".ndjson"]
        .into_iter()
        .any(|end| packed.unwrap_or(path).ends_with(end))
        || packed.is_some_and(|name| name.ends_with(".json"))
}

/// Runs of whole lines; none if the file is damaged. A compressed file can only be read from its
/// start, so it is one piece, with the size of its text.
pub(super) fn pieces(path: &str, content: impl Read) -> Vec<Piece> {
    let found = match path.rsplit('.').next() {
        Some("gz") => cut(flate2::read::MultiGzDecoder::new(content), u64::MAX),
        Some("zst" | "zstd") => zstd::Decoder::new(content).and_then(|text| cut(text, u64::MAX)),
        _ => cut(content, PIECE_BYTES),
    };
    found.unwrap_or_default()
}

fn cut(text: impl Read, piece_bytes: u64) -> io::Result<Vec<Piece>> {
    let mut text = BufReader::with_capacity(1 << 16, text);
    let mut line = Vec::new();
    let mut pieces = Vec::new();
    let mut piece = Piece {
        rows: 0,
        offset: 0,
        bytes: 0,
    };

    loop {
        line.clear();
        let bytes = text
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)? as u64;
        if bytes == LINE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        piece.rows += u64::from(
            line.iter()
                .any(|byte| !matches!(byte, b' ' | b'\t'..=b'\r')),
        );
        piece.bytes += bytes;
        if bytes == 0 || piece.bytes >= piece_bytes {
            pieces.push(piece);
            piece = Piece {
                rows: 0,
                offset: piece.offset + piece.bytes,
                bytes: 0,
            };
        }
        if bytes == 0 {
            return Ok(pieces);
        }
    }
}
