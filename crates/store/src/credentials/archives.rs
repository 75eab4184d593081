//! Looks for credentials in compressed files, and in tar and zip archives, such as a fleet's backup
//! or an old copy of a project.

use std::io::{Cursor, Read};
use std::path::Path;

use super::{Credentials, DATA_MARKER, SEARCHED_DATA_BYTES_MAX};
use crate::Decompressed;

/// How much of a file's start shows its format.
pub(super) const MAGIC_BYTES: u64 = 262;
const TAR_MAGIC_OFFSET: usize = 257;
/// How often an archive may have been compressed.
const LAYERS_MAX: usize = 2;
/// The folders at the top of a backup, and the most files that it can have there.
const BACKUP_FOLDERS: [&str; 4] = ["blobs", "log", "runs", "tracker"];
const BACKUP_FILES_MAX: usize = 16;
/// Of an archive that is no backup, only so many unpacked bytes are read.
const UNPACKED_BYTES_MAX: u64 = 256 << 20;

/// The worst that `find` says of a file in the archive. `None` for other formats.
///
/// - `start`: at least the first [`MAGIC_BYTES`] of the file. `rest` follows them. A zip file is
///   only searched if `start` has all of it.
/// - `is_shard`: only a backup is looked for, since a dataset may have thousands of archives.
pub(super) fn search(
    path: &Path,
    start: &[u8],
    rest: impl Read,
    is_shard: bool,
    find: impl Fn(&Path, &[u8]) -> Option<Credentials>,
) -> Option<Credentials> {
    let judge = |name: &str, content: &[u8]| {
        let path = Path::new(name);
        if path.ends_with("format") && content.starts_with(DATA_MARKER) {
            return Some(Credentials::FleetToken);
        }
        if is_shard { None } else { find(path, content) }
    };
    if is_zip(start) {
        return search_zip(start, judge);
    }

    let mut archive = match unpack(Box::new(start.chain(rest)))? {
        Unpacked::Tar(content) => tar::Archive::new(content),
        Unpacked::File(content) => {
            return judge(&path.with_extension("").to_string_lossy(), &content);
        }
    };
    let mut found = None;
    let mut may_be_backup = true;
    let mut top_files = 0;

    for mut entry in archive.entries().ok()?.map_while(Result::ok) {
        let name = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let name = name.trim_start_matches("./");
        may_be_backup &= match name.split_once('/') {
            Some((top, _)) => BACKUP_FOLDERS.contains(&top),
            None => {
                top_files += 1;
                top_files <= BACKUP_FILES_MAX
            }
        };
        if !may_be_backup && (is_shard || entry.raw_file_position() > UNPACKED_BYTES_MAX) {
            break;
        }
        if !entry.header().entry_type().is_file() {
            continue;
        }

        let mut content = Vec::new();
        if entry.size() <= SEARCHED_DATA_BYTES_MAX && entry.read_to_end(&mut content).is_err() {
            break;
        }
        found = found.max(judge(name, &content));
        if found == Some(Credentials::FleetToken) {
            break;
        }
    }
    found
}

pub(super) fn is_zip(start: &[u8]) -> bool {
    start.starts_with(b"PK\x03\x04")
}

fn search_zip(
    file: &[u8],
    judge: impl Fn(&str, &[u8]) -> Option<Credentials>,
) -> Option<Credentials> {
    let mut archive = zip::ZipArchive::new(Cursor::new(file)).ok()?;
    let mut found = None;
    let mut unpacked_bytes = 0;
    for index in 0..archive.len() {
        let Ok(mut entry) = archive.by_index(index) else {
            continue;
        };
        let mut content = Vec::new();
        if entry.size() <= SEARCHED_DATA_BYTES_MAX && unpacked_bytes <= UNPACKED_BYTES_MAX {
            let mut limited = entry.by_ref().take(SEARCHED_DATA_BYTES_MAX);
            unpacked_bytes += limited.read_to_end(&mut content).unwrap_or(0) as u64;
        }
        found = found.max(judge(&String::from_utf8_lossy(entry.name_raw()), &content));
    }
    found
}

enum Unpacked<'a> {
    Tar(Box<dyn Read + 'a>),
    /// The content of a single compressed file; empty if it is too large to be searched.
    File(Vec<u8>),
}

/// Removes the layers of gzip and zstd. `None` for a plain file that is no tar archive.
fn unpack<'a>(mut file: Box<dyn Read + 'a>) -> Option<Unpacked<'a>> {
    for layers in 0..=LAYERS_MAX {
        let mut content = Decompressed::new(file).ok()?;
        if content.was_compressed() {
            file = Box::new(content);
            continue;
        }

        let mut start = Vec::new();
        let mut limited = content.by_ref().take(MAGIC_BYTES);
        limited.read_to_end(&mut start).ok()?;
        let is_tar = start.get(TAR_MAGIC_OFFSET..) == Some(b"ustar");
        let whole = Cursor::new(start).chain(content);
        if is_tar {
            return Some(Unpacked::Tar(Box::new(whole)));
        }
        if layers == 0 {
            return None;
        }

        let mut single = Vec::new();
        let mut limited = whole.take(SEARCHED_DATA_BYTES_MAX + 1);
        if limited.read_to_end(&mut single).ok()? as u64 > SEARCHED_DATA_BYTES_MAX {
            single.clear();
        }
        return Some(Unpacked::File(single));
    }
    None
}
