//! Users' projects as they lie on the disk, and what the command line says about their trials.

use std::fs;
use std::process::Command;
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::procs::wait_for;
use serde_json::Value;

use crate::programs::{folder, log_of};

const PATIENCE: Duration = Duration::from_secs(120);
const GRID: &str = "search:\n  objective: { metric: loss, goal: minimize }\n  sampler: { kind: grid }\n  \
    limit: { trials: 6 }\n  parameters: { x: { min: 1, max: 6 } }\n";
const REPORT: &str = r#"echo "{\"epoch\": 1, \"loss\": $1}" >> "$BONFIRE_METRICS""#;

#[track_caller]
fn check_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

#[test]
fn ignored_files_are_named_with_the_way_to_include_them() {
    let fleet = Fleet::new();
    let files = [
        (".gitignore", "*.csv\n"),
        ("data/x.csv", "rows"),
        ("a.sh", "cat data/x.csv"),
    ];
    let spec = folder(&fleet, "command: [sh, a.sh]\n", &files);
    let said = fleet.run(["validate", &spec]).exits(0).stderr;
    check_contains(
        &said,
        "a.sh names data/x.csv, which is not uploaded, because .gitignore excludes it",
    );
    check_contains(&said, "files: [., data/x.csv]");
    let said = fleet
        .run(["run", &spec, "--set=files=[., data/x.csv]"])
        .exits(0)
        .stderr;
    assert!(!said.contains("warning"), "{said}");
    assert!(log_of(&fleet, "best").contains(&"rows".to_owned()));
}

#[test]
fn a_script_above_the_spec_needs_its_folder_in_files() {
    let fleet = Fleet::new();
    let spec = "kind: sweep\nversion: 1\nname: deep\ncommand: [sh, scripts/a.sh]\n";
    folder(
        &fleet,
        "",
        &[
            ("configs/a.yaml", spec),
            ("scripts/a.sh", "test -f configs/a.yaml"),
        ],
    );
    let said = fleet.run(["run", "project/configs/a.yaml"]).exits(2).stderr;
    check_contains(&said, "scripts/a.sh is above the folder of the spec");
    check_contains(&said, "files: [..]");
    fleet
        .run(["run", "project/configs/a.yaml", "--set=files=[..]"])
        .exits(0);
}

#[test]
fn the_environment_of_the_project_and_variables_of_the_shell_are_used() {
    let fleet = Fleet::new();
    let script = "import os, sys\nprint(os.path.basename(sys.prefix), os.environ['ROWS_DIR'])\n";
    let spec = folder(
        &fleet,
        "command: [.venv/bin/python, a.py]\nenv: [ROWS_DIR]\n",
        &[("a.py", script)],
    );
    let mut create = Command::new("python3");
    create
        .args(["-m", "venv", "--without-pip"])
        .arg(fleet.dir.path().join("project/.venv"));
    assert!(create.status().unwrap().success());
    let said = fleet.run(["run", &spec]).exits(2).stderr;
    check_contains(&said, "ROWS_DIR is not set in this shell");
    check_contains(&said, ".venv is not uploaded");
    // The workers belong to another command, which lacks the variable.
    let mut submit = fleet.command(["sweep", "submit", &spec]);
    assert!(
        submit
            .env("ROWS_DIR", "/rows")
            .output()
            .unwrap()
            .status
            .success()
    );
    fleet.run(["run", &spec, "--resume"]).exits(0);
    assert!(log_of(&fleet, "last").contains(&".venv /rows".to_owned()));
}

#[test]
fn failed_trials_run_again_with_the_corrected_script() {
    let fleet = Fleet::new();
    let rest = format!("command: [sh, a.sh, '{{x}}']\n{GRID}");
    let spec = folder(
        &fleet,
        &rest,
        &[("a.sh", &format!("test $1 != 1 || exit 1\n{REPORT}"))],
    );
    let outcome = fleet.run(["run", &spec]).exits(0);
    check_contains(&outcome.stdout, "bonfire sweep retry own-");
    assert!(!outcome.stderr.contains("bonfire_"), "{}", outcome.stderr);
    let other_search = [
        "sweep",
        "retry",
        "last",
        "--set=search.objective.goal=maximize",
    ];
    check_contains(
        &fleet.run(other_search).exits(2).stderr,
        "search.objective of project/own.yaml differs",
    );

    folder(&fleet, &rest, &[("a.sh", REPORT)]);
    let outcome = fleet.run(["sweep", "retry", "last", "-o", "json"]).exits(0);
    check_contains(&outcome.stderr, "from project/own.yaml: new files");
    let document = outcome.json();
    let trials = document["trials"].as_array().unwrap().iter();
    let attempts: Vec<u64> = trials.map(|t| t["attempts"].as_u64().unwrap()).collect();
    assert_eq!(attempts, [2, 1, 1, 1, 1, 1], "{document}");
    let best = fleet
        .run(["trial", "show", "best", "-o", "json"])
        .exits(0)
        .json();
    assert_eq!((&best["number"], &best["value"]), (&0.into(), &1.0.into()));

    check_contains(
        &fleet.run(["sweep", "retry", "last"]).exits(1).stderr,
        "has failed",
    );
    fleet.nothing_left();
}

#[test]
fn a_misspelt_objective_ends_the_sweep_with_the_reported_names() {
    let fleet = Fleet::new();
    let rest = format!(
        "command: [sh, a.sh, '{{x}}']\n{}",
        GRID.replace("metric: loss", "metric: los")
    );
    let spec = folder(&fleet, &rest, &[("a.sh", REPORT)]);
    let document = fleet
        .run(["run", &spec, "--slots", "1", "-o", "json"])
        .exits(1)
        .json();
    let reason = document["reason"].as_str().unwrap();
    check_contains(reason, "3 trials ended without a value of the objective");
    check_contains(reason, "it reported loss");
}

#[test]
fn written_files_are_artifacts_and_no_checkpoint() {
    let fleet = Fleet::new();
    let script = "mkdir runs; echo weights > runs/last.pt";
    let spec = folder(&fleet, "command: [sh, a.sh]\n", &[("a.sh", script)]);
    check_contains(
        &fleet.run(["run", &spec]).exits(0).stdout,
        "bonfire trial artifact list own-",
    );
    fleet
        .run(["trial", "artifact", "get", "best", "runs/last.pt"])
        .exits(0);
    assert_eq!(
        fs::read_to_string(fleet.dir.path().join("last.pt")).unwrap(),
        "weights\n"
    );
    for export in [
        &["checkpoint", "export", "best", "out"][..],
        &["checkpoint", "export", "last", "out", "--best"],
    ] {
        let said = fleet.run(export).exits(3).stderr;
        check_contains(
            &said,
            "has saved no checkpoint: a program saves one with bonfire.save",
        );
    }
    check_contains(
        &fleet.run(["trial", "stacks", "last"]).exits(2).stderr,
        "only a running trial has stacks",
    );
}

const STUCK: &str = "import os, time
def exchange():
    print('ready', flush=True); time.sleep(600)
def forgotten():
    print('ready', flush=True); time.sleep(600)
forgotten() if os.environ['RANK'] == '1' else exchange()
";

/// Waits until the log of the newest trial has this many lines with a text.
fn wait_for_lines(fleet: &Fleet, text: &str, count: usize) {
    wait_for(text, PATIENCE, || {
        let log = fleet.run(["trial", "logs", "last"]).stdout;
        (log.matches(text).count() >= count).then_some(())
    });
}

#[test]
fn a_hanging_trial_shows_its_stacks_and_what_it_uses() {
    let fleet = Fleet::start(1, 3);
    let spec = folder(
        &fleet,
        "command: [python3, a.py]\nresources: { workers: 3 }\n",
        &[("a.py", STUCK)],
    );
    fleet.run(["sweep", "submit", &spec]).exits(0);
    wait_for_lines(&fleet, "ready", 3);
    let stacks = fleet.run(["trial", "stacks", "last"]).exits(0).stdout;
    let at = |text: &str| {
        stacks
            .find(text)
            .unwrap_or_else(|| panic!("{text}: {stacks}"))
    };
    assert!(
        ["rank 0", "rank 2", "exchange", "rank 1", "forgotten"]
            .map(at)
            .is_sorted(),
        "{stacks}"
    );

    assert_eq!(stacks.matches("exchange").count(), 1, "{stacks}");
    let show = || {
        fleet
            .run(["trial", "show", "last", "-o", "json"])
            .exits(0)
            .json()
    };

    let peak = wait_for("a measurement", PATIENCE, || {
        show()["system"]["system.memory_bytes"]["peak"].as_f64()
    });
    assert!(peak > 1e6, "{peak}");
    assert_eq!(
        (&show()["state"], &show()["attempts"]),
        (&"running".into(), &1.into())
    );
    check_contains(
        &fleet.run(["trial", "show", "last"]).stdout,
        "system.memory_bytes",
    );

    let metrics = ["trial", "metrics", "last", "-o", "json"];
    assert_eq!(fleet.run(metrics).exits(0).json(), Value::Array(vec![]));
    let selected = fleet.run(metrics.into_iter().chain(["--key=system.memory_bytes"]));
    assert_eq!(selected.exits(0).json()[0]["key"], "system.memory_bytes");
    fleet.run(["sweep", "cancel", "last"]).exits(0);
    fleet.finished("last", PATIENCE);
    fleet.stop();
}

const ELASTIC: &str = "import bonfire, os, pathlib, time
starts = int(bonfire.resume.read_text()) + 1 if bonfire.resume else 1
pathlib.Path('state').write_text(str(starts))
bonfire.save('state', epoch=starts)
print('start', starts, 'with', os.environ.get('WORLD_SIZE', 1), flush=True)
time.sleep(600)
";

#[test]
fn a_program_continues_with_as_many_workers_as_there_are() {
    let mut fleet = Fleet::start(2, 1);
    fleet.end_worker(1);
    let rest = "command: [python3, a.py]\nresources: { workers: { min: 1, max: 2 } }\n";
    let spec = folder(&fleet, rest, &[("a.py", ELASTIC)]);
    fleet.run(["sweep", "submit", &spec]).exits(0);
    wait_for_lines(&fleet, "start 1 with 1", 1);
    fleet.start_worker(1);
    wait_for_lines(&fleet, "start 2 with 2", 2);
    wait_for("the second checkpoint", PATIENCE, || {
        let listed = fleet
            .run(["checkpoint", "show", "last", "-o", "json"])
            .exits(0)
            .json();
        (listed["epoch"] == 2).then_some(())
    });
    fleet.end_worker(1);
    wait_for_lines(&fleet, "start 3 with 1", 1);
    fleet.run(["sweep", "cancel", "last"]).exits(0);
    fleet.finished("last", PATIENCE);
    fleet.stop();
}
