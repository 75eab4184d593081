//! Scripts that were not written for bonfire: their variables, printed metrics, written files and
//! use of cores.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use cluster_tests::Fleet;
use serde_json::{Value, json};

use super::{ONE_TRIAL, check_failure, folder, log_of, reason_of};

fn artifacts(fleet: &Fleet) -> Vec<String> {
    let listed = fleet
        .run(["trial", "artifact", "list", "last", "-o", "json"])
        .exits(0)
        .json();
    let name = |artifact: &Value| artifact["name"].as_str().unwrap().to_owned();
    listed.as_array().unwrap().iter().map(name).collect()
}

#[test]
fn variables_are_passed_on_by_name() {
    let fleet = Fleet::new();
    let script = "import os\nprint(os.environ['DATA_DIR'], os.environ['MODE'])\n";
    let run = |env: &str| {
        let rest = format!("command: [python3, a.py]\n{env}\n");
        let spec = folder(&fleet, &rest, &[("a.py", script)]);
        let mut command = fleet.command(["run", &spec, "-o", "json"]);
        let output = command.env("DATA_DIR", "/my data").output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let failed = run("");
    let first_line = reason_of(&failed).lines().next().unwrap();
    assert!(first_line.contains("add env: [DATA_DIR]"), "{failed}");
    assert_eq!(run("env: [DATA_DIR, MODE=a=b]")["state"], "completed");
    assert!(log_of(&fleet, "last").contains(&"/my data a=b".to_owned()));
    check_failure(
        "command: [sh, -uc, 'echo $SEED']\n",
        &[],
        &["add env: [SEED]"],
    );
}

/// The last line has no line break.
#[test]
fn printed_metrics_are_recorded() {
    let fleet = Fleet::new();
    let script = "import sys\nfor epoch in (2, 4):\n    print(f'Epoch {epoch}/4')\n    print(f'loss: {1 / epoch}', file=sys.stderr)\n\
        print('accuracy 0.75.', end='')\n";
    let metrics = "metrics: { epoch: 'Epoch (\\d+)', loss: 'loss: (\\S+)', accuracy: 'accuracy ([0-9.]+)' }\n";
    let spec = folder(
        &fleet,
        &format!("{ONE_TRIAL}{metrics}"),
        &[("a.py", script)],
    );
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(0).json();
    let trial = &document["trials"][0];
    assert_eq!(json!([trial["value"], trial["epochs"]]), json!([0.25, 4]));
    let points: Vec<String> = fleet
        .series("last")
        .into_iter()
        .map(|((key, step), value)| format!("{key} {step} {value}"))
        .collect();
    assert_eq!(points, ["accuracy 4 0.75", "loss 2 0.5", "loss 4 0.25"]);
}

#[test]
fn texts_among_the_metrics_are_left_out() {
    let fleet = Fleet::new();
    let script = "import json, os\nwith open(os.environ['BONFIRE_METRICS'], 'a') as file:\n    for epoch in (1, 2):\n        \
        print(json.dumps({'epoch': epoch, 'stage': 'fit', 'loss': 1 / epoch, 'lr': None}), file=file)\n";
    let spec = folder(&fleet, ONE_TRIAL, &[("a.py", script)]);
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(0).json();
    assert_eq!(document["trials"][0]["value"], 0.5, "{document}");
    let log = log_of(&fleet, "last");
    let notes = log
        .iter()
        .filter(|line| line.starts_with("stage is not a number"));
    assert_eq!(notes.count(), 1, "{log:?}");
}

/// The program only ends when the warning is in its log.
#[test]
fn a_misspelt_objective_is_noticed_at_the_first_report() {
    let fleet = Fleet::start(1, 1);
    let flag = fleet.dir.path().join("go-on");
    let script = format!(
        "import bonfire, os, time\nbonfire.log(epoch=1, Loss=1)\nwhile not os.path.exists({flag:?}):\n    time.sleep(0.01)\n"
    );
    let spec = folder(&fleet, ONE_TRIAL, &[("a.py", &script)]);
    let sweep = super::submit(&fleet, &spec);
    super::wait_for_line(
        &fleet,
        &sweep,
        "so far: loss; it reported Loss; did you mean Loss?",
    );
    fs::write(flag, "").unwrap();
    let document = fleet.finished(&sweep, Duration::from_secs(60));
    assert!(
        reason_of(&document).ends_with("did you mean Loss?"),
        "{document}"
    );
    fleet.stop();
}

const WRITE: &str = "mkdir runs; echo weights > runs/last.pt; echo new >> changed.txt; echo $OWN_KEY > settings; \
    truncate -s 101MB huge.pt; ln -s /etc/passwd link";

#[test]
fn written_files_become_artifacts() {
    let fleet = Fleet::new();
    let files = [("a.sh", WRITE), ("changed.txt", "old"), ("same.pt", "old")];
    let run = |keep: &str| {
        let spec = folder(
            &fleet,
            &format!("command: [sh, a.sh]\nsecrets: [OWN_KEY]\n{keep}\n"),
            &files,
        );
        let status = fleet
            .command(["run", &spec])
            .env("OWN_KEY", "wxyz-2468")
            .status();
        assert!(status.unwrap().success());
        let mut log = log_of(&fleet, "last");
        log.retain(|line| line.starts_with("not "));
        (artifacts(&fleet), log)
    };
    let (kept, notes) = run("");

    assert_eq!(kept, ["changed.txt", "huge.pt", "runs/last.pt"]);
    let [note] = &notes[..] else {
        panic!("{notes:?}")
    };

    assert!(
        note.starts_with("not stored (contains a secret), but left in ")
            && note.ends_with(": settings"),
        "{note}"
    );
    fleet
        .run(["trial", "artifact", "get", "last", "runs/last.pt"])
        .exits(0);
    assert_eq!(
        fs::read(fleet.dir.path().join("last.pt")).unwrap(),
        b"weights\n"
    );

    let (kept, notes) = run("keep: ['*.pt']");
    assert_eq!(kept, ["huge.pt", "runs/last.pt"]);
    assert!(notes[0].contains("changed.txt"), "{notes:?}");
}

#[test]
fn files_of_failed_programs_and_of_all_members_are_kept() {
    let fleet = Fleet::start(1, 2);
    let run = |rest: &str, code: i32| {
        fleet.run(["run", &folder(&fleet, rest, &[])]).exits(code);
        artifacts(&fleet)
    };
    assert_eq!(run("command: [sh, -c, 'touch out; exit 3']\n", 1), ["out"]);
    // The parent of the program is its executor.
    let killed = "command: [sh, -c, 'touch out; kill -ABRT $PPID; sleep 600']\n";
    assert_eq!(run(killed, 1), ["out"]);
    let group = "command: [touch, out]\nresources: { workers: 2 }\n";
    assert_eq!(run(group, 0), ["member-1/out", "out"]);
    fleet.stop();
}

/// Both processes run until the other has started. Other tests may have claimed cores, and a
/// process without any may use all.
#[test]
fn workers_of_one_machine_do_not_use_the_same_cores() {
    let fleet = Fleet::new();
    let started = fleet.dir.path().join("started");
    fs::create_dir(&started).unwrap();
    let script = format!(
        "import os, time\nprint('cores', os.environ['LOKY_MAX_CPU_COUNT'], *os.sched_getaffinity(0))\nos.chdir({started:?})\n\
         os.mkdir(os.environ['RANK'])\nwhile len(os.listdir()) < 2:\n    time.sleep(0.01)\n"
    );
    let rest = "command: [python3, a.py]\nresources: { workers: 2 }\n";
    let spec = folder(&fleet, rest, &[("a.py", &script)]);
    fleet
        .run(["run", &spec, "--workers", "2", "--slots", "1"])
        .exits(0);
    let all = std::thread::available_parallelism().unwrap().get();
    let log = log_of(&fleet, "last");
    let lines: Vec<&str> = log
        .iter()
        .filter_map(|line| Some(line.split_once("cores ")?.1))
        .collect();
    assert_eq!(lines.len(), 2, "{log:?}");
    let mut used = BTreeSet::new();
    for line in lines {
        let numbers: Vec<usize> = line.split(' ').map(|n| n.parse().unwrap()).collect();
        let share = numbers[0];
        let cores = &numbers[1..];
        assert_eq!(share, (all / 2).max(1));
        let has_own = cores.len() == share && cores.iter().all(|core| used.insert(*core));
        assert!(has_own || cores.len() >= all, "{log:?}");
    }
}
