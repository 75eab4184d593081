//! Writes blobs, which are files named by their digest: hashed while they are written under a
//! temporary name, synced, then renamed. Or passes them on without using the disk.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_spec::dataset::{BlobRef, DatasetFile};
use bonfire_spec::id::Digest;

use crate::error::DataError;

/// When a blob has this size in bytes, a new one is started.
pub(crate) const BLOB_BYTES_AIM: u64 = 64 << 20;
/// Temporary names that are tried before giving up.
const NAMES_MAX: u32 = 100_000;

/// Receives the bytes of one blob.
pub trait Sink: Write + Send {
    /// Makes all written bytes durable. Called once, when the blob is complete.
    fn sync(&mut self) -> io::Result<()>;
}

impl Sink for File {
    fn sync(&mut self) -> io::Result<()> {
        self.sync_all()
    }
}

/// Where a job writes its blobs.
#[derive(Clone)]
pub enum Output {
    /// Files appear there complete, under their digests. Those of a failed job are removed.
    Directory(PathBuf),
    /// Creates a sink for each blob, for example one that uploads it.
    Sinks(Arc<dyn Fn() -> io::Result<Box<dyn Sink>> + Send + Sync>),
}

impl<P: AsRef<Path> + ?Sized> From<&P> for Output {
    fn from(directory: &P) -> Output {
        Output::Directory(directory.as_ref().to_owned())
    }
}

/// What errors call a blob that has no file.
const UPLOAD: &str = "an upload";

type Create = Box<dyn Fn(&Path) -> io::Result<Box<dyn Sink>> + Send>;

/// The directory to which a job writes blobs. If the job fails, those that it added are removed.
pub(crate) struct OutputDir {
    /// `None` if the sinks store the blobs themselves.
    directory: Option<PathBuf>,
    create: Create,
    added: Vec<PathBuf>,
    kept: bool,
}

impl OutputDir {
    /// # Errors
    /// The directory cannot be created.
    pub fn new(directory: &Path) -> Result<OutputDir, DataError> {
        OutputDir::with(directory, Box::new(create_file))
    }

    /// # Errors
    /// The directory cannot be created.
    pub fn open(output: Output) -> Result<OutputDir, DataError> {
        match output {
            Output::Directory(directory) => OutputDir::new(&directory),
            Output::Sinks(create) => Ok(OutputDir {
                directory: None,
                create: Box::new(move |_| create()),
                added: Vec::new(),
                kept: false,
            }),
        }
    }

    pub fn with(directory: &Path, create: Create) -> Result<OutputDir, DataError> {
        fs::create_dir_all(directory).map_err(|e| DataError::write(directory, e))?;
        let directory = Some(directory.to_owned());
        Ok(OutputDir {
            directory,
            create,
            added: Vec::new(),
            kept: false,
        })
    }

    /// Starts a blob under a unique temporary name.
    pub fn begin(&self) -> Result<BlobWriter, DataError> {
        let Some(directory) = &self.directory else {
            let path = PathBuf::from(UPLOAD);
            let sink = (self.create)(&path).map_err(|e| DataError::write(&path, e))?;
            return Ok(BlobWriter::new(path, sink, false));
        };
        for n in 0..NAMES_MAX {
            let path = directory.join(format!("{}-{n}.part", std::process::id()));
            match (self.create)(&path) {
                Ok(sink) => return Ok(BlobWriter::new(path, sink, true)),
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
                Err(e) => return Err(DataError::write(&path, e)),
            }
        }
        let error = io::Error::other(format!(
            "all {NAMES_MAX} temporary names are taken by unfinished files"
        ));
        Err(DataError::write(directory, error))
    }

    /// Syncs a blob and renames it to its digest.
    pub fn finish(&mut self, mut blob: BlobWriter, rows: u64) -> Result<DatasetFile, DataError> {
        let digest = blob
            .complete()
            .map_err(|e| DataError::write(&blob.path, e))?;
        if let Some(directory) = &self.directory {
            let path = directory.join(digest.hex());
            let existed = path.exists();
            fs::rename(&blob.path, &path).map_err(|e| DataError::write(&path, e))?;
            blob.has_temporary_file = false;
            if !existed {
                self.added.push(path);
            }
        }
        Ok(DatasetFile {
            blob: BlobRef {
                digest,
                bytes: blob.bytes,
            },
            rows,
        })
    }

    /// Keeps the added blobs. Called when the job has succeeded.
    pub fn keep(mut self) -> Result<(), DataError> {
        if let Some(directory) = &self.directory {
            File::open(directory)
                .and_then(|d| d.sync_all())
                .map_err(|e| DataError::write(directory, e))?;
        }
        self.kept = true;
        Ok(())
    }
}

impl Drop for OutputDir {
    fn drop(&mut self) {
        if !self.kept {
            for path in &self.added {
                // Nothing refers to the file, so a leftover only takes space.
                let _ = fs::remove_file(path);
            }
        }
    }
}

fn create_file(path: &Path) -> io::Result<Box<dyn Sink>> {
    let file = OpenOptions::new().write(true).create_new(true).open(path)?;
    Ok(Box::new(file))
}

/// A blob that is being written. If it is dropped unfinished, its file is removed.
pub(crate) struct BlobWriter {
    pub path: PathBuf,
    sink: Option<io::BufWriter<HashedSink>>,
    pub bytes: u64,
    has_temporary_file: bool,
}

impl BlobWriter {
    fn new(path: PathBuf, sink: Box<dyn Sink>, has_temporary_file: bool) -> BlobWriter {
        BlobWriter {
            path,
            sink: Some(io::BufWriter::with_capacity(
                1 << 18,
                HashedSink(sink, blake3::Hasher::new()),
            )),
            bytes: 0,
            has_temporary_file,
        }
    }

    fn complete(&mut self) -> io::Result<Digest> {
        let buffer = self
            .sink
            .take()
            .ok_or_else(|| io::Error::other("the blob is finished"))?;
        let HashedSink(mut sink, hasher) = buffer
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        sink.sync()?;
        Ok(Digest(*hasher.finalize().as_bytes()))
    }
}

impl Write for BlobWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(sink) = &mut self.sink else {
            return Err(io::Error::other("the blob is finished"));
        };
        let written = sink.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(()) // the buffer is flushed once, at the end
    }
}

/// Stands behind the buffer, because BLAKE3 only uses vector instructions for inputs of many
/// kilobytes.
struct HashedSink(Box<dyn Sink>, blake3::Hasher);

impl Write for HashedSink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.0.write(bytes)?;
        self.1.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl Drop for BlobWriter {
    fn drop(&mut self) {
        if self.has_temporary_file {
            let _ = fs::remove_file(&self.path);
        }
    }
}
