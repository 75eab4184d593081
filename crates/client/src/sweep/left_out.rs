//! Finds files that a program names and that exist here, but are not among its uploaded files.
//!
//! They are only reported: an ignored file may be a secret, or the output of an earlier run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use bonfire_domain::admission::paths::{relative_path, words};
use ignore::WalkBuilder;
use ignore::gitignore::Gitignore;

use super::files::{Files, IGNORE_FILE, is_excluded};

/// Files in which only quoted texts can be paths, and those in which each word can.
const CODE: [&str; 3] = ["py", "R", "jl"];
const WORDS: [&str; 5] = ["sh", "bash", "yaml", "yml", "toml"];
/// Limits of the search: the number and size of the files that are read, and the number of entries
/// that are counted in a folder.
const SOURCES_MAX: usize = 2_000;
const SOURCE_BYTES_MAX: u64 = 256 << 10;
const ENTRIES_MAX: usize = 1_000;

/// The paths that are left out, relative to the root of the files, each with the file that names
/// it. `None` stands for the command.
pub fn find(files: &Files, command: &[String]) -> BTreeMap<PathBuf, Option<PathBuf>> {
    let mut named: BTreeMap<PathBuf, Option<PathBuf>> = BTreeMap::new();
    let words = command.iter().flat_map(|argument| words(argument));
    named.extend(words.filter_map(relative_path).map(|path| (path, None)));
    for (path, source) in files.contents.named.get_or_init(|| named_in_all(files)) {
        named
            .entry(path.clone())
            .or_insert_with(|| Some(source.clone()));
    }

    // The user has decided against what this file lists.
    let (unwanted, _) = Gitignore::new(files.root().join(IGNORE_FILE));
    named.retain(|path, source| {
        let is_unwanted = || {
            let is_folder = files.root().join(path).is_dir();
            unwanted
                .matched_path_or_any_parents(path, is_folder)
                .is_ignore()
        };
        // A script names the checkpoints that it writes.
        let is_written = source.is_some() && files.left_over().checkpoint_of(path).is_some();
        // It also names its data, for runs by hand.
        let is_data = source.is_some() && files.has_data(path);
        !is_written && !is_data && is_left_out(files, path) && !is_unwanted()
    });

    // A folder stands for the files in it.
    let all: BTreeSet<PathBuf> = named.keys().cloned().collect();
    named.retain(|path, _| !path.ancestors().skip(1).any(|folder| all.contains(folder)));
    named
}

/// The paths that the files name, each with the first file that does.
fn named_in_all(files: &Files) -> BTreeMap<PathBuf, PathBuf> {
    let mut named = BTreeMap::new();
    let sources = files
        .iter()
        .filter(|(.., bytes)| *bytes <= SOURCE_BYTES_MAX)
        .filter_map(|(path, on_disk, _)| Some((path, named_in(on_disk)?)));
    for (source, paths) in sources.take(SOURCES_MAX) {
        for path in paths {
            let beside = source.with_file_name("").join(&path);
            for path in [path, beside] {
                named.entry(path).or_insert_with(|| source.to_owned());
            }
        }
    }
    named
}

/// In any style of YAML, also as JSON.
fn is_spec(text: &str) -> bool {
    let is_sweep = |rest: &str| {
        let value = rest.trim_start_matches(['"', '\'', ':', ' ']);
        value.starts_with("sweep")
    };
    text.split("kind").skip(1).any(is_sweep)
}

/// The texts in a source file that may be paths. `None` for other files.
fn named_in(file: &Path) -> Option<Vec<PathBuf>> {
    let extension = file.extension()?.to_str()?;
    let is_code = CODE.contains(&extension);
    if !is_code && !WORDS.contains(&extension) {
        return None;
    }
    let text = fs::read_to_string(file).ok()?;
    // Specs name their datasets and images, which are uploaded separately.
    if !is_code && is_spec(&text) {
        return None;
    }
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let texts = lines.flat_map(|line| -> Vec<&str> {
        if is_code {
            line.split(['"', '\'']).skip(1).step_by(2).collect()
        } else {
            words(line).filter(|word| !word.ends_with(':')).collect()
        }
    });
    Some(texts.filter_map(relative_path).collect())
}

/// Whether a file is not uploaded, or most bytes of a folder are not.
fn is_left_out(files: &Files, path: &Path) -> bool {
    let on_disk = files.root().join(path);
    let is_never_sent = || {
        let mut parts = path.ancestors().filter(|part| *part != Path::new(""));
        parts.any(|part| files.private().contains(part) || is_excluded(&files.root().join(part)))
    };
    if files.contains(path) || !on_disk.exists() || is_never_sent() {
        return false;
    }
    if !on_disk.is_dir() {
        return true;
    }
    let mut walk = WalkBuilder::new(&on_disk);
    walk.standard_filters(false)
        .follow_links(true)
        .filter_entry(|entry| !is_excluded(entry.path()));
    let mut sent = 0;
    let mut left_out = 0;
    for entry in walk.build().take(ENTRIES_MAX).filter_map(Result::ok) {
        let file = entry.metadata().ok().filter(fs::Metadata::is_file);
        let bytes = file.map_or(0, |file| file.len());
        match entry.path().strip_prefix(files.root()) {
            Ok(inner) if files.contains(inner) => sent += bytes,
            Ok(inner) if files.left_over().checkpoint_of(inner).is_some() => {}
            _ => left_out += bytes,
        }
    }
    left_out > sent
}

#[cfg(test)]
mod tests {
    use bonfire_domain::spec::Program;

    use super::*;

    #[track_caller]
    fn check(file: &str, text: &str, expected: &str) {
        let project = tempfile::tempdir().unwrap();
        let all = [
            (".gitignore", "data/\nruns/\n*.pt\n*.log\n"),
            (IGNORE_FILE, "runs/\n"),
            (".env", "KEY=1"),
            ("data/x.csv", "1"),
            ("runs/old.txt", "1"),
            ("src/lib.py", "many = 'bytes of code'"),
            ("src/a.log", "1"),
            ("src/start.pt", "1"),
            (file, text),
        ];
        for (path, text) in all {
            let path = project.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let program = Program {
            files: vec![".".to_owned()],
            ..Program::default()
        };
        let files = Files::find(project.path(), &program, &Default::default(), false);
        let found = find(&files.unwrap(), &[]);
        let found: Vec<&str> = found.keys().map(|path| path.to_str().unwrap()).collect();
        assert_eq!(found.join(" "), expected, "{text}");
    }

    #[test]
    fn ignored_paths_are_found_however_they_are_written() {
        check("a.py", "open('./data/x.csv')", "data/x.csv");
        check(
            "a.py",
            "Path(\"data\") / 'x.csv'; open('data/x.csv')",
            "data",
        );
        check("a.py", "open(f'data/{name}.csv')", "data");
        check("src/a.py", "load(HERE / 'start.pt')", "src/start.pt");
        check("a.sh", "python a.py --rows=data/x.csv", "data/x.csv");
        check(
            "conf/a.yaml",
            "data:\n  weights: src/start.pt",
            "src/start.pt",
        );
    }

    #[test]
    fn variables_comments_and_unwanted_files_are_not_reported() {
        check("a.py", "data = load()\n# open('data/x.csv')", "");
        check(
            "a.py",
            "save('runs/old.txt'); load('.env'); path.append('src')",
            "",
        );
        check(
            "a.py",
            "open('/etc/hosts'); open('../x'); open('new.txt')",
            "",
        );
        check("a.yaml", "kind: sweep\ndata: { dataset: data/x.csv }", "");
        check("a.yaml", r#"{"kind": "sweep", "image": "data/x.csv"}"#, "");
    }
}
