//! Finds the small files that a command names, such as its script and its settings.

use std::collections::BTreeMap;
use std::path::Path;

use bonfire_domain::Digest;
use bonfire_store::checkout::small_digest;
use bonfire_store::credentials::is_credentials;
use bonfire_store::listing::candidate_names;

const FILES_MAX: usize = 32;

/// Their digests, by their paths as the command has them.
pub fn find(folder: &Path, command: &[String]) -> BTreeMap<String, Digest> {
    let small = names(folder, command)
        .into_iter()
        .filter_map(|name| Some((name.clone(), small_digest(&folder.join(name))?)));
    small.take(FILES_MAX).collect()
}

/// The user's files and folders of any size, in the order of the command.
pub(super) fn names(folder: &Path, command: &[String]) -> Vec<String> {
    let mut names = candidate_names(command);
    names.retain(|name| belongs_to_user(folder, name));
    names
}

/// Files of the system may well differ between machines. So may `.venv/bin/python`, which is a link
/// to such a file.
fn belongs_to_user(folder: &Path, name: &str) -> bool {
    let path = folder.join(name);
    let Ok(real) = path.canonicalize() else {
        return false;
    };
    let is_beside = Path::new(name).is_relative() && !path.is_symlink();
    let is_at_home =
        std::env::home_dir().is_some_and(|home| home.parent().is_some() && real.starts_with(home));
    (is_beside || is_at_home || real.starts_with(folder)) && !real.ancestors().any(is_credentials)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_settings_and_modules_are_found_but_no_data_or_keys() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("net")).unwrap();
        for name in [
            "net/train.py",
            "my settings.yaml",
            "job.sh",
            "other.py",
            ".env",
        ] {
            std::fs::write(root.join(name), name).unwrap();
        }
        std::fs::write(root.join("rows.csv"), vec![0; 2 << 20]).unwrap();
        std::os::unix::fs::symlink("/bin/sh", root.join("shell")).unwrap();
        let command = [
            "./shell",
            "/bin/sh",
            "bash job.sh; python -m net.train rows.csv .env net",
            "--config=my settings.yaml",
        ];
        let expected = ["job.sh", "my settings.yaml", "net/train.py"]
            .map(|name| (name.to_owned(), Digest::of(name.as_bytes())));
        assert_eq!(find(&root, &command.map(str::to_owned)), expected.into());
    }
}
