//! Follows a project in place to the folder to which it was moved.

use std::path::Path;

use bonfire_domain::model::step_files::{FileRecord, Stamp, path_in};
use bonfire_store::listing::stamp;

/// The record with the paths of the folder `new`, if the folder `old` was moved there.
///
/// A move keeps the times of files. Another checkout of the same project has other times, and has
/// none of the step's results.
pub fn follow_move(record: &FileRecord, old: &str, new: &str) -> Option<FileRecord> {
    if Path::new(old).exists() {
        return None;
    }
    let moved = |path: &String| match path.strip_prefix(old) {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => format!("{new}{rest}"),
        _ => path.clone(),
    };

    let has_same_file = record.roots.iter().any(|(path, root)| {
        let new_path = moved(path);
        let is_untouched = |(name, recorded): (&String, &Stamp)| {
            let found = stamp(Path::new(&path_in(&new_path, name)), false);
            found.is_some_and(|found| found.has_content_of(recorded))
        };
        new_path != *path && root.last.files.iter().any(is_untouched)
    });
    if !has_same_file {
        return None;
    }

    let mut record = record.clone();
    record.roots = record
        .roots
        .into_iter()
        .map(|(path, root)| (moved(&path), root))
        .collect();
    for outputs in record.outputs.values_mut() {
        outputs.kept = outputs.kept.iter().map(moved).collect();
        outputs.checkpoints = outputs.checkpoints.iter().map(moved).collect();
    }
    Some(record)
}
