//! Ctrl-C, SIGTERM and `fleet drain`: running trials are saved and continue from there.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::{repository, spec_file};
use cluster_tests::procs::wait_for;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);
/// For trials that end. An epoch has 23 steps.
const EPOCHS: u32 = 6;

/// The path of a spec that trains one model on the digits.
fn digits(fleet: &Fleet, epochs: u32) -> String {
    let rows = repository().join("configs/data/digits.csv");
    let text = format!(
        "kind: sweep\nversion: 1\nname: one\ndata: {{ dataset: {}, label: label }}\ntask: classification\n\
         model: {{ kind: mlp, hidden: [32], dropout: 0.1 }}\ntrain: {{ epochs: {epochs} }}\n",
        rows.display()
    );
    let spec = spec_file(fleet.dir.path(), "one.yaml", &text);
    spec.to_str().unwrap().to_owned()
}

/// Waits until the first trial of the newest sweep has trained this many epochs.
fn trained(fleet: &Fleet, epochs: u64) {
    wait_for("a trial to train", LIMIT, || {
        let shown = fleet.run(["sweep", "show", "last", "-o", "json"]);
        let far = |document: Value| document["trials"][0]["epochs"].as_u64();
        (shown.code == Some(0) && far(shown.json()) >= Some(epochs)).then_some(())
    });
}

fn attempts(fleet: &Fleet) -> Vec<Value> {
    let shown = fleet.run(["trial", "show", "last/0", "-o", "json"]);
    let document = shown.exits(0).json();
    document["attempt_history"].as_array().unwrap().clone()
}

fn started(mut command: Command) -> Child {
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

fn interrupt(child: &Child) {
    kill(Pid::from_raw(child.id() as i32), Signal::SIGINT).unwrap();
}

/// Ctrl-C saves and says how to continue. The final metrics are those of an uninterrupted run.
#[test]
fn ctrl_c_pauses_a_run_and_resume_goes_on() {
    let fleet = Fleet::new();
    let spec = digits(&fleet, EPOCHS);
    let hold = fleet.hold(50);
    let running = started(fleet.command(["run", &spec, "-o", "json"]));
    hold.wait_for(1);
    interrupt(&running);
    let output = running.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("--resume"), "{said}");
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["state"], "paused", "{document}");
    fleet.nothing_left();
    drop(hold);

    let resumed = fleet.run(["run", &spec, "--resume", "-o", "json"]);
    let resumed = resumed.exits(0).json();
    assert_eq!(resumed["sweep"], document["sweep"]);
    assert_eq!(resumed["trials"][0]["epochs"], EPOCHS);
    let attempts = attempts(&fleet);
    assert_eq!(attempts.len(), 2, "{attempts:?}");
    assert_eq!(attempts[1]["from_step"], 50, "{attempts:?}");
    fleet.nothing_left();

    let other = Fleet::new();
    let spec = digits(&other, EPOCHS);
    other.run(["run", &spec]).exits(0);
    assert_eq!(other.series("last/0"), fleet.series("last/0"));
}

/// The coordinator of a server has no workers, so `run` starts its own. They continue when the
/// server ends.
#[test]
fn a_run_beside_a_server_has_its_own_workers() {
    let fleet = Fleet::new();
    let spec = digits(&fleet, 1);
    fleet.run(["run", &spec, "--quiet"]).exits(0);
    fleet.run(["model", "register", "last", "one"]).exits(0);
    let mut server = started(fleet.command(["serve", "one", "--listen", "127.0.0.1:0"]));
    let mut line = String::new();
    let mut output = BufReader::new(server.stdout.take().unwrap());
    output.read_line(&mut line).unwrap();
    assert!(line.contains("http://"), "{line}");

    let spec = digits(&fleet, EPOCHS);
    let mut hold = fleet.hold(50);
    let running = started(fleet.command(["run", &spec, "--workers", "2", "-o", "json"]));
    hold.wait_for(1);
    interrupt(&running);
    let output = running.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["state"], "paused", "{document}");

    hold.move_to(80);
    let running = started(fleet.command(["run", &spec, "--resume", "-o", "json"]));
    hold.wait_for(1);
    kill(Pid::from_raw(server.id() as i32), Signal::SIGINT).unwrap();
    server.wait().unwrap();
    drop(hold);
    let output = running.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(document["trials"][0]["epochs"], EPOCHS, "{document}");
    fleet.nothing_left();
}

/// Three runs share the workers of the first one. When it is paused, the others continue, and
/// commands that watch it end.
#[test]
fn a_paused_run_stops_no_other() {
    let fleet = Fleet::new();
    let spec = digits(&fleet, 100_000);
    let first = started(fleet.command(["run", &spec, "--quiet"]));
    trained(&fleet, 2);
    let name = fleet.sweep("last")["sweep"].as_str().unwrap().to_owned();
    let trial = format!("{name}/0");
    let mut logs = started(fleet.command(["trial", "logs", &trial, "--follow"]));
    let mut watch = started(fleet.command(["sweep", "watch", &name]));
    let mut lines = BufReader::new(logs.stdout.take().unwrap());
    let mut progress = BufReader::new(watch.stderr.take().unwrap());
    let mut text = String::new();
    assert!(lines.read_line(&mut text).unwrap() > 0);
    assert!(progress.read_line(&mut text).unwrap() > 0);

    let spec = digits(&fleet, EPOCHS);
    let hold = fleet.hold(50);
    let others = [(); 2].map(|()| started(fleet.command(["run", &spec, "-o", "json"])));
    wait_for("three sweeps", LIMIT, || {
        let locks = std::fs::read_dir(fleet.data().join("sweep-locks")).ok()?;
        (locks.count() == 3).then_some(())
    });
    interrupt(&first);
    assert_eq!(first.wait_with_output().unwrap().status.code(), Some(1));
    drop(hold);
    let watched = watch.wait_with_output().unwrap();
    let shown = String::from_utf8_lossy(&watched.stdout);
    assert!(shown.contains("paused by a user"), "{watched:?}");
    lines.read_to_string(&mut text).unwrap();
    assert_eq!(logs.wait().unwrap().code(), Some(0), "{text}");
    assert!(text.contains("saved and yielded its slot"), "{text}");
    for other in others {
        let output = other.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let document: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(document["trials"][0]["epochs"], EPOCHS, "{document}");
    }
    fleet.nothing_left();
}

/// A worker that gets SIGTERM saves its trials and leaves. Another worker continues them.
#[test]
fn sigterm_saves_what_a_worker_trains() {
    let mut fleet = Fleet::start(1, 1);
    let spec = digits(&fleet, 100_000);
    fleet.run(["sweep", "submit", &spec]).exits(0);
    trained(&fleet, 1);
    fleet.end_worker(0);
    let first = attempts(&fleet);
    assert_eq!(first[0]["end"], "saved and yielded its slot", "{first:?}");
    let listed = fleet.run(["checkpoint", "list", "last/0", "-o", "json"]);
    let checkpoints = listed.exits(0).json();
    let saved = checkpoints.as_array().unwrap().last().unwrap()["step"].clone();
    fleet.start_worker(0);
    wait_for("a second attempt", LIMIT, || {
        (attempts(&fleet).len() == 2).then_some(())
    });
    assert_eq!(attempts(&fleet)[1]["from_step"], saved);
    fleet.run(["sweep", "cancel", "last"]).exits(0);
    fleet.finished("last", LIMIT);
    fleet.stop();
}

/// A drained worker saves its trials and gets no new ones until it is resumed.
#[test]
fn a_drained_worker_makes_room_and_comes_back() {
    let fleet = Fleet::start(1, 1);
    let spec = digits(&fleet, 100_000);
    fleet.run(["sweep", "submit", &spec]).exits(0);
    trained(&fleet, 1);
    let listed = fleet.run(["fleet", "list", "-o", "json"]).exits(0).json();
    let worker = listed[0]["worker"].as_str().unwrap().to_owned();
    fleet.run(["fleet", "drain", &worker]).exits(0);
    wait_for("the slot to be free", LIMIT, || {
        let ended = !attempts(&fleet)[0]["end"].is_null();
        ended.then_some(())
    });
    let why = fleet.run(["trial", "why", "last/0"]).exits(0);
    assert!(why.stdout.contains("is draining"), "{why:?}");
    let status = fleet.run(["fleet", "status", "-o", "json"]).exits(0).json();
    assert_eq!(status["workers"][0]["state"], "draining", "{status}");
    fleet.run(["fleet", "resume", &worker]).exits(0);
    wait_for("a second attempt", LIMIT, || {
        (attempts(&fleet).len() == 2).then_some(())
    });
    fleet.run(["sweep", "cancel", "last"]).exits(0);
    fleet.finished("last", LIMIT);
    fleet.stop();
}
