//! Keeps the files that a program has written to locations that are deleted with the container.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bonfire_launch::files::entries_in;

/// Folders of the system and its packages, at the root or below `/usr` or `/usr/local`. Hidden
/// folders are left out, too.
const SYSTEM_FOLDERS: [&str; 12] = [
    "bin", "dev", "etc", "include", "lib", "lib64", "libexec", "proc", "run", "sbin", "share",
    "sys",
];
const SYSTEM_FOLDERS_IN_VAR: [&str; 4] = ["cache", "lib/apt", "lib/dpkg", "log"];
/// The beginnings of the names that libraries give to their scratch files in `/tmp` and `/var/tmp`.
const SCRATCH_PREFIXES: [&str; 9] = [
    "hsperfdata_",
    "matplotlib-",
    "ompi.",
    "pip-",
    "pymp-",
    "tmp",
    "torchelastic_",
    "torchinductor_",
    "wandb-",
];
const SKIPPED_NAMES: [&str; 2] = ["site-packages", "__pycache__"];
/// The folder for the copies, in the home folder of the trial. All files there are outputs.
const COPIES: &str = "container";

/// Copies the files that the program has written into its container, so that they become outputs.
///
/// - `root`: the root folder of a container that still runs, below `/proc/PID`.
/// - `since`: when the container was started.
///
/// # Errors
/// The first file that cannot be copied. The other files are copied all the same.
pub fn keep_container_files(root: &Path, since: SystemTime, home: &Path) -> io::Result<()> {
    let to = home.join(COPIES);
    let mounts = match fs::read_to_string(root.with_file_name("mountinfo")) {
        Ok(mountinfo) => lasting_mounts(&mountinfo),
        // The container has ended in the meantime.
        Err(_) if !root.exists() => return Ok(()),
        Err(error) => return Err(error),
    };
    let is_skipped = |path: &Path| is_system_or_scratch(path) || mounts.contains(path);

    let mut result = Ok(());
    for name in new_files(root, since, is_skipped) {
        let copy = to.join(&name);
        let copied = fs::create_dir_all(copy.parent().unwrap_or(&to))
            .and_then(|()| fs::copy(root.join(&name), &copy))
            .map_err(|error| io::Error::other(format!("/{}: {error}", name.display())));
        result = result.and(copied.map(drop));
    }
    result
}

/// The mount points, relative to the root, whose files outlast the container. The volumes that an
/// image declares have random names, and are deleted with the container.
fn lasting_mounts(mountinfo: &str) -> BTreeSet<PathBuf> {
    let is_random = |name: &str| name.len() == 64 && name.bytes().all(|c| c.is_ascii_hexdigit());
    let lasting = |line: &str| {
        let mut fields = line.split(' ').skip(3);
        let source = fields.next()?;
        let mount_point = fields.next()?.strip_prefix('/')?.replace(r"\040", " ");
        let volume = source.strip_suffix("/_data");
        if volume
            .and_then(|path| path.rsplit('/').next())
            .is_some_and(is_random)
        {
            None
        } else {
            Some(PathBuf::from(mount_point))
        }
    };
    mountinfo.lines().filter_map(lasting).collect()
}

/// Whether a path, relative to the root, belongs to the system or is a library's scratch file.
fn is_system_or_scratch(path: &Path) -> bool {
    let below = |folder: &str| path.strip_prefix(folder).ok().and_then(Path::to_str);
    let is_in = |folders: &[&str], is_name: &dyn Fn(&str) -> bool| {
        folders
            .iter()
            .filter_map(|folder| below(folder))
            .any(is_name)
    };
    let is_scratch = |name: &str| SCRATCH_PREFIXES.iter().any(|start| name.starts_with(start));
    let is_system = |name: &str| SYSTEM_FOLDERS.contains(&name);
    is_in(&["", "usr", "usr/local"], &is_system)
        || is_in(&["var"], &|name| SYSTEM_FOLDERS_IN_VAR.contains(&name))
        || is_in(&["tmp", "var/tmp"], &is_scratch)
}

/// The paths below `folder` of the files that were written after `since`. Links are not followed.
fn new_files(folder: &Path, since: SystemTime, is_skipped: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let mut pending_folders = vec![PathBuf::new()];
    let mut found = Vec::new();
    while let Some(parent) = pending_folders.pop() {
        for entry in entries_in(&folder.join(&parent)) {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = parent.join(entry.file_name());
            if name.starts_with('.') || SKIPPED_NAMES.contains(&&*name) || is_skipped(&path) {
                continue;
            }

            let Ok(file) = entry.metadata() else { continue };
            if file.is_dir() {
                pending_folders.push(path);
            } else if file.is_file() && file.modified().is_ok_and(|time| time > since) {
                found.push(path);
            }
        }
    }

    found
}
