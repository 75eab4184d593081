//! The files of `data.files` as a program sees them. No I/O.
//!
//! All files, concatenated in the order of their paths, form one sequence of bytes. A position is
//! an offset in that sequence. The bytes are stored in packs, which are blobs with file contents.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use bonfire_data::files::{File, Index, Pack};

use crate::agent::blobs::in_place::{DatasetLocation, InPlaceFile};
use crate::agent::blobs::pieces::{Packs, RangeRequest};

/// An entry of `data.files`.
pub struct Source {
    /// The entry's subfolder; empty if it has none. Within a [`Tree`], a subfolder ends with a
    /// slash.
    pub folder: String,
    pub index: Index,
    /// Where the files are, if the dataset was added in place instead of being copied to the fleet.
    pub place: Option<Arc<DatasetLocation>>,
}

pub struct Tree {
    sources: Vec<Source>,
    packs: Vec<TreePack>,
    /// The runs, ordered by position. Each run ends where the next begins. Usually there is one run
    /// for each pack.
    runs: Vec<Run>,
    bytes: u64,
}

/// A pack, with the indices of the first source and of the first file that use the pack.
#[derive(Clone, Copy)]
struct TreePack {
    pack: Pack,
    source: usize,
    file: usize,
}

/// A range of positions whose bytes are contiguous in one pack.
struct Run {
    position: u64,
    pack: usize,
    offset: u64,
}

impl Packs for Tree {
    fn pack(&self, number: usize) -> Pack {
        self.packs[number].pack
    }

    fn in_place(&self, number: usize) -> Option<InPlaceFile> {
        let TreePack { pack, source, file } = self.packs[number];
        let source = &self.sources[source];
        Some(InPlaceFile {
            place: source.place.clone()?,
            path: source.index.file(file).path.to_owned(),
            pack,
        })
    }
}

impl Tree {
    pub fn new(mut sources: Vec<Source>) -> Tree {
        for source in sources
            .iter_mut()
            .filter(|source| !source.folder.is_empty())
        {
            source.folder.push('/');
        }

        sources.sort_by(|a, b| a.folder.cmp(&b.folder));
        let mut packs = Vec::<TreePack>::new();
        let mut pack_numbers = HashMap::new();
        let mut runs = Vec::<Run>::new();
        let mut position = 0_u64;

        for (source, Source { index, .. }) in sources.iter().enumerate() {
            let spans_of = |file| {
                index
                    .spans(file, 0..u64::MAX)
                    .into_iter()
                    .map(move |span| (file, span))
            };
            for (file, span) in (0..index.len()).flat_map(spans_of) {
                let continues_run = |run: &Run| {
                    packs[run.pack].pack == span.pack
                        && run.offset + position - run.position == span.offset
                };
                if !runs.last().is_some_and(continues_run) {
                    let pack = *pack_numbers.entry(span.pack).or_insert_with(|| {
                        packs.push(TreePack {
                            pack: span.pack,
                            source,
                            file,
                        });
                        packs.len() - 1
                    });
                    runs.push(Run {
                        position,
                        pack,
                        offset: span.offset,
                    });
                }
                position += span.bytes;
            }
        }

        Tree {
            sources,
            packs,
            runs,
            bytes: position,
        }
    }

    /// The total size of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The files in order, each with the subfolder that precedes its path.
    pub(super) fn files(&self) -> impl Iterator<Item = (&str, File<'_>)> {
        self.sources
            .iter()
            .flat_map(|Source { folder, index, .. }| {
                index.files().map(move |file| (folder.as_str(), file))
            })
    }

    pub(super) fn file(&self, mut number: usize) -> Option<File<'_>> {
        for Source { index, .. } in &self.sources {
            match number.checked_sub(index.len()) {
                Some(rest) => number = rest,
                None => return Some(index.file(number)),
            }
        }
        None
    }

    /// Appends to `requests` the ranges of the packs in which the bytes of `range` are stored.
    ///
    /// - `fetch_range`: contains `range`, and ends within the tree.
    pub(super) fn locate(
        &self,
        range: Range<u64>,
        fetch_range: &Range<u64>,
        requests: &mut Vec<RangeRequest>,
    ) {
        let mut cursor = range.start;
        let mut next = self.runs.partition_point(|run| run.position <= cursor);
        while cursor < range.end {
            let run = &self.runs[next - 1];
            let end = self.runs.get(next).map_or(self.bytes, |run| run.position);
            let in_pack =
                |position: u64| run.offset + position.clamp(run.position, end) - run.position;
            requests.push(RangeRequest {
                pack: run.pack,
                range: in_pack(cursor)..in_pack(range.end),
                fetch_range: in_pack(fetch_range.start)..in_pack(fetch_range.end),
            });
            cursor = end;
            next += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_and_their_pieces_are_cut_where_runs_end() {
        let runs = [(0, 0, 500), (100, 1, 0), (110, 0, 610)];
        let tree = Tree {
            sources: Vec::new(),
            packs: Vec::new(),
            runs: runs
                .map(|(position, pack, offset)| Run {
                    position,
                    pack,
                    offset,
                })
                .into(),
            bytes: 200,
        };

        let locate = |range, fetch_range| {
            let mut requests = Vec::new();
            tree.locate(range, &fetch_range, &mut requests);
            requests
                .into_iter()
                .map(|request| (request.pack, request.range, request.fetch_range))
                .collect::<Vec<_>>()
        };
        assert_eq!(locate(10..20, 5..150), [(0, 510..520, 505..600)]);
        let all = [
            (0, 590..600, 550..600),
            (1, 0..10, 0..10),
            (0, 610..620, 610..700),
        ];
        assert_eq!(locate(90..120, 50..200), all);

        assert_eq!(locate(100..110, 100..110), [(1, 0..10, 0..10)]);
        assert_eq!(locate(200..200, 200..200), []);
    }
}
