//! Compares the files of two versions.

use std::cmp::Ordering;

use bonfire_spec::dataset::FileTree;
use serde::Serialize;

use super::Store;
use super::part::{Entry, entries_of};
use crate::error::DataError;

/// Maximum number of paths that are named for each kind of change.
const NAMED_MAX: usize = 1_000;

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Difference {
    pub added: Paths,
    pub removed: Paths,
    pub changed: Paths,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Paths {
    pub files: u64,
    /// For changed files, their later size.
    pub bytes: u64,
    /// The first ones.
    pub paths: Vec<String>,
}

impl Paths {
    fn add(&mut self, entry: &Entry) {
        self.files += 1;
        self.bytes += entry.file.bytes;
        if self.paths.len() < NAMED_MAX {
            self.paths.push(entry.file.path.clone());
        }
    }
}

/// Reads no packs, and only those parts of the indexes that differ.
///
/// # Errors
/// A part cannot be read.
pub fn compare(
    before: &FileTree,
    after: &FileTree,
    store: &dyn Store,
) -> Result<Difference, DataError> {
    let only_before = without(before, after);
    let only_after = without(after, before);
    let mut old_ones = entries_of(&only_before, store);
    let mut new_ones = entries_of(&only_after, store);
    let mut old = old_ones.next().transpose()?;
    let mut new = new_ones.next().transpose()?;
    let mut difference = Difference::default();
    loop {
        let order = match (&old, &new) {
            (Some(old), Some(new)) => old.file.path.cmp(&new.file.path),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (None, None) => return Ok(difference),
        };
        match (order, &old, &new) {
            (Ordering::Less, Some(old), _) => difference.removed.add(old),
            (Ordering::Greater, _, Some(new)) => difference.added.add(new),
            (_, Some(old), Some(new)) if old.digest != new.digest => difference.changed.add(new),
            _ => {}
        }
        if order.is_le() {
            old = old_ones.next().transpose()?;
        }
        if order.is_ge() {
            new = new_ones.next().transpose()?;
        }
    }
}

/// The parts of an index that another one does not have.
fn without(tree: &FileTree, other: &FileTree) -> FileTree {
    let parts = |tree: &FileTree| {
        let both = tree.index.iter().copied().zip(tree.details.iter().copied());
        both.collect::<Vec<_>>()
    };
    let shared = parts(other);
    let own = parts(tree).into_iter().filter(|p| !shared.contains(p));
    let (index, details) = own.unzip();
    FileTree {
        index,
        details,
        ..FileTree::default()
    }
}
