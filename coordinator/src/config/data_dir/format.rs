//! The file `format`, which names the release that has taken a data directory over.
//!
//! A release refuses the directory of a later release, whose state may have fields that it would
//! drop. Patch releases add no fields, so the file does not name them.

use std::fs;
use std::io;
use std::path::Path;

use bonfire_domain::model::version::RELEASE;

use super::{DataDir, io_error, write_private};
use crate::config::error::StartError;

const FILE: &str = "format";
const PREFIX: &str = "bonfire-data ";
/// Follows the release while converted files replace the old ones.
const CONVERTING: &str = " converting";

#[derive(PartialEq)]
enum Format {
    Missing,
    Earlier,
    Current,
}

impl DataDir {
    /// Keeps earlier releases out of the directory, which still needs its conversion.
    pub(crate) fn mark_converting(&self) -> Result<(), StartError> {
        self.ownership.write_guard()();
        write(self.path(), CONVERTING)
    }

    pub(crate) fn mark_converted(&self) -> Result<(), StartError> {
        write(self.path(), "")
    }
}

/// Whether an earlier release has written the directory last. Changes nothing.
pub(crate) fn needs_conversion(data: &Path) -> bool {
    read(data).is_ok_and(|format| format == Format::Earlier)
}

/// Refuses the directory of a later release. Gives a new directory its file.
pub(super) fn check(data: &Path) -> Result<(), StartError> {
    if read(data)? == Format::Missing {
        write(data, "")?;
    }
    Ok(())
}

fn read(data: &Path) -> Result<Format, StartError> {
    let path = data.join(FILE);
    match fs::read_to_string(&path) {
        Ok(text) => parse(&text).ok_or_else(|| StartError::Format {
            path,
            found: text.trim().chars().take(64).collect(),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Format::Missing),
        Err(error) => Err(io_error(&path, error)),
    }
}

/// `None` for a later release, or for another text.
fn parse(text: &str) -> Option<Format> {
    match text.trim_end().strip_prefix(PREFIX)? {
        RELEASE => Some(Format::Current),
        // Versions up to 0.6 wrote these numbers.
        "1" | "2" => Some(Format::Earlier),
        other => {
            let release = other.strip_suffix(CONVERTING).unwrap_or(other);
            (numbers(release)? <= numbers(RELEASE)?).then_some(Format::Earlier)
        }
    }
}

fn numbers(release: &str) -> Option<(u32, u32)> {
    let (major, minor) = release.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

fn write(data: &Path, suffix: &str) -> Result<(), StartError> {
    let text = format!("{PREFIX}{RELEASE}{suffix}\n");
    write_private(&data.join(FILE), text.as_bytes())?;
    Ok(bonfire_store::blobs::sync_dir(data)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn earlier_releases_are_converted_and_later_ones_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        assert!(!needs_conversion(dir.path()));

        for earlier in ["1", "2", "0.1", &format!("{RELEASE}{CONVERTING}")] {
            fs::write(&file, format!("{PREFIX}{earlier}\n")).unwrap();
            let opened = DataDir::open(dir.path()).unwrap();
            assert!(needs_conversion(dir.path()), "{earlier}");
            opened.mark_converted().unwrap();
            let text = fs::read_to_string(&file).unwrap();
            assert_eq!(text, format!("{PREFIX}{RELEASE}\n"));
        }

        for later in ["3", "99.0", "99.0 converting", &format!("{RELEASE}0")] {
            fs::write(&file, format!("{PREFIX}{later}\n")).unwrap();
            let error = DataDir::open(dir.path()).unwrap_err().to_string();
            assert!(error.contains(later), "{error}");
        }
    }
}
