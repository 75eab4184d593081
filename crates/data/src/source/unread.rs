//! The files of a folder or pattern that are not read, each with the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bonfire_spec::text::list_first;
use itertools::Itertools;

use super::{RawChunk, RawRows, is_image_name};
use crate::convert::{file_names, find_file};
use crate::notice::Notice;

/// Maximum number of paths that a note names.
const NAMED_MAX: usize = 10;

/// Paths by the reason why they are not read.
#[derive(Debug, Default)]
pub(crate) struct Unread(BTreeMap<String, BTreeSet<PathBuf>>);

impl Unread {
    pub fn add(&mut self, path: PathBuf, reason: &str) {
        self.0.entry(reason.to_owned()).or_default().insert(path);
    }

    /// Removes the files that are not wanted.
    pub fn retain(
        &mut self,
        files: &mut Vec<PathBuf>,
        reason: &str,
        is_wanted: impl Fn(&PathBuf) -> bool,
    ) {
        for file in files.extract_if(.., |file| !is_wanted(file)) {
            self.add(file, reason);
        }
    }

    /// Forgets the paths below a folder.
    pub fn forget(&mut self, folder: &Path) {
        self.0.retain(|_, paths| {
            paths.retain(|path| !path.starts_with(folder));
            !paths.is_empty()
        });
    }

    /// One for each reason.
    pub fn notices(&self) -> impl Iterator<Item = Notice> {
        self.0
            .iter()
            .map(|(reason, paths)| notice(paths.iter(), reason))
    }
}

fn notice<'a>(paths: impl ExactSizeIterator<Item = &'a PathBuf> + Clone, reason: &str) -> Notice {
    let folders = paths.clone().filter(|path| path.is_dir()).count();
    let counts = [(paths.len() - folders, "file"), (folders, "folder")]
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, noun)| counted(count, noun))
        .join(" and ");
    let verb = if paths.len() == 1 { "is" } else { "are" };
    Notice::source(format!(
        "{counts} {verb} not read ({}): {reason}",
        listed(paths)
    ))
}

pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first paths, and the number of the others.
pub(super) fn listed(paths: impl ExactSizeIterator<Item: AsRef<Path>>) -> String {
    let names = paths.map(|path| {
        let name = path.as_ref().to_string_lossy();
        name.replace(char::is_control, " ")
    });
    list_first(names, NAMED_MAX)
}

/// The images in the folder of a table.
pub(super) struct OtherImages {
    all: Vec<PathBuf>,
    /// Those that no row has named so far, by their canonical paths.
    unnamed: BTreeMap<PathBuf, PathBuf>,
}

impl OtherImages {
    pub fn new(mut images: Vec<PathBuf>) -> OtherImages {
        images.sort();
        let entry = |path: &PathBuf| {
            (
                path.canonicalize().unwrap_or_else(|_| path.clone()),
                path.clone(),
            )
        };
        OtherImages {
            unnamed: images.iter().map(entry).collect(),
            all: images,
        }
    }

    pub fn remove_named(&mut self, chunk: &RawChunk) {
        if self.unnamed.is_empty() {
            return;
        }
        let names: Vec<String> = match &chunk.content {
            RawRows::Columns(columns) => columns.iter().flat_map(file_names).collect(),
            RawRows::Objects(rows) => {
                let texts = rows
                    .iter()
                    .flatten()
                    .filter_map(|(_, value)| value.as_str());
                texts
                    .filter(|text| is_image_name(text))
                    .map(str::to_owned)
                    .collect()
            }
        };
        let files = names
            .iter()
            .filter_map(|name| find_file(&chunk.file, name.trim()).ok());
        for file in files.filter_map(|file| file.canonicalize().ok()) {
            self.unnamed.remove(&file);
        }
    }

    /// The notice for a table whose rows have all been read, with their images.
    pub fn unnamed(&self) -> Option<Notice> {
        (!self.unnamed.is_empty())
            .then(|| notice(self.unnamed.values(), "not named in any row of the table"))
    }

    /// The notice for a table that is read without images.
    pub fn all(&self, source: &Path) -> Option<Notice> {
        let reason = format!(
            "images beside a table. To read them instead, use the pattern '{}'; if a column names them, set data.image (with init or dataset add: --type COLUMN=image)",
            source.join("**/*").display()
        );
        (!self.all.is_empty()).then(|| notice(self.all.iter(), &reason))
    }
}
