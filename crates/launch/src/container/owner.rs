//! The names and labels of containers of Docker and Podman. `spool` is the folder of an attempt.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;

/// Identifies a worker in the names and labels of its containers. It is derived from the data
/// folder, so it survives a restart.
pub struct Owner(String);

impl Owner {
    /// `spools`: the parent of the attempts' folders.
    pub fn of(spools: &Path) -> Owner {
        let folder = spools.parent().unwrap_or(spools);
        // Workers in containers may have different folders at the same path.
        let file = fs::metadata(folder).ok().map(|it| (it.dev(), it.ino()));
        let text = format!("{} {file:?}", folder.display());
        Owner(Digest::of(text.as_bytes()).hex()[..16].to_owned())
    }

    pub fn label(&self) -> String {
        format!("bonfire.worker={}", self.0)
    }

    pub fn name(&self, spool: &Path) -> String {
        let attempt = spool.file_name().unwrap_or_default().display();
        format!("bonfire-{}-{attempt}", self.0)
    }

    /// Whether a container has a name from [`Owner::name`], and its attempt is over.
    pub fn has_left(&self, name: &str, spools: &Path) -> bool {
        let attempt = name.strip_prefix(&format!("bonfire-{}-", self.0));
        attempt.is_some_and(|attempt| matches!(spools.join(attempt).try_exists(), Ok(false)))
    }
}

/// The folder with the pipes and the notes of the launcher.
pub fn launcher_folder(spool: &Path) -> PathBuf {
    spool.join("launcher")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_removes_only_its_own_containers_of_ended_attempts() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [own, other] = folders.each_ref().map(|it| it.path().join("spool"));
        fs::create_dir_all(own.join("1-0-2")).unwrap();
        let has_left = |spools: &Path, attempt| {
            Owner::of(&own).has_left(&Owner::of(spools).name(&spools.join(attempt)), &own)
        };
        assert!(has_left(&own, "1-0-1"));
        assert!(!has_left(&own, "1-0-2") && !has_left(&other, "1-0-1"));
    }
}
