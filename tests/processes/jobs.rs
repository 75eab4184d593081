//! A worker as a job of a cluster. `scripts/soak.sh slurm` does the same on a real Slurm.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

use cluster_tests::Fleet;
use cluster_tests::fleet::{bonfire, repository, spec_file};
use cluster_tests::procs::{children, wait_for};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::programs::folder;

const LIMIT: Duration = Duration::from_secs(120);
const HANDED_OVER: &str = "saved and yielded its slot";

/// Saves at SIGTERM, and then ends with exit code 0. A second signal would end it before it has
/// saved.
const SAVES_AT_SIGTERM: &str = r#"
trap 'trap - TERM; sleep 0.3; echo 1 > state; echo "{\"step\": 1, \"checkpoint\": \"state\"}" >> "$BONFIRE_METRICS"; exit 0' TERM
echo "ready $$"
while true; do sleep 0.1; done
"#;

/// Kills the worker if the test fails.
struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

impl Worker {
    fn start(fleet: &Fleet, address: &str, flags: &[&str], variables: &[(&str, &str)]) -> Worker {
        let temporary = fleet.dir.path().join("tmp");
        std::fs::create_dir_all(&temporary).unwrap();
        let mut command = Command::new(bonfire());
        command
            .args([
                "worker",
                "--coordinator",
                address,
                "--token-file",
                "data/worker-token",
            ])
            .args(flags);
        command
            .current_dir(fleet.dir.path())
            .env("TMPDIR", temporary)
            .envs(variables.iter().copied());
        Worker(command.stdin(Stdio::null()).spawn().unwrap())
    }

    /// As Slurm does it: children before their parents.
    fn signal_all(&self, signal: Signal) {
        let mut all = vec![self.0.id() as i32];
        let mut next = 0;
        while let Some(pid) = all.get(next).copied() {
            all.extend(children(pid));
            next += 1;
        }
        for pid in all.into_iter().rev() {
            let _ = kill(Pid::from_raw(pid), signal);
        }
    }

    fn exit_code(&mut self) -> Option<i32> {
        wait_for("the end of the worker", LIMIT, || {
            self.0.try_wait().unwrap()
        })
        .code()
    }
}

fn json_of(fleet: &Fleet, command: &str) -> Value {
    let outcome = fleet.run(command.split(' ').chain(["-o", "json"]));
    if outcome.code == Some(0) {
        outcome.json()
    } else {
        Value::Null
    }
}

fn submit_program(fleet: &Fleet) {
    let rest = "command: [sh, train.sh]\nretry: { attempts: 1, lost: 0 }";
    let spec = folder(fleet, rest, &[("train.sh", SAVES_AT_SIGTERM)]);
    fleet.run(["sweep", "submit", &spec]).exits(0);
    let is_ready = || {
        fleet
            .run(["trial", "logs", "last"])
            .stdout
            .contains("ready")
            .then_some(())
    };
    wait_for("the program", LIMIT, is_ready);
}

#[track_caller]
fn check_saved(fleet: &Fleet, trial: &str) {
    let why = json_of(fleet, &format!("trial why {trial}"));
    assert_eq!(
        (&why["state"], &why["attempts"][0]["end"]),
        (&json!("pending"), &json!(HANDED_OVER)),
        "{why}"
    );
    let checkpoints = &json_of(fleet, &format!("trial show {trial}"))["checkpoints"];
    assert!(checkpoints[0]["step"].as_u64() > Some(0), "{checkpoints}");
}

#[test]
fn sigterm_to_all_processes_saves_the_trials() {
    let fleet = Fleet::start(0, 1);
    let mut worker = Worker::start(&fleet, &fleet.address(), &["--slots", "2"], &[]);
    let data = repository().join("configs/data/digits.csv");
    let text = format!(
        "kind: sweep\nversion: 1\nname: net\ndata: {{ dataset: {}, label: label }}\ntask: classification\nmodel: {{ kind: mlp }}\n\
         train: {{ epochs: 100000 }}\ncheckpoint: {{ every: 100000 epochs }}",
        data.display()
    );
    let spec = spec_file(fleet.dir.path(), "net.yaml", &text);
    let net = fleet
        .run(["sweep", "submit", spec.to_str().unwrap()])
        .exits(0)
        .stdout;
    wait_for("a metric", LIMIT, || {
        json_of(&fleet, "trial metrics last").get(0).cloned()
    });
    submit_program(&fleet);
    worker.signal_all(Signal::SIGTERM);
    assert_eq!(worker.exit_code(), Some(0));
    check_saved(&fleet, &format!("{}/0", net.trim()));
    check_saved(&fleet, "last");
    fleet.stop();
}

#[test]
fn a_worker_offers_what_its_job_has_and_hands_over_in_time() {
    let fleet = Fleet::start(0, 1);
    let end = SystemTime::now() + Duration::from_secs(20);
    let seconds = end
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_secs()
        .to_string();
    let variables = [
        ("SLURM_JOB_ID", "7"),
        ("SLURM_CPUS_ON_NODE", "1"),
        ("SLURM_MEM_PER_NODE", "900"),
        ("SLURM_JOB_END_TIME", &seconds),
        ("CUDA_VISIBLE_DEVICES", ""),
    ];
    let mut worker = Worker::start(&fleet, &fleet.address(), &[], &variables);

    submit_program(&fleet);
    let listed = &json_of(&fleet, "fleet list")[0];
    assert_eq!(
        (&listed["devices"], &listed["memory"]),
        (&json!(["cpu"]), &json!(900 << 20))
    );
    assert_eq!(worker.exit_code(), Some(0));
    check_saved(&fleet, "last");

    // Other nodes may have the same home folder.
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert!(
        fleet
            .dir
            .path()
            .join("bonfire-data/workers")
            .join(host.trim())
            .join("0/lock")
            .exists()
    );
    fleet.stop();
}

#[test]
fn a_job_that_is_killed_does_not_count_against_its_trial() {
    let fleet = Fleet::start(0, 1);
    let worker = Worker::start(
        &fleet,
        &fleet.address(),
        &["--labels", "cluster-job=7"],
        &[],
    );
    submit_program(&fleet);
    drop(worker);
    let why = wait_for("the loss", LIMIT, || {
        Some(json_of(&fleet, "trial why last")).filter(|why| why["state"] != "running")
    });
    assert_eq!(why["state"], "pending", "{why}");
    assert_eq!(
        why["attempts"][0]["end"],
        "lost: the job of its worker has ended"
    );
    fleet.stop();
}

#[test]
fn an_idle_worker_ends_and_leaves_nothing() {
    let fleet = Fleet::start(0, 1);
    let spec = folder(&fleet, "command: [sleep, '6']", &[]);
    fleet.run(["sweep", "submit", &spec]).exits(0);
    let mut worker = Worker::start(&fleet, &fleet.address(), &["--idle", "4s"], &[]);
    assert_eq!(worker.exit_code(), Some(0));
    let trial = &fleet.sweep("last")["trials"][0];
    assert_eq!(
        (&trial["state"], &trial["attempts"]),
        (&json!("completed"), &json!(1))
    );
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut alone = Worker::start(
        &fleet,
        &silent.local_addr().unwrap().to_string(),
        &["--idle", "1s"],
        &[],
    );
    assert_eq!(alone.exit_code(), Some(4));
    assert_eq!(
        std::fs::read_dir(fleet.dir.path().join("tmp"))
            .unwrap()
            .count(),
        0
    );
    assert!(!fleet.dir.path().join("bonfire-data").exists());
    fleet.stop();
}
