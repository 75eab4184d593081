//! Writes a file atomically.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::Lock;

/// A path that leads through more symbolic links than this is treated as a loop, as in Linux.
const LINKS_MAX: usize = 40;

/// A file that gets its final name when it is complete, and is deleted otherwise. An existing file
/// keeps its permissions.
#[derive(Debug)]
pub struct AtomicFile {
    file: File,
    part: PathBuf,
    target: PathBuf,
}

impl AtomicFile {
    /// Follows symbolic links, so that the target is replaced and not the link.
    ///
    /// # Errors
    /// The target exists and is not a regular file but, for example, a pipe or a device; or its
    /// folder cannot be written.
    pub fn create(path: &Path) -> io::Result<AtomicFile> {
        let (target, permissions) = AtomicFile::target(path)?;
        AtomicFile::open(target, permissions)
    }

    /// Like [`AtomicFile::create`], but only the owner can ever read and write the file, even if it
    /// replaces one with other permissions. Deletes the incomplete files that killed processes have
    /// left for this path.
    ///
    /// # Errors
    /// As [`AtomicFile::create`].
    pub fn create_private(path: &Path) -> io::Result<AtomicFile> {
        let (target, _) = AtomicFile::target(path)?;
        remove_abandoned(&target);
        let mut atomic = AtomicFile::open(target, Some(Permissions::from_mode(0o600)))?;
        // Where there are no locks, nothing is deleted either.
        if let Ok(locked) = Lock::EXCLUSIVE.take(&atomic.part) {
            atomic.file = locked;
        }
        Ok(atomic)
    }

    /// `permissions`: `None` for those of any new file.
    fn open(target: PathBuf, permissions: Option<Permissions>) -> io::Result<AtomicFile> {
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        let part = target.with_file_name(format!(".{name}.{}.part", std::process::id()));
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        if let Some(permissions) = &permissions {
            // Otherwise others could open the file before its permissions are set below.
            options.mode(permissions.mode());
        }
        let file = options.open(&part)?;
        let atomic = AtomicFile { file, part, target };
        if let Some(permissions) = permissions {
            atomic.file.set_permissions(permissions)?;
        }
        Ok(atomic)
    }

    /// The path of the file that is written: `path`, or the file to which this symbolic link leads.
    /// Also returns the permissions of that file, if it exists.
    ///
    /// # Errors
    /// As [`AtomicFile::create`].
    pub fn target(path: &Path) -> io::Result<(PathBuf, Option<Permissions>)> {
        let target = resolve_links(path)?;
        let permissions = match fs::symlink_metadata(&target) {
            Ok(metadata) if metadata.is_file() => Some(metadata.permissions()),
            Ok(metadata) if metadata.is_dir() => return Err(invalid_target("it is a folder")),
            Ok(_) => return Err(invalid_target("it is not a regular file")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok((target, permissions))
    }

    /// Gives the complete file its final name.
    ///
    /// # Errors
    /// The disk cannot be written. An existing file is then not changed.
    pub fn finish(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.part, &self.target)
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.part); // does not exist any more after the rename
    }
}

fn resolve_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        let is_link = fs::symlink_metadata(&path).is_ok_and(|metadata| metadata.is_symlink());
        if !is_link {
            return Ok(path);
        }
        let to = fs::read_link(&path)?;
        path = path.parent().unwrap_or(Path::new("")).join(to);
    }
    Err(invalid_target("too many levels of symbolic links"))
}

/// Errors are ignored, because such files only take up space.
fn remove_abandoned(target: &Path) {
    let name = target.file_name().unwrap_or_default().to_string_lossy();
    let start = format!(".{name}.");
    let Ok(entries) = fs::read_dir(target.with_file_name(".")) else {
        return;
    };
    for entry in entries.filter_map(Result::ok) {
        let found = entry.file_name().to_string_lossy().into_owned();
        let rest = found.strip_prefix(&start);
        let process = rest.and_then(|rest| rest.strip_suffix(".part"));
        if process.is_some_and(|id| id.parse::<u32>().is_ok())
            && Lock::EXCLUSIVE.take(&entry.path()).is_ok()
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn invalid_target(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::os::unix::net::UnixListener;

    use super::*;

    fn write(path: &Path, text: &str) -> io::Result<()> {
        let mut file = AtomicFile::create(path)?;
        file.write_all(text.as_bytes())?;
        file.finish()
    }

    #[test]
    fn file_appears_only_when_it_is_finished() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.json");
        drop(AtomicFile::create(&path).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        write(&path, "complete").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "complete");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn symbolic_links_and_permissions_are_preserved() {
        let dir = tempfile::tempdir().unwrap();
        let [file, near, far] = ["file", "near", "far"].map(|name| dir.path().join(name));
        symlink("file", &near).unwrap();
        symlink(&near, &far).unwrap();
        write(&far, "new").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        write(&far, "newer").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "newer");
        assert_eq!(fs::read_link(&far).unwrap(), near);
        let mode = fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn private_files_belong_to_their_owner_from_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        write(&path, "public").unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let file = AtomicFile::create_private(&path).unwrap();
        assert_eq!(mode(&file.part), 0o600);
        file.finish().unwrap();
        assert_eq!(mode(&path), 0o600);
    }

    #[test]
    fn special_files_and_folders_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let [socket, link_loop] = ["socket", "loop"].map(|name| dir.path().join(name));
        let _listener = UnixListener::bind(&socket).unwrap();
        symlink(&link_loop, &link_loop).unwrap();
        for path in [&socket, &link_loop, dir.path()] {
            let error = write(path, "new").unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{path:?}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
