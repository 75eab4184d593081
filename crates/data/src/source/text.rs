//! Opens a text file: decompresses it if needed, and converts it to UTF-8. `encoding_rs_io` would
//! replace invalid bytes in silence, where we name their line.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};
use std::path::Path;

use bonfire_store::Decompressed;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use super::import_log::{HashedFile, ImportLog};
use crate::error::DataError;
use crate::signature::{self, Family};

/// Bytes decoded at a time.
const CHUNK: usize = 1 << 16;
/// Bytes at the beginning that show whether the file is a text.
const DETECTION_BYTES: u64 = 1 << 10;

/// The content of a text file as UTF-8, without a byte order mark.
pub(super) struct TextFile {
    pub is_empty: bool,
    source: Chain<Cursor<Vec<u8>>, BufReader<Decompressed<BufReader<HashedFile>>>>,
    decoder: Decoder,
    log: ImportLog,
    /// Decoded text, and how much of it has been read.
    text: String,
    read: usize,
    ended: bool,
    /// Whether invalid bytes were found. Each further read then fails.
    is_malformed: bool,
    lines: usize,
}

impl TextFile {
    /// - `encoding`: the user's choice, which counts unless the file has a byte order mark.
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
        let mut source = BufReader::with_capacity(CHUNK, Decompressed::new(file).map_err(failed)?);
        let mut first_bytes = Vec::new();
        let mut beginning = source.by_ref().take(DETECTION_BYTES);
        beginning.read_to_end(&mut first_bytes).map_err(failed)?;
        let start = first_bytes.as_slice();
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
            None => Encoding::for_bom(start).map(|(encoding, _)| encoding),
        };

        if encoding.is_none() && start.contains(&0) {
            return Err(DataError::source(
                path,
                "not a text file: it contains NUL bytes; if it is UTF-16, set data.encoding or --encoding to utf-16",
            ));
        }

        Ok(TextFile {
            is_empty,
            source: Cursor::new(first_bytes).chain(source),
            decoder: encoding.unwrap_or(UTF_8).new_decoder(),
            log,
            text: String::new(),
            read: 0,
            ended: false,
            is_malformed: false,
            lines: 0,
        })
    }

    /// Decodes the next chunk.
    fn decode_chunk(&mut self) -> io::Result<()> {
        self.text.clear();
        self.read = 0;
        while self.text.is_empty() && !self.ended && !self.is_malformed {
            let chunk = self.source.fill_buf()?;
            self.ended = chunk.is_empty();
            self.text.reserve(4 * CHUNK);
            let (result, count) = self.decoder.decode_to_string_without_replacement(
                chunk,
                &mut self.text,
                self.ended,
            );
            self.source.consume(count);
            self.is_malformed = matches!(result, DecoderResult::Malformed(..));
        }
        self.lines += self.text.bytes().filter(|byte| *byte == b'\n').count();
        self.log.add_lines(self.text.as_bytes());

        if self.is_malformed {
            self.text.clear();
            let problem = format!(
                "line {} is not in {}: name the file's encoding, such as windows-1252, in data.encoding or with --encoding",
                self.lines + 1,
                self.decoder.encoding().name()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        }
        Ok(())
    }
}

impl Read for TextFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read == self.text.len() {
            self.decode_chunk()?;
        }
        let count = (&self.text.as_bytes()[self.read..]).read(buffer)?;
        self.read += count;
        Ok(count)
    }
}

/// The whole text of a file.
pub(crate) fn read_text(path: &Path, encoding: Option<&str>) -> Result<String, DataError> {
    let file = TextFile::open(path, ImportLog::default(), encoding)?;
    io::read_to_string(file).map_err(|error| super::csv::io_error(path, error))
}
