//! The files of a dataset, in a folder or behind the worker. Both give the same rows in the same
//! order.

mod stream;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs};

use walkdir::WalkDir;

use self::stream::{FileRequest, FileStreamClient};
use crate::order::DownloadPieces;
use crate::trial::path_from_env;
use crate::{Error, Order, Result};

/// Larger pieces need fewer downloads.
const PIECE_BYTES_MAX: u64 = 256 << 10;
/// A small dataset gets smaller pieces, so that each virtual shard sees all classes also if the
/// files are sorted by class.
const PIECES_MIN: u64 = 1_024;

/// The files of `data.files`, with or without `data.stream`. Each file is a row, and the rows are
/// sorted by their paths.
///
/// ```no_run
/// # let trial = bonfire_trial::Trial::current()?;
/// let files = bonfire_trial::Files::open("photos", "train")?;
/// for batch in files.order(64).shuffle(1).batches(trial, 1, 0)? {
///     for shard in &batch.shards {
///         let contents = files.read(&shard.rows)?;
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Files {
    source: FileSource,
    entries: Vec<FileEntry>,
    pieces: Arc<DownloadPieces>,
}

/// Where the files of a dataset are read from.
enum FileSource {
    Folder(PathBuf),
    Stream(FileStreamClient),
}

/// One file of a dataset.
struct FileEntry {
    path: String,
    /// In a stream, the file's position among the bytes of all files. In a folder, only the length
    /// counts.
    bytes: Range<u64>,
}

impl Files {
    /// Lists all files below `subfolder`, which may be `""`. Without `data.files`, as by hand, the
    /// folder `local` is used instead. Fails if there are no files.
    ///
    /// ```no_run
    /// let valid = bonfire_trial::Files::open("photos", "valid")?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn open(local: impl AsRef<Path>, subfolder: &str) -> Result<Files> {
        let parts = subfolder
            .split('/')
            .filter(|part| !["", "."].contains(part));
        let prefix: String = parts.flat_map(|part| [part, "/"]).collect();
        let source = match env::var("BONFIRE_FILES") {
            Ok(address) => FileSource::Stream(FileStreamClient::new(address)),
            Err(_) => FileSource::Folder(
                path_from_env("BONFIRE_DATA").unwrap_or_else(|| local.as_ref().to_owned()),
            ),
        };
        let (entries, location) = match &source {
            FileSource::Stream(stream) => (stream.list(&prefix)?, "data.files".to_owned()),
            FileSource::Folder(folder) => (list(folder, &prefix)?, folder.display().to_string()),
        };
        if entries.is_empty() {
            return Err(Error::new(format!(
                "{location} has no files below {prefix:?}"
            )));
        }
        let pieces = Arc::new(cut_pieces(&entries));
        Ok(Files {
            source,
            entries,
            pieces,
        })
    }

    /// The number of files.
    ///
    /// ```no_run
    /// let rows = bonfire_trial::Files::open("photos", "train")?.count();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// The path of a row in the dataset, such as `train/cat/1.jpg`. Panics if there is no such row.
    ///
    /// ```no_run
    /// let files = bonfire_trial::Files::open("photos", "train")?;
    /// let class = files.path(0).split('/').nth(1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn path(&self, row: usize) -> &str {
        &self.entries[row].path
    }

    /// Like [`Order::new`]. After [`Order::shuffle`], each worker downloads only about its share of
    /// the files in an epoch.
    ///
    /// ```no_run
    /// let order = bonfire_trial::Files::open("photos", "train")?.order(64).shuffle(1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn order(&self, batch_size: usize) -> Order {
        let mut order = Order::new(self.count(), batch_size);
        order.pieces = Some(Arc::clone(&self.pieces));
        order
    }

    /// The contents of these rows. Waits while the fleet's storage is away. Panics if there is no
    /// such row.
    ///
    /// ```no_run
    /// let contents: Vec<Vec<u8>> = bonfire_trial::Files::open("photos", "train")?.read(&[0, 7])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read(&self, rows: &[usize]) -> Result<Vec<Vec<u8>>> {
        match &self.source {
            FileSource::Stream(stream) => {
                let requests = rows.iter().map(|row| FileRequest {
                    bytes: self.entries[*row].bytes.clone(),
                    piece: self.piece_around(*row),
                });
                stream.read(&requests.into_iter().collect::<Vec<_>>())
            }
            FileSource::Folder(folder) => {
                let paths = rows.iter().map(|row| folder.join(self.path(*row)));
                paths
                    .map(|path| {
                        fs::read(&path).map_err(|e| Error::cannot("read", path.display(), e))
                    })
                    .collect()
            }
        }
    }

    fn piece_around(&self, row: usize) -> Range<u64> {
        let pieces = &self.pieces.rows;
        let rows = &pieces[pieces.partition_point(|piece| piece.end <= row)];
        self.entries[rows.start].bytes.start..self.entries[rows.end - 1].bytes.end
    }
}

/// The files that bonfire would import from a folder.
fn list(folder: &Path, prefix: &str) -> Result<Vec<FileEntry>> {
    let failed = |e| Error::cannot("list", folder.display(), e);
    let walk = WalkDir::new(folder.join(prefix))
        .follow_links(true)
        .into_iter();
    let mut entries = Vec::new();
    for found in walk
        .filter_entry(|found| !(found.file_type().is_dir() && found.file_name() == "bonfire-data"))
    {
        let found = found.map_err(failed)?;
        if found.file_type().is_file() {
            let path = found
                .path()
                .strip_prefix(folder)
                .ok()
                .and_then(Path::to_str);
            let path = path.ok_or_else(|| {
                Error::cannot("list", found.path().display(), "its name is not UTF-8")
            })?;
            let bytes = 0..found.metadata().map_err(failed)?.len();
            entries.push(FileEntry {
                path: path.to_owned(),
                bytes,
            });
        }
    }
    entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    Ok(entries)
}

fn cut_pieces(entries: &[FileEntry]) -> DownloadPieces {
    let sizes = entries
        .iter()
        .map(|entry| entry.bytes.end - entry.bytes.start);
    let total: u64 = sizes.clone().sum();
    let piece_bytes = (total / PIECES_MIN).min(PIECE_BYTES_MAX);
    let mut rows = Vec::new();
    let mut start = 0;
    let mut bytes = 0;
    for (end, size) in (1..).zip(sizes) {
        bytes += size;
        if bytes >= piece_bytes || end == entries.len() {
            rows.push(start..end);
            start = end;
            bytes = 0;
        }
    }
    DownloadPieces {
        rows,
        row_bytes: total / entries.len() as u64,
    }
}
