//! Looks at the files of a step's record on this machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, Metadata};
use std::io::Read;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use bonfire_domain::WallMs;
use bonfire_domain::model::step_files::{
    ALL_FILES, FileRecord, LISTED_MAX, Listing, RootRecord, path_in,
};
use bonfire_domain::spec::Program;
use bonfire_store::listing::{self, list, list_project, listed_paths, names_below, stamp};

use super::usage::{self, Usage};
use super::{Disk, Surroundings, below, is_project, kept, may_be_writing, shown};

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
            disk.usages = usages(&files.collect::<Vec<_>>(), &named);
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

fn usages(files: &[String], named: &BTreeSet<String>) -> BTreeMap<String, Usage> {
    usage::of_files(files, named, start_of)
}

fn start_of(path: &str) -> String {
    let mut text = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(SOURCE_BYTES_MAX).read_to_end(&mut text));
    String::from_utf8_lossy(&text).into_owned()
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

/// A doubt for each file of a step that was touched after the step, and that no worker has
/// recorded. The worker may be older, may have another disk, or may have run the step in a
/// container.
///
/// - `ran`: from the start of the sweep to its end.
pub fn unrecorded(
    program: &Program,
    record: Option<&FileRecord>,
    ran: RangeInclusive<WallMs>,
    around: &Surroundings,
) -> Vec<String> {
    let listed = listed_paths(program);
    let in_command = listing::named_paths(program, &program.command);
    let is_judged = |path: &String| match record {
        Some(record) => record.roots.contains_key(path),
        // Without a record, only the files that the command names are compared.
        None => {
            around.has_compared_named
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

    // A folder in a variable is often a cache, to which other programs add files.
    let mut named = named_paths(program);
    named.retain(|path| {
        in_command.contains(path) || listed.contains(path) || Path::new(path).is_file()
    });
    let paths = named
        .iter()
        .filter(|path| !is_judged(path) && !is_output(path));
    let mut touched: Vec<String> = paths
        .filter_map(|path| touched_after(path, *ran.end()).next())
        .collect();
    if let Some(folder) = &around.folder {
        let used = used_files(folder, record, &named);
        let is_recorded = |path: &String| {
            let mut roots = record.iter().flat_map(|record| &record.roots);
            roots.any(|(root, listed)| {
                below(path, root)
                    .is_some_and(|name| name == "." || listed.last.files.contains_key(name))
            })
        };
        if program.files == ["."] {
            let code = used
                .iter()
                .filter(|path| listing::is_code(path) && !is_recorded(path) && !is_judged(path));
            touched.extend(code.filter_map(|path| touched_after(path, *ran.start()).next()));
        }

        // Code and settings name their data. What a step has written there is no change.
        let in_files: BTreeSet<String> = used
            .iter()
            .flat_map(|file| paths_in(program, file))
            .collect();
        let is_of_step = |path: &String| {
            let time = last_modified(path).0;
            around
                .times_of_others
                .iter()
                .any(|times| times.contains(&time))
        };
        let files = in_files
            .iter()
            .flat_map(|path| touched_after(path, *ran.end()));
        touched.extend(
            files
                .filter(|path| !is_recorded(path) && !is_of_step(path) && *path != around.pipeline)
                .take(1),
        );
    }

    let doubt = |path: &String| {
        let path = shown(path, around.folder.as_deref());
        format!("{path} was touched since, and no worker has recorded it")
    };
    touched.iter().map(doubt).collect()
}

/// The code and the settings of a project that a step has certainly used.
fn used_files(folder: &str, record: Option<&FileRecord>, named: &BTreeSet<String>) -> Vec<String> {
    let recorded = record.and_then(|record| record.roots.get(folder));
    let listing = recorded.map_or_else(|| list_project(folder), |root| root.first.clone());
    let files: Vec<String> = listing
        .files
        .keys()
        .map(|name| path_in(folder, name))
        .collect();
    let all = usages(&files, named).into_iter();
    all.filter_map(|(path, usage)| (usage == Usage::Used).then_some(path))
        .collect()
}

/// The paths that a file may name. In Python and its like, only quoted texts count.
fn paths_in(program: &Program, file: &str) -> BTreeSet<String> {
    let text = start_of(file);
    let has_bare_paths = !listing::is_code(file) || file.ends_with("sh");
    let texts = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'))
        .flat_map(|line| {
            let parts = line.split(['"', '\'']).enumerate();
            parts
                .filter(|(index, _)| has_bare_paths || index % 2 == 1)
                .map(|(_, part)| part)
        });
    // A sentence is no path.
    let texts = texts.filter(|text| has_bare_paths || !text.contains(' '));
    listing::named_paths(program, &texts.map(str::to_owned).collect::<Vec<_>>())
}

/// The files at or below a path that were modified after this time.
fn touched_after(root: &str, time: WallMs) -> impl Iterator<Item = String> {
    let paths = names_below(Path::new(root), false).map(move |name| path_in(root, &name));
    paths.filter(move |path| last_modified(path) > time)
}

/// 0 for anything but a file. A file that was moved or copied with its old time counts as modified.
fn last_modified(path: &str) -> WallMs {
    let file = Path::new(path).metadata().ok().filter(Metadata::is_file);
    let ms = file.map_or(0, |file| {
        file.ctime() * 1_000 + file.ctime_nsec() / 1_000_000
    });
    WallMs(ms.cast_unsigned())
}
