//! Files that stay in their bucket or on their shared disk. The index has their names, sizes,
//! versions and rows.
//!
//! Each file is a pack of its own, without checksums. The digest of that pack stands for the file's
//! address, size and stamp.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bonfire_spec::dataset::{BlobRef, FileTree};
use bonfire_spec::id::Digest;

use super::part::{Entry, Stored, entries_of};
use super::rows::{is_parquet, row_groups};
use super::{Fence, Listed, Pack, Source, Store, stamps};
use crate::error::DataError;

/// Each worker keeps about 400 bytes for a file.
pub(super) const FILES_MAX: u64 = 5_000_000;
const READ_BYTES: u64 = 4 << 20;

impl Pack {
    /// `address`: that of the file, or its absolute path.
    pub fn in_place(address: &str, bytes: u64, stamp: u64) -> Pack {
        let digest = Digest::of(format!("in place {bytes} {stamp} {address}").as_bytes());
        Pack {
            blob: BlobRef { digest, bytes },
            data_bytes: bytes,
            checksums: digest,
        }
    }

    pub fn is_in_place(&self) -> bool {
        self.blob.digest == self.checksums
    }
}

pub(super) fn pack_of(source: &dyn Source, file: &Listed) -> Pack {
    Pack::in_place(
        &format!("{}/{}", source.root(), file.path),
        file.bytes,
        file.stamp,
    )
}

/// The entry of a file, and the number of bytes that were read to find its rows.
pub(super) fn describe(source: &dyn Source, file: &Listed) -> Result<(Entry, u64), DataError> {
    let read = |at, buffer: &mut [u8]| {
        if source.read(file, at, buffer)? {
            Ok(true)
        } else {
            Err(DataError::source(
                &Path::new(&source.root()).join(&file.path),
                "it has just changed: add it when it is complete",
            ))
        }
    };

    let mut stored = Stored::of(file);
    let pack = pack_of(source, file);
    if is_parquet(&file.path) {
        stored.pieces = row_groups(file.bytes, read)?;
    }

    let mut content = SourceContent {
        read,
        left: 0..file.bytes,
        error: None,
    };
    stored.find_rows(BufReader::with_capacity(
        READ_BYTES.min(file.bytes) as usize,
        &mut content,
    ));

    let entry = Entry {
        file: stored,
        packs: (file.bytes > 0).then_some(pack).into_iter().collect(),
        digest: pack.blob.digest,
        stamp: file.stamp,
    };
    content.error.map_or(Ok((entry, content.left.start)), Err)
}

/// Keeps the error of the source, which a parser would take for damage.
struct SourceContent<F> {
    read: F,
    left: Range<u64>,
    error: Option<DataError>,
}

impl<F: Fn(u64, &mut [u8]) -> Result<bool, DataError>> Read for SourceContent<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (self.left.end - self.left.start).min(buffer.len() as u64) as usize;
        if count > 0
            && let Err(error) = (self.read)(self.left.start, &mut buffer[..count])
        {
            self.error = Some(error);
            return Err(io::ErrorKind::Other.into());
        }
        self.left.start += count as u64;
        Ok(count)
    }
}

/// Reads a range of a file on this machine. `None` if the file is no longer that of the pack.
///
/// # Errors
/// The file cannot be read, or is outside the fence.
pub fn read_in_place(
    fence: &Fence,
    path: &str,
    pack: Pack,
    range: Range<u64>,
) -> io::Result<Option<Vec<u8>>> {
    // Opening a pipe would wait for ever.
    if !std::fs::metadata(path)?.is_file() {
        return Ok(None);
    }
    // The open file is checked, because a link can be replaced at any time.
    let file = File::open(path)?;
    fence.check(&std::fs::read_link(format!(
        "/proc/self/fd/{}",
        file.as_raw_fd()
    ))?)?;
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let read = file.read_exact_at(&mut bytes, range.start);
    let now = file.metadata()?;
    let is_same = Pack::in_place(path, now.len(), stamps::shared(&now)) == pack;
    is_same.then(|| read.map(|()| bytes)).transpose()
}

/// The first file of a version in place that has changed or is gone.
///
/// # Errors
/// The source or the index cannot be read.
pub fn first_changed(
    tree: &FileTree,
    source: &dyn Source,
    store: &dyn Store,
) -> Result<Option<String>, DataError> {
    let mut digests = HashMap::new();
    source.list(&mut |file| {
        digests.insert(file.path.clone(), pack_of(source, &file).blob.digest);
        Ok(())
    })?;
    let is_same = |entry: &Entry| digests.get(&entry.file.path) == Some(&entry.digest);
    let changed = entries_of(tree, store).find(|entry| !entry.as_ref().is_ok_and(is_same));
    Ok(changed.transpose()?.map(|entry| entry.file.path))
}
