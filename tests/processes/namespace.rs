//! Runs a test again in a namespace, where it may mount file systems or change the network. On a system that does not allow this, the test
//! is skipped. With `CI=true` it fails then, unless `tests/may-skip.txt` names it.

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
        eprintln!("not tested: unshare --map-root-user {kind} {probe:?} fails on this system");
        let names = include_str!("../may-skip.txt").lines();
        let mut names = names.filter_map(|line| line.split_whitespace().next());
        let is_ci = std::env::var("CI").is_ok_and(|value| value == "true");
        assert!(
            !is_ci || names.any(|name| test.starts_with(name)),
            "allow namespaces, or name {test} in tests/may-skip.txt"
        );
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

/// Runs a command that must succeed.
#[track_caller]
pub fn run(words: &[&str]) {
    let status = Command::new(words[0]).args(&words[1..]).status();
    assert!(status.unwrap().success(), "{words:?}");
}
