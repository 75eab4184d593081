//! A folder or a single file on this machine, as the source of an import.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bonfire_store::credentials::{Filter, Verdict, is_credentials, is_data_directory};

use super::stamps::{self, Stamps};
use super::{Fence, Listed, Source};
use crate::error::DataError;
use crate::source::counted;

/// The default data directory, which has the token of a fleet, and changes during an import.
pub const OWN_FOLDER: &str = "bonfire-data";
/// The steps of the times of files: usually, and on file systems that store only seconds.
const TICK: Duration = Duration::from_millis(20);
const COARSE_TICK: Duration = Duration::from_secs(2);

pub struct Folder {
    root: PathBuf,
    /// The name of the file, if the source is a single one.
    only: Option<String>,
    stamps: Stamps,
    /// Set if the files stay in place.
    fence: Option<Fence>,
    filter: Filter,
}

struct Walk<'a> {
    source: &'a Folder,
    add: &'a mut dyn FnMut(Listed) -> Result<(), DataError>,
    /// The devices and inodes of the folders above the current one.
    ancestors: Vec<(u64, u64)>,
    /// The number of sockets, pipes and devices, and the first one.
    special: (usize, PathBuf),
    /// The paths that are left out because they have credentials.
    private: Vec<String>,
}

impl Folder {
    /// # Errors
    /// There is no such file or folder.
    pub fn new(path: &Path) -> Result<Folder, DataError> {
        let failed = |e| DataError::read(path, e);
        let metadata = fs::metadata(path).map_err(failed)?;
        let stamps = Stamps::now();
        let filter = Filter::of_shell().for_data();
        let (root, only) = if metadata.is_dir() {
            (path.canonicalize().map_err(failed)?, None)
        } else if metadata.is_file() {
            // A link keeps its own name.
            let name = name_of(path)?.to_owned();
            let mut root = std::path::absolute(path).map_err(failed)?;
            root.pop();
            (root, Some(name))
        } else {
            return Err(DataError::source(path, "neither a file nor a folder"));
        };
        Ok(Folder {
            root,
            only,
            stamps,
            fence: None,
            filter,
        })
    }

    /// The source of a dataset in place, if there is a fence.
    #[must_use]
    pub fn within(self, fence: Option<Fence>) -> Folder {
        Folder { fence, ..self }
    }

    fn stamp(&self, metadata: &Metadata) -> u64 {
        match self.fence {
            Some(_) => stamps::shared(metadata),
            None => self.stamps.of(metadata),
        }
    }

    fn listed(&self, path: String, metadata: &Metadata) -> Listed {
        if self.fence.is_some() {
            wait_for_next_tick(metadata);
        }
        Listed {
            path,
            bytes: metadata.len(),
            stamp: self.stamp(metadata),
        }
    }

    /// Whether a file may leave this machine. `is_named`: whether the file is the source itself.
    fn may_send(&self, path: &Path, bytes: u64, is_named: bool) -> Result<bool, DataError> {
        match self.filter.judge_file(path, bytes, is_named) {
            Ok(Verdict::Refuse(why)) => Err(DataError::source(path, why)),
            Ok(verdict) => Ok(verdict == Verdict::Send),
            // The import reports a file that was deleted meanwhile.
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(true),
            Err(error) => Err(DataError::read(path, error)),
        }
    }

    /// Refuses now what workers would refuse to read.
    fn check_fence(&self, path: &Path) -> Result<(), DataError> {
        let checked = self
            .fence
            .iter()
            .try_for_each(|fence| fence.check(&path.canonicalize()?));
        checked.map_err(|error| DataError::source(path, format!("cannot stay in place: {error}")))
    }
}

impl Source for Folder {
    fn name(&self) -> String {
        match &self.only {
            Some(name) => self.root.join(name).display().to_string(),
            None => self.root.display().to_string(),
        }
    }

    fn root(&self) -> String {
        self.root.display().to_string()
    }

    /// Network file systems are slow for each file, but answer several requests at once.
    fn threads(&self) -> usize {
        8
    }

    fn list(
        &self,
        add: &mut dyn FnMut(Listed) -> Result<(), DataError>,
    ) -> Result<Vec<String>, DataError> {
        if let Some(name) = &self.only {
            self.check_fence(&self.root.join(name))?;
            if let Some(file) = self.find(name)?
                && self.may_send(&self.root.join(name), file.bytes, true)?
            {
                add(file)?;
            }
            return Ok(Vec::new());
        }
        let mut walk = Walk {
            source: self,
            add,
            ancestors: Vec::new(),
            special: (0, PathBuf::new()),
            private: Vec::new(),
        };
        let metadata = fs::metadata(&self.root).map_err(|e| DataError::read(&self.root, e))?;
        walk.folder(&self.root, &metadata, "")?;

        let mut notes = Vec::new();
        let (count, first) = walk.special;
        if count > 0 {
            notes.push(format!(
                "left out: {}, such as {first:?}; sockets, pipes and devices have no content",
                counted(count, "special file")
            ));
        }
        if !walk.private.is_empty() {
            walk.private.sort();
            notes.push(bonfire_store::credentials::left_out_note(&walk.private));
        }
        Ok(notes)
    }

    fn find(&self, path: &str) -> Result<Option<Listed>, DataError> {
        let full = self.root.join(path);
        match fs::metadata(&full) {
            Ok(metadata) => Ok(metadata
                .is_file()
                .then(|| self.listed(path.to_owned(), &metadata))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(DataError::read(&full, error)),
        }
    }

    fn read(&self, file: &Listed, offset: u64, buffer: &mut [u8]) -> Result<bool, DataError> {
        let path = self.root.join(&file.path);
        let mut read = || -> io::Result<bool> {
            let opened = fs::File::open(&path)?;
            wait_for_next_tick(&opened.metadata()?);
            opened.read_exact_at(buffer, offset)?;
            Ok(self.stamp(&opened.metadata()?) == file.stamp)
        };
        read().or_else(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::UnexpectedEof => Ok(false),
            _ => Err(DataError::read(&path, error)),
        })
    }
}

impl Walk<'_> {
    /// - `prefix`: the path of the folder within the source, with its last slash.
    fn folder(&mut self, folder: &Path, own: &Metadata, prefix: &str) -> Result<(), DataError> {
        let identity = (own.dev(), own.ino());
        if self.ancestors.contains(&identity) {
            let problem = "a link to a folder that contains it: remove the link";
            return Err(DataError::source(folder, problem));
        }

        self.source.check_fence(folder)?;
        self.ancestors.push(identity);
        for entry in fs::read_dir(folder).map_err(|e| DataError::read(folder, e))? {
            let path = entry.map_err(|e| DataError::read(folder, e))?.path();
            let metadata = match fs::metadata(&path) {
                Ok(metadata) => metadata,
                Err(error) if path.is_symlink() => {
                    let problem = format!("a broken link ({error}): correct or remove it");
                    return Err(DataError::source(&path, problem));
                }
                // It has just been deleted.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(DataError::read(&path, error)),
            };

            let name = name_of(&path)?;
            let is_private = if metadata.is_file() {
                !self.source.may_send(&path, metadata.len(), false)?
            } else {
                is_credentials(&path) || (name != OWN_FOLDER && is_data_directory(&path))
            };

            if is_private {
                self.private.push([prefix, name].concat());
            } else if metadata.is_file() {
                if self.source.fence.is_some() && path.is_symlink() {
                    self.source.check_fence(&path)?;
                }
                (self.add)(self.source.listed([prefix, name].concat(), &metadata))?;
            } else if !metadata.is_dir() {
                self.special.0 += 1;
                if self.special.0 == 1 {
                    self.special.1 = path;
                }
            } else if name != OWN_FOLDER {
                self.folder(&path, &metadata, &format!("{prefix}{name}/"))?;
            }
        }

        self.ancestors.pop();
        Ok(())
    }
}

fn name_of(path: &Path) -> Result<&str, DataError> {
    let name = path.file_name().and_then(|name| name.to_str());
    name.ok_or_else(|| DataError::source(path, "the name is not UTF-8: rename it"))
}

/// Waits if a file has just been changed. Otherwise it could change again after it is read, and
/// keep its stamp.
fn wait_for_next_tick(metadata: &Metadata) {
    let seconds = metadata.ctime();
    let nanos = metadata.ctime_nsec();
    let tick = if nanos == 0 { COARSE_TICK } else { TICK };
    let changed = Duration::new(seconds.unsigned_abs(), nanos as u32);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    if let Some(age) = now.checked_sub(changed).filter(|age| *age < tick) {
        std::thread::sleep(tick.saturating_sub(age));
    }
}
