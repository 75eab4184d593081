//! Lists and compares the files in the archives of programs. An empty byte slice stands for an
//! archive without files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::time::{Duration, Instant};

use bonfire_domain::view::{FileDiff, StoredFile};
use similar::TextDiff;

/// Maximum unpacked size of an archive. Clients pack less than this.
const UNPACKED_BYTES_MAX: u64 = 768 << 20;
/// Maximum size of one file that is compared line by line.
const FILE_TEXT_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of all files of one archive that are compared line by line.
const TOTAL_TEXT_BYTES_MAX: u64 = 8 << 20;
/// Time limit for finding minimal diffs. After the limit, patches are still correct, but may be
/// longer than necessary.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(PartialEq)]
struct ArchivedFile {
    bytes: u64,
    mode: u32,
    digest: blake3::Hash,
    text: Option<String>,
}

pub(super) fn list(archive: &[u8]) -> io::Result<Vec<StoredFile>> {
    let entries = read(archive, &BTreeSet::new())?.into_iter();
    Ok(entries
        .map(|(name, ArchivedFile { bytes, .. })| StoredFile { name, bytes })
        .collect())
}

pub(super) fn diff(old: &[u8], new: &[u8]) -> io::Result<Vec<FileDiff>> {
    let before = read(old, &BTreeSet::new())?;
    let after = read(new, &BTreeSet::new())?;
    let names = before.keys().chain(after.keys());
    let changed: BTreeSet<_> = names
        .filter(|name| before.get(*name) != after.get(*name))
        .collect();
    let old = read(old, &changed)?;
    let new = read(new, &changed)?;
    let deadline = Instant::now() + SEARCH_TIME_MAX;

    Ok(changed
        .into_iter()
        .map(|name| diff_file(name, [old.get(name), new.get(name)], deadline))
        .collect())
}

/// Compares the old and the new version of a file.
fn diff_file(name: &str, sides: [Option<&ArchivedFile>; 2], deadline: Instant) -> FileDiff {
    let change = match sides {
        [None, _] => "added",
        [_, None] => "removed",
        [Some(old), Some(new)] if old.digest == new.digest => "mode changed",
        _ => "changed",
    };

    let [old, new] = sides.map(|side| side.map_or(Some(""), |entry| entry.text.as_deref()));
    let patch = old.zip(new).map(|(old, new)| {
        TextDiff::configure()
            .deadline(deadline)
            .diff_lines(old, new)
            .unified_diff()
            .to_string()
    });
    FileDiff {
        name: name.to_owned(),
        change: change.to_owned(),
        patch,
    }
}

/// Reads the entries of an archive. Keeps the text only of the files in `text_names`.
fn read(
    archive: &[u8],
    text_names: &BTreeSet<&String>,
) -> io::Result<BTreeMap<String, ArchivedFile>> {
    let mut entries = BTreeMap::new();
    let mut text_budget = TOTAL_TEXT_BYTES_MAX;
    if archive.is_empty() {
        return Ok(entries);
    }

    let mut archive = tar::Archive::new(zstd::Decoder::new(archive)?.take(UNPACKED_BYTES_MAX));
    for file in archive.entries()? {
        let mut file = file?;
        if !file.header().entry_type().is_file() {
            continue;
        }

        let name = file.path()?.display().to_string();
        let bytes = file.size();
        let mode = file.header().mode()?;
        let mut hasher = blake3::Hasher::new();
        let mut text = None;

        if text_names.contains(&name) && bytes <= FILE_TEXT_BYTES_MAX.min(text_budget) {
            let mut content = Vec::new();
            file.read_to_end(&mut content)?;
            hasher.update(&content);
            text = String::from_utf8(content)
                .ok()
                .filter(|text| !text.contains('\0'));
            if text.is_some() {
                text_budget -= bytes;
            }
        }

        let digest = hasher.update_reader(file)?.finalize();
        entries.insert(
            name,
            ArchivedFile {
                bytes,
                mode,
                digest,
                text,
            },
        );
    }

    Ok(entries)
}
