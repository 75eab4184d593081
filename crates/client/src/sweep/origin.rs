//! Finds out from where a sweep is submitted: the git commit, and this program.

use std::path::Path;

use bonfire_domain::model::origin::Origin;
use bonfire_store::checkout::revision;

/// Describes the origin of a spec file. Without git, or outside a checkout, there is no revision.
pub fn of(spec: &Path) -> Origin {
    let folder = spec.parent().filter(|p| !p.as_os_str().is_empty());
    Origin {
        git: revision(folder.unwrap_or(Path::new("."))),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        system: format!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
    }
}
