//! The sizes of the files of a save, which show whether the save is like the previous save.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::super::listing::FingerprintsByPath;

/// What transformers and `torch.distributed.checkpoint` write last.
const LAST_FILES: [&str; 2] = ["trainer_state.json", ".metadata"];

/// The sizes of the files that a save has written, by their paths within the checkpoint.
pub(super) type SaveFileSizes = BTreeMap<PathBuf, u64>;

/// Whether a save has all files of the last save, and about the same size. Without a last save,
/// only a single file or a folder with one of `LAST_FILES` looks finished.
pub(super) fn look_finished(sizes: &SaveFileSizes, last: Option<&SaveFileSizes>) -> bool {
    let has = |name: &str| sizes.get(Path::new(name)).is_some_and(|bytes| *bytes > 0);
    let total = |sizes: &SaveFileSizes| sizes.values().sum::<u64>();
    let is_like = |last: &SaveFileSizes| {
        last.keys().all(|name| sizes.contains_key(name))
            && total(sizes) >= total(last) - total(last) / 100
    };
    // A single file has an empty path within the checkpoint.
    LAST_FILES.into_iter().any(has) || last.map_or(has(""), is_like)
}

/// The files of the other parts are listed under the number of the part, since the part's name may
/// differ in the next save.
pub(super) fn sizes(
    before: &FingerprintsByPath,
    after: &FingerprintsByPath,
    checkpoint: &Path,
    parts: &[PathBuf],
) -> SaveFileSizes {
    let mut sizes = written(before, after, checkpoint);
    let other_parts = parts.iter().filter(|part| *part != checkpoint);
    for (number, part) in other_parts.enumerate() {
        for (name, bytes) in written(before, after, part) {
            sizes.insert(Path::new(&format!("/{number}")).join(name), bytes);
        }
    }
    sizes
}

fn written(
    before: &FingerprintsByPath,
    after: &FingerprintsByPath,
    checkpoint: &Path,
) -> SaveFileSizes {
    let files = after
        .iter()
        .filter(|(path, fingerprint)| before.get(*path) != Some(*fingerprint));
    let sizes = files.filter_map(|(path, fingerprint)| {
        Some((
            path.strip_prefix(checkpoint).ok()?.to_owned(),
            fingerprint.bytes,
        ))
    });
    sizes.collect()
}
