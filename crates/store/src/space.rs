//! The free space of a disk.

use std::path::Path;

/// The space that users without privileges may still use on the file system of a path. `u64::MAX`
/// if that is not known.
pub fn free_bytes(path: &Path) -> u64 {
    disk_bytes(path).map_or(u64::MAX, |(free, _)| free)
}

/// That space, and the size of the file system.
pub fn disk_bytes(path: &Path) -> Option<(u64, u64)> {
    let found = nix::sys::statvfs::statvfs(path)
        .ok()
        .filter(|found| found.blocks() > 0)?;
    let bytes =
        |blocks| u64::try_from(blocks as u128 * found.fragment_size() as u128).unwrap_or(u64::MAX);
    Some((bytes(found.blocks_available()), bytes(found.blocks())))
}
