//! Reads the files that are new or have changed, and puts their bytes into packs.

use std::collections::HashMap;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::mpsc::SyncSender;

use bonfire_spec::id::Digest;
use rayon::ThreadPool;
use rayon::prelude::*;

use super::import::Limits;
use super::part::{Entry, Stored};
use super::rows::{is_parquet, row_groups};
use super::{Listed, Pack, Source, in_place};
use crate::error::DataError;

/// How often a file is read before the import gives up, if it changes each time.
const READS_MAX: usize = 4;
/// A pack of a large file is read in this many ranges at once.
const RANGES: u64 = 8;

/// What the thread that uploads has to do, in this order.
pub(super) enum UploadRequest {
    Upload(Vec<u8>),
    /// Appends files to the journal. Their packs came before.
    Record(Vec<Entry>),
}

/// What has to be done for a file.
pub(super) enum FileAction {
    Keep(Entry),
    /// With the entries that earlier imports have for its path.
    Read(Listed, Vec<Entry>),
}

/// What has been done so far.
#[derive(Default)]
pub(super) struct Tally {
    /// Bytes of all files, whether they were read or not.
    pub done_bytes: u64,
    pub read_files: u64,
    pub read_bytes: u64,
    /// The number of files that were deleted before they could be read, and the first one.
    pub gone: (usize, String),
    /// How many bytes of each pack are used.
    pub used: HashMap<Pack, u64>,
}

pub(super) struct Packer<'a> {
    pub source: &'a dyn Source,
    pub pool: &'a ThreadPool,
    pub limits: Limits,
    pub is_in_place: bool,
    pub jobs: SyncSender<UploadRequest>,
    /// Gets [`Tally::done_bytes`].
    pub progress: &'a mut dyn FnMut(u64) -> Result<(), DataError>,
    pub tally: Tally,
    pub unsaved: Unsaved,
}

/// What an interruption would lose.
#[derive(Default)]
pub(super) struct Unsaved {
    /// Those with bytes and without a pack are in `pack`.
    entries: Vec<Entry>,
    pack: Vec<u8>,
    read_bytes: u64,
}

impl Packer<'_> {
    /// Adds the next files. The small ones are read at the same time.
    pub fn add(&mut self, steps: Vec<FileAction>) -> Result<(), DataError> {
        if self.is_in_place {
            return self.add_in_place(steps);
        }
        let source = self.source;
        let limits = self.limits;
        let read = |step: &FileAction| match step {
            FileAction::Read(file, _) if file.bytes <= limits.small_bytes => {
                read_small(source, file)
            }
            _ => Ok(None),
        };
        let contents: Result<Vec<_>, DataError> =
            self.pool.install(|| steps.par_iter().map(read).collect());
        for (step, content) in steps.into_iter().zip(contents?) {
            match (step, content) {
                (FileAction::Keep(entry), _) => self.push(entry)?,
                (FileAction::Read(_, earlier), Some((entry, bytes))) => {
                    self.add_small(entry, bytes, earlier)?
                }
                (FileAction::Read(file, earlier), None) => self.add_alone(file, earlier)?,
            }
        }
        (self.progress)(self.tally.done_bytes)
    }

    fn add_in_place(&mut self, steps: Vec<FileAction>) -> Result<(), DataError> {
        let source = self.source;
        let describe = |step| match step {
            FileAction::Keep(entry) => Ok(Some((entry, 0))),
            // In a bucket, an empty object that cannot be found is the mark of a folder.
            FileAction::Read(file, _) if file.bytes == 0 && source.find(&file.path)?.is_none() => {
                Ok(None)
            }
            FileAction::Read(file, _) => in_place::describe(source, &file).map(Some),
        };
        let described: Result<Vec<_>, DataError> = self
            .pool
            .install(|| steps.into_par_iter().map(describe).collect());
        for (entry, read_bytes) in described?.into_iter().flatten() {
            if read_bytes > 0 {
                self.count_read(read_bytes);
            }
            self.push(entry)?;
        }
        (self.progress)(self.tally.done_bytes)
    }

    /// Adds a file that is large, or has changed since it was listed. All its bytes are from one
    /// state of it.
    fn add_alone(&mut self, mut file: Listed, earlier: Vec<Entry>) -> Result<(), DataError> {
        for _ in 0..READS_MAX {
            if file.bytes <= self.limits.small_bytes {
                if let Some((entry, bytes)) = read_small(self.source, &file)? {
                    return self.add_small(entry, bytes, earlier);
                }
            } else if let Some(entry) = self.read_large(&file)? {
                self.count_read(file.bytes);
                return self.push(entry);
            }
            let Some(now) = self.source.find(&file.path)? else {
                // In a bucket, an empty object that cannot be found is the mark of a folder.
                if file.bytes > 0 {
                    self.tally.gone.0 += 1;
                    if self.tally.gone.0 == 1 {
                        self.tally.gone.1 = file.path;
                    }
                }
                return Ok(());
            };
            file = now;
        }
        Err(DataError::source(
            &Path::new(&self.source.name()).join(&file.path),
            "it keeps changing while it is read: import again when it is complete",
        ))
    }

    fn add_small(
        &mut self,
        mut entry: Entry,
        bytes: Vec<u8>,
        earlier: Vec<Entry>,
    ) -> Result<(), DataError> {
        if let Some(same) = earlier.into_iter().find(|old| old.digest == entry.digest) {
            // Only its stamp is new, as after a copy.
            entry.packs = same.packs;
            entry.file.offset = same.file.offset;
        } else if !bytes.is_empty() {
            // A pack begins with nothing unsaved, so where it ends does not depend on the files
            // before it. A lost pack is then usually made again as it was.
            let filled = self.unsaved.pack.len();
            if filled == 0 || (filled + bytes.len()) as u64 > self.limits.pack_bytes {
                self.save()?;
            }
            entry.file.offset = self.unsaved.pack.len() as u64;
            self.unsaved.pack.extend_from_slice(&bytes);
        }
        self.count_read(entry.file.bytes);
        self.push(entry)
    }

    /// Uploads the packs of a large file. `None` if it changes meanwhile.
    fn read_large(&mut self, file: &Listed) -> Result<Option<Entry>, DataError> {
        let source = self.source;
        let mut stored = Stored::of(file);
        if is_parquet(&file.path) {
            // If the file changes, reading its packs will show that.
            stored.pieces = row_groups(file.bytes, |at, buffer| source.read(file, at, buffer))?;
        }
        let mut large = LargeFile {
            packer: self,
            file,
            offset: 0,
            unparsed: Cursor::default(),
            hasher: blake3::Hasher::new(),
            packs: Vec::new(),
            is_unchanged: Ok(true),
        };
        stored.find_rows(&mut large);
        while large.advance(false) {}
        let entry = Entry {
            file: stored,
            packs: large.packs,
            digest: Digest(*large.hasher.finalize().as_bytes()),
            stamp: file.stamp,
        };
        Ok(large.is_unchanged?.then_some(entry))
    }

    fn count_read(&mut self, bytes: u64) {
        self.tally.read_files += 1;
        self.tally.read_bytes += bytes;
        self.unsaved.read_bytes += bytes;
    }

    fn push(&mut self, entry: Entry) -> Result<(), DataError> {
        self.tally.done_bytes += entry.file.bytes;
        self.unsaved.entries.push(entry);
        let is_much = self.unsaved.entries.len() >= self.limits.unsaved_files
            || self.unsaved.read_bytes >= 4 * self.limits.pack_bytes;
        if is_much { self.save() } else { Ok(()) }
    }

    /// Ends the current pack, and has all files so far recorded.
    pub fn save(&mut self) -> Result<(), DataError> {
        let Unsaved {
            mut entries,
            mut pack,
            ..
        } = std::mem::take(&mut self.unsaved);
        if !pack.is_empty() {
            let sealed = Pack::seal(&mut pack);
            self.send(UploadRequest::Upload(pack))?;
            let is_in_it = |entry: &&mut Entry| entry.file.bytes > 0 && entry.packs.is_empty();
            for entry in entries.iter_mut().filter(is_in_it) {
                entry.packs = vec![sealed];
            }
        }
        for run in entries.chunk_by(|a, b| a.packs == b.packs) {
            if let [pack] = run[0].packs[..]
                && !self.is_in_place
            {
                let bytes: u64 = run.iter().map(|entry| entry.file.bytes).sum();
                *self.tally.used.entry(pack).or_default() += bytes;
            }
        }
        if entries.is_empty() {
            Ok(())
        } else {
            self.send(UploadRequest::Record(entries))
        }
    }

    /// If the thread that uploads has ended, it has the reason.
    fn send(&self, job: UploadRequest) -> Result<(), DataError> {
        self.jobs.send(job).map_err(|_| DataError::Cancelled)
    }
}

impl Stored {
    pub fn of(file: &Listed) -> Stored {
        Stored {
            path: file.path.clone(),
            bytes: file.bytes,
            ..Stored::default()
        }
    }
}

/// A file without its place, and its bytes. `None` if it has changed.
fn read_small(source: &dyn Source, file: &Listed) -> Result<Option<(Entry, Vec<u8>)>, DataError> {
    let mut bytes = vec![0; file.bytes as usize];
    if !source.read(file, 0, &mut bytes)? {
        return Ok(None);
    }
    let mut stored = Stored::of(file);
    stored.find_rows(&bytes[..]);
    if is_parquet(&file.path) {
        stored.pieces = row_groups(file.bytes, |at, buffer| {
            buffer.copy_from_slice(&bytes[at as usize..][..buffer.len()]);
            Ok(true)
        })?;
    }
    let entry = Entry {
        file: stored,
        packs: Vec::new(),
        digest: Digest::of(&bytes),
        stamp: file.stamp,
    };
    Ok(Some((entry, bytes)))
}

/// Uploads a large file pack by pack. It can be parsed at the same time, so that it is read only
/// once.
struct LargeFile<'a, 'b> {
    packer: &'a mut Packer<'b>,
    file: &'a Listed,
    offset: u64,
    unparsed: Cursor<Vec<u8>>,
    hasher: blake3::Hasher,
    packs: Vec<Pack>,
    is_unchanged: Result<bool, DataError>,
}

impl LargeFile<'_, '_> {
    /// Reads the next pack. Returns false at the end, after an error, or if the file has changed.
    fn advance(&mut self, is_parsed: bool) -> bool {
        if self.offset == self.file.bytes || !matches!(self.is_unchanged, Ok(true)) {
            return false;
        }
        self.is_unchanged = self.read_pack(is_parsed);
        matches!(self.is_unchanged, Ok(true))
    }

    fn read_pack(&mut self, is_parsed: bool) -> Result<bool, DataError> {
        let source = self.packer.source;
        let file = self.file;
        let offset = self.offset;
        let pack_bytes = self.packer.limits.pack_bytes;
        let range_bytes = pack_bytes.div_ceil(RANGES);
        self.unparsed = Cursor::default();
        let mut data = vec![0; pack_bytes.min(file.bytes - offset) as usize];
        let results: Result<Vec<bool>, DataError> = self.packer.pool.install(|| {
            let ranges = data.par_chunks_mut(range_bytes as usize).enumerate();
            let read = ranges
                .map(|(nth, range)| source.read(file, offset + nth as u64 * range_bytes, range));
            read.collect()
        });
        if results?.contains(&false) {
            return Ok(false);
        }
        self.hasher.update(&data);
        self.offset += data.len() as u64;
        if is_parsed {
            self.unparsed = Cursor::new(data.clone());
        }
        self.packs.push(Pack::seal(&mut data));
        self.packer.send(UploadRequest::Upload(data))?;
        (self.packer.progress)(self.packer.tally.done_bytes + self.offset)?;
        Ok(true)
    }
}

impl Read for LargeFile<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.unparsed.read(buffer)?;
            if count > 0 || buffer.is_empty() || !self.advance(true) {
                return Ok(count);
            }
        }
    }
}
