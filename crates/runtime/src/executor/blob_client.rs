//! Downloads and uploads blobs through the agent's [`BlobSocket`]. Calls wait while the fleet is
//! away, and fail once the attempt has ended.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};

use bonfire_domain::dataset::BlobRef;

use crate::protocol::frames::{
    BlobRequest, BlobResponse, BlobSocket, PART_BYTES_MAX, UploadedFolder, encode,
};

impl BlobSocket {
    /// Downloads a blob, or a range of it.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the fleet has no intact copy.
    pub fn download(
        &self,
        blob: BlobRef,
        range: Option<Range<u64>>,
        to: &mut impl Write,
    ) -> io::Result<()> {
        let mut stream = self.send(BlobRequest::Read { blob, range })?;
        let bytes = read_response(&mut stream, &|_| Ok(()))?;
        let copied = io::copy(&mut stream.take(bytes), to)?;
        (copied == bytes).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Begins the upload of a blob.
    pub fn upload(&self) -> io::Result<BlobUpload> {
        self.send(BlobRequest::Write).map(BlobUpload)
    }

    /// See [`BlobRequest::WriteFolder`]. `on_progress` gets the uploaded bytes, and ends the upload
    /// with an error.
    pub fn upload_folder(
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

/// Sends the bytes of one blob to the agent.
pub struct BlobUpload(UnixStream);

impl Write for BlobUpload {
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

impl BlobUpload {
    /// Ends the blob, and waits for the answer of the agent.
    pub fn finish(&mut self) -> io::Result<()> {
        self.0.write_all(&0_u32.to_le_bytes())?;
        read_response(&mut self.0, &|_| Ok(())).map(drop)
    }
}
