//! Where blobs are kept, which of them are needed, and how the others are deleted.

pub(crate) mod backup;
pub(crate) mod janitor;
pub(crate) mod references;
pub(crate) mod store;
