//! Downloads and uploads blobs through the agent's [`BlobSocket`]. Calls wait while the fleet is away, and fail once the attempt has ended.

use std::io::{self, BufWriter, Read, Write};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::sync::Arc;

use bonfire_data::{BlobReader, Output, Sink};
use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;

use crate::protocol::frames::{BlobRequest, BlobResponse, BlobSocket, PART_BYTES_MAX, encode};

impl BlobSocket {
    /// Downloads a blob, or a range of it.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the fleet has no intact copy.
    pub(super) fn download(
        &self,
        blob: BlobRef,
        range: Option<Range<u64>>,
        to: &mut impl Write,
    ) -> io::Result<()> {
        let mut stream = self.send(BlobRequest::Read { blob, range })?;
        let bytes = read_response(&mut stream)?;
        match io::copy(&mut stream.take(bytes), to)? == bytes {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Uploads each blob of a preparation as soon as it is complete.
    pub(super) fn output(&self) -> Output {
        let socket = self.clone();
        Output::Sinks(Arc::new(move || {
            let upload: Box<dyn Sink> = Box::new(Upload(socket.send(BlobRequest::Write)?));
            Ok(upload)
        }))
    }

    /// Begins the upload of a chunk of a checkpoint.
    pub(super) fn begin_chunk(&self) -> io::Result<ChunkUpload> {
        let upload = Upload(self.send(BlobRequest::WriteChunk)?);
        Ok(ChunkUpload {
            upload: BufWriter::with_capacity(PART_BYTES_MAX, upload),
            hash: blake3::Hasher::new(),
        })
    }

    fn send(&self, request: BlobRequest) -> io::Result<UnixStream> {
        let mut frame = Vec::new();
        encode(&(self.secret, request), &mut frame).map_err(io::Error::other)?;
        let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(&self.name)?)?;
        stream.write_all(&frame)?;
        Ok(stream)
    }
}

/// Returns the number of bytes that follow.
fn read_response(stream: &mut UnixStream) -> io::Result<u64> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_le_bytes(length) as usize];
    stream.read_exact(&mut frame)?;
    match postcard::from_bytes(&frame).map_err(|e| io::Error::other(e.to_string()))? {
        BlobResponse::Done(bytes) => Ok(bytes),
        BlobResponse::Gone(text) => Err(io::Error::new(io::ErrorKind::NotFound, text)),
        BlobResponse::Failed(text) => Err(io::Error::other(text)),
    }
}

impl BlobReader for BlobSocket {
    fn read(&self, blob: BlobRef) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(blob.bytes as usize);
        self.download(blob, None, &mut bytes).map(|()| bytes)
    }

    fn read_range(&self, blob: BlobRef, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        self.download(blob, Some(range), &mut bytes).map(|()| bytes)
    }
}

/// A chunk on its way to the agent, which uploads it when it is complete. It is not held in memory.
pub(super) struct ChunkUpload {
    upload: BufWriter<Upload>,
    hash: blake3::Hasher,
}

impl ChunkUpload {
    /// Number of bytes so far.
    pub fn bytes(&self) -> u64 {
        self.hash.count()
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.upload.write_all(bytes)
    }

    /// Waits until the fleet has it.
    pub fn finish(mut self) -> io::Result<BlobRef> {
        self.upload.flush()?;
        self.upload.get_mut().sync()?;
        Ok(BlobRef {
            digest: Digest(*self.hash.finalize().as_bytes()),
            bytes: self.hash.count(),
        })
    }
}

struct Upload(UnixStream);

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let part = &bytes[..bytes.len().min(PART_BYTES_MAX)];
        if !part.is_empty() {
            self.0.write_all(&(part.len() as u32).to_le_bytes())?;
            self.0.write_all(part)?;
        }
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for Upload {
    fn sync(&mut self) -> io::Result<()> {
        self.0.write_all(&0_u32.to_le_bytes())?;
        read_response(&mut self.0).map(drop)
    }
}
