//! What a trial uses, and where it hangs.

use std::collections::BTreeMap;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::{repository, spec_file};
use cluster_tests::procs::wait_for;

use super::{folder, log_of, reason_of, submit, wait_for_line};

const LIMIT: Duration = Duration::from_secs(120);

/// The stand-in for NVIDIA's library, with a figure for power.
const WITH_POWER: &str = r#"
#include "nvml.c"
int nvmlDeviceGetPowerUsage(Device *, unsigned *milliwatts) { *milliwatts = 250500; return SUCCESS; }
"#;

/// Waits until a trial has these metrics, and returns the last value of each.
fn wait_for_metrics<const N: usize>(fleet: &Fleet, sweep: &str, keys: [&str; N]) -> [f64; N] {
    wait_for("the metrics", LIMIT, || {
        let mut last = BTreeMap::new();
        for key in keys {
            let shown = fleet.run([
                "trial",
                "metrics",
                &format!("{sweep}/0"),
                "--key",
                key,
                "-o",
                "json",
            ]);
            let points = (shown.code == Some(0)).then(|| shown.json())?;
            last.insert(key, points.as_array()?.last()?["value"].as_f64()?);
        }
        Some(keys.map(|key| last[key]))
    })
}

/// Each process has a child that computes and has 100 MB.
const BUSY: &str = "import os, sys, time\nif os.fork() == 0:\n    memory = b'x' * 100_000_000\n    while True:\n        \
    sum(range(100_000))\n        time.sleep(0.02)\nos.wait()\n";

#[test]
fn all_trials_record_what_they_use() {
    let fleet = Fleet::start(0, 1);
    let mut compiler = Command::new("cc");
    compiler.args(["-std=gnu2x", "-shared", "-fPIC", "-I"]);
    compiler.arg(repository().join("tests/support/stand_in"));
    compiler
        .arg(spec_file(fleet.dir.path(), "load.c", WITH_POWER))
        .arg("-o");
    compiler.arg(fleet.dir.path().join("libnvidia-ml.so.1"));
    assert!(compiler.status().unwrap().success());
    spec_file(fleet.dir.path(), "GPU-0a.load", "40");
    spec_file(fleet.dir.path(), "GPU-1a.load", "41");
    let mut worker = fleet.command(["worker", "--coordinator", &fleet.address(), "--slots", "1"]);
    worker
        .env("STAND_IN_FAULTS", fleet.dir.path())
        .env("LD_LIBRARY_PATH", fleet.dir.path())
        .env("STAND_IN_GPUS", "80,80");
    let mut worker = worker
        .env_remove("CUDA_VISIBLE_DEVICES")
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let rest = "command: [python3, a.py]\nresources: { gpu: 1, workers: 2 }\n";
    let program = submit(&fleet, &folder(&fleet, rest, &[("a.py", BUSY)]));
    let text = "kind: sweep\nversion: 1\nname: noop\nmodel: { kind: noop, sleep: 1h }\n";
    let built_in = submit(
        &fleet,
        spec_file(fleet.dir.path(), "noop.yaml", text)
            .to_str()
            .unwrap(),
    );

    let [cpu, memory] = wait_for_metrics(
        &fleet,
        &program,
        ["system.cpu_percent", "system.memory_bytes"],
    );
    assert!(cpu > 0.0 && cpu <= 101.0 && memory > 1e8, "{cpu} {memory}");
    let keys = [
        "system.gpu.0.load_percent",
        "system.gpu.0.power_watts",
        "system.member.1.gpu.0.load_percent",
    ];
    assert_eq!(
        wait_for_metrics(&fleet, &program, keys),
        [40.0, 250.5, 41.0]
    );
    assert!(wait_for_metrics(&fleet, &built_in, ["system.memory_bytes"])[0] > 0.0);
    worker.kill().unwrap();
    worker.wait().unwrap();
    fleet.stop();
}

/// Rank 1 waits in another place than the others, and rank 0 has a child.
const HANG: &str = r#"
import os, time
def wait(name):
    os.write(1, f"{name} waits\n".encode())  # one write, since two processes share the pipe
    while not os.path.exists(FLAG):
        time.sleep(0.2)
def load_batch():
    wait("loader")
def all_reduce():
    wait("rank " + os.environ["RANK"])
def lost():
    wait("rank 1")
if os.environ["RANK"] == "0" and os.fork() == 0:
    load_batch()
else:
    lost() if os.environ["RANK"] == "1" else all_reduce()
"#;

#[test]
fn stacks_are_collected_while_the_program_runs() {
    let fleet = Fleet::start(1, 3);
    let flag = fleet.dir.path().join("go-on");
    let script = HANG.replace("FLAG", &format!("{flag:?}"));
    let rest = "command: [sh, -c, 'python3 a.py; exit $?']\nresources: { workers: 3 }\n";
    let sweep = submit(&fleet, &folder(&fleet, rest, &[("a.py", &script)]));
    for name in ["loader", "rank 0", "rank 1", "rank 2"] {
        wait_for_line(&fleet, &sweep, &format!("{name} waits"));
    }
    let trial = format!("{sweep}/0");
    // Ranks 0 and 2 are at the same line most of the time.
    let shown = wait_for("equal stacks", LIMIT, || {
        let shown = fleet.run(["trial", "stacks", &trial]).exits(0).stdout;
        let calls = [
            "all_reduce (a.py:10)",
            "lost (a.py:12)",
            "load_batch (a.py:8)",
        ];
        calls
            .iter()
            .all(|call| shown.matches(call).count() == 1)
            .then_some(shown)
    });
    assert_eq!(shown.matches(", process ").count(), 4, "{shown}");
    fs::write(flag, "").unwrap();
    let document = fleet.finished(&sweep, LIMIT);
    assert_eq!(document["state"], "completed", "{document}");
    assert_eq!(document["trials"][0]["attempts"], 1, "{document}");
    fleet.stop();
}

/// The limit is longer than the interval of `system.*`, which must not count as progress.
#[test]
fn stacks_of_all_ranks_are_logged_before_a_silent_trial_is_ended() {
    let fleet = Fleet::start(2, 1);
    let script = HANG.replace("FLAG", "'never'");
    let rest =
        "command: [python3, a.py]\nresources: { workers: 2 }\nlimits: { no_progress: 17s }\n";
    let sweep = submit(&fleet, &folder(&fleet, rest, &[("a.py", &script)]));
    let document = fleet.finished(&sweep, LIMIT);
    assert!(
        reason_of(&document).contains("limits.no_progress"),
        "{document}"
    );
    wait_for_line(&fleet, &sweep, "[0]       all_reduce (a.py:10)");
    wait_for_line(&fleet, &sweep, "[1]       lost (a.py:12)");
    fleet.stop();
}

#[test]
fn the_startup_module_of_python_is_not_hidden() {
    let fleet = Fleet::new();
    // Debian has such a module in the standard library, so first.pth puts the packages before that.
    let setup = r"setup: |
  cd $(python3 -c 'import site; print(site.getsitepackages()[0])')
  echo 'import sys; sys.own = 7' > sitecustomize.py
  echo 'import os, site, sys; sys.path.insert(sys.path.index(os.path.dirname(os.__file__)), site.getsitepackages()[0])' > first.pth
";
    let rest = format!("command: [python3, -c, 'import sys; print(\"own\", sys.own)']\n{setup}");
    fleet.run(["run", &folder(&fleet, &rest, &[])]).exits(0);
    assert!(log_of(&fleet, "last").contains(&"own 7".to_owned()));
}
