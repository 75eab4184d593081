//! Looks at the files of a step's record on this machine.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_domain::WallMs;
use bonfire_domain::model::step_files::{FileRecord, LISTED_MAX, Listing, RootRecord, path_in};
use bonfire_domain::spec::Program;
use bonfire_store::listing::{self, list, listed_paths, stamp};

use super::{Disk, Surroundings, below, kept, may_be_writing, shown};

/// - `started`: when the sweep started, if it ran in a copy. In place, the worker has checked that
///   it has this folder.
pub fn look(record: &FileRecord, started: Option<WallMs>) -> Disk {
    let mut disk = Disk {
        missing: kept(record),
        ..Disk::default()
    };
    disk.missing
        .retain(|path| Path::new(path).symlink_metadata().is_err());

    for (path, root) in &record.roots {
        let Some(listing) = list_again(path, root) else {
            let has_parent = Path::new(path).parent().is_some_and(Path::exists);
            if started.is_some() && !has_parent {
                disk.foreign.insert(path.clone());
            }
            continue;
        };
        if let Some(started) = started {
            let files = listing.files.keys().map(|name| path_in(path, name));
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
    Path::new(path).metadata().ok()?;
    let recorded = root.first.files.iter().chain(&root.last.files);
    let files = recorded.filter_map(|(name, old)| {
        let new = stamp(Path::new(&path_in(path, name)), old.digest.is_some())?;
        Some((name.clone(), new))
    });
    Some(Listing {
        files: files.collect(),
        is_partial: true,
    })
}

/// When a path last came to mean other bytes. `mv` and `cp -p` keep the time of modification, but
/// not that of the last change of status. For a folder, a new entry changes both times.
fn last_change(path: &Path) -> WallMs {
    let is_moved = |entry: &std::fs::Metadata| {
        entry.is_symlink()
            || (entry.ctime(), entry.ctime_nsec()) != (entry.mtime(), entry.mtime_nsec())
    };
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

/// A doubt for each path that a step names, and that exists here, but that no worker has recorded.
/// The worker may be older, may have another disk, or may have run the step in a container.
pub fn unrecorded(
    program: &Program,
    record: Option<&FileRecord>,
    around: &Surroundings,
) -> Vec<String> {
    let listed = listed_paths(program);
    let in_command = listing::named_paths(program, &program.command);
    let is_judged = |path: &String| match record {
        Some(record) => record.roots.contains_key(path),
        // Without a record, only the files that the command names are compared.
        None => {
            program.here.is_some()
                && in_command.contains(path)
                && !listed.contains(path)
                && Path::new(path).is_file()
        }
    };
    let is_output = |path: &String| {
        let mut outputs = around.outputs_of_others.iter();
        outputs.any(|output| below(output, path).is_some())
    };
    // A running step has not reported the files that it creates.
    if record.is_some_and(|record| may_be_writing(record, around)) {
        return Vec::new();
    }

    named_paths(program)
        .iter()
        .filter(|path| Path::new(path).exists() && !is_judged(path) && !is_output(path))
        .map(|path| {
            let path = shown(path, around.folder.as_deref());
            format!("no worker has recorded {path}")
        })
        .collect()
}
