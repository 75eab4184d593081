//! Files on disk: locks, blobs, and the journals and segments in which the coordinator's tracker
//! keeps metrics.
//!
//! Blobs are immutable and named by the BLAKE3 digest of their content. Everything is checked when
//! it is read; errors for damaged data name the file.

mod atomic_file;
pub mod blobs;
pub mod checkout;
mod compression;
pub mod credentials;
mod error;
pub mod event_file;
pub mod journal;
pub mod listing;
mod lock;
pub mod open_files;
pub mod ownership;
pub mod program_archive;
pub mod segment;
mod space;

pub use atomic_file::AtomicFile;
pub use blobs::{BlobWriter, Check, LocalBlobs, blob_of, remove};
pub use compression::Decompressed;
pub use error::StoreError;
pub use journal::Journal;
pub use lock::Lock;
pub use segment::{SegmentReader, TrialReports};
pub use space::{disk_bytes, free_bytes};
