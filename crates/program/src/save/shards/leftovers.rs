//! A manual run may have left the parts of all processes in the project. Each worker then saves its
//! own new part, and the old parts of the other workers. So a file that is unchanged since the
//! project's upload is dropped if another worker has written the same path.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use bonfire_collective::Group;
use bonfire_domain::Digest;
use bonfire_runtime::protocol::spool::{sent_versions, versions_below};

use super::{delete, group_error};

/// The number of message tags that [`remove`] uses.
pub(super) const TAGS: u64 = 2;

/// Deletes the outdated parts from `folder`, which has this worker's copies for a checkpoint. All
/// workers must call this function.
///
/// - `tag`: the last tag that was used for this checkpoint.
///
/// # Errors
/// The other workers cannot be reached.
pub(super) fn remove(group: &mut Group, tag: u64, folder: &Path, spool: &Path) -> io::Result<()> {
    let sent = sent_versions(spool);
    let (old, written): (Vec<_>, Vec<_>) = versions_below(folder)
        .into_iter()
        .partition(|(_, version)| sent.contains(version));
    let counts = group.all_gather(tag + 1, &[old.len() as f64]);
    if counts.map_err(group_error)?.concat().iter().sum::<f64>() < 1.0 {
        return Ok(());
    }
    let own: Vec<f64> = written
        .iter()
        .map(|(path, _)| path_hash(path) as f64)
        .collect();
    let all = group.all_gather(tag + 2, &own).map_err(group_error)?;
    let all: BTreeSet<u64> = all.iter().flatten().map(|hash| *hash as u64).collect();
    for (path, _) in old
        .iter()
        .filter(|(path, _)| all.contains(&path_hash(path)))
    {
        delete(&folder.join(path));
    }
    Ok(())
}

/// A hash of six bytes, because workers exchange only floats, and a float holds six bytes exactly.
fn path_hash(path: &str) -> u64 {
    let digest = Digest::of(path.as_bytes());
    let bytes = digest.0.iter().take(6);
    bytes.fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}
