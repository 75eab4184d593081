//! Stores the sizes of the journals at a clean shutdown, so that the next start notices if data is
//! missing.
//!
//! A crash can leave an incomplete record at the end of a journal. That record was never
//! acknowledged, so the next start removes it. But a journal that was truncated later, and has lost
//! acknowledged data, would look the same. So a clean shutdown writes the sizes of all journals to
//! `tracker.note`, and the next start refuses smaller journals. `tracker.note` does not exist while
//! the tracker runs.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_store::{StoreError, journal};
use serde::{Deserialize, Serialize};

use crate::config::data_dir::{io_error, write_private};
use crate::config::error::StartError;

const FORMAT: u16 = 1;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct JournalSizes {
    format: u16,
    /// Sizes in bytes, by number of the journal.
    #[serde(default)]
    journals: BTreeMap<u64, u64>,
}

fn path(dir: &Path) -> PathBuf {
    dir.with_extension("note")
}

/// Writes the sizes of the journals.
///
/// # Errors
/// The disk cannot be written.
pub(super) fn write(dir: &Path, journals: BTreeMap<u64, u64>) -> Result<(), StartError> {
    let path = path(dir);
    let format = FORMAT;
    let text = serde_json::to_vec(&JournalSizes { format, journals })
        .map_err(|e| io_error(&path, e.into()))?;
    write_private(&path, &text)
}

/// Checks that no journal is smaller than recorded. Journals that have a segment (`is_sealed`) are
/// not needed and may be missing.
///
/// # Errors
/// [`StoreError::Damaged`] with the file name, or [`StoreError::Format`] for a file of another
/// version.
pub(super) fn check(dir: &Path, is_sealed: impl Fn(u64) -> bool) -> Result<(), StoreError> {
    let path = path(dir);
    let damaged = |path: PathBuf, what: String| Err(StoreError::Damaged { path, what });
    let text = match std::fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(StoreError::io("read", &path, error)),
    };
    let Ok(sizes) = serde_json::from_slice::<JournalSizes>(&text) else {
        return damaged(path, "it is not a valid list of journal sizes".into());
    };

    if sizes.format != FORMAT {
        let found = sizes.format;
        let known = FORMAT;
        return Err(StoreError::Format { path, found, known });
    }

    for (number, bytes) in sizes.journals {
        if is_sealed(number) {
            continue;
        }
        let path = dir.join(journal::name(number));
        match std::fs::metadata(&path).map(|metadata| metadata.len()) {
            Ok(found) if found >= bytes => {}
            Ok(found) => {
                let what = format!("it has {found} bytes, but had {bytes} at the last shutdown");
                return damaged(path, what);
            }
            Err(_) => {
                return damaged(
                    path,
                    format!("it is missing, but had {bytes} bytes at the last shutdown"),
                );
            }
        }
    }

    Ok(())
}

/// Removes the file, because journals change from now on.
pub(super) fn remove(dir: &Path) -> Result<(), StoreError> {
    bonfire_store::remove(&path(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn smaller_and_missing_journals_are_rejected() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("tracker");
        std::fs::create_dir(&dir).unwrap();
        assert!(check(&dir, |_| false).is_ok());
        for (number, bytes) in [(1, 30), (2, 40)] {
            std::fs::write(dir.join(journal::name(number)), vec![0; bytes]).unwrap();
        }
        write(&dir, [(1, 30), (2, 41), (3, 7)].into()).unwrap();
        let error_of =
            |sealed: &[u64]| check(&dir, |n| sealed.contains(&n)).map_err(|e| e.to_string());
        let short = error_of(&[3]).unwrap_err();
        assert!(short.contains("has 40 bytes, but had 41"), "{short}");
        let missing = error_of(&[2]).unwrap_err();
        assert!(missing.contains("is missing, but had 7 bytes"), "{missing}");
        assert_eq!(error_of(&[2, 3]), Ok(()));
        std::fs::write(path(&dir), "{\"format\":2}").unwrap();
        assert!(matches!(
            check(&dir, |_| true),
            Err(StoreError::Format { found: 2, .. })
        ));
        std::fs::write(path(&dir), "{").unwrap();
        assert!(matches!(
            check(&dir, |_| true),
            Err(StoreError::Damaged { .. })
        ));
        remove(&dir).unwrap();
        assert!(check(&dir, |_| false).is_ok());
        remove(&dir).unwrap();
    }
}
