//! The resources of this worker's pod. Its pool passes them in variables, since a request without a
//! limit cannot be seen from inside.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bonfire_domain::model::allocation::{POD_CPUS, POD_MEMORY, POD_SHM};
use bonfire_launch::files::entries_in;

/// A file in shared memory with the names that must stay there, each followed by a zero byte.
const PINNED: &str = ".bonfire-pinned";

/// Whether this is a pod of a pool. Other pods then use the same cores.
pub fn is_pod() -> bool {
    std::env::var_os(POD_CPUS).is_some()
}

pub fn cores() -> Option<usize> {
    number(POD_CPUS).filter(|cores| *cores > 0)
}

/// In bytes.
pub fn memory() -> Option<u64> {
    number(POD_MEMORY).filter(|bytes| *bytes > 0)
}

/// The folder for shared memory, if only the trials of this worker use it.
pub fn own_shared_memory() -> Option<PathBuf> {
    let folder = std::env::var_os(POD_SHM).map(PathBuf::from);
    folder.filter(|folder| folder.is_absolute())
}

/// The names in a folder of shared memory, except the pinned ones.
pub fn removable_names(folder: &Path) -> BTreeSet<OsString> {
    let list = fs::read(folder.join(PINNED)).unwrap_or_default();
    let pinned: BTreeSet<_> = list
        .split(|byte| *byte == 0)
        .map(OsStr::from_bytes)
        .collect();
    entries_in(folder)
        .map(|entry| entry.file_name())
        .filter(|name| name != PINNED && !pinned.contains(name.as_os_str()))
        .collect()
}

/// Pins what has appeared in the folder since [`removable_names`] returned `before`, so that the
/// worker never removes it.
pub fn pin_new_names(folder: &Path, before: &BTreeSet<OsString>) -> io::Result<()> {
    for name in removable_names(folder).difference(before) {
        let mut list = File::options()
            .create(true)
            .append(true)
            .open(folder.join(PINNED))?;
        list.write_all(&[name.as_bytes(), b"\0"].concat())?;
    }
    Ok(())
}

fn number<T: FromStr>(variable: &str) -> Option<T> {
    std::env::var(variable).ok()?.parse().ok()
}
