//! Looks at the files of a step's record on this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_domain::WallMs;
use bonfire_domain::model::step_files::{
    ALL_FILES, FileRecord, LISTED_MAX, Listing, RootRecord, path_in,
};
use bonfire_domain::spec::Program;
use bonfire_store::listing::{self, list, listed_paths, stamp};

use super::{Disk, Surroundings, is_project, kept, usage};

/// Only so much of a file is searched for the names of other files.
const SOURCE_BYTES_MAX: u64 = 1 << 20;

/// - `started`: when the sweep started. That matters only in a copy. In place, the worker has
///   checked that it has this folder.
pub fn look(
    program: &Program,
    record: &FileRecord,
    started: WallMs,
    around: &Surroundings,
) -> Disk {
    let folder = around.folder.as_deref();
    let started = folder.is_none().then_some(started);
    let mut disk = Disk {
        missing: kept(record),
        ..Disk::default()
    };
    disk.missing
        .retain(|path| Path::new(path).symlink_metadata().is_err());

    for (path, root) in &record.roots {
        if is_project(path, root, folder) {
            let files = root.first.files.keys().map(|name| path_in(path, name));
            let mut named = named_paths(program);
            named.extend(record.roots.keys().cloned());
            disk.usages = usage::of_files(&files.collect::<Vec<_>>(), &named, start_of);
            disk.roots.insert(path.clone(), stamp_again(path, root));
            continue;
        }

        let Some(listing) = list_again(path, root) else {
            let has_parent = Path::new(path).parent().is_some_and(Path::exists);
            if started.is_some() && !has_parent {
                disk.foreign.insert(path.clone());
            }
            continue;
        };
        if let Some(started) = started {
            let names = listing.files.keys().filter(|name| *name != ALL_FILES);
            let files = names.map(|name| path_in(path, name));
            disk.foreign
                .extend(files.filter(|file| last_change(Path::new(file)) < started));
        }
        disk.roots.insert(path.clone(), listing);
    }
    disk
}

fn list_again(path: &str, root: &RootRecord) -> Option<Listing> {
    if !root.first.is_partial && !root.last.is_partial {
        return list(path, root.is_listed, 2 * LISTED_MAX);
    }

    // New files could have pushed the recorded ones out of a listing.
    let mut all = list(path, root.is_listed, 0)?;
    all.files
        .retain(|name, _| root.last.files.contains_key(name));
    all.files.extend(stamp_again(path, root).files);
    Some(all)
}

/// The present state of the recorded files.
fn stamp_again(path: &str, root: &RootRecord) -> Listing {
    let mut recorded: BTreeMap<_, _> = root.first.files.iter().collect();
    recorded.extend(&root.last.files);
    let files = recorded.into_iter().filter_map(|(name, old)| {
        let new = stamp(Path::new(&path_in(path, name)), old.digest.is_some())?;
        Some((name.clone(), new))
    });
    Listing {
        files: files.collect(),
        is_partial: root.first.is_partial,
    }
}

pub(super) fn start_of(path: &str) -> String {
    let mut text = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(SOURCE_BYTES_MAX).read_to_end(&mut text));
    String::from_utf8_lossy(&text).into_owned()
}

/// Whether a folder or link may have been put at its path after its last new entry.
pub(super) fn is_moved(entry: &std::fs::Metadata) -> bool {
    entry.is_symlink() || (entry.ctime(), entry.ctime_nsec()) != (entry.mtime(), entry.mtime_nsec())
}

/// When a path last came to mean other bytes. `mv` and `cp -p` keep the time of modification, but
/// not that of the last change of status. For a folder, a new entry changes both times.
fn last_change(path: &Path) -> WallMs {
    let above = path.ancestors().flat_map(Path::symlink_metadata);
    let times = above
        .filter(is_moved)
        .chain(path.metadata())
        .map(|entry| entry.ctime() * 1_000 + entry.ctime_nsec() / 1_000_000);
    WallMs(times.max().unwrap_or(0).cast_unsigned())
}

/// The paths that a step names for all of its trials, whether they exist or not.
pub fn named_paths(program: &Program) -> BTreeSet<String> {
    let mut paths = listing::named_paths(program, &program.command);
    paths.extend(listed_paths(program));
    paths.extend(listing::paths_in_env(program));
    paths
}
