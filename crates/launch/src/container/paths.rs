//! Decides which paths in a spec are mounted in its container, and warns of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bonfire_domain::spec::Program;

/// Folders with the programs and settings of an image. Paths in them refer to the image, so they
/// get neither a mount nor a warning.
const OF_IMAGE: [&str; 9] = [
    "/bin", "/dev", "/etc", "/lib", "/lib64", "/proc", "/sbin", "/sys", "/usr",
];
/// Paths in these are not mounted either. But the user may mean the machine's, so they can get a
/// warning.
const OF_BOTH: [&str; 3] = ["/opt", "/run", "/var"];
/// The most paths that a warning names.
const NAMED_MAX: usize = 5;

fn is_below(path: &Path, folders: &[&str]) -> bool {
    folders.iter().any(|folder| path.starts_with(folder))
}

/// The files and folders of this machine that the values of variables name.
pub fn named_paths<'a>(values: impl Iterator<Item = &'a String>) -> Vec<PathBuf> {
    let is_mounted = |path: &PathBuf| {
        let is_of_system = is_below(path, &OF_IMAGE) || is_below(path, &OF_BOTH);
        path.is_absolute() && path.parent().is_some() && !is_of_system && path.exists()
    };
    let mut paths: Vec<PathBuf> = values.map(PathBuf::from).filter(is_mounted).collect();
    paths.sort();
    paths.dedup();
    paths
}

/// A warning if the variables of the spec or its command name paths that the container does not
/// get.
///
/// - `exists`: whether this machine has a path.
pub fn warn_of_unmounted(
    program: &Program,
    command: &[String],
    variables: &BTreeMap<String, String>,
    mounts: &[(PathBuf, bool)],
    exists: impl Fn(&Path) -> bool,
) -> Option<String> {
    let is_lost = |path: &Path| {
        let is_mounted = mounts.iter().any(|(mount, _)| path.starts_with(mount));
        path.is_absolute() && path.parent().is_some() && !is_mounted && !is_below(path, &OF_IMAGE)
    };
    let mut lost = BTreeSet::new();

    for (name, value) in variables {
        let path = Path::new(value);
        let is_named = program.env.contains_key(name) || program.env_names.contains(name);
        if program.secrets.contains(name) {
            lost.extend((is_lost(path) && exists(path)).then(|| format!("the file in {name}")));
        } else if is_named && is_lost(path) && !value.contains(':') {
            lost.insert(format!("{value} ({name})"));
        }
        // A list, as in `PYTHONPATH`, is not mounted. Its paths may refer to the image, unless this
        // machine has them.
        if is_named && value.contains(':') && !program.secrets.contains(name) {
            let paths = value
                .split(':')
                .filter(|it| is_lost(Path::new(it)) && exists(Path::new(it)));
            lost.extend(paths.map(|path| format!("{path} ({name})")));
        }
    }

    // Most paths in a command refer to the image, such as /app/train.py. So one only gets a warning
    // if this machine has it or a folder above it. Folders that every machine has do not count.
    let is_here = |path: &Path| {
        let is_common = |folder: &Path| {
            let is_home = folder == Path::new("/home") || folder == Path::new("/root");
            is_home || folder.parent().is_none() || OF_BOTH.iter().any(|it| folder == Path::new(it))
        };
        path.ancestors().any(|it| !is_common(it) && exists(it))
    };

    let is_separator = |letter: char| letter.is_whitespace() || "=<>;,'\"".contains(letter);
    let words = command
        .iter()
        .flat_map(|word| word.split(is_separator))
        .filter(|word| is_lost(Path::new(word)) && is_here(Path::new(word)));
    lost.extend(words.map(|word| format!("{word} (command)")));
    let lost: Vec<String> = lost.into_iter().take(NAMED_MAX).collect();
    (!lost.is_empty()).then(|| {
        format!(
            "not mounted in the container: {}. The program finds there only what the image has, and what it writes there does not reach that path of the machine. \
             To mount a folder, create it and name it in env; it must not be below /opt, /run or /var",
            lost.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_of_the_system_are_not_mounted() {
        let data = tempfile::tempdir_in("/tmp").unwrap();
        let named = data.path().to_str().unwrap();
        let values = [named, "/", "/usr/lib", "src", "/no/such/folder", named].map(str::to_owned);
        assert_eq!(named_paths(values.iter()), [data.path()]);
    }

    #[test]
    fn paths_that_are_not_mounted_get_a_warning() {
        for (value, word, expected) in [
            ("/results/run-1", "train", Some("/results/run-1 (OUT)")),
            ("/var/rows", "train", Some("/var/rows (OUT)")),
            ("a", "--out=/results/a", Some("/results/a (command)")),
            ("a", "train >/results/log", Some("/results/log (command)")),
            ("/app:/results", "train", Some("/results (OUT)")),
            ("/data/new", "/data/rows.csv", None),
            ("/app:/usr/lib", "/opt/conda/bin/python /app/a.py", None),
            ("/usr/local/cuda", "2>/dev/null", None),
        ] {
            let program = Program {
                env: [("OUT".to_owned(), value.to_owned())].into(),
                ..Program::default()
            };
            let here = ["/", "/data", "/results", "/opt", "/var"];
            let exists = |path: &Path| here.iter().any(|it| path == Path::new(it));
            let command = [word.to_owned()];
            let mounts = [("/data".into(), true)];
            let found = warn_of_unmounted(&program, &command, &program.env, &mounts, exists);
            assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
            assert!(found.unwrap_or_default().contains(expected.unwrap_or("")));
        }
    }
}
