//! Writes the files of a version to a folder, pack by pack.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use super::Index;
use crate::error::DataError;

pub struct Unpacker<'a> {
    index: &'a Index,
    folder: PathBuf,
    /// For each pack: the files that have bytes in it, and which of their packs it is.
    contents: Vec<Vec<(u32, u32)>>,
}

impl<'a> Unpacker<'a> {
    /// Creates all folders, and the empty files.
    ///
    /// # Errors
    /// They cannot be created.
    pub fn new(index: &'a Index, folder: &Path) -> Result<Unpacker<'a>, DataError> {
        let mut contents = vec![Vec::new(); index.packs().len()];
        let mut created = None;
        for (number, file) in (0..).zip(index.files()) {
            let parent = file.path.rsplit_once('/').map_or("", |(parent, _)| parent);
            if created.replace(parent) != Some(parent) {
                let parent = folder.join(parent);
                fs::create_dir_all(&parent).map_err(|e| DataError::write(&parent, e))?;
            }
            if file.bytes == 0 {
                let path = folder.join(file.path);
                fs::write(&path, b"").map_err(|e| DataError::write(&path, e))?;
            }
            for (nth, pack) in (0..).zip(file.packs) {
                contents[*pack as usize].push((number, nth));
            }
        }
        Ok(Unpacker {
            index,
            folder: folder.to_owned(),
            contents,
        })
    }

    /// Writes what one of [`Index::packs`] contains. Packs may come in any order, and from several
    /// threads.
    ///
    /// - `blob`: the whole pack, whose digest has been checked.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn unpack(&self, pack: usize, blob: &mut (impl Read + Seek)) -> Result<(), DataError> {
        for (number, nth) in &self.contents[pack] {
            let file = self.index.file(*number as usize);
            let size = self.index.packs()[file.packs[0] as usize].data_bytes;
            let start = u64::from(*nth) * size;
            let bytes = size.min(file.bytes - start);
            let path = self.folder.join(file.path);
            let mut copy = || -> io::Result<()> {
                let mut options = OpenOptions::new();
                let mut to = options
                    .write(true)
                    .create(true)
                    .truncate(false)
                    .open(&path)?;
                to.seek(SeekFrom::Start(start))?;
                blob.seek(SeekFrom::Start(file.offset))?;
                if io::copy(&mut blob.by_ref().take(bytes), &mut to)? == bytes {
                    Ok(())
                } else {
                    Err(io::ErrorKind::UnexpectedEof.into())
                }
            };
            copy().map_err(|e| DataError::write(&path, e))?;
        }
        Ok(())
    }
}
