//! `build`: a command that the client runs before it sends the files, and the machines on which the
//! product runs.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::super::problem::Sink;
use super::super::tree::Node;

/// A stored spec has the command only as a record. Nothing but the client that reads the spec's
/// file runs the command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// For a shell, in the folder of the spec.
    pub command: String,
    /// The file that the command makes, relative to that folder.
    pub product: String,
    /// What the product needs. `None` before the build, and if the product is no Linux binary.
    pub platform: Option<Platform>,
}

/// What a binary needs, or what a worker has. As text: `x86_64`, or `x86_64 with glibc 2.36`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Platform {
    pub architecture: String,
    /// Major and minor version. `None` if a binary needs none, or if a worker's is unknown.
    pub glibc: Option<(u16, u16)>,
}

const WITH_GLIBC: &str = " with glibc ";

impl Platform {
    pub fn parse(text: &str) -> Platform {
        let (architecture, version) = text.split_once(WITH_GLIBC).unwrap_or((text, ""));
        Platform {
            architecture: architecture.to_owned(),
            glibc: Platform::parse_version(version),
        }
    }

    /// Reads `2.36` or `2.2.5`.
    pub fn parse_version(text: &str) -> Option<(u16, u16)> {
        let mut numbers = text.trim().split('.').map(|number| number.parse().ok());
        numbers.next()?.zip(numbers.next()?)
    }

    pub fn runs_on(&self, worker: &Platform) -> bool {
        self.architecture == worker.architecture
            && (worker.glibc.is_none() || self.glibc <= worker.glibc)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.architecture)?;
        match self.glibc {
            Some((major, minor)) => write!(f, "{WITH_GLIBC}{major}.{minor}"),
            None => Ok(()),
        }
    }
}

pub(super) fn check(root: &Node, sink: &mut Sink) {
    if root.get("build").is_none() {
        return;
    }
    let keys = ["build.command", "build.product"];
    if let Some(path) = keys.into_iter().find(|path| root.find(path).is_none()) {
        let message = "is required, as in build: { command: cargo build --release, product: target/release/train }";
        sink.refuse(root, path, message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_needs_its_architecture_and_no_older_glibc() {
        for (binary, worker, expected) in [
            ("x86_64 with glibc 2.34", "x86_64 with glibc 2.34", true),
            ("x86_64 with glibc 2.4", "x86_64 with glibc 2.28", true),
            ("x86_64 with glibc 2.34", "x86_64 with glibc 2.28", false),
            ("x86_64 with glibc 2.34", "x86_64", true),
            ("x86_64", "x86_64 with glibc 2.17", true),
            ("aarch64", "x86_64", false),
        ] {
            let needed = Platform::parse(binary);
            assert_eq!(needed.to_string(), binary);
            assert_eq!(
                needed.runs_on(&Platform::parse(worker)),
                expected,
                "{binary} on {worker}"
            );
        }
    }
}
