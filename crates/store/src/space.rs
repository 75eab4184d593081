//! The free space of a disk.

use std::path::Path;

/// The space that users without privileges may still use on the file system of a path. `u64::MAX` if that is not known.
pub fn free_bytes(path: &Path) -> u64 {
    match nix::sys::statvfs::statvfs(path) {
        Ok(found) if found.blocks() > 0 => (found.blocks_available() as u128
            * found.fragment_size() as u128)
            .try_into()
            .unwrap_or(u64::MAX),
        _ => u64::MAX,
    }
}
