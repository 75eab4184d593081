//! Looks at files that a process of this machine may be writing, without slowing that process down.
//!
//! For a plain `stat`, NFS first sends all changes of the file to its server, because only the
//! server can tell the times.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_launch::files::entries_in;
use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, makedev, statx};

/// The device and the inode.
pub type FileId = (u64, u64);

/// What this machine knows about a file without asking a server. The times may be outdated. Links
/// are followed.
pub fn cached(path: &Path) -> Option<Statx> {
    statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::BASIC_STATS).ok()
}

/// `None` if there is no such file.
pub fn id(path: &Path) -> Option<FileId> {
    let id = cached(path).map(|file| {
        (
            makedev(file.stx_dev_major, file.stx_dev_minor),
            file.stx_ino,
        )
    });
    // Old kernels and some sandboxes lack `statx`.
    id.or_else(|| fs::metadata(path).ok().map(|file| (file.dev(), file.ino())))
}

/// The current size. NFS knows it without sending anything. Links are not followed.
pub fn bytes(path: &Path) -> Option<u64> {
    match statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::SIZE) {
        Ok(file) => Some(file.stx_size),
        Err(_) => Some(fs::symlink_metadata(path).ok()?.len()),
    }
}

/// The files that a process has open for writing.
pub fn by_process(pid: u32) -> BTreeSet<FileId> {
    let open = entries_in(format!("/proc/{pid}/fd").as_ref());
    // The mode of such a link is that in which its file was opened.
    let written = open.filter(|link| link.metadata().is_ok_and(|link| link.mode() & 0o200 != 0));
    written.filter_map(|link| id(&link.path())).collect()
}
