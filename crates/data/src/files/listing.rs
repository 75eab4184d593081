//! The sorted list of the files of a source. It is kept in temporary files, so that memory does not
//! grow with their number.

use std::path::{Path, PathBuf};

use super::journal::{FrameWriter, frames};
use super::part::{damaged, flatten, is_valid_path};
use super::{Listed, Source};
use crate::error::DataError;

/// Maximum number of files of a version. Each worker keeps their paths in memory.
const FILES_MAX: u64 = 20_000_000;
/// Files in a frame. One frame of each run is in memory.
const FRAME_FILES: usize = 1_024;

pub(super) struct Listing {
    source: PathBuf,
    /// Each is sorted.
    runs: Vec<PathBuf>,
    pub files: u64,
    pub bytes: u64,
    pub notes: Vec<String>,
}

type Run = Box<dyn Iterator<Item = Result<Listed, DataError>>>;

/// Merges the runs.
pub(super) struct Sorted {
    source: PathBuf,
    /// The next file of each run that has one, and the rest of it. The first in order is last.
    runs: Vec<(Listed, Run)>,
    /// The paths so far with which the last one begins, and that one itself.
    prefixes: Vec<String>,
}

impl Listing {
    /// - `run_files`: how many files are sorted in memory.
    /// - `progress`: gets the number of files so far.
    ///
    /// # Errors
    /// Those of the source and of `progress`; there are no files, or too many.
    pub fn of(
        source: &dyn Source,
        scratch: &Path,
        run_files: usize,
        progress: &mut dyn FnMut(u64) -> Result<(), DataError>,
    ) -> Result<Listing, DataError> {
        let name = PathBuf::from(source.name());
        let mut runs = Vec::new();
        let mut run = Vec::new();
        let mut files = 0;
        let mut bytes = 0;
        let notes = source.list(&mut |file| {
            files += 1;
            bytes += file.bytes;
            if files > FILES_MAX {
                let problem = format!("more than {FILES_MAX} files: put them into tar files");
                return Err(DataError::source(&name, problem));
            }
            if !is_valid_path(&file.path) {
                let problem = format!("{:?} cannot be the path of a file: rename it", file.path);
                return Err(DataError::source(&name, problem));
            }
            run.push(file);
            if run.len() == run_files {
                runs.push(write_run(&mut run, scratch, runs.len())?);
            }
            progress(files)
        })?;

        if files == 0 {
            return Err(DataError::source(&name, "there are no files"));
        }

        runs.push(write_run(&mut run, scratch, runs.len())?);
        Ok(Listing {
            source: name,
            runs,
            files,
            bytes,
            notes,
        })
    }

    /// # Errors
    /// A temporary file cannot be read.
    pub fn sorted(&self) -> Result<Sorted, DataError> {
        let mut sorted = Sorted {
            source: self.source.clone(),
            runs: Vec::new(),
            prefixes: Vec::new(),
        };
        for run in &self.runs {
            let decode = |frame: Result<Vec<u8>, DataError>| {
                postcard::from_bytes::<Vec<Listed>>(&frame?).map_err(damaged)
            };
            sorted.insert(flatten(frames(run)?.map(decode)))?;
        }
        Ok(sorted)
    }
}

/// Sorts the files, and moves them to a new temporary file.
fn write_run(run: &mut Vec<Listed>, scratch: &Path, number: usize) -> Result<PathBuf, DataError> {
    let path = scratch.join(format!("listing-{number}"));
    let mut writer = FrameWriter::create(&path)?;
    run.sort_unstable_by(|a, b| a.path.cmp(&b.path));
    for frame in run.chunks(FRAME_FILES) {
        writer.add(&[postcard::to_vec(frame).map_err(damaged)?])?;
    }
    run.clear();
    Ok(path)
}

impl Sorted {
    /// The next file; `None` at the end.
    ///
    /// # Errors
    /// A temporary file cannot be read, or a path is both a file and a folder, which a bucket
    /// allows.
    pub fn take_next(&mut self) -> Result<Option<Listed>, DataError> {
        while let Some((file, rest)) = self.runs.pop() {
            self.insert(rest)?;
            while (self.prefixes.last()).is_some_and(|last| !file.path.starts_with(last.as_str())) {
                self.prefixes.pop();
            }
            let last = self.prefixes.last();
            match last.map(|last| (last, &file.path[last.len()..])) {
                // A file may be listed twice if it is replaced meanwhile.
                Some((_, "")) => continue,
                Some((last, rest)) if rest.starts_with('/') => {
                    let problem = format!("{last:?} is both a file and a folder: rename one");
                    return Err(DataError::source(&self.source, problem));
                }
                _ => {}
            }
            self.prefixes.push(file.path.clone());
            return Ok(Some(file));
        }
        Ok(None)
    }

    fn insert(&mut self, mut run: Run) -> Result<(), DataError> {
        if let Some(next) = run.next().transpose()? {
            let at = self.runs.partition_point(|(own, _)| own.path > next.path);
            self.runs.insert(at, (next, run));
        }
        Ok(())
    }
}
