//! Uploads the files of an import while it runs, if they may not fit on this machine's disk.

use std::io::{self, Write};
use std::sync::Arc;

use bonfire_data::{Output, Sink};
use bonfire_domain::Digest;
use bonfire_proto::blobs::HttpClient;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// The uploads of an import. Cheap to clone.
#[derive(Clone)]
pub struct Uploads {
    pub blobs: HttpClient,
    runtime: Handle,
    done: Arc<Mutex<Vec<Digest>>>,
    /// Ends the current upload, and with it the import.
    pub stop: CancellationToken,
}

impl Uploads {
    pub fn new(blobs: HttpClient) -> Uploads {
        Uploads {
            blobs,
            runtime: Handle::current(),
            done: Arc::default(),
            stop: CancellationToken::new(),
        }
    }

    /// Keeps one file at a time in memory. Must not be used on a thread of the runtime.
    pub fn output(&self) -> Output {
        let uploads = self.clone();
        Output::Sinks(Arc::new(move || {
            let upload: Box<dyn Sink> = Box::new(Upload(uploads.clone(), Vec::new()));
            Ok(upload)
        }))
    }

    /// The files that have been uploaded so far.
    pub fn done(&self) -> Vec<Digest> {
        self.done.lock().clone()
    }
}

struct Upload(Uploads, Vec<u8>);

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Sink for Upload {
    fn sync(&mut self) -> io::Result<()> {
        let Upload(uploads, bytes) = self;
        let put = uploads.blobs.put(std::mem::take(bytes).into());
        let put = uploads
            .runtime
            .block_on(uploads.stop.run_until_cancelled(put));
        let digest = put
            .ok_or_else(|| io::Error::other("interrupted"))?
            .map_err(|e| io::Error::other(e.to_string()))?;
        uploads.done.lock().push(digest);
        Ok(())
    }
}
