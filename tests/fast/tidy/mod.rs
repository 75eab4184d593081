//! Rules of the repository that the compiler does not check. Each is a pure function that returns
//! the problems it finds, and has a test with a wrong example.

mod edges;
mod folders;
mod habits;
mod invariants;
mod keys;
mod links;
mod manifests;
mod python;
mod reference;
mod test_files;
mod text;
pub mod tree;

/// Fails with all broken rules at once.
#[track_caller]
fn assert_clean(wrong: Vec<String>) {
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

/// Checks that there is exactly one problem and that its message contains these words.
#[track_caller]
fn assert_one(wrong: &[String], words: &[&str]) {
    assert_eq!(wrong.len(), 1, "{wrong:?}");
    for word in words {
        assert!(
            wrong[0].contains(word),
            "{:?} does not say {word:?}",
            wrong[0]
        );
    }
}
