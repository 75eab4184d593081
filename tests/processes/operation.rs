//! What operators do with workers: start them with flags and a token, and drain them.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::{repository, spec_file};
use cluster_tests::procs::{children, wait_for};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(300);

/// A worker with one slot and its own flags, which gets its token from the environment. It is
/// killed when it is dropped.
pub struct Worker {
    process: Child,
    log: PathBuf,
}

impl Worker {
    /// Returns when the worker is ready.
    pub fn start(fleet: &Fleet, name: &str, flags: &[&str]) -> Worker {
        let log = fleet.dir.path().join(format!("{name}.log"));
        let token = fs::read_to_string(fleet.data().join("token")).unwrap();
        let process = fleet
            .command(["worker", "--slots", "1", "--name", name])
            .args(["--coordinator", &fleet.address()])
            .args(flags)
            .env("BONFIRE_TOKEN", token.trim())
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let worker = Worker { process, log };
        wait_for("the worker", LIMIT, || {
            let is_ready = |w: &Value| w["worker"] == name && w["state"] == "ready";
            workers(fleet).iter().any(is_ready).then_some(())
        });
        worker
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

pub fn workers(fleet: &Fleet) -> Vec<Value> {
    let listed = fleet.run(["fleet", "list", "-o", "json"]).exits(0).json();
    listed.as_array().unwrap().clone()
}

/// Submits one trial of a small network, with a checkpoint per epoch.
pub fn submit_digits(fleet: &Fleet, epochs: u32, workers: u32) {
    let digits = repository().join("configs/data/digits.csv");
    let text = format!(
        "kind: sweep\nversion: 1\nname: one\ndata: {{ dataset: {}, label: label }}\ntask: classification\n\
         model: {{ kind: mlp, hidden: [64] }}\ntrain: {{ epochs: {epochs} }}\ncheckpoint: {{ every: 1 epoch }}\n\
         resources: {{ workers: {workers} }}\n",
        digits.display()
    );
    let spec = spec_file(fleet.dir.path(), "one.yaml", &text);
    let spec = spec.to_str().unwrap();
    fleet.run(["sweep", "submit", spec]).exits(0);
}

/// Waits until the last trial has a checkpoint after the epoch `after`. Returns its epoch.
pub fn wait_for_checkpoint(fleet: &Fleet, after: u64) -> u64 {
    wait_for("a checkpoint", LIMIT, || {
        let shown = fleet.run(["trial", "show", "last/0", "-o", "json"]);
        let document = (shown.code == Some(0)).then(|| shown.json())?;
        let checkpoints = document["checkpoints"].as_array()?.iter();
        let epochs = checkpoints.filter_map(|checkpoint| checkpoint["epoch"].as_u64());
        epochs.max().filter(|epoch| *epoch > after)
    })
}

#[test]
fn drain_waits_until_the_trials_have_left() {
    let fleet = Fleet::start(0, 1);
    let _worker = Worker::start(&fleet, "old", &[]);
    submit_digits(&fleet, 100_000, 1);
    wait_for_checkpoint(&fleet, 0);
    let drained = fleet.run(["fleet", "drain", "old", "--wait"]).exits(0);
    assert_eq!(drained.stdout.trim(), "old is drained");
    assert_eq!(workers(&fleet)[0]["used"], 0);
    assert_eq!(fleet.sweep("last")["trials"][0]["state"], "pending");
    fleet.run(["fleet", "drain", "old", "--wait"]).exits(0);
    fleet.run(["fleet", "drain", "other", "--wait"]).exits(3);
}

#[test]
fn executors_do_not_inherit_the_token() {
    let fleet = Fleet::start(0, 1);
    let worker = Worker::start(&fleet, "private", &[]);
    submit_digits(&fleet, 1, 1);
    fleet.finished("last", LIMIT);
    let variables = |pid: i32| fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    let pid = worker.process.id() as i32;
    assert!(variables(pid).contains("BONFIRE_TOKEN="));
    let executor = variables(children(pid)[0]);
    assert!(executor.contains("RAYON_NUM_THREADS=") && !executor.contains("BONFIRE_TOKEN="));
}
