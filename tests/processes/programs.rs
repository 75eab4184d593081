//! `command:`: users' own programs as trials.

mod elastic;
mod habits;
mod values;
mod watched;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::spec_file;
use cluster_tests::procs::wait_for;
use serde_json::Value;

/// Creates a folder with a spec, which has `rest` for its `command` and other keys, and with more
/// files.
pub fn folder(fleet: &Fleet, rest: &str, files: &[(&str, &str)]) -> String {
    let folder = fleet.dir.path().join("project");
    for (name, text) in files {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    fs::create_dir_all(&folder).unwrap();
    let text = format!("kind: sweep\nversion: 1\nname: own\n{rest}");
    let spec = spec_file(&folder, "own.yaml", &text);
    spec.to_str().unwrap().to_owned()
}

pub fn log_of(fleet: &Fleet, trial: &str) -> Vec<String> {
    let lines = fleet
        .run(["trial", "logs", trial, "-o", "json"])
        .exits(0)
        .json();
    let text = |line: &Value| line["text"].as_str().unwrap().to_owned();
    lines.as_array().unwrap().iter().map(text).collect()
}

/// Returns the name of the sweep.
fn submit(fleet: &Fleet, spec: &str) -> String {
    let name = fleet.run(["sweep", "submit", spec]).exits(0).stdout;
    name.trim().to_owned()
}

/// Waits until the log of the first trial has a line that ends like this.
#[track_caller]
fn wait_for_line(fleet: &Fleet, sweep: &str, end: &str) {
    wait_for(end, Duration::from_secs(120), || {
        let log = fleet.run(["trial", "logs", &format!("{sweep}/0")]).stdout;
        log.lines().any(|line| line.ends_with(end)).then_some(())
    });
}

fn reason_of(document: &Value) -> &str {
    document["trials"][0]["reason"].as_str().unwrap()
}

#[test]
fn one_program_runs_without_a_search() {
    let fleet = Fleet::new();
    let script = "import bonfire, os\nprint('in', os.getcwd().rsplit('/', 1)[1], os.environ['A'])\n\
        bonfire.log(epoch=1, loss=0.5)\nbonfire.save('out', epoch=1)\nbonfire.save('src', epoch=1)\n";
    let rest = "command: [python3, src/main.py]\nenv: { A: 7 }\n";
    let files = [("src/main.py", script), ("out/model.txt", "weights")];
    let spec = folder(&fleet, rest, &files);
    let outcome = fleet.run(["run", &spec, "-o", "json"]).exits(0);
    assert!(outcome.stderr.contains("in work 7\n"), "{}", outcome.stderr);
    let document = outcome.json();
    assert_eq!(document["state"], "completed", "{document}");
    assert!(log_of(&fleet, "last").contains(&"in work 7".to_owned()));
    let points = fleet
        .run(["trial", "metrics", "last", "-o", "json"])
        .exits(0)
        .json();
    assert_eq!(points[0]["key"], "loss", "{points}");
    assert_eq!(points[0]["value"], 0.5, "{points}");
    let saved = fleet.dir.path().join("saved");
    fleet
        .run(["checkpoint", "export", "last", saved.to_str().unwrap()])
        .exits(0);
    assert_eq!(
        fs::read_to_string(saved.join("model.txt")).unwrap(),
        "weights"
    );
    let shown = fleet.run(["run", &spec]).exits(0).stdout;
    assert!(shown.contains("last metrics: loss 0.5\n"), "{shown}");
    assert!(shown.contains("bonfire checkpoint export own-"), "{shown}");
    fleet.nothing_left();
}

const LEARN: &str = r#"
import sys, time, bonfire
rate = float(sys.argv[1].removeprefix("--rate="))
assert rate == bonfire.params["rate"]
for epoch in range(1, 10):
    bonfire.log(epoch=epoch, **{"valid.loss": abs(rate - 0.5) + 1 / epoch})
    time.sleep(0.1)
    while rate == 12 and not bonfire.should_stop():
        time.sleep(0.01)
    if bonfire.should_stop():
        break
"#;

/// The grid ends with the worst rate. The program that gets it waits until it is told to stop.
#[test]
fn a_search_stops_bad_programs_early() {
    let fleet = Fleet::new();
    let rest = "command: [python3, learn.py, '--rate={rate}']\nsearch:\n  objective: { metric: valid.loss, goal: minimize }\n  \
        scheduler: { kind: asha, min: 1, max: 9 }\n  sampler: { kind: grid }\n  limit: { trials: 12 }\n  \
        parameters: { rate: { min: 1, max: 12 } }\n";
    let spec = folder(&fleet, rest, &[("learn.py", LEARN)]);
    let document = fleet.run(["run", &spec, "--workers", "1", "--slots", "2", "-o", "json"]);
    let document = document.exits(0).json();
    let trials = document["trials"].as_array().unwrap();
    assert_eq!(trials.len(), 12);
    let in_state = |state: &str| trials.iter().filter(|t| t["state"] == state).count();
    assert!(
        in_state("pruned") > 0 && in_state("completed") > 0,
        "{document}"
    );
    assert_eq!(in_state("pruned") + in_state("completed"), 12, "{document}");
    // No program was started twice.
    assert!(trials.iter().all(|t| t["attempts"] == 1), "{document}");
    fleet.nothing_left();
}

/// A search with a single trial.
const ONE_TRIAL: &str = "command: [python3, a.py]\nsearch:\n  objective: { metric: loss, goal: minimize }\n  \
    limit: { trials: 1 }\n  parameters: { x: { min: 0.0, max: 1.0 } }\n";

/// The program saves each epoch before it reports the value.
#[test]
fn a_program_may_save_before_it_reports() {
    let fleet = Fleet::new();
    let script = "import bonfire\nfor epoch in range(1, 10):\n    open('state', 'w').write(str(epoch))\n    \
        bonfire.save('state', epoch=epoch)\n    bonfire.log(epoch=epoch, loss=abs(epoch - 5))\n";
    let spec = folder(&fleet, ONE_TRIAL, &[("a.py", script)]);
    fleet.run(["run", &spec]).exits(0);
    let best = ["checkpoint", "show", "last", "--best", "-o", "json"];
    let best = fleet.run(best).exits(0).json();
    assert_eq!(best["epoch"], 5, "{best}");
    assert_eq!(best["value"], 0.0, "{best}");
}

/// Reports and saves six epochs, but waits after the third one until the file `FLAG` exists.
pub const COUNT: &str = r#"
import pathlib, time, bonfire
first = int(bonfire.resume.read_text()) + 1 if bonfire.resume else 1
print("begins at", first, flush=True)
for epoch in range(first, 7):
    bonfire.log(epoch=epoch, loss=1 / epoch)
    pathlib.Path("state").write_text(str(epoch))
    bonfire.save("state", epoch=epoch)
    while epoch == 3 and not pathlib.Path(FLAG).exists():
        time.sleep(0.01)
"#;

/// Waits until [`COUNT`] has saved its third epoch, after which it pauses.
fn wait_for_checkpoint(fleet: &Fleet, trial: &str) {
    wait_for("the third checkpoint", Duration::from_secs(60), || {
        let shown = fleet.run(["trial", "show", trial, "-o", "json"]);
        let document = (shown.code == Some(0)).then(|| shown.json())?;
        let checkpoints = document["checkpoints"].as_array()?;
        checkpoints.iter().any(|c| c["epoch"] == 3).then_some(())
    });
}

/// The process is killed in its fourth epoch together with the processes it started. The trial
/// continues from the checkpoint.
#[test]
fn a_killed_program_goes_on_from_what_it_saved() {
    let fleet = Fleet::new();
    let flag = fleet.dir.path().join("go-on");
    let script = COUNT.replace("FLAG", &format!("{:?}", flag.to_str().unwrap()));
    let spec = folder(
        &fleet,
        "command: [python3, count.py]\n",
        &[("count.py", &script)],
    );
    let mut first = fleet.command(["run", &spec, "--quiet"]).spawn().unwrap();
    wait_for_checkpoint(&fleet, "last");
    first.kill().unwrap();
    first.wait().unwrap();

    fleet.nothing_left();
    fs::write(&flag, "").unwrap();
    let path = Path::new(&spec).with_file_name("count.py");
    fs::write(&path, "").unwrap();
    let refused = fleet.run(["run", &spec, "--resume"]).exits(2).stderr;
    assert!(refused.contains("count.py has changed"), "{refused}");
    assert!(refused.contains("bonfire sweep resume"), "{refused}");

    fs::write(&path, &script).unwrap();
    fs::write(path.with_file_name("nohup.out"), "").unwrap();
    let resumed = fleet.run(["run", &spec, "--resume", "-o", "json"]).exits(0);
    let document = resumed.json();
    assert_eq!(document["state"], "completed", "{document}");
    let log = log_of(&fleet, "last");
    assert!(log.contains(&"begins at 4".to_owned()), "{log:?}");

    let points = fleet
        .run(["trial", "metrics", "last", "-o", "json"])
        .exits(0)
        .json();
    let epochs: Vec<f64> = points
        .as_array()
        .unwrap()
        .iter()
        .map(|p| p["epoch"].as_f64().unwrap())
        .collect();
    assert_eq!(epochs, [1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
    fleet.nothing_left();
}

#[track_caller]
fn check_failure(rest: &str, files: &[(&str, &str)], parts: &[&str]) {
    let fleet = Fleet::new();
    let spec = folder(&fleet, rest, files);
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(1).json();
    let reason = reason_of(&document);
    for part in parts {
        assert!(reason.contains(part), "{part} is not in {reason}");
    }
    let log = log_of(&fleet, "last");
    let is_last = log.last().is_some_and(|last| reason.starts_with(last));
    assert!(is_last, "{reason} is not at the end of {log:?}");
    fleet.nothing_left();
}

#[test]
fn failures_have_clear_reasons() {
    check_failure(
        "command: [sh, -c, 'echo no data >&2; exit 3']\n",
        &[],
        &["the command failed: exit code 3", "no data"],
    );
    check_failure("command: [no-such-program]\n", &[], &["no-such-program"]);
    check_failure("command: [sh, -c, 'kill -SEGV $$']\n", &[], &["SIGSEGV"]);
    check_failure(
        "command: ['true']\nsecrets: [BONFIRE_NO_SUCH]\n",
        &[],
        &["BONFIRE_NO_SUCH"],
    );

    check_failure(
        "command: ['true']\nsetup: echo nothing to be had; exit 5\n",
        &[],
        &["setup", "exit code 5"],
    );

    for (metric, part) in [
        ("los=1", "it reported los"),
        (
            "loss=float('nan')",
            "it reported loss (always NaN or infinite)",
        ),
    ] {
        let script = format!("import bonfire\nbonfire.log(epoch=1, {metric})\n");
        check_failure(
            ONE_TRIAL,
            &[("a.py", &script)],
            &["of the objective: loss", part],
        );
    }
}

/// The worker dies together with its programs. Another worker continues the trial.
#[test]
fn a_program_goes_on_at_another_worker() {
    let mut fleet = Fleet::start(2, 1);
    let flag = fleet.dir.path().join("go-on");
    let script = COUNT.replace("FLAG", &format!("{:?}", flag.to_str().unwrap()));
    let spec = folder(
        &fleet,
        "command: [python3, count.py]\n",
        &[("count.py", &script)],
    );
    let name = fleet.run(["sweep", "submit", &spec]).exits(0).stdout;
    let trial = format!("{}/0", name.trim());
    wait_for_checkpoint(&fleet, &trial);
    fleet.kill_worker(0);
    fleet.kill_worker(1);
    fs::write(&flag, "").unwrap();
    let document = fleet.finished(name.trim(), Duration::from_secs(60));
    assert_eq!(document["state"], "completed", "{document}");
    assert!(log_of(&fleet, &trial).contains(&"begins at 4".to_owned()));
    fleet.stop();
}

/// So do all processes that it has started.
#[test]
fn a_program_ends_at_its_time_limit() {
    let begun = std::time::Instant::now();
    check_failure(
        "command: [sh, -c, \"sleep 300 & wait; sleep 300\"]\nlimits: { time: 1s }\n",
        &[],
        &["ran past limits.time"],
    );
    assert!(begun.elapsed() < Duration::from_secs(60));
}

/// As torchrun does: processes in sessions of their own.
#[test]
fn what_a_program_starts_ends_with_it() {
    let fleet = Fleet::new();
    let flag = fleet.dir.path().join("pid");
    let script = format!(
        "import subprocess, sys\nchild = subprocess.Popen(['sleep', '600'], start_new_session=True)\n\
         open({:?}, 'w').write(str(child.pid))\nsys.exit(0)\n",
        flag.to_str().unwrap()
    );
    let spec = folder(&fleet, "command: [python3, a.py]\n", &[("a.py", &script)]);
    fleet.run(["run", &spec]).exits(0);
    let pid = fs::read_to_string(&flag).unwrap();
    assert!(!Path::new(&format!("/proc/{pid}")).exists(), "{pid} lives");
}

#[test]
fn files_are_sent_as_gitignore_says() {
    let fleet = Fleet::new();
    let rest = "command: [sh, -c, 'find . -type f | LC_ALL=C sort']\n";
    let files = [
        (".gitignore", "*.bin\nlogs/\n"),
        (".bonfireignore", "!keep.bin\nnotes\n"),
        ("a.py", ""),
        ("b.bin", ""),
        ("keep.bin", ""),
        ("logs/old", ""),
        ("notes/x", ""),
        (".config/y", ""),
        (".env", "KEY=1"),
        (".git/HEAD", ""),
        ("__pycache__/a.pyc", ""),
        ("own-venv/pyvenv.cfg", ""),
        ("own-venv/lib/z.py", ""),
    ];
    let spec = folder(&fleet, rest, &files);
    fleet.run(["run", &spec]).exits(0);

    let log = log_of(&fleet, "last");
    let found: Vec<&String> = log.iter().filter(|line| line.starts_with("./")).collect();
    let expected = [
        "./.bonfireignore",
        "./.config/y",
        "./.gitignore",
        "./a.py",
        "./keep.bin",
        "./own.yaml",
    ];
    assert_eq!(found, expected, "{log:?}");
}

#[test]
fn setup_runs_once_for_all_trials() {
    let fleet = Fleet::new();
    let runs = fleet.dir.path().join("runs");
    let rest = format!(
        "command: [python3, a.py]\nsetup: echo once >> {0}; echo made > made.txt\nsearch:\n  \
         objective: {{ metric: loss, goal: minimize }}\n  limit: {{ trials: 4 }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}\n",
        runs.display()
    );
    let script = "import bonfire, sys\nassert open('made.txt').read() == 'made\\n'\nassert sys.prefix != sys.base_prefix\n\
        bonfire.log(epoch=1, loss=bonfire.params['x'])\n";
    let spec = folder(&fleet, &rest, &[("a.py", script)]);
    fleet
        .run(["run", &spec, "--workers", "1", "--slots", "2"])
        .exits(0);
    assert_eq!(fs::read_to_string(runs).unwrap(), "once\n");
}

#[test]
fn secrets_are_not_shown() {
    let fleet = Fleet::new();
    let spec = folder(
        &fleet,
        "command: [sh, -c, 'echo key $OWN_KEY']\nsecrets: [OWN_KEY]\n",
        &[],
    );
    let run = fleet
        .command(["run", &spec])
        .env("OWN_KEY", "wxyz-2468")
        .status();
    assert!(run.unwrap().success());
    let log = log_of(&fleet, "last").join("\n");
    assert!(log.contains("key ") && !log.contains("wxyz"), "{log}");
}

/// Refused before anything starts, with the position in the spec.
#[test]
fn files_that_cannot_be_sent_are_refused() {
    let fleet = Fleet::new();
    let spec = folder(&fleet, "command: ['true']\nfiles: [none.py]\n", &[]);
    let refused = fleet.run(["run", &spec]).exits(2);
    assert!(
        refused.stderr.contains("own.yaml:5:") && refused.stderr.contains("no such file"),
        "{}",
        refused.stderr
    );
    let spec = folder(&fleet, "command: ['true']\n", &[]);
    let large = PathBuf::from(&spec).with_file_name("data/train");
    fs::create_dir_all(&large).unwrap();
    fs::File::create(large.join("all.bin"))
        .unwrap()
        .set_len(600 << 20)
        .unwrap();
    let refused = fleet.run(["run", &spec]).exits(2);
    assert!(refused.stderr.contains("data/train"), "{}", refused.stderr);
}

#[test]
fn names_with_spaces_are_filled_in() {
    let fleet = Fleet::new();
    let script = "import bonfire, sys\nbonfire.log(epoch=1, loss=float(sys.argv[1]))\n";
    let rest = "command: [python3, a.py, '{learning rate}']\nsearch:\n  objective: { metric: loss }\n  limit: { trials: 1 }\n  \
        parameters: { learning rate: { values: [0.25] } }\n";
    let spec = folder(&fleet, rest, &[("a.py", script)]);
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(0).json();
    assert_eq!(document["trials"][0]["value"], 0.25, "{document}");
}

/// Logs as Lightning does: the step counts batches, and the first epoch is 0.
const WITH_MLFLOW: &str = r#"
import json, os, urllib.request
for epoch in range(3):
    metrics = [{"key": key, "value": value, "timestamp": 1, "step": 16 * epoch + 15} for key, value in [("loss", 0.5), ("epoch", epoch)]]
    body = json.dumps({"run_id": os.environ["MLFLOW_RUN_ID"], "metrics": metrics}).encode()
    address = os.environ["MLFLOW_TRACKING_URI"] + "/api/2.0/mlflow/runs/log-batch"
    urllib.request.urlopen(urllib.request.Request(address, body, {"Content-Type": "application/json"})).read()
"#;

#[test]
fn the_epoch_that_is_logged_with_mlflow_is_used() {
    let fleet = Fleet::new();
    let rest = "command: [python3, a.py]\nsearch:\n  objective: { metric: loss }\n  limit: { trials: 1 }\n  \
        parameters: { a: { min: 1, max: 2 } }\n";
    let spec = folder(&fleet, rest, &[("a.py", WITH_MLFLOW)]);
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(0).json();
    assert_eq!(document["trials"][0]["epochs"], 3, "{document}");
    let points = fleet
        .run(["trial", "metrics", "last/0", "--key", "loss", "-o", "json"])
        .exits(0)
        .json();
    let epochs: Vec<_> = points
        .as_array()
        .unwrap()
        .iter()
        .map(|point| point["epoch"].as_f64())
        .collect();
    assert_eq!(epochs, [1.0, 2.0, 3.0].map(Some), "{points}");
}
