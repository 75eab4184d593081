//! Finds the small files that a command names, such as its script and its settings.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::admission::paths::words;
use bonfire_domain::model::outputs::is_credentials;
use bonfire_store::checkout::small_digest;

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
    let parts: Vec<&str> = command
        .iter()
        .flat_map(|argument| words(argument))
        .collect();
    let modules = parts
        .windows(2)
        .filter(|pair| pair[0] == "-m")
        .map(|pair| pair[1].replace('.', "/"))
        .flat_map(|module| [format!("{module}.py"), format!("{module}/__main__.py")]);
    // A whole argument, or the value of an option, may be a path with spaces.
    let values = command
        .iter()
        .filter_map(|argument| Some(argument.split_once('=')?.1));
    let names = values.chain(parts.iter().copied()).map(str::to_owned);
    let mut seen = BTreeSet::new();
    let all = modules.chain(command.iter().cloned()).chain(names);
    all.filter(|name| seen.insert(name.clone()) && belongs_to_user(folder, name))
        .collect()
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
