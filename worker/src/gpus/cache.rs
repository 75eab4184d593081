//! Chooses the folder for CUDA's compiled kernels. The tensor library, burn, stores kernels in a
//! database that does not open on a network file system. Burn then silently recompiles the kernels
//! in each attempt.

use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use bonfire_runtime::machine::is_on;

/// The type numbers of the file systems that the database refuses: NFS, Lustre, Ceph, CIFS, SMB2,
/// 9p, OpenAFS, GFS2, OCFS2, Coda and NCP.
///
/// Source: `filesystem_magic_allows_shared_wal` of `turso_core` 0.8.3.
const UNSUPPORTED_FILE_SYSTEMS: [u32; 11] = [
    0x6969,
    0x0BD0_0BD0,
    0x00C3_6400,
    0xFF53_4D42,
    0xFE53_4D42,
    0x0102_1997,
    0x5346_414F,
    0x0116_1970,
    0x7461_636F,
    0x7375_7245,
    0x564C,
];

/// Only the owner may enter.
const PRIVATE: u32 = 0o700;

/// Returns the worker's own folder for kernels. If the database refuses that folder's file system,
/// returns a local folder instead, which the workers of one user share.
pub(super) fn folder_for_database(worker_folder: &Path) -> PathBuf {
    if !is_on(worker_folder, &UNSUPPORTED_FILE_SYSTEMS) {
        return worker_folder.to_owned();
    }

    let places = [std::env::temp_dir(), "/tmp".into(), "/var/tmp".into()];
    let local_folder = places
        .iter()
        .filter(|place| !is_on(place, &UNSUPPORTED_FILE_SYSTEMS))
        .find_map(|place| private_folder(place, current_uid()?));
    local_folder.unwrap_or_else(|| {
        tracing::warn!(
            "{} is on a network file system, so each attempt compiles its kernels again; set TMPDIR to a folder on this machine",
            worker_folder.display()
        );
        worker_folder.to_owned()
    })
}

fn current_uid() -> Option<u32> {
    Some(fs::metadata("/proc/self").ok()?.uid())
}

/// Creates or finds a user's private folder. `None` if the name is taken by anything else, because
/// trials would run whatever kernels are stored there.
fn private_folder(place: &Path, uid: u32) -> Option<PathBuf> {
    let folder = std::path::absolute(place.join(format!("bonfire-kernels-{uid}"))).ok()?;
    let _ = DirBuilder::new().mode(PRIVATE).create(&folder); // it may exist
    let metadata = fs::symlink_metadata(&folder).ok()?;
    if !metadata.is_dir() || metadata.uid() != uid {
        return None;
    }

    // If the folder was deleted while a worker ran, burn has recreated it with the default mode.
    fs::set_permissions(&folder, Permissions::from_mode(PRIVATE)).ok()?;
    Some(folder)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_folder_is_private_and_found_again() {
        let place = tempfile::tempdir().unwrap();
        let uid = current_uid().unwrap();
        let folder = private_folder(place.path(), uid).unwrap();
        fs::write(folder.join("kernel"), "").unwrap();
        fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
        let again = private_folder(place.path(), uid).unwrap();
        assert!(again.join("kernel").exists());
        assert_eq!(again.metadata().unwrap().mode() & 0o777, PRIVATE);
    }

    #[test]
    fn neither_a_link_nor_the_folder_of_another_user_is_taken() {
        let place = tempfile::tempdir().unwrap();
        let uid = current_uid().unwrap();
        assert_eq!(private_folder(place.path(), uid + 1), None);
        let link = place.path().join(format!("bonfire-kernels-{uid}"));
        std::os::unix::fs::symlink(place.path(), link).unwrap();
        assert_eq!(private_folder(place.path(), uid), None);
    }
}
