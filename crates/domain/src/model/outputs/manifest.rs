//! A list of files whose contents are concatenated and split into chunks. As a result, many small
//! files need few blobs, and a file may be larger than a blob.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Links;
use crate::dataset::BlobRef;
use crate::id::Digest;

const FORMAT: u16 = 1;

/// Stored as a blob: a `u16` format number, then postcard.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FileManifest {
    pub chunks: Vec<BlobRef>,
    pub files: Vec<ManifestFile>,
    /// The symbolic links. If there are any, they are stored after the other fields. Earlier
    /// releases stop reading before them.
    #[serde(skip)]
    pub links: Links,
    /// If there are any details, they are stored after the links.
    #[serde(skip)]
    pub details: FileDetails,
}

/// What the input of a step needs to know about a set of outputs, besides names and bytes. It
/// describes the set's entries too. This struct is stored with postcard, so its fields must never
/// change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FileDetails {
    pub executables: BTreeSet<String>,
    pub empty_folders: BTreeSet<String>,
    /// The files that are no ordinary outputs.
    pub kinds: BTreeMap<String, FileKind>,
    /// Some of the files that the program has left beside its outputs, and that are not stored.
    pub omitted: BTreeMap<String, Omission>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileKind {
    /// The file came with the program's code, and the attempt has not changed it.
    Uploaded,
    /// The file belongs to a checkpoint, so a restart does not begin the file anew.
    Checkpoint,
    /// The file belongs to a checkpoint, and is only stored because its attempt broke off.
    Rescued,
}

/// Why a file is not among the outputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Omission {
    /// See [`FileKind::Uploaded`].
    Uploaded,
    /// The file does not match `keep`, or is a checkpoint, a cache or credentials.
    NotKept,
}

impl FileDetails {
    pub fn is_empty(&self) -> bool {
        *self == FileDetails::default()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ManifestFile {
    pub name: String,
    /// The digest and the size of the whole file.
    pub content: BlobRef,
    /// Where the file begins, counted from the start of the first chunk.
    pub offset: u64,
}

/// A byte range of a chunk.
pub type Span = (Digest, Range<u64>);

impl FileManifest {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = FORMAT.to_le_bytes().to_vec();
        // Writing plain data to a vector cannot fail.
        let _ = if !self.details.is_empty() {
            postcard::to_extend(&(self, &self.links, &self.details), &mut bytes)
        } else if self.links.is_empty() {
            postcard::to_extend(self, &mut bytes)
        } else {
            postcard::to_extend(&(self, &self.links), &mut bytes)
        };
        bytes
    }

    /// Returns `None` if the bytes have another format or are not a manifest.
    pub fn decode(bytes: &[u8]) -> Option<FileManifest> {
        let (mut manifest, mut rest) =
            postcard::take_from_bytes::<FileManifest>(bytes.strip_prefix(&FORMAT.to_le_bytes())?)
                .ok()?;
        if !rest.is_empty() {
            (manifest.links, rest) = postcard::take_from_bytes(rest).ok()?;
        }
        if !rest.is_empty() {
            manifest.details = postcard::from_bytes(rest).ok()?;
        }
        Some(manifest)
    }

    /// The byte ranges of the chunks that hold the `bytes` bytes from `offset` on.
    pub fn spans(&self, offset: u64, bytes: u64) -> Vec<Span> {
        let mut start = 0_u64;
        let mut spans = Vec::new();
        for chunk in &self.chunks {
            let within = |position: u64| position.saturating_sub(start).min(chunk.bytes);
            let range = within(offset)..within(offset.saturating_add(bytes));
            if !range.is_empty() {
                spans.push((chunk.digest, range));
            }
            start = start.saturating_add(chunk.bytes);
        }
        spans
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spans_of_any_range_have_its_bytes() {
        let chunks = ["abc", "d", "efgh"];
        let blob = |text: &str| BlobRef::of(text.as_bytes());
        let manifest = FileManifest {
            chunks: chunks.map(blob).into(),
            ..FileManifest::default()
        };
        let read = |(digest, range): Span| {
            let chunk = chunks
                .into_iter()
                .find(|chunk| blob(chunk).digest == digest)?;
            chunk.get(range.start as usize..range.end as usize)
        };
        for (from, to) in (0..=8).flat_map(|from| (from..=8).map(move |to| (from, to))) {
            let spans = manifest.spans(from as u64, (to - from) as u64);
            let found: Option<String> = spans.into_iter().map(read).collect();
            assert_eq!(found.as_deref(), chunks.concat().get(from..to));
        }
    }

    #[test]
    fn the_stored_bytes_do_not_change() {
        let content = BlobRef {
            digest: Digest([7; 32]),
            bytes: 3,
        };
        let file = ManifestFile {
            name: "a".to_owned(),
            content,
            offset: 5,
        };
        let mut manifest = FileManifest {
            chunks: vec![content],
            files: vec![file],
            ..FileManifest::default()
        };
        let bytes = [
            &[1, 0, 1][..],
            &[7; 32],
            &[3, 1, 1, b'a'],
            &[7; 32],
            &[3, 5],
        ]
        .concat();
        assert_eq!(manifest.encode(), bytes);
        assert_eq!(FileManifest::decode(&bytes).as_ref(), Some(&manifest));

        manifest.details = FileDetails {
            executables: ["a".to_owned()].into(),
            empty_folders: ["b".to_owned()].into(),
            kinds: [("a".to_owned(), FileKind::Rescued)].into(),
            omitted: [("c".to_owned(), Omission::NotKept)].into(),
        };
        let details = [0, 1, 1, b'a', 1, 1, b'b', 1, 1, b'a', 2, 1, 1, b'c', 1];
        let bytes = [&bytes[..], &details].concat();
        assert_eq!(manifest.encode(), bytes);
        assert_eq!(FileManifest::decode(&bytes), Some(manifest));
    }
}
