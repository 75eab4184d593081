//! Imports a source as a version with unchanged files: lists it, uploads what the fleet lacks, and
//! then writes the index.

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};

use bonfire_spec::dataset::{BlobRef, DatasetFile, DatasetManifest, FileTree};
use bonfire_spec::id::Digest;

use super::journal::{FrameWriter, Known, read_journal};
use super::listing::Listing;
use super::packer::{FileAction, Packer, Tally, Unsaved, UploadRequest};
use super::part::{Entries, Entry, Stored, encode, entries_of};
use super::rows::RowProblems;
use super::{Pack, Source, Store, in_place, stamp};
use crate::Progress;
use crate::error::DataError;
use crate::source::counted;

/// The digest of a version is that of this tag and, for each file, the length of its path as a
/// little-endian `u64`, the path, and the digest of its bytes.
const TAG: &[u8] = b"bonfire files 1\n";
/// Maximum size of a version. Its manifest lists all packs, and must fit into a message.
const BYTES_MAX: u64 = 4 << 40;
/// Maximum number of small files that are read at the same time.
const BATCH_FILES_MAX: usize = 1_024;
/// Number of large files in place whose rows are found at the same time.
const PASSES_AT_ONCE: u64 = 16;
/// A part of the index ends once its files have this many rows of tar files, or pieces.
const PART_SAMPLES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Maximum size of the data in a pack.
    pub pack_bytes: u64,
    /// Larger files have packs of their own.
    pub small_bytes: u64,
    /// A pack ends after this many files, so that an interruption loses little time.
    pub unsaved_files: usize,
    /// The average number of files in a part of the index.
    pub part_files: u64,
    /// The number of paths that are sorted in memory.
    pub run_files: usize,
}

const LIMITS: Limits = Limits {
    pack_bytes: 64 << 20,
    small_bytes: 16 << 20,
    unsaved_files: 16_384,
    part_files: 16_384,
    run_files: 131_072,
};

pub struct Import<'a> {
    pub source: &'a dyn Source,
    pub store: &'a dyn Store,
    /// Only the index is uploaded.
    pub is_in_place: bool,
    /// Versions in the fleet, and journals of other imports. Files that have not changed since then
    /// are not read.
    pub versions: &'a [FileTree],
    pub journals: &'a [PathBuf],
    /// Where to write the journal of this import.
    pub journal: &'a Path,
    /// A folder for the list of the files.
    pub scratch: &'a Path,
}

#[derive(Debug)]
pub struct ImportedFiles {
    /// All its blobs are uploaded.
    pub manifest: DatasetManifest,
    /// The files that had to be read.
    pub read_files: u64,
    pub read_bytes: u64,
    pub warnings: Vec<String>,
}

impl Import<'_> {
    /// - `progress`: gets the number of listed files as rows, and then the bytes. It returns false
    ///   to cancel.
    ///
    /// # Errors
    /// Those of the source and the store; no files or too many; a file that keeps changing;
    /// [`DataError::Cancelled`].
    pub fn run(
        &self,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<ImportedFiles, DataError> {
        self.run_with(LIMITS, progress)
    }

    pub(super) fn run_with(
        &self,
        limits: Limits,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<ImportedFiles, DataError> {
        let mut report = |now: Progress| now.report(progress);
        let mut on_listed = |done| report(Progress::Rows { done, total: None });
        let listing = Listing::of(self.source, self.scratch, limits.run_files, &mut on_listed)?;
        if self.is_in_place && listing.files > in_place::FILES_MAX {
            let problem = format!(
                "more than {} files cannot stay in place: put them into tar files",
                in_place::FILES_MAX
            );
            return Err(DataError::source(Path::new(&self.source.name()), problem));
        }
        if !self.is_in_place && listing.bytes > BYTES_MAX {
            let tib = listing.bytes as f64 / (1_u64 << 40) as f64;
            let most = BYTES_MAX >> 40;
            let problem = format!(
                "{tib:.1} TiB, but a dataset can have {most}: import its folders one by one, and name them all in data.files"
            );
            return Err(DataError::source(Path::new(&self.source.name()), problem));
        }
        let total = listing.bytes;
        let mut on_read = |done: u64| {
            let total = Some(total.max(done));
            report(Progress::Bytes { done, total })
        };

        // Versions come first, because their packs stay in the fleet in any case.
        let mut earlier: Vec<Entries<'_>> = Vec::new();
        earlier.extend(self.versions.iter().map(|v| entries_of(v, self.store)));
        earlier.extend(self.journals.iter().filter_map(|j| read_journal(j).ok()));
        let known = Known::new(earlier, &HashSet::new(), self.store);
        let mut tally = self.upload(&listing, known, self.journal, limits, &mut on_read)?;

        // Workers would download the bytes of deleted files with these packs, and the fleet would
        // keep them.
        let is_wasteful = |(pack, used): &(&Pack, &u64)| {
            let unused = pack.data_bytes.saturating_sub(**used);
            unused > (**used).max(limits.pack_bytes / 64)
        };
        let wasteful: HashSet<Pack> = tally
            .used
            .iter()
            .filter(is_wasteful)
            .map(|(pack, _)| *pack)
            .collect();
        if !wasteful.is_empty() {
            let copy = self.scratch.join("journal");
            std::fs::copy(self.journal, &copy).map_err(|e| DataError::write(&copy, e))?;
            let known = Known::new(vec![read_journal(&copy)?], &wasteful, self.store);
            let again = self.upload(&listing, known, self.journal, limits, &mut on_read)?;
            tally.read_files += again.read_files;
            tally.read_bytes += again.read_bytes;
            tally.gone = again.gone;
        }

        let mut warnings = listing.notes;
        if let (count @ 1.., first) = &tally.gone {
            let files = counted(*count, "file");
            warnings.push(format!(
                "deleted during the import, and left out: {files}, such as {first:?}"
            ));
        }
        let (manifest, problems) = self.write_index(limits, &mut || on_read(total))?;
        warnings.extend(problems.warnings());
        Ok(ImportedFiles {
            manifest,
            read_files: tally.read_files,
            read_bytes: tally.read_bytes,
            warnings,
        })
    }

    /// Makes sure that the fleet has the bytes of all files, and writes their places to a journal.
    fn upload(
        &self,
        listing: &Listing,
        known: Known<'_>,
        journal: &Path,
        limits: Limits,
        progress: &mut dyn FnMut(u64) -> Result<(), DataError>,
    ) -> Result<Tally, DataError> {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(self.source.threads());
        let pool = pool
            .build()
            .map_err(|e| DataError::request(e.to_string()))?;
        let journal = FrameWriter::create(journal)?;
        let store = self.store;
        // The next pack is filled while one is uploaded. Its files wait in the queue.
        let (jobs, queue) = sync_channel(1);
        let packer = Packer {
            source: self.source,
            pool: &pool,
            limits,
            is_in_place: self.is_in_place,
            jobs,
            progress,
            tally: Tally::default(),
            unsaved: Unsaved::default(),
        };
        std::thread::scope(|scope| {
            let uploads = scope.spawn(move || do_jobs(queue, store, journal));
            let tally = pack_all(listing, known, packer);
            let uploaded = uploads.join();
            uploaded.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            tally
        })
    }

    /// Uploads the index of the files in the journal.
    fn write_index(
        &self,
        limits: Limits,
        go_on: &mut dyn FnMut() -> Result<(), DataError>,
    ) -> Result<(DatasetManifest, RowProblems), DataError> {
        let mut tree = FileTree::default();
        let mut problems = RowProblems::default();
        tree.place = self.is_in_place.then(|| self.source.root());
        let mut blobs = BTreeSet::<BlobRef>::new();
        let mut version = blake3::Hasher::new();
        version.update(TAG);
        let mut part = Vec::<Entry>::new();
        let mut samples = 0;
        let mut entries = read_journal(self.journal)?.peekable();
        while let Some(entry) = entries.next().transpose()? {
            let path = entry.file.path.as_bytes();
            version.update(&(path.len() as u64).to_le_bytes());
            version.update(path).update(&entry.digest.0);
            tree.files += 1;
            tree.bytes += entry.file.bytes;
            problems.add(&entry.file);
            if !self.is_in_place && part.last().is_none_or(|last| last.packs != entry.packs) {
                blobs.extend(entry.packs.iter().map(|pack| pack.blob));
            }
            samples += entry.file.samples.len() + entry.file.pieces.len();
            // The paths decide where parts end, so a new or deleted file changes only one part.
            let is_last = stamp(path).is_multiple_of(limits.part_files)
                || part.len() as u64 >= 4 * limits.part_files
                || samples >= PART_SAMPLES_MAX
                || entries.peek().is_none();
            part.push(entry);
            if is_last {
                let [index, details] = encode(std::mem::take(&mut part))?;
                tree.index.push(self.store.put(index)?);
                tree.details.push(self.store.put(details)?);
                samples = 0;
                go_on()?;
            }
        }

        let source = self.source.name();
        if tree.files == 0 {
            return Err(DataError::source(Path::new(&source), "there are no files"));
        }

        blobs.extend(tree.index.iter().chain(&tree.details));
        let version = Digest(*version.finalize().as_bytes());
        let files = blobs.into_iter().map(|blob| DatasetFile { blob, rows: 0 });
        let manifest = DatasetManifest {
            version,
            rows: 0,
            files: files.collect(),
            columns: Vec::new(),
            source,
            source_digest: version,
            day_first: false,
            decimal: None,
            tree: Some(tree),
        };
        Ok((manifest, problems))
    }
}

/// Drops the packer in any case, which ends [`do_jobs`].
fn pack_all(
    listing: &Listing,
    mut known: Known<'_>,
    mut packer: Packer<'_>,
) -> Result<Tally, DataError> {
    let mut files = listing.sorted()?;
    let mut steps = Vec::new();
    let mut bytes = 0;
    while let Some(file) = files.take_next()? {
        let mut earlier = known.take(&file.path)?;
        let is_same = |old: &Entry| {
            let is_of_kind = if packer.is_in_place {
                old.digest == in_place::pack_of(packer.source, &file).blob.digest
            } else {
                // An empty file has no pack that would show its kind.
                old.packs
                    .first()
                    .map_or_else(|| old.digest == Digest::of(b""), |pack| !pack.is_in_place())
            };
            old.stamp == file.stamp
                && old.file.bytes == file.bytes
                && is_of_kind
                && !old.file.lacks_lines()
        };

        steps.push(match earlier.iter().position(is_same) {
            Some(same) => FileAction::Keep(earlier.swap_remove(same)),
            None => {
                // Files in place are not held in memory. Their sizes only decide how often progress
                // is shown.
                bytes += if !packer.is_in_place {
                    file.bytes
                } else if Stored::needs_pass(&file.path) {
                    file.bytes.min(packer.limits.pack_bytes) / PASSES_AT_ONCE
                } else {
                    0
                };
                FileAction::Read(file, earlier)
            }
        });

        if steps.len() == BATCH_FILES_MAX || bytes >= packer.limits.pack_bytes {
            packer.add(std::mem::take(&mut steps))?;
            bytes = 0;
        }
    }

    packer.add(steps)?;
    packer.save()?;
    Ok(packer.tally)
}

fn do_jobs(
    queue: Receiver<UploadRequest>,
    store: &dyn Store,
    mut journal: FrameWriter,
) -> Result<(), DataError> {
    for job in queue {
        match job {
            UploadRequest::Upload(pack) => {
                store.put(pack)?;
            }
            UploadRequest::Record(entries) => journal.add(&encode(entries)?)?,
        }
    }
    Ok(())
}
