//! Runs a test again in a namespace, where it may mount file systems or change the network. On a
//! system that does not allow this, the test is skipped.

use std::fs::File;
use std::io::Write;
use std::process::Command;

const INSIDE: &str = "BONFIRE_TEST_NAMESPACE";

/// Whether this process is in the namespace. If not, runs `test` in a process that is.
///
/// - `kind`: the flag of `unshare`.
/// - `probe`: a command that succeeds there if the system allows what the test needs.
#[track_caller]
pub fn is_inside(test: &str, kind: &str, probe: &[&str]) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let namespace = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", kind]);
        command
    };
    let tried = namespace().args(probe).status();
    if !tried.is_ok_and(|status| status.success()) {
        let probe = probe[0];
        let reason = format!("this system does not allow `unshare --map-root-user {kind} {probe}`");
        skip(test, &reason);
        return false;
    }
    let inside = namespace()
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture"])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&inside.stdout);
    let failed = String::from_utf8_lossy(&inside.stderr);
    assert!(inside.status.success(), "{said}{failed}");
    assert!(said.contains("1 passed"), "{test} did not run: {said}");
    false
}

/// Adds a test to the list of skipped ones that `scripts/test.sh` prints. Rust's tests can only
/// pass or fail, so without that list, it fails.
#[track_caller]
fn skip(test: &str, reason: &str) {
    let mut names = include_str!("../may-skip.txt")
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
    assert!(
        !is_ci || names.any(|name| test.starts_with(name)),
        "{reason}: allow it, or name {test} in tests/may-skip.txt"
    );
    let Some(list) = std::env::var_os("BONFIRE_SKIPPED") else {
        panic!("{reason}: allow it, or use scripts/test.sh, which skips {test} then");
    };
    let mut list = File::options().append(true).open(list).unwrap();
    // One write, because several tests append.
    let line = format!("{reason}\t{test}\n");
    list.write_all(line.as_bytes()).unwrap();
}

/// Runs a command that must succeed.
#[track_caller]
pub fn run(words: &[&str]) {
    let status = Command::new(words[0]).args(&words[1..]).status();
    assert!(status.unwrap().success(), "{words:?}");
}
