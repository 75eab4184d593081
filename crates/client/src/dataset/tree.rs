//! Datasets of unchanged files: their import, export and comparison.

mod journals;
mod store;

use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

use bonfire_data::files::{self, Import, Index, Source, Store, Unpacker};
pub use bonfire_data::files::{Difference, ImportedFiles};
use bonfire_data::{DataError, Progress};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetManifest, FileTree};

use self::journals::Journals;
use self::store::FleetStore;
use super::import::add_version;
use crate::{Client, Error, Location, cannot_write, documents, text};

/// Maximum number of versions in which an import looks for one from its source.
const SEARCHED_MAX: usize = 8;
/// Maximum number of paths that are shown for each kind of change.
const SHOWN_MAX: usize = 5;

/// Whether a dataset with this name exists and has rows.
///
/// # Errors
/// The fleet does not answer.
pub async fn has_rows(client: &Client, name: &str) -> Result<bool, Error> {
    let newest = super::newest_of_any_kind(client, name).await?;
    Ok(newest.is_some_and(|newest| newest.tree.is_none()))
}

/// Uploads the files of a source that the fleet lacks, and makes them the newest version of a
/// dataset.
///
/// # Errors
/// The dataset has rows, files cannot be read, the fleet refuses them, Ctrl-C.
pub async fn import(
    client: &Client,
    name: &str,
    source: Arc<dyn Source>,
    is_in_place: bool,
) -> Result<ImportedFiles, Error> {
    if has_rows(client, name).await? {
        let text = format!("{name} is a dataset of rows, which these files would replace");
        return Err(Error::invalid(text).hint("choose another name with --name"));
    }

    let from = source.name();
    check_outside(client, &from)?;
    let versions = earlier_versions(client, name, &from).await?;
    let (scratch, _lock) = client.scratch()?;
    let journals = Journals::open(client, &from, scratch.path());
    let earlier = journals.earlier.clone();
    let journal = journals.own.clone();
    let folder = scratch.path().to_owned();
    let stop = client.stop.clone();
    let reporter = client.reporter;

    let run = move |store: &FleetStore| {
        let import = Import {
            source: &*source,
            store,
            is_in_place,
            versions: &versions,
            journals: &earlier,
            journal: &journal,
            scratch: &folder,
        };
        let mut listing = Some(reporter.transfer(&format!("listing {from}"), "files"));
        let mut reading = None;
        import.run(&mut |progress| {
            match (progress, &mut listing) {
                (Progress::Rows { done, total }, Some(listing)) => listing.update(done, total),
                (Progress::Rows { done, total } | Progress::Bytes { done, total }, listing) => {
                    *listing = None;
                    let begin = || reporter.transfer(&format!("importing {from}"), "bytes");
                    reading.get_or_insert_with(begin).update(done, total);
                }
            }
            !stop.is_cancelled()
        })
    };

    let mut imported = FleetStore::run(client, run).await.map_err(|failure| {
        if journals.has_progress() {
            failure.hint("the same command goes on with the files that are not uploaded yet")
        } else {
            failure
        }
    })?;

    for warning in &imported.warnings {
        client.reporter.warn(&text::visible(warning));
    }

    add_version(client, name, &imported.manifest).await?;
    // If the fleet had this version already, it keeps its own manifest, with other stamps and
    // perhaps other packs.
    let stored = documents::manifest(&client.fleet, imported.manifest.version).await?;
    journals.finish(stored.tree == imported.manifest.tree);

    if stored.tree != imported.manifest.tree {
        check_complete(client, name, &stored, &imported.manifest).await?;
        imported.manifest = stored;
    }

    Ok(imported)
}

/// Refuses a source with the data directory in it, which would change while it is read.
fn check_outside(client: &Client, source: &str) -> Result<(), Error> {
    if let Location::Directory(data) = &client.location
        && let Ok(data) = data.canonicalize()
        && let Ok(below) = data.strip_prefix(source)
        && !below.iter().any(|part| part == files::OWN_FOLDER)
    {
        let text = format!("{source} contains the data directory {}", data.display());
        return Err(Error::invalid(text).hint("move the files into a folder of their own"));
    }
    Ok(())
}

/// The newest version of a dataset, and the newest one from this source.
async fn earlier_versions(
    client: &Client,
    name: &str,
    source: &str,
) -> Result<Vec<FileTree>, Error> {
    let all = super::find(client, name).await?.map(|found| found.versions);
    let newest_first = all.into_iter().flatten().rev().take(SEARCHED_MAX);
    let mut found = Vec::new();
    for version in newest_first.filter_map(|version| Digest::parse(&version)) {
        let manifest = documents::manifest(&client.fleet, version).await?;
        let is_from_source = manifest.source == source;
        if found.is_empty() || is_from_source {
            found.extend(manifest.tree);
        }
        if is_from_source {
            break;
        }
    }
    Ok(found)
}

/// Checks the blobs of a stored version that an import of the same files has not seen.
async fn check_complete(
    client: &Client,
    name: &str,
    stored: &DatasetManifest,
    imported: &DatasetManifest,
) -> Result<(), Error> {
    let blobs = client.fleet.blobs();
    for file in &stored.files {
        // Their blobs are sorted.
        let is_seen = imported
            .files
            .binary_search_by_key(&file.blob, |f| f.blob)
            .is_ok();
        if !is_seen && blobs.size(file.blob.digest).await?.is_none() {
            let version = stored.version.short();
            let text = format!(
                "the fleet has these files as {name}@{version}, but has lost a part of them"
            );
            return Err(Error::failed(text)
                .hint("restore a backup, or delete that version and import again"));
        }
    }
    Ok(())
}

/// Writes the files of a version to a new or empty folder. It appears only when it is complete.
///
/// # Errors
/// The folder has files or too little space, the fleet lacks a blob, Ctrl-C.
pub async fn export(client: &Client, tree: &FileTree, to: &Path) -> Result<(), Error> {
    if let Some(place) = &tree.place {
        return Err(
            Error::invalid("the fleet has no copy of a dataset in place")
                .hint(format!("copy the files from {}", text::visible(place))),
        );
    }

    let is_empty = to.read_dir().is_ok_and(|mut all| all.next().is_none());
    if to.exists() && !is_empty {
        let text = format!("{} exists", to.display());
        return Err(Error::invalid(text).hint("this dataset has files: name a new or empty folder"));
    }

    let to = to
        .canonicalize()
        .or_else(|_| std::path::absolute(to))
        .map_err(cannot_write(to))?;

    // An empty folder may be a mount point, or somebody's working directory, so it is filled and
    // not replaced.
    let beside = if is_empty {
        &to
    } else {
        to.parent().unwrap_or(&to)
    };
    let (scratch, _lock) = crate::scratch::create(beside)?;
    let free = bonfire_store::free_bytes(scratch.path());
    if tree.bytes > free {
        let needed = text::bytes(tree.bytes);
        let free = text::bytes(free);
        let to = to.display();
        return Err(Error::failed(format!(
            "{to}: the files need {needed}, and {free} are free"
        )));
    }

    let unfinished = scratch.path().join("files");
    let tree = tree.clone();
    let folder = unfinished.clone();
    let reporter = client.reporter;
    FleetStore::run(client, move |store| {
        let mut index = Index::default();
        for part in &tree.index {
            index.add_part(&store.get(*part)?)?;
        }
        let unpacker = Unpacker::new(&index, &folder)?;
        let total: u64 = index.packs().iter().map(|pack| pack.blob.bytes).sum();
        let mut transfer = reporter.transfer("exporting", "bytes");
        let mut done = 0;
        for (number, pack) in index.packs().iter().enumerate() {
            unpacker.unpack(number, &mut Cursor::new(store.get(pack.blob)?))?;
            done += pack.blob.bytes;
            transfer.update(done, Some(total));
        }
        Ok::<(), DataError>(())
    })
    .await?;

    let moved = if is_empty {
        unfinished.read_dir().and_then(|mut entries| {
            entries.try_for_each(|entry| {
                let entry = entry?;
                std::fs::rename(entry.path(), to.join(entry.file_name()))
            })
        })
    } else {
        std::fs::rename(&unfinished, &to)
    };
    moved.map_err(cannot_write(&to))
}

/// Checks that the files of a version in place are as they were.
///
/// # Errors
/// A file has changed or is gone.
pub async fn verify_in_place(
    client: &Client,
    tree: FileTree,
    source: Arc<dyn Source>,
) -> Result<(), Error> {
    let root = source.root();
    match FleetStore::run(client, move |store| {
        files::first_changed(&tree, &*source, store)
    })
    .await?
    {
        Some(path) => Err(Error::failed(text::visible(&format!(
            "{root}/{path} has changed or is gone"
        )))
        .hint("add the files again, as a new version")),
        None => Ok(()),
    }
}

/// Which files differ between two versions.
///
/// # Errors
/// The fleet lacks a part of their indexes.
pub async fn compare(
    client: &Client,
    before: &FileTree,
    after: &FileTree,
) -> Result<Difference, Error> {
    let before = before.clone();
    let after = after.clone();
    FleetStore::run(client, move |store| files::compare(&before, &after, store)).await
}

/// One line for each kind of change.
pub fn describe(difference: &Difference) -> Vec<String> {
    let kinds = [
        ("added", &difference.added),
        ("removed", &difference.removed),
        ("changed", &difference.changed),
    ];
    let line = |(kind, found): (&str, &files::Paths)| {
        let shown: Vec<String> = found
            .paths
            .iter()
            .take(SHOWN_MAX)
            .map(|path| text::visible(path))
            .collect();
        let more = match found.files - shown.len() as u64 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let size = size(found.files, found.bytes);
        (found.files > 0).then(|| format!("{kind}: {size}: {}{more}", shown.join(", ")))
    };
    kinds.into_iter().filter_map(line).collect()
}

/// Such as `3 files, 1.2 MB`.
pub fn size(files: u64, bytes: u64) -> String {
    format!("{}, {}", text::count(files, "file"), text::bytes(bytes))
}
