//! Finds the files that match `checkpoint.files`, and the processes that write them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_domain::glob;
use bonfire_launch::files::entries_in;
use bonfire_runtime::machine;
use bonfire_runtime::machine::written::{self, FileId};
use serde::{Deserialize, Serialize};

/// Maximum number of files that match.
const FILES_MAX: usize = 10_000;

/// The fingerprints of files, by path in the working directory.
pub(super) type FingerprintsByPath = BTreeMap<PathBuf, FileFingerprint>;

/// Metadata that changes whenever the content of a file does. Times are counted from 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileFingerprint {
    pub inode: u64,
    pub bytes: u64,
    pub modified: Duration,
    /// The last change of the inode, for example by a rename. Programs cannot set this time.
    pub changed: Duration,
    /// From the creation of the inode to that change. Zero if the file system does not know the
    /// creation time.
    pub age: Duration,
}

/// The result of one scan: the files and folders that match the patterns of `checkpoint.files`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CheckpointListing {
    /// The files and folders that match the first pattern.
    pub checkpoints: BTreeSet<PathBuf>,
    /// The files and folders that match the other patterns.
    pub others: BTreeSet<PathBuf>,
    /// All matching files, and all files in matching folders.
    pub files: FingerprintsByPath,
    /// Whether one of the other patterns matches nothing.
    #[serde(default)]
    pub lacks_further: bool,
    /// Whether a file was still being written, and so has preliminary times.
    #[serde(skip)]
    pub has_open_file: bool,
}

impl FileFingerprint {
    /// The fields that a new link or a rename does not change.
    pub fn version(&self) -> (u64, u64, Duration) {
        (self.inode, self.bytes, self.modified)
    }

    /// The fingerprint of a file on NFS that is being written.
    fn preliminary(path: &Path) -> Option<FileFingerprint> {
        let file = written::cached(path)?;
        let [modified, changed] = [file.stx_mtime, file.stx_ctime]
            .map(|time| Duration::new(time.tv_sec.max(0) as u64, time.tv_nsec));
        Some(FileFingerprint {
            inode: file.stx_ino,
            bytes: file.stx_size,
            modified,
            changed,
            age: Duration::ZERO,
        })
    }

    pub fn of(file: &Metadata) -> FileFingerprint {
        let time = |seconds: i64, nanoseconds: i64| {
            Duration::new(seconds.max(0) as u64, nanoseconds as u32)
        };
        let changed = time(file.ctime(), file.ctime_nsec());
        let created = file
            .created()
            .ok()
            .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        FileFingerprint {
            inode: file.ino(),
            bytes: file.len(),
            modified: time(file.mtime(), file.mtime_nsec()),
            changed,
            age: changed.saturating_sub(created.unwrap_or(changed)),
        }
    }
}

impl CheckpointListing {
    /// # Errors
    /// Too many files match.
    pub fn read(work: &Path, patterns: &[String]) -> io::Result<CheckpointListing> {
        CheckpointListing::read_beside(work, patterns, &BTreeSet::new())
    }

    /// Like [`CheckpointListing::read`], but does not slow down the writes of the processes in
    /// `writers`.
    pub fn read_beside(
        work: &Path,
        patterns: &[String],
        writers: &BTreeSet<u32>,
    ) -> io::Result<CheckpointListing> {
        let writers = writers
            .iter()
            .filter(|_| machine::is_on(work, &[machine::NFS]));
        let open: BTreeSet<FileId> = writers.flat_map(|pid| written::by_process(*pid)).collect();
        let mut listing = CheckpointListing::default();
        // The program may save meanwhile. With the checkpoints last, a file such as `latest` is
        // never listed without its checkpoint.
        for (i, pattern) in patterns.iter().enumerate().rev() {
            let mut found = BTreeSet::new();
            find(work, PathBuf::new(), &parts_of(pattern), &mut found);
            for path in &found {
                add_files(work, path, &open, &mut listing)?;
            }
            if i == 0 {
                listing.checkpoints = found;
            } else {
                listing.lacks_further |= found.is_empty();
                listing.others.extend(found);
            }
        }
        Ok(listing)
    }

    pub fn remove(&mut self, checkpoint: &Path) {
        self.checkpoints.remove(checkpoint);
        self.files.retain(|path, _| !path.starts_with(checkpoint));
    }

    /// The checkpoint with the latest change since `earlier`.
    pub fn newest_changed(&self, earlier: &FingerprintsByPath) -> Option<&Path> {
        let changed = self
            .files
            .iter()
            .filter(|(path, fingerprint)| earlier.get(*path) != Some(*fingerprint))
            .filter_map(|(path, fingerprint)| {
                Some((fingerprint.changed, self.checkpoint_of(path)?))
            });
        changed.max().map(|(_, checkpoint)| checkpoint)
    }

    /// Whether any file is new or was written since `earlier`.
    pub fn has_changed(&self, earlier: &FingerprintsByPath) -> bool {
        let mut files = self.files.iter();
        files.any(|(path, fingerprint)| earlier.get(path) != Some(fingerprint))
    }

    /// The checkpoints with any change since `earlier`.
    pub fn all_changed(&self, earlier: &FingerprintsByPath) -> BTreeSet<&Path> {
        let files = self.files.iter();
        let changed = files.filter(|(path, fingerprint)| earlier.get(*path) != Some(*fingerprint));
        changed
            .filter_map(|(path, _)| self.checkpoint_of(path))
            .collect()
    }

    /// The checkpoints, from the newest to the oldest.
    pub fn by_age(&self) -> Vec<&Path> {
        let mut files: Vec<_> = self
            .files
            .iter()
            .filter_map(|(path, fingerprint)| {
                Some((
                    fingerprint.modified,
                    fingerprint.changed,
                    self.checkpoint_of(path)?,
                ))
            })
            .collect();
        files.sort_unstable();
        let mut seen = BTreeSet::new();
        files
            .into_iter()
            .rev()
            .map(|(.., path)| path)
            .filter(|path| seen.insert(*path))
            .collect()
    }

    fn checkpoint_of(&self, file: &Path) -> Option<&Path> {
        file.ancestors()
            .find_map(|path| self.checkpoints.get(path))
            .map(PathBuf::as_path)
    }

    /// The processes among `processes` that have a listed file open for writing.
    pub fn writers(&self, work: &Path, processes: Vec<u32>) -> Vec<u32> {
        let files: BTreeSet<FileId> = self
            .files
            .keys()
            .filter_map(|path| written::id(&work.join(path)))
            .collect();
        let writes = |pid: &u32| !written::by_process(*pid).is_disjoint(&files);
        processes.into_iter().filter(writes).collect()
    }
}

fn parts_of(pattern: &str) -> Vec<&str> {
    pattern
        .split('/')
        .filter(|part| !["", "."].contains(part))
        .collect()
}

/// Whether a wildcard leaves out a name, because the name belongs to a temporary file.
fn is_draft(part: &str, name: &str) -> bool {
    (name.starts_with('.') && !part.starts_with('.')) || name.contains(".orbax-checkpoint-tmp")
}

/// The match of a pattern that is this path or contains it. The path need not exist.
pub fn checkpoint_above<'a>(pattern: &str, path: &'a Path) -> Option<&'a Path> {
    fn matches(parts: &[&str], names: &[&str]) -> bool {
        let fits = |part: &str, name: &str| {
            part == name || (glob::matches(part, name) && !is_draft(part, name))
        };
        match (parts, names) {
            (["**", rest @ ..], _) if matches(rest, names) => true,
            (["**", ..], [name, below @ ..]) => fits("*", name) && matches(parts, below),
            ([part, rest @ ..], [name, below @ ..]) => fits(part, name) && matches(rest, below),
            _ => parts.is_empty() && names.is_empty(),
        }
    }
    path.ancestors()
        .find(|above| matches(&parts_of(pattern), &parts_of(&above.to_string_lossy())))
}

/// Adds the paths below `path` that match the rest of a pattern.
fn find(work: &Path, path: PathBuf, parts: &[&str], found: &mut BTreeSet<PathBuf>) {
    let Some((part, rest)) = parts.split_first() else {
        if written::id(&work.join(&path)).is_some() {
            found.insert(path);
        }
        return;
    };

    if !glob::is_pattern(part) {
        return find(work, path.join(part), rest, found);
    }

    for entry in entries_in(&work.join(&path)) {
        let name = entry.file_name();
        let text = name.to_string_lossy();
        if is_draft(part, &text) {
            continue;
        }
        if *part != "**" {
            if glob::matches(part, &text) {
                find(work, path.join(&name), rest, found);
            }
        } else if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            find(work, path.join(&name), parts, found);
        }
    }

    if *part == "**" {
        find(work, path, rest, found);
    }
}

/// Adds a file, or the files in a folder. Links are followed. What is deleted meanwhile is left
/// out.
///
/// - `open`: the files that must get no plain `stat`.
fn add_files(
    root: &Path,
    path: &Path,
    open: &BTreeSet<FileId>,
    listing: &mut CheckpointListing,
) -> io::Result<()> {
    let is_open =
        |path: &Path| !open.is_empty() && written::id(path).is_some_and(|id| open.contains(&id));
    let top = root.join(path);
    // A walk begins with a plain `stat`.
    let walk = (!is_open(&top)).then(|| {
        ignore::WalkBuilder::new(&top)
            .standard_filters(false)
            .follow_links(true)
            .build()
    });
    let alone = walk.is_none().then_some(top);
    let entries = walk.into_iter().flatten().flatten();
    for path in entries.map(ignore::DirEntry::into_path).chain(alone) {
        let fingerprint = if is_open(&path) {
            listing.has_open_file = true;
            FileFingerprint::preliminary(&path)
        } else {
            fs::metadata(&path)
                .ok()
                .filter(Metadata::is_file)
                .as_ref()
                .map(FileFingerprint::of)
        };
        if let (Some(fingerprint), Ok(path)) = (fingerprint, path.strip_prefix(root)) {
            listing.files.insert(path.to_owned(), fingerprint);
        }
        if listing.files.len() > FILES_MAX {
            return Err(io::Error::other(format!(
                "more than {FILES_MAX} files match"
            )));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_files_and_folders_whose_writers_are_found() {
        let work = tempfile::tempdir().unwrap();
        let work = work.path();
        for name in ["a.pt", ".b.pt", "out/c-1/x", "out/c-1/y/z", "out/deep/d.pt"] {
            fs::create_dir_all(work.join(name).parent().unwrap()).unwrap();
            fs::write(work.join(name), "weights").unwrap();
        }
        let read = |pattern: &str| CheckpointListing::read(work, &[pattern.to_owned()]).unwrap();
        for (pattern, expected) in [
            ("*.pt", &["a.pt"][..]),
            ("**/*.pt", &["a.pt", "out/deep/d.pt"]),
            ("./out/c-*/", &["out/c-1/x", "out/c-1/y/z"]),
            ("out/*/x", &["out/c-1/x"]),
            ("missing", &[]),
        ] {
            let files: Vec<PathBuf> = read(pattern).files.into_keys().collect();
            assert_eq!(
                files,
                expected.iter().map(PathBuf::from).collect::<Vec<_>>()
            );
        }
        let writers = || read("a.pt").writers(work, vec![std::process::id()]);
        let _reading = fs::File::open(work.join("a.pt")).unwrap();
        assert!(writers().is_empty());
        let _writing = fs::File::create(work.join("a.pt")).unwrap();
        assert_eq!(writers(), [std::process::id()]);
    }

    #[test]
    fn a_further_file_is_never_ahead_of_the_checkpoints() {
        let work = tempfile::tempdir().unwrap();
        let work = work.path();
        let latest = fs::File::create(work.join("latest")).unwrap();
        let patterns = ["c-*".to_owned(), "latest".to_owned()];
        std::thread::scope(|scope| {
            // The size of `latest` is the number of the newest checkpoint.
            let program = scope.spawn(|| {
                for number in 1..=300 {
                    fs::write(work.join(format!("c-{number}")), "weights").unwrap();
                    latest.set_len(number).unwrap();
                }
            });
            while !program.is_finished() {
                let listing = CheckpointListing::read(work, &patterns).unwrap();
                let number = listing.files[Path::new("latest")].bytes;
                let named = PathBuf::from(format!("c-{number}"));
                assert!(number == 0 || listing.checkpoints.contains(&named));
            }
        });
    }
}
