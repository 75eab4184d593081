//! Downloads and uploads blobs through the agent's [`BlobSocket`]. Calls wait while the fleet is away, and fail once the attempt has ended.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::sync::Arc;

use bonfire_data::{BlobReader, Output, Sink};
use bonfire_domain::dataset::BlobRef;

use crate::protocol::frames::{
    BlobRequest, BlobResponse, BlobSocket, PART_BYTES_MAX, UploadedFolder, encode,
};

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
        let bytes = read_response(&mut stream, &|_| Ok(()))?;
        if io::copy(&mut stream.take(bytes), to)? == bytes {
            Ok(())
        } else {
            Err(io::ErrorKind::UnexpectedEof.into())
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

    /// See [`BlobRequest::WriteFolder`]. `on_progress` gets the uploaded bytes, and ends the upload with an error.
    pub(super) fn upload_folder(
        &self,
        path: std::path::PathBuf,
        is_last: bool,
        on_progress: &dyn Fn(u64) -> io::Result<()>,
    ) -> io::Result<UploadedFolder> {
        let mut stream = self.send(BlobRequest::WriteFolder { path, is_last })?;
        let bytes = read_response(&mut stream, on_progress)?;
        Ok(serde_json::from_reader(io::BufReader::new(
            stream.take(bytes),
        ))?)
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
fn read_response(
    stream: &mut UnixStream,
    on_progress: &dyn Fn(u64) -> io::Result<()>,
) -> io::Result<u64> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut frame = vec![0; u32::from_le_bytes(length) as usize];
        stream.read_exact(&mut frame)?;
        match postcard::from_bytes(&frame).map_err(|e| io::Error::other(e.to_string()))? {
            BlobResponse::Done(bytes) => return Ok(bytes),
            BlobResponse::Sent(bytes) => on_progress(bytes)?,
            BlobResponse::Gone(text) => return Err(io::Error::new(io::ErrorKind::NotFound, text)),
            BlobResponse::Failed(text) => return Err(io::Error::other(text)),
        }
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
        read_response(&mut self.0, &|_| Ok(())).map(drop)
    }
}
