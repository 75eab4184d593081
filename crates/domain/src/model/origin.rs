//! How a sweep was submitted. Stored only to inform users; no decision depends on it.

use serde::{Deserialize, Serialize};

/// The git checkout and the machine from which a sweep was submitted. Never contains paths,
/// environment variables or command lines, which may contain secrets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The checkout that contains the spec, if there is one.
    pub git: Option<GitRevision>,
    /// Version of the submitting program, such as `0.1.0`.
    pub version: String,
    /// Operating system and architecture, such as `linux x86_64`.
    pub system: String,
}

/// A git commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitRevision {
    /// Lowercase hexadecimal.
    pub commit: String,
    /// `None` when no branch is checked out.
    pub branch: Option<String>,
    /// Whether tracked files had uncommitted changes.
    pub dirty: bool,
}
