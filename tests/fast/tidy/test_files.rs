//! Checks that each file of tests is compiled. Cargo does not look for them in crates that have one
//! binary for all their tests.

use super::tree::{SourceFile, files};
use super::{assert_clean, assert_one};

fn check_test_files(files: &[SourceFile]) -> Vec<String> {
    let text = |path: String| Some(files.iter().find(|file| file.path == path)?.text.as_str());
    let forgotten = |file: &SourceFile| {
        let (folder, inside) = file.path.split_once("/tests/")?;
        let manifest = text(format!("{folder}/Cargo.toml"))?;
        let name = (inside.strip_suffix("/main.rs")).or(inside.strip_suffix(".rs"))?;
        // Shared modules and the files within a module are not tests of their own.
        if !manifest.contains("autotests = false") || name == "main" || name.contains('/') {
            return None;
        }
        let main = text(format!("{folder}/tests/main.rs")).unwrap_or_default();
        let is_module = main.lines().any(|line| line == format!("mod {name};"));
        let is_binary = manifest.contains(&format!("[[test]]\nname = \"{name}\""));
        let path = &file.path;
        (!is_module && !is_binary)
            .then(|| format!("{path} does not run: add it to {folder}/tests/main.rs"))
    };
    files.iter().filter_map(forgotten).collect()
}

#[test]
fn every_file_of_tests_is_compiled() {
    assert_clean(check_test_files(&files()));
}

#[test]
fn a_forgotten_file_of_tests_is_found() {
    let check = |path: &str| {
        check_test_files(&[
            SourceFile::new(
                "a/Cargo.toml",
                "autotests = false\n[[test]]\nname = \"gpu\"",
            ),
            SourceFile::new("a/tests/main.rs", "mod old;"),
            SourceFile::new(path, ""),
        ])
    };
    assert_clean(check("a/tests/old.rs"));
    assert_clean(check("a/tests/gpu.rs"));
    assert_one(&check("a/tests/new.rs"), &["new.rs"]);
    assert_one(&check("a/tests/new/main.rs"), &["new/main.rs"]);
}
