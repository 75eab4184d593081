//! Opens a text file: decompresses it if needed, and converts it to UTF-8.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use flate2::bufread::MultiGzDecoder;

use super::import_log::{HashedFile, ImportLog};
use crate::error::DataError;
use crate::notice::Notice;
use crate::signature::{self, Family};

/// Bytes decoded at a time.
const CHUNK: usize = 1 << 16;
/// Bytes at the beginning from which the encoding is detected.
const DETECTION_BYTES: usize = 1 << 10;

/// The content of a text file as UTF-8, without a byte order mark.
pub(super) struct TextFile {
    pub is_empty: bool,
    source: Box<dyn BufRead>,
    encoding: Charset,
    log: ImportLog,
    file: String,
    /// Decoded text, and how much of it has been read.
    text: Vec<u8>,
    read: usize,
    /// The first bytes of a character that continues in the next chunk.
    incomplete: Vec<u8>,
    ended: bool,
    lines: u64,
}

enum Charset {
    /// Bytes that are not valid UTF-8 are read as Windows-1252.
    Utf8 {
        /// Whether a notice about such bytes was added.
        has_notice: bool,
    },
    Other(encoding_rs::Decoder, &'static Encoding),
}

impl TextFile {
    /// - `encoding`: the user's choice.
    ///
    /// # Errors
    /// The file cannot be read, the encoding is unknown, or the file is not text.
    pub fn open(
        path: &Path,
        log: ImportLog,
        encoding: Option<&str>,
    ) -> Result<TextFile, DataError> {
        let failed = |e: io::Error| match e.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                DataError::source(path, format!("damaged: {e}"))
            }
            _ => DataError::read(path, e),
        };

        let file = HashedFile::open(path, log.clone())?;
        let mut file = BufReader::with_capacity(CHUNK, file);
        let outer = signature::recognise(file.fill_buf().map_err(failed)?);
        let mut source = decompress(file).map_err(failed)?;
        let start = source.fill_buf().map_err(failed)?;
        let start = &start[..start.len().min(DETECTION_BYTES)];
        let is_empty = start.is_empty();

        if let Some(found) = signature::recognise(start) {
            let problem =
                match outer.filter(|outer| outer.family == Family::Archive && *outer != found) {
                    Some(outer) => format!(
                        "this is {} with {}: unpack it first",
                        outer.name, found.name
                    ),
                    None => found.problem(),
                };
            return Err(DataError::source(path, problem));
        }

        let encoding = match encoding {
            Some(label) => Some(Encoding::for_label(label.as_bytes()).ok_or_else(|| {
                DataError::request(format!(
                    "data.encoding: {label:?} is not a known encoding; examples are utf-8, windows-1252 and shift_jis"
                ))
            })?),
            None => detect_utf16(start),
        };

        if let Some(problem) = failed_download(start) {
            return Err(DataError::source(path, problem));
        }

        if encoding.is_none() && start.contains(&0) {
            return Err(DataError::source(
                path,
                "not a text file: it contains NUL bytes",
            ));
        }

        let encoding = match encoding {
            Some(other) if other != UTF_8 => {
                Charset::Other(other.new_decoder_with_bom_removal(), other)
            }
            _ => {
                if start.starts_with(b"\xef\xbb\xbf") {
                    source.consume(3);
                }
                Charset::Utf8 { has_notice: false }
            }
        };

        Ok(TextFile {
            is_empty,
            source,
            encoding,
            log,
            file: path.display().to_string(),
            text: Vec::new(),
            read: 0,
            incomplete: Vec::new(),
            ended: false,
            lines: 0,
        })
    }

    /// Decodes the next chunk.
    fn decode_chunk(&mut self) -> io::Result<()> {
        self.text.clear();
        self.read = 0;
        while self.text.is_empty() && !self.ended {
            let chunk = self.source.fill_buf()?;
            self.ended = chunk.is_empty();
            let count = chunk.len();
            match &mut self.encoding {
                Charset::Other(decoder, encoding) => {
                    decode(decoder, encoding, chunk, &mut self.text)?;
                }
                Charset::Utf8 { .. } => {
                    self.incomplete.extend_from_slice(chunk);
                    self.decode_utf8();
                }
            }
            self.source.consume(count);
        }
        let lines = self.text.iter().filter(|b| **b == b'\n').count() as u64;
        self.lines += lines;
        self.log.add_lines(&self.text);
        Ok(())
    }

    /// Moves valid UTF-8 from `incomplete` to `text`, and converts other bytes from Windows-1252.
    fn decode_utf8(&mut self) {
        let bytes = std::mem::take(&mut self.incomplete);
        let mut left = bytes.as_slice();
        while !left.is_empty() {
            let (valid, incomplete) = match std::str::from_utf8(left) {
                Ok(_) => (left.len(), None),
                Err(e) if e.error_len().is_none() && !self.ended => {
                    (e.valid_up_to(), Some(&left[e.valid_up_to()..]))
                }
                Err(e) => (e.valid_up_to(), None),
            };
            self.text.extend_from_slice(&left[..valid]);
            if let Some(incomplete) = incomplete {
                self.incomplete = incomplete.to_vec();
                return;
            }
            left = &left[valid..];
            if let Some(byte) = left.first() {
                let (letter, _, _) = WINDOWS_1252.decode(std::slice::from_ref(byte));
                self.text.extend_from_slice(letter.as_bytes());
                self.add_notice(left[0], &letter);
                left = &left[1..];
            }
        }
    }

    /// Adds a notice, once, that the file is not UTF-8.
    fn add_notice(&mut self, byte: u8, letter: &str) {
        let Charset::Utf8 { has_notice } = &mut self.encoding else {
            return;
        };
        if std::mem::replace(has_notice, true) {
            return;
        }
        let start = self.text.iter().rposition(|b| b",;\t\n|\"".contains(b));
        let word = String::from_utf8_lossy(&self.text[start.map_or(0, |s| s + 1)..]);
        let word = bonfire_spec::excerpt(&word);
        let line = self.lines + self.text.iter().filter(|b| **b == b'\n').count() as u64 + 1;
        self.log.note(Notice::source(format!(
            "{}: not in UTF-8; read as Windows-1252, byte {byte:#04x} as {letter:?} (line {line}: {word:?}). \
             If this is wrong, set data.encoding",
            self.file
        )));
    }
}

impl Read for TextFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read == self.text.len() {
            self.decode_chunk()?;
        }
        let count = buffer.len().min(self.text.len() - self.read);
        buffer[..count].copy_from_slice(&self.text[self.read..self.read + count]);
        self.read += count;
        Ok(count)
    }
}

/// Decodes a whole chunk. An empty chunk means the end.
fn decode(
    decoder: &mut encoding_rs::Decoder,
    encoding: &'static Encoding,
    chunk: &[u8],
    text: &mut Vec<u8>,
) -> io::Result<()> {
    let needed = decoder.max_utf8_buffer_length_without_replacement(chunk.len());
    let mut out = String::with_capacity(needed.unwrap_or(4 * chunk.len() + 16));
    let (result, _) =
        decoder.decode_to_string_without_replacement(chunk, &mut out, chunk.is_empty());
    text.extend_from_slice(out.as_bytes());
    match result {
        DecoderResult::Malformed(_, _) => {
            let problem = format!("not in {}: set data.encoding", encoding.name());
            Err(io::Error::new(io::ErrorKind::InvalidData, problem))
        }
        _ => Ok(()),
    }
}

/// Decompresses gzip and zstd, which are recognised by the first bytes and not by the file name.
fn decompress(mut file: BufReader<HashedFile>) -> io::Result<Box<dyn BufRead>> {
    let start = file.fill_buf()?;
    if start.starts_with(&[0x1f, 0x8b]) {
        Ok(Box::new(BufReader::with_capacity(
            CHUNK,
            MultiGzDecoder::new(file),
        )))
    } else if start.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]) {
        let decoder = zstd::Decoder::with_buffer(file)?;
        Ok(Box::new(BufReader::with_capacity(CHUNK, decoder)))
    } else {
        Ok(Box::new(file))
    }
}

/// Detects UTF-16 by its byte order mark, or by the zero bytes beside ASCII letters.
fn detect_utf16(start: &[u8]) -> Option<&'static Encoding> {
    if start.starts_with(b"\xff\xfe") {
        return Some(UTF_16LE);
    }
    if start.starts_with(b"\xfe\xff") {
        return Some(UTF_16BE);
    }
    let zeros = |offset: usize| {
        let bytes = start.iter().skip(offset).step_by(2);
        bytes.clone().filter(|b| **b == 0).count() * 4 > 3 * bytes.count()
    };
    let has_pairs = start.len() >= 4;
    match (has_pairs && zeros(0), has_pairs && zeros(1)) {
        (false, true) => Some(UTF_16LE),
        (true, false) => Some(UTF_16BE),
        _ => None,
    }
}

/// Recognises what failed downloads leave instead of the data, such as an HTML page, and says what
/// to do.
fn failed_download(start: &[u8]) -> Option<&'static str> {
    let text = start.trim_ascii_start().to_ascii_lowercase();
    if text.starts_with(b"version https://git-lfs") {
        Some("this is a pointer of Git LFS and not the data: fetch it with git lfs pull")
    } else if text.starts_with(b"<!doctype html") || text.starts_with(b"<html") {
        Some("this is a web page and not the data: download the file itself")
    } else {
        None
    }
}
