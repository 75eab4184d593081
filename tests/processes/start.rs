//! Runs the commands of docs/guides/start.md as written there. tests/python/test_readme.py runs those of the README.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster_tests::fleet::{repository, spec_file};
use cluster_tests::procs::wait_for;
use cluster_tests::{Fleet, bonfire};

/// The code blocks of a page in one language, in order.
fn blocks(page: &str, language: &str) -> Vec<String> {
    let text = std::fs::read_to_string(repository().join(page)).unwrap();
    let mut blocks = Vec::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(found) = line.strip_prefix("```") {
            let block: Vec<&str> = lines.by_ref().take_while(|line| *line != "```").collect();
            if found == language {
                blocks.push(block.join("\n"));
            }
        }
    }
    assert!(!blocks.is_empty(), "{page} has no {language} block");
    blocks
}

/// Runs a block in a folder where `bonfire` is the binary under test, and returns its output.
#[track_caller]
fn run(folder: &Path, script: &str) -> String {
    let programs = folder.join("programs");
    if !programs.exists() {
        std::fs::create_dir(&programs).unwrap();
        std::os::unix::fs::symlink(bonfire(), programs.join("bonfire")).unwrap();
    }
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("bash");
    command
        .args(["-eu", "-o", "pipefail", "-c", script])
        .current_dir(folder)
        .env("PATH", format!("{}:{path}", programs.display()))
        .env_remove("BONFIRE_COORDINATOR")
        .stdin(Stdio::null());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{script}\n{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Customers in the columns that the page shows. Most of those who have not logged in for 55 days leave, and get a refund.
fn customers(numbers: std::ops::Range<u32>) -> Vec<String> {
    let row = |i: u32| {
        let (logins, days) = (i * 11 % 31, i * 37 % 59);
        let has_left = days >= 55 && !i.is_multiple_of(5);
        let (refund, label) = if has_left {
            (5 + i % 20, "yes")
        } else {
            (0, "no")
        };
        let date = format!("2025-{:02}-{:02}", 1 + i / 125, 1 + i % 125 / 5);
        let plan = ["basic", "plus", "pro"][i as usize % 3];
        format!(
            "C{},{date},{plan},{logins},{days},{refund},{label}",
            10_000 + i
        )
    };
    numbers.map(row).collect()
}

#[test]
fn the_first_steps_lead_from_a_table_with_a_leak_to_explained_predictions() {
    const PAGE: &str = "docs/guides/start.md";
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let header = blocks(PAGE, "csv")[0].lines().next().unwrap().to_owned();
    let table = format!("{header}\n{}\n", customers(0..1_000).join("\n"));
    std::fs::write(path("customers.csv"), table).unwrap();
    let new = customers(1_000..1_300);
    // Neither the refund nor the label is known yet.
    let known = |row: &String| row.rsplitn(3, ',').last().unwrap().to_owned() + "\n";
    let table: String = [&header].into_iter().chain(&new).map(known).collect();
    std::fs::write(path("new.csv"), table).unwrap();

    let commands = blocks(PAGE, "sh");
    let notes = run(dir.path(), &format!("{} 2>&1", commands[0]));
    assert!(notes.contains(&blocks(PAGE, "text")[0]), "{notes}");
    let spec = std::fs::read_to_string(path("customers.yaml")).unwrap();
    let (before, rest) = spec.split_once("\ndata:\n").unwrap();
    let after = rest.split_once("\ntask:").unwrap().1;
    let spec = format!("{before}\n{}\ntask:{after}", blocks(PAGE, "yaml")[0]);
    std::fs::write(path("customers.yaml"), spec).unwrap();
    for command in &commands[1..] {
        let output = run(dir.path(), command);
        if command.starts_with("bonfire run") {
            let baseline = "baseline: always predicting \"no\" has valid.average_precision 0.0";
            assert!(output.contains(baseline), "{output}");
        }
        if command.starts_with("bonfire explain") {
            let position = |column: &str| output.find(column).unwrap();
            assert!(
                position("days_since_login") < position("plan").min(position("logins")),
                "{output}"
            );
        }
    }

    let predicted = std::fs::read_to_string(path("predicted.csv")).unwrap();
    let predicted: Vec<&str> = predicted.lines().skip(1).collect();
    assert_eq!(predicted.len(), new.len());
    let (mut left, mut named, mut found) = (0, 0, 0);
    for (row, predicted) in new.iter().zip(predicted) {
        assert_eq!(row.split(',').next(), predicted.split(',').next());
        let (has_left, is_named) = (row.ends_with("yes"), predicted.contains(",yes,"));
        left += u32::from(has_left);
        named += u32::from(is_named);
        found += u32::from(has_left && is_named);
    }
    let f1 = f64::from(2 * found) / f64::from(left + named);
    assert!(f1 > 0.6, "{found} of {left} found among {named}");
}

#[test]
fn the_specs_of_the_readme_are_valid() {
    const PAGE: &str = "README.md";
    let dir = tempfile::tempdir().unwrap();
    run(dir.path(), "bonfire init --example digits");
    let specs = blocks(PAGE, "yaml");
    for (i, spec) in specs.iter().enumerate() {
        let name = format!("spec-{i}.yaml");
        std::fs::write(dir.path().join(&name), spec).unwrap();
        run(dir.path(), &format!("bonfire validate {name}"));
    }
}

/// Workers, files and commands use encrypted connections. The token is all they need.
#[test]
fn a_fleet_can_be_encrypted() {
    let fleet = Fleet::configured("encrypt = true\n", 2, 1);
    let spec = "kind: sweep\nversion: 1\nname: tls\nmodel: { kind: noop, x: 0.5 }\ntrain: { epochs: 3 }\n\
        search:\n  limit: { trials: 9 }\n  parameters:\n    model.x: { min: 0.0, max: 1.0 }\n";
    let spec = spec_file(fleet.dir.path(), "tls.yaml", spec);
    let token = std::fs::read_to_string(fleet.data().join("token")).unwrap();
    assert_eq!(token.trim().len(), 129);
    let address = fleet.address();
    let arguments = [
        "run",
        spec.to_str().unwrap(),
        "--coordinator",
        &address,
        "--token",
        token.trim(),
        "-o",
        "json",
    ];
    let document = fleet.run(arguments).exits(0).json();
    assert_eq!(document["state"], "completed", "{document}");
    let written = fleet.run(["fleet", "ca"]).exits(0).stdout;
    assert!(
        written.starts_with("-----BEGIN CERTIFICATE-----"),
        "{written}"
    );
    fleet.stop();
}

/// The certificate is for browsers and other programs. Workers and commands trust the fleet's own authority, which their token identifies.
#[test]
fn a_certificate_of_ones_own_is_shown() {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let certificate = spec_file(dir.path(), "own.pem", &own.cert.pem());
    let key = spec_file(dir.path(), "key.pem", &own.signing_key.serialize_pem());
    let text =
        format!("encrypt = true\ncertificate = {certificate:?}\ncertificate_key = {key:?}\n");
    let fleet = Fleet::configured(&text, 1, 1);
    let address = fleet.address().replace("127.0.0.1", "localhost");
    let script = format!(
        "import ssl, urllib.request as r\nc = ssl.create_default_context(cafile={certificate:?})\n\
         print(r.urlopen('https://{address}/healthz', context=c).status)"
    );
    let found = Command::new("python3").args(["-c", &script]).output();
    let found = found.unwrap();
    let errors = String::from_utf8_lossy(&found.stderr);
    assert_eq!(found.stdout, b"200\n", "{errors}");
    let spec = "kind: sweep\nversion: 1\nname: one\nmodel: { kind: noop, x: 0.5 }\n";
    let spec = spec_file(dir.path(), "one.yaml", spec);
    fleet.run(["run", spec.to_str().unwrap()]).exits(0);
    fleet.stop();
}

#[test]
fn tokens_have_roles() {
    let fleet = Fleet::start(1, 1);
    let create = |name: &str, role: &str| {
        let made = fleet
            .run(["token", "create", name, "--role", role])
            .exits(0);
        made.stdout.trim().to_owned()
    };
    let address = fleet.address();
    let call = |token: &str, arguments: &[&str]| {
        let named = ["--coordinator", &address, "--token", token];
        fleet.run(arguments.iter().chain(&named))
    };
    let spec = spec_file(
        fleet.dir.path(),
        "one.yaml",
        "kind: sweep\nversion: 1\nname: one\nmodel: { kind: noop, x: 0.5 }\n",
    );
    let submit = ["sweep", "submit", spec.to_str().unwrap()];
    let (user, reader, worker) = (
        create("ann", "user"),
        create("board", "read"),
        create("rack", "worker"),
    );
    call(&user, &submit).exits(0);
    call(&reader, &["sweep", "list"]).exits(0);
    let refused = call(&reader, &submit).exits(2);
    assert!(refused.stderr.contains("role"), "{}", refused.stderr);
    call(&worker, &["sweep", "list"]).exits(2);
    let listed = fleet.run(["token", "list", "-o", "json"]).exits(0);
    assert!(
        listed.stdout.contains("ann") && !listed.stdout.contains(&user),
        "{}",
        listed.stdout
    );
    fleet.run(["token", "revoke", "ann"]).exits(0);
    fleet.run(["token", "revoke", "ann"]).exits(3);
    wait_for("the token to be refused", Duration::from_secs(10), || {
        (call(&user, &["sweep", "list"]).code == Some(2)).then_some(())
    });
    fleet.stop();
}

#[test]
fn a_backup_of_a_live_fleet_can_be_restored() {
    let fleet = Fleet::start(1, 2);
    let text = "kind: sweep\nversion: 1\nname: kept\nmodel: { kind: noop, x: 0.5 }\ntrain: { epochs: 3 }\nsearch:\n  \
        limit: { trials: 300 }\n  parameters: { model.x: { min: 0.0, max: 1.0 } }\n";
    let spec = spec_file(fleet.dir.path(), "kept.yaml", text);
    let name = fleet
        .run(["sweep", "submit", spec.to_str().unwrap()])
        .exits(0)
        .stdout;
    let kept = tempfile::tempdir().unwrap();
    let file = kept.path().join("fleet.backup");
    // While trials keep ending.
    fleet
        .run(["coordinator", "backup", file.to_str().unwrap()])
        .exits(0);
    fleet.finished(name.trim(), Duration::from_secs(60));
    let last = kept.path().join("last.backup");
    fleet
        .run(["coordinator", "backup", last.to_str().unwrap()])
        .exits(0);
    let expected = fleet
        .run(["sweep", "show", name.trim(), "-o", "json"])
        .exits(0)
        .json();
    let series = fleet.series(&format!("{}/7", name.trim()));
    fleet.stop();
    for (file, is_whole) in [(&file, false), (&last, true)] {
        let other = Fleet::new();
        other
            .run(["coordinator", "restore", file.to_str().unwrap()])
            .exits(0);
        let mode = std::fs::metadata(other.data())
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o700);
        let found = other
            .run(["sweep", "show", name.trim(), "-o", "json"])
            .exits(0)
            .json();
        if is_whole {
            assert_eq!(found["trials"], expected["trials"]);
            assert_eq!(other.series(&format!("{}/7", name.trim())), series);
        }
        let again = other
            .run(["coordinator", "restore", file.to_str().unwrap()])
            .exits(2);
        assert!(again.stderr.contains("is not empty"), "{}", again.stderr);
    }
}
