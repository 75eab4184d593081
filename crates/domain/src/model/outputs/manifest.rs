//! A list of files whose contents are concatenated and split into chunks. As a result, many small
//! files need few blobs, and a file may be larger than a blob.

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
        // Writing plain data to a vector cannot fail.
        let bytes = postcard::to_extend(self, FORMAT.to_le_bytes().to_vec()).unwrap_or_default();
        if self.links.is_empty() {
            bytes
        } else {
            postcard::to_extend(&self.links, bytes).unwrap_or_default()
        }
    }

    /// Returns `None` if the bytes have another format or are not a manifest.
    pub fn decode(bytes: &[u8]) -> Option<FileManifest> {
        let (mut manifest, rest) =
            postcard::take_from_bytes::<FileManifest>(bytes.strip_prefix(&FORMAT.to_le_bytes())?)
                .ok()?;
        if !rest.is_empty() {
            manifest.links = postcard::from_bytes(rest).ok()?;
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
        let blob = |text: &str| BlobRef {
            digest: Digest::of(text.as_bytes()),
            bytes: text.len() as u64,
        };
        let manifest = FileManifest {
            links: Links::new(),
            chunks: chunks.map(blob).into(),
            files: Vec::new(),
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
        let manifest = FileManifest {
            links: Links::new(),
            chunks: vec![content],
            files: vec![file],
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
        assert_eq!(FileManifest::decode(&bytes), Some(manifest));
    }
}
