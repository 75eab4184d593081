//! Stores blobs as files in a directory, named by their digest.
//!
//! A blob is first written to `DIGEST.part`, checked, synced and renamed. So a file with the final
//! name is always complete. Partial files are kept, so that uploads can continue. Later damage is
//! found when a blob is read, or when it is reused instead of uploaded again.

mod hold;
mod writer;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;
use parking_lot::Mutex;

use crate::Lock;
use crate::StoreError;
pub use writer::BlobWriter;
use writer::lock;

/// The blobs in a directory. Several threads may use it, but only one may write a digest at a time.
#[derive(Clone, Debug)]
pub struct LocalBlobs {
    dir: PathBuf,
    /// Blobs whose content this process has compared with the digest.
    verified: Arc<Mutex<BTreeSet<Digest>>>,
}

/// A file in the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedBlob {
    pub digest: Digest,
    pub bytes: u64,
    /// Time of the last write.
    pub modified: SystemTime,
    /// Whether the file is an incomplete upload.
    pub part: bool,
}

impl LocalBlobs {
    /// Opens or creates the directory.
    ///
    /// # Errors
    /// [`StoreError::Io`] if it cannot be created.
    pub fn open(dir: &Path) -> Result<LocalBlobs, StoreError> {
        fs::create_dir_all(dir).map_err(|e| StoreError::io("create", dir, e))?;
        Ok(LocalBlobs {
            dir: dir.to_path_buf(),
            verified: Arc::default(),
        })
    }

    /// The path of a blob. The file only exists if the blob is complete.
    pub fn path(&self, digest: Digest) -> PathBuf {
        self.dir.join(digest.hex())
    }

    fn part(&self, digest: Digest) -> PathBuf {
        self.dir.join(format!("{}.part", digest.hex()))
    }

    /// Size of a blob in bytes, if it is stored here. Its content is not checked.
    pub fn size(&self, digest: Digest) -> Option<u64> {
        fs::metadata(self.path(digest)).ok().map(|m| m.len())
    }

    /// Size of a blob in bytes, if it is stored here and its content matches the digest. Must be
    /// called before a stored blob is reused instead of being uploaded again. Reads the blob the
    /// first time in a process. A damaged one is renamed as in [`Check::finish`].
    ///
    /// # Errors
    /// [`StoreError::Io`] if the blob cannot be read. [`StoreError::Damaged`] when damage is found;
    /// after that, the blob counts as missing.
    pub fn verify(&self, digest: Digest) -> Result<Option<u64>, StoreError> {
        let Some(bytes) = self.size(digest) else {
            return Ok(None);
        };
        if self.verified.lock().contains(&digest) {
            return Ok(Some(bytes));
        }
        let path = self.path(digest);
        let mut check = self.check(digest);
        let read = check.hash.update_reader(self.file(digest)?);
        read.map_err(|e| StoreError::io("read", &path, e))?;
        check.finish().map(|()| Some(bytes))
    }

    /// Size of an incomplete upload in bytes; 0 if there is none.
    pub fn partial_size(&self, digest: Digest) -> u64 {
        fs::metadata(self.part(digest)).map_or(0, |m| m.len())
    }

    /// The blobs that are missing here, are damaged, or have another size.
    pub fn missing<'a>(&self, blobs: impl IntoIterator<Item = &'a BlobRef>) -> Vec<Digest> {
        let is_missing = |b: &&BlobRef| self.verify(b.digest).ok().flatten() != Some(b.bytes);
        blobs
            .into_iter()
            .filter(is_missing)
            .map(|b| b.digest)
            .collect()
    }

    /// Starts or continues writing a blob at byte `offset`.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if another thread is writing it; [`StoreError::Offset`] if fewer than
    /// `offset` bytes are stored.
    pub fn begin(&self, digest: Digest, offset: u64) -> Result<BlobWriter, StoreError> {
        let part = self.part(digest);
        let open = |e| StoreError::io("open", &part, e);
        let Some(mut file) = lock(Lock::EXCLUSIVE.creating(), &part).map_err(open)? else {
            return Err(StoreError::Busy { digest });
        };
        let have = file.metadata().map_err(open)?.len();
        if offset > have {
            return Err(StoreError::Offset {
                digest,
                requested: offset,
                have,
            });
        }
        let mut hash = blake3::Hasher::new();
        let read = |e| StoreError::io("read", &part, e);
        hash.update_reader((&file).take(offset)).map_err(read)?;
        file.set_len(offset).map_err(open)?;
        file.seek(SeekFrom::Start(offset)).map_err(open)?;
        Ok(BlobWriter {
            blobs: self.clone(),
            part,
            digest,
            file,
            hash,
            bytes: offset,
        })
    }

    /// Stores bytes as a blob.
    ///
    /// # Errors
    /// [`StoreError::Busy`] if the blob is being uploaded; [`StoreError::Full`] or
    /// [`StoreError::Io`] if it cannot be written.
    pub fn put(&self, bytes: &[u8]) -> Result<BlobRef, StoreError> {
        let blob = BlobRef::of(bytes);
        if !matches!(self.verify(blob.digest), Ok(Some(_))) {
            let mut writer = self.begin(blob.digest, 0)?;
            writer.write(bytes)?;
            writer.finish()?;
        }
        Ok(blob)
    }

    /// Opens a blob for reading. Its content is not checked; [`LocalBlobs::check`] does that.
    ///
    /// # Errors
    /// [`StoreError::Missing`].
    pub fn file(&self, digest: Digest) -> Result<File, StoreError> {
        let path = self.path(digest);
        File::open(&path).map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => StoreError::Missing { digest },
            _ => StoreError::io("open", &path, e),
        })
    }

    /// Reads a blob and checks its digest.
    ///
    /// # Errors
    /// [`StoreError::Missing`]; [`StoreError::Damaged`] with the file name.
    pub fn read(&self, digest: Digest) -> Result<Vec<u8>, StoreError> {
        let mut bytes = Vec::new();
        let path = self.path(digest);
        self.file(digest)?
            .read_to_end(&mut bytes)
            .map_err(|e| StoreError::io("read", &path, e))?;
        let found = Digest::of(&bytes);
        if found != digest {
            let what = format!("its content has the digest {}", found.short());
            return Err(StoreError::damaged(&path, what));
        }
        Ok(bytes)
    }

    /// Starts to check a blob whose bytes the caller reads.
    pub fn check(&self, digest: Digest) -> Check {
        Check {
            blobs: self.clone(),
            digest,
            hash: blake3::Hasher::new(),
        }
    }

    /// The path to which a damaged blob is renamed.
    fn damaged(&self, digest: Digest) -> PathBuf {
        self.dir.join(format!("{}.damaged", digest.hex()))
    }

    /// Deletes a blob and incomplete uploads of it, if there are any. An active upload continues.
    ///
    /// # Errors
    /// [`StoreError::Io`] if a file cannot be deleted.
    pub fn delete(&self, digest: Digest) -> Result<(), StoreError> {
        self.delete_if(digest, |_| true)
    }

    /// Like [`LocalBlobs::delete`], unless the blob was written within the last `age`. It may have
    /// been uploaded again since it was listed.
    ///
    /// # Errors
    /// As there.
    pub fn delete_older(&self, digest: Digest, age: Duration) -> Result<(), StoreError> {
        self.delete_if(digest, |path| {
            let modified = fs::metadata(path).and_then(|found| found.modified());
            modified.is_ok_and(|time| time.elapsed().is_ok_and(|since| since >= age))
        })
    }

    fn delete_if(
        &self,
        digest: Digest,
        is_due: impl FnOnce(&Path) -> bool,
    ) -> Result<(), StoreError> {
        // Waits for `hold_deletions`. Not all file systems can lock a directory.
        let _shared = Lock::SHARED.waiting().take(&self.dir);
        // An upload takes this lock to rename its file.
        let path = self.path(digest);
        let mut verified = self.verified.lock();
        if !is_due(&path) {
            return Ok(());
        }
        verified.remove(&digest);
        self.delete_part(digest);
        remove(&path)?;
        remove(&self.damaged(digest))
    }

    /// Deletes an incomplete upload, unless it is active.
    pub fn delete_part(&self, digest: Digest) {
        let part = self.part(digest);
        if let Ok(Some(_lock)) = lock(Lock::EXCLUSIVE, &part) {
            // If this fails, the next cleanup tries again.
            let _ = fs::remove_file(&part);
        }
    }

    /// All blobs and incomplete uploads, in no particular order.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the directory cannot be read.
    pub fn list(&self) -> Result<Vec<ListedBlob>, StoreError> {
        let fail = |e| StoreError::io("list", &self.dir, e);
        let mut all = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            let (hex, part) = match name.strip_suffix(".part") {
                Some(hex) => (hex, true),
                None => (name.as_ref(), false),
            };
            // The file may have been deleted in the meantime.
            if let (Some(digest), Ok(meta)) = (Digest::parse(hex), entry.metadata()) {
                let modified = meta.modified().unwrap_or(SystemTime::UNIX_EPOCH);
                all.push(ListedBlob {
                    digest,
                    bytes: meta.len(),
                    modified,
                    part,
                });
            }
        }
        Ok(all)
    }
}

/// Computes the digest of a blob while it is read, and compares it at the end.
#[derive(Debug)]
pub struct Check {
    blobs: LocalBlobs,
    digest: Digest,
    hash: blake3::Hasher,
}

impl Check {
    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
    }

    /// Compares the digests. A damaged blob is renamed to `DIGEST.damaged` and counts as missing,
    /// so that it can be uploaded again.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] with the new name; [`StoreError::Io`] if it cannot be renamed.
    pub fn finish(self) -> Result<(), StoreError> {
        let found = Digest(*self.hash.finalize().as_bytes());
        if found == self.digest {
            self.blobs.verified.lock().insert(found);
            return Ok(());
        }
        self.blobs.verified.lock().remove(&self.digest);
        let path = self.blobs.path(self.digest);
        let damaged = self.blobs.damaged(self.digest);
        fs::rename(&path, &damaged).map_err(|e| StoreError::io("rename", &path, e))?;
        let what = format!("its content has the digest {}", found.short());
        Err(StoreError::damaged(&damaged, what))
    }
}

/// Computes digest and size of a file.
///
/// # Errors
/// The file cannot be read.
pub fn blob_of(file: File) -> io::Result<BlobRef> {
    let mut hash = blake3::Hasher::new();
    hash.update_reader(file)?;
    Ok(BlobRef::hashed(&hash))
}

/// Deletes a file, if it exists.
///
/// # Errors
/// [`StoreError::Io`].
pub fn remove(path: &Path) -> Result<(), StoreError> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(StoreError::io("remove", path, e)),
        _ => Ok(()),
    }
}

/// Syncs a directory, so that new and renamed files in it survive a crash.
///
/// # Errors
/// [`StoreError::Io`].
pub fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir)
        .and_then(|d| d.sync_all())
        .map_err(|e| StoreError::io("sync", dir, e))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn store() -> (tempfile::TempDir, LocalBlobs) {
        let dir = tempfile::tempdir().unwrap();
        let blobs = LocalBlobs::open(&dir.path().join("blobs")).unwrap();
        (dir, blobs)
    }

    #[test]
    fn stored_blobs_can_be_read() {
        let (_dir, blobs) = store();
        for bytes in [&b""[..], b"hello", &[7; 300_000]] {
            let blob = blobs.put(bytes).unwrap();
            assert_eq!(blobs.size(blob.digest), Some(bytes.len() as u64));
            assert_eq!(blobs.read(blob.digest).unwrap(), bytes);
            assert_eq!(blobs.missing(&[blob]), vec![]);
        }
        assert_eq!(blobs.list().unwrap().len(), 3);
    }

    #[test]
    fn upload_with_a_wrong_digest_is_deleted() {
        let (_dir, blobs) = store();
        let mut writer = blobs.begin(Digest::of(b"right"), 0).unwrap();
        writer.write(b"wrong").unwrap();
        assert!(matches!(
            writer.finish(),
            Err(StoreError::DigestMismatch { .. })
        ));
        assert_eq!(blobs.list().unwrap(), vec![]);
    }

    #[test]
    fn interrupted_upload_can_be_continued() {
        let (_dir, blobs) = store();
        let digest = Digest::of(b"hello world");
        let mut writer = blobs.begin(digest, 0).unwrap();
        writer.write(b"hello ").unwrap();
        assert!(matches!(
            blobs.begin(digest, 0),
            Err(StoreError::Busy { .. })
        ));
        drop(writer);
        assert_eq!((blobs.size(digest), blobs.partial_size(digest)), (None, 6));
        let too_far = blobs.begin(digest, 7);
        assert!(matches!(too_far, Err(StoreError::Offset { have: 6, .. })));
        drop(too_far);
        let mut writer = blobs.begin(digest, 6).unwrap();
        writer.write(b"world").unwrap();
        assert_eq!(writer.finish().unwrap(), 11);
        assert_eq!(blobs.read(digest).unwrap(), b"hello world");
    }

    #[test]
    fn concurrent_uploads_of_a_blob_do_not_damage_it() {
        let (_dir, blobs) = store();
        let bytes = vec![7; 5_000];
        let digest = Digest::of(&bytes);
        let upload = || match blobs.begin(digest, 0) {
            Ok(mut writer) => {
                writer.write(&bytes).unwrap();
                writer.finish().unwrap();
                assert_eq!(blobs.size(digest), Some(5_000));
            }
            Err(StoreError::Busy { .. }) => {}
            Err(error) => panic!("{error}"),
        };
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..200).for_each(|_| upload()));
            }
            scope.spawn(|| (0..2_000).for_each(|_| blobs.delete_part(digest)));
        });
        assert_eq!(blobs.read(digest).unwrap(), bytes);
    }

    #[test]
    fn deleting_a_blob_does_not_stop_an_active_upload() {
        let (_dir, blobs) = store();
        let blob = blobs.put(b"hello").unwrap();
        let mut writer = blobs.begin(blob.digest, 0).unwrap();
        writer.write(b"hel").unwrap();
        blobs.delete(blob.digest).unwrap();
        assert_eq!(
            (blobs.size(blob.digest), blobs.partial_size(blob.digest)),
            (None, 3)
        );
        writer.write(b"lo").unwrap();
        writer.finish().unwrap();
        assert_eq!(blobs.read(blob.digest).unwrap(), b"hello");
    }

    #[test]
    fn error_for_a_damaged_blob_names_its_file() {
        let (_dir, blobs) = store();
        let blob = blobs.put(b"hello").unwrap();
        fs::write(blobs.path(blob.digest), b"hellO").unwrap();
        let error = blobs.read(blob.digest).unwrap_err();
        assert!(error.to_string().contains(&blob.digest.hex()), "{error}");
        let short = BlobRef { bytes: 4, ..blob };
        assert_eq!(blobs.missing(&[short]), vec![blob.digest]);
        blobs.delete(blob.digest).unwrap();
        blobs.delete(blob.digest).unwrap();
        assert!(matches!(
            blobs.read(blob.digest),
            Err(StoreError::Missing { .. })
        ));
    }

    #[test]
    fn damaged_blob_is_renamed_and_can_be_stored_again() {
        let (_dir, blobs) = store();
        let blob = blobs.put(b"hello").unwrap();
        let check = |bytes: &[u8]| {
            let mut check = blobs.check(blob.digest);
            bytes.chunks(2).for_each(|piece| check.update(piece));
            check.finish()
        };
        check(b"hello").unwrap();
        assert_eq!(blobs.size(blob.digest), Some(5));
        let error = check(b"hellO").unwrap_err().to_string();
        assert!(
            error.contains(&format!("{}.damaged", blob.digest.hex())),
            "{error}"
        );

        assert_eq!(
            (blobs.size(blob.digest), blobs.list().unwrap()),
            (None, vec![])
        );
        blobs.put(b"hello").unwrap();
        assert_eq!(blobs.read(blob.digest).unwrap(), b"hello");

        // Another process finds a flipped bit, and then a truncated file, before it reuses the
        // blob.
        for damage in [&b"hellO"[..], b"hell"] {
            fs::write(blobs.path(blob.digest), damage).unwrap();
            let other_process = LocalBlobs::open(&blobs.dir).unwrap();
            assert_eq!(other_process.missing(&[blob]), [blob.digest]);
            other_process.put(b"hello").unwrap();
            assert_eq!(other_process.missing(&[blob]), []);
        }

        blobs.delete(blob.digest).unwrap();
        assert_eq!(fs::read_dir(&blobs.dir).unwrap().count(), 0);
    }
}
