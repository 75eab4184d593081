//! Reads a stream that may be compressed. Its first bytes decide, and not the name of a file.

use std::io::{self, BufReader, Chain, Cursor, Read};

use flate2::read::MultiGzDecoder;

type Whole<R> = Chain<Cursor<Vec<u8>>, R>;

/// The content of a stream in gzip or zstd, or any other stream as it is.
pub enum Decompressed<R: Read> {
    Gzip(Box<MultiGzDecoder<Whole<R>>>),
    Zstd(zstd::Decoder<'static, BufReader<Whole<R>>>),
    Plain(Whole<R>),
}

impl<R: Read> Decompressed<R> {
    /// # Errors
    /// The first bytes cannot be read.
    pub fn new(mut stream: R) -> io::Result<Decompressed<R>> {
        let mut start = Vec::new();
        stream.by_ref().take(4).read_to_end(&mut start)?;
        let whole = Cursor::new(start.clone()).chain(stream);
        Ok(match start[..] {
            [0x1f, 0x8b, ..] => Decompressed::Gzip(Box::new(MultiGzDecoder::new(whole))),
            [0x28, 0xb5, 0x2f, 0xfd] => Decompressed::Zstd(zstd::Decoder::new(whole)?),
            _ => Decompressed::Plain(whole),
        })
    }

    pub fn was_compressed(&self) -> bool {
        !matches!(self, Decompressed::Plain(_))
    }
}

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Decompressed::Gzip(stream) => stream.read(buffer),
            Decompressed::Zstd(stream) => stream.read(buffer),
            Decompressed::Plain(stream) => stream.read(buffer),
        }
    }
}
