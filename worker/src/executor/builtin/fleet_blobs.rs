//! Lets `bonfire-data` read and write the fleet's blobs through the agent.

use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;

use bonfire_data::{BlobReader, Output, Sink};
use bonfire_domain::dataset::BlobRef;
use bonfire_runtime::executor::blob_client::BlobUpload;
use bonfire_runtime::protocol::frames::BlobSocket;

pub(super) struct FleetBlobs(pub BlobSocket);

impl FleetBlobs {
    /// Uploads each blob of a preparation as soon as the blob is complete.
    pub(super) fn output(&self) -> Output {
        let socket = self.0.clone();
        Output::Sinks(Arc::new(move || {
            let sink: Box<dyn Sink> = Box::new(UploadSink(socket.upload()?));
            Ok(sink)
        }))
    }
}

impl BlobReader for FleetBlobs {
    fn read(&self, blob: BlobRef) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(blob.bytes as usize);
        self.0.download(blob, None, &mut bytes).map(|()| bytes)
    }

    fn read_range(&self, blob: BlobRef, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        self.0
            .download(blob, Some(range), &mut bytes)
            .map(|()| bytes)
    }
}

struct UploadSink(BlobUpload);

impl Write for UploadSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Sink for UploadSink {
    fn sync(&mut self) -> io::Result<()> {
        self.0.finish()
    }
}
