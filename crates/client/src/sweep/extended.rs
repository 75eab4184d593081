//! Reads the files that a spec extends, and makes their paths relative to one folder.

use std::fs::File;
use std::io::Read;
use std::path::{Component, Path, PathBuf};

use bonfire_domain::spec::{SpecSource, TEXT_BYTES_MAX, Written};

use super::spec_file::{DATASET, TEST, VALID, looks_like_files};

/// - `path`: that of `text`.
pub(super) fn read(path: &Path, text: Vec<u8>) -> Written {
    Written::read(source(path, text), &open)
}

fn source(path: &Path, text: Vec<u8>) -> SpecSource {
    SpecSource {
        path: path.to_owned(),
        identity: path.canonicalize().unwrap_or_else(|_| path.to_owned()),
        text,
    }
}

fn open(path: &Path) -> Result<SpecSource, String> {
    let mut text = Vec::new();
    let read = File::open(path)
        .and_then(|file| file.take(TEXT_BYTES_MAX as u64 + 1).read_to_end(&mut text));
    read.map_err(|e| format!("cannot read {}: {e}", path.display()))?;
    Ok(source(path, bonfire_domain::text::to_utf8(text)))
}

/// Makes all paths relative to [`Written::folder`].
pub(super) fn unify_paths(written: &mut Written) {
    let home = written.folder().to_owned();
    written.change_paths(&|key, text, folder| {
        // Other texts are names of datasets, models or images, or inputs.
        let is_path = match key {
            _ if text.contains("://") || text.starts_with(['/', '{']) => false,
            "files" => true,
            DATASET | VALID | TEST | "data.files" if looks_like_files(text) => true,
            _ => text.starts_with('.') || folder.join(text).exists(),
        };
        let path: PathBuf = way(&home, folder)?.join(text).components().collect();
        is_path.then(|| path.to_string_lossy().into_owned())
    });
}

/// The relative path between two folders.
fn way(from: &Path, to: &Path) -> Option<PathBuf> {
    let from = Path::new(".").join(from).canonicalize().ok()?;
    let to = Path::new(".").join(to).canonicalize().ok()?;
    let common = from
        .components()
        .zip(to.components())
        .take_while(|(a, b)| a == b)
        .count();
    let up = from.components().skip(common).map(|_| Component::ParentDir);
    let start = (from.components().count() == common).then_some(Component::CurDir);
    Some(
        start
            .into_iter()
            .chain(up)
            .chain(to.components().skip(common))
            .collect(),
    )
}
