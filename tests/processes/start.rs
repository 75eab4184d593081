//! Setting up a fleet: encryption, tokens and backups.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::spec_file;
use cluster_tests::procs::wait_for;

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

/// The certificate is for browsers and other programs. Workers and commands trust the fleet's own
/// authority, which their token identifies.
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
    let found = Command::new("python3")
        .args(["-c", &script])
        .output()
        .unwrap();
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
    let user = create("ann", "user");

    let reader = create("board", "read");
    let worker = create("rack", "worker");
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
