//! `data.files` and `data.stream`: the datasets of unchanged files that a program reads.

use std::collections::BTreeMap;

use serde_json::Value as Json;

use super::super::Spec;
use super::super::field_type::FieldType;
use super::super::problem::Sink;
use super::super::tree::{Node, Scalar};
use super::Program;
use crate::dataset::parse_version;
use crate::id::Digest;

const FILES: &str = "data.files";
/// The keys of `data` that only programs have.
pub(in super::super) const DATA_KEYS: [&str; 3] = [FILES, "data.stream", "data.in_place"];
const SOURCES_MAX: usize = 64;

/// An entry of `data.files`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSource<'a> {
    /// The subfolder in which the program finds its files. Empty if `data.files` is a single
    /// source.
    pub folder: &'a str,
    /// A path, a URL or `name[@version]`. After submission `name@` with the complete digest.
    pub text: &'a str,
}

impl FileSource<'_> {
    /// Its path in the spec.
    pub fn key(&self) -> String {
        match self.folder {
            "" => FILES.to_owned(),
            folder => format!("{FILES}.{folder}"),
        }
    }

    /// `None` before submission.
    pub fn version(&self) -> Option<Digest> {
        parse_version(self.text)
    }
}

impl Spec {
    /// The entries of `data.files`.
    pub fn file_sources(&self) -> impl Iterator<Item = FileSource<'_>> {
        self.program.iter().flat_map(|one| one.file_sources())
    }
}

impl Program {
    pub fn file_sources(&self) -> impl Iterator<Item = FileSource<'_>> {
        let entries = self.data_files.iter();
        entries.map(|(folder, text)| FileSource { folder, text })
    }

    /// `data.files` in the form of a file.
    pub(in super::super) fn data_files_json(&self) -> Option<Json> {
        match self.data_files.get("") {
            Some(only) => Some(only.as_str().into()),
            None if self.data_files.is_empty() => None,
            None => serde_json::to_value(&self.data_files).ok(),
        }
    }

    pub(in super::super) fn set_data_files(&mut self, value: Json) {
        self.data_files = match value {
            Json::String(only) => BTreeMap::from([(String::new(), only)]),
            map => serde_json::from_value(map).unwrap_or_default(),
        };
    }

    /// Whether both find their data at the same places and in the same way. The sources are not
    /// compared.
    pub(in super::super) fn reads_data_like(&self, other: &Program) -> bool {
        self.streams == other.streams && self.data_files.keys().eq(other.data_files.keys())
    }
}

/// Whether `data` is about rows, and not about unchanged files.
pub(super) fn has_rows(root: &Node) -> bool {
    root.get("data").is_some() && DATA_KEYS.iter().all(|key| root.find(key).is_none())
}

/// Reports invalid names and combinations.
pub(super) fn check(root: &Node, program: &Program, sink: &mut Sink) {
    let Some(files) = root.find(FILES) else {
        for key in DATA_KEYS.into_iter().filter(|key| root.find(key).is_some()) {
            let message = "only works with data.files; name the folder or dataset there";
            sink.refuse(root, key, message);
        }
        return;
    };
    if root.find("data.dataset").is_some() {
        let message = "cannot be combined with data.dataset; for several datasets, write data.files: { train: ..., valid: ... }";
        sink.refuse(root, FILES, message);
    }
    if sink.has_problem(FILES) {
        return;
    }
    let count = program.data_files.len();
    if !(1..=SOURCES_MAX).contains(&count) {
        let message = format!("expected 1 to {SOURCES_MAX} sources, found {count}");
        sink.refuse(root, FILES, message);
    }
    for entry in files.entries() {
        if let Err(message) = FieldType::Name.read_scalar(&Scalar::Text(entry.key.clone())) {
            let message = format!("each key is the name of a subfolder: {message}");
            sink.push(entry.at, FILES, message);
        }
    }
}
