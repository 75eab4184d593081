//! What earlier imports have uploaded, also those that were interrupted.
//!
//! An import appends its files to a journal as soon as their packs are uploaded. A journal has
//! frames, each with its length and checksum: a part of an index, its details, the next part, and
//! so on.

use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use super::pack::checksum;
use super::part::{Entries, Entry, Part, flatten};
use super::{Pack, Store};
use crate::error::DataError;

pub(super) struct FrameWriter {
    file: File,
    path: PathBuf,
}

impl FrameWriter {
    pub fn create(path: &Path) -> Result<FrameWriter, DataError> {
        let file = File::create(path).map_err(|e| DataError::write(path, e))?;
        let path = path.to_owned();
        Ok(FrameWriter { file, path })
    }

    /// Appends frames with one write.
    pub fn add(&mut self, frames: &[Vec<u8>]) -> Result<(), DataError> {
        let mut bytes = Vec::new();
        for frame in frames {
            bytes.extend_from_slice(&(frame.len() as u64).to_le_bytes());
            bytes.extend_from_slice(&checksum(frame));
            bytes.extend_from_slice(frame);
        }
        let written = self.file.write_all(&bytes);
        written.map_err(|e| DataError::write(&self.path, e))
    }
}

/// The frames of a file. One that is incomplete is an error.
pub(super) fn frames(
    path: &Path,
) -> Result<impl Iterator<Item = Result<Vec<u8>, DataError>> + use<>, DataError> {
    let mut file = BufReader::new(File::open(path).map_err(|e| DataError::read(path, e))?);
    let path = path.to_owned();
    Ok(std::iter::from_fn(move || {
        let frame = read_frame(&mut file).map_err(|e| DataError::read(&path, e));
        frame.transpose()
    }))
}

fn read_frame(file: &mut BufReader<File>) -> io::Result<Option<Vec<u8>>> {
    if file.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut length = [0; 8];
    let mut expected = [0; 8];
    let mut frame = Vec::new();
    file.read_exact(&mut length)?;
    file.read_exact(&mut expected)?;
    let mut rest = file.by_ref().take(u64::from_le_bytes(length));
    rest.read_to_end(&mut frame)?;
    if checksum(&frame) == expected {
        Ok(Some(frame))
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

/// The entries of a journal.
pub(super) fn read_journal(path: &Path) -> Result<Entries<'static>, DataError> {
    let mut frames = frames(path)?;
    Ok(flatten(std::iter::from_fn(move || {
        let part = frames.next()?;
        let details = frames.next().unwrap_or(Ok(Vec::new()));
        Some(part.and_then(|part| Part::decode(&part)?.entries(&details?)))
    })))
}

/// Looks up files in earlier imports, in the order of their paths.
pub(super) struct Known<'a> {
    imports: Vec<Peekable<Box<dyn Iterator<Item = Entry> + 'a>>>,
    store: &'a dyn Store,
    is_usable: HashMap<Pack, bool>,
    /// The last pack that was found to be usable. Most files have that of the one before.
    last_usable: Option<Pack>,
}

impl<'a> Known<'a> {
    /// - `imports`: each ends at its first error, such as the place where its journal was cut off.
    ///   Its other files are read again.
    /// - `excluded`: packs that are not to be used again.
    pub fn new(
        imports: Vec<Entries<'a>>,
        excluded: &HashSet<Pack>,
        store: &'a dyn Store,
    ) -> Known<'a> {
        let readable = |entries: Entries<'a>| {
            let entries: Box<dyn Iterator<Item = Entry> + 'a> =
                Box::new(entries.map_while(Result::ok).fuse());
            entries.peekable()
        };
        Known {
            imports: imports.into_iter().map(readable).collect(),
            store,
            is_usable: excluded.iter().map(|pack| (*pack, false)).collect(),
            last_usable: None,
        }
    }

    /// The entries with this path whose packs the fleet still has.
    ///
    /// # Errors
    /// The fleet does not answer.
    pub fn take(&mut self, path: &str) -> Result<Vec<Entry>, DataError> {
        let mut found = Vec::new();
        for position in 0..self.imports.len() {
            let entries = &mut self.imports[position];
            while (entries.next_if(|entry| entry.file.path.as_str() < path)).is_some() {}
            if let Some(entry) = entries.next_if(|entry| entry.file.path == path)
                && self.are_usable(&entry.packs)?
            {
                found.push(entry);
            }
        }
        Ok(found)
    }

    fn are_usable(&mut self, packs: &[Pack]) -> Result<bool, DataError> {
        for pack in packs {
            if self.last_usable == Some(*pack) || pack.is_in_place() {
                continue;
            }
            let is_usable = match self.is_usable.get(pack) {
                Some(known) => *known,
                None => self.store.has(pack.blob)?,
            };
            self.is_usable.insert(*pack, is_usable);
            if !is_usable {
                return Ok(false);
            }
            self.last_usable = Some(*pack);
        }
        Ok(true)
    }
}
