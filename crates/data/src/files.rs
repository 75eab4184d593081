//! Datasets of unchanged files: their format, their import, and how to find their bytes.
//!
//! A version has three kinds of blobs. *Packs* have the bytes of the files, with checksums. The
//! parts of the *index* list the files in the order of their paths, with their places in the packs
//! and their rows. The *details* of each part have the digests of its files, and the stamps by
//! which the next import sees that they are unchanged; workers do not need them.
//!
//! The digest of a version depends only on paths and bytes. The packs also depend on earlier
//! imports, whose packs are used again.
//! A version *in place* has only the index and its details.

mod compare;
mod fence;
mod folder;
mod import;
mod in_place;
mod index;
mod journal;
mod lines;
mod listing;
mod pack;
mod packer;
mod part;
mod rows;
mod stamps;
#[cfg(test)]
mod tests;
mod unpack;

use bonfire_spec::dataset::BlobRef;
use serde::{Deserialize, Serialize};

pub use self::compare::{Difference, Paths, compare};
pub use self::fence::Fence;
pub use self::folder::{Folder, OWN_FOLDER};
pub use self::import::{Import, ImportedFiles};
pub use self::in_place::{first_changed, read_in_place};
pub use self::index::{File, Index};
pub use self::pack::{Pack, PackChecksums, Span};
pub use self::rows::Piece;
pub use self::unpack::Unpacker;
use crate::error::DataError;

/// A file of a source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// Relative to the source, with `/` between its parts.
    pub path: String,
    pub bytes: u64,
    /// Changes whenever the content does, see [`stamp`].
    pub stamp: u64,
}

/// Where files are imported from: a folder or a bucket.
pub trait Source: Send + Sync {
    /// An absolute path, or an address without secrets.
    fn name(&self) -> String;

    /// What the files have before their paths, without a last slash.
    fn root(&self) -> String;

    /// How many files or ranges should be read at a time.
    fn threads(&self) -> usize;

    /// Calls `add` with each file, in any order. Returns notes about what it has left out.
    ///
    /// # Errors
    /// Those of `add`, or the source cannot be listed completely.
    fn list(
        &self,
        add: &mut dyn FnMut(Listed) -> Result<(), DataError>,
    ) -> Result<Vec<String>, DataError>;

    /// A file as it is now; `None` if it is gone.
    ///
    /// # Errors
    /// The source does not answer.
    fn find(&self, path: &str) -> Result<Option<Listed>, DataError>;

    /// Fills a buffer with bytes of a file. Returns false if the file is no longer as it was
    /// listed.
    ///
    /// # Errors
    /// It cannot be read.
    fn read(&self, file: &Listed, offset: u64, buffer: &mut [u8]) -> Result<bool, DataError>;
}

/// The blobs of a fleet.
pub trait Store: Sync {
    /// # Errors
    /// The fleet does not answer.
    fn has(&self, blob: BlobRef) -> Result<bool, DataError>;

    /// # Errors
    /// The fleet does not have it intact.
    fn get(&self, blob: BlobRef) -> Result<Vec<u8>, DataError>;

    /// # Errors
    /// The fleet does not take it.
    fn put(&self, bytes: Vec<u8>) -> Result<BlobRef, DataError>;
}

/// Makes a stamp from what a source knows about a file without reading it, such as its times or its
/// `ETag`.
pub fn stamp(facts: &[u8]) -> u64 {
    u64::from_le_bytes(pack::checksum(facts))
}
