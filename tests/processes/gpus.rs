//! Which GPUs a worker offers, and which of them programs get. `tests/soak/gpu/README.md` lists the
//! tests of built-in models on GPUs.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::repository;
use cluster_tests::procs::wait_for;

use crate::programs::{folder, log_of};

/// Puts the stand-in for NVIDIA's library into the fleet's folder.
fn build_stand_in(fleet: &Fleet) {
    let mut compiler = Command::new("cc");
    compiler.args(["-std=gnu2x", "-shared", "-fPIC", "-o"]);
    compiler.arg(fleet.dir.path().join("libnvidia-ml.so.1"));
    compiler.arg(repository().join("tests/support/stand_in/nvml.c"));
    assert!(compiler.status().unwrap().success());
}

/// A worker that connects to a coordinator. It finds only the GPUs that `variables` describe to the
/// stand-in for NVIDIA's library.
fn worker(fleet: &Fleet, flags: &[&str], variables: &[(&str, &str)]) -> Child {
    build_stand_in(fleet);
    let address = fleet.address();
    let mut command = fleet.command([&["worker", "--coordinator", &address], flags].concat());
    command.env("LD_LIBRARY_PATH", fleet.dir.path());
    command.env_remove("CUDA_VISIBLE_DEVICES");
    // The fleets of other tests have GPUs with the same UUIDs.
    command.env("BONFIRE_GPU_USED_PERCENT", "100");
    command
        .envs(variables.iter().copied())
        .stderr(Stdio::null());
    command.spawn().unwrap()
}

/// The output of a program that asks for these resources.
fn printed(fleet: &Fleet, resources: &str) -> String {
    let rest = format!(
        "command: [sh, -c, 'echo \"gpus $CUDA_VISIBLE_DEVICES${{LOCAL_RANK:+ for $LOCAL_RANK}}.\"']\nresources: {{ {resources} }}\n"
    );
    let spec = folder(fleet, &rest, &[]);
    let name = fleet.run(["sweep", "submit", &spec]).exits(0).stdout;
    fleet.finished(name.trim(), Duration::from_secs(30));
    let mut log = log_of(fleet, &format!("{}/0", name.trim()));
    log = log
        .iter()
        .filter_map(|line| Some(line[line.find("gpus")?..].to_owned()))
        .collect();
    log.sort();
    log.join(" ")
}

#[test]
fn programs_get_the_gpus_that_they_ask_for() {
    let fleet = Fleet::start(0, 1);
    let mut worker = worker(&fleet, &["--slots", "2", "--gpus", "4,5"], &[]);
    assert_eq!(printed(&fleet, "gpu: 1"), "gpus 4.");
    assert_eq!(printed(&fleet, "gpu: 2"), "gpus 4,5.");
    assert_eq!(printed(&fleet, "gpu: 0.5"), "gpus 4.");
    assert_eq!(printed(&fleet, "slots: 2"), "gpus .");
    let listed = fleet.run(["fleet", "list"]).exits(0).stdout;
    // Each GPU has four slots.
    assert!(listed.contains("0/10"), "{listed}");
    let spec = folder(&fleet, "command: ['true']\nresources: { gpu: 3 }\n", &[]);
    let refused = fleet.run(["sweep", "submit", &spec]).exits(2);
    assert!(
        refused.stderr.contains("no worker has 3 GPUs"),
        "{}",
        refused.stderr
    );
    worker.kill().unwrap();
    worker.wait().unwrap();
    fleet.stop();
}

#[test]
fn programs_get_the_visible_gpus_by_uuid() {
    let fleet = Fleet::start(0, 1);
    let variables = [
        ("STAND_IN_GPUS", "80,80,80"),
        ("CUDA_VISIBLE_DEVICES", "1,2"),
    ];
    let mut worker = worker(&fleet, &["--slots", "1"], &variables);
    assert_eq!(printed(&fleet, "gpu: 1"), "gpus GPU-1a.");
    assert_eq!(printed(&fleet, "gpu: 2"), "gpus GPU-1a,GPU-2a.");
    let listed = fleet.run(["fleet", "list", "-o", "json"]).exits(0).json();
    let labels = &listed[0]["labels"];
    let shown = ["gpu", "gpu-memory", "gpu-driver"].map(|label| labels[label].as_str().unwrap());
    assert_eq!(shown, ["Stand-in 80", "16 GiB", "570.1"]);

    // This build has no GPU support, and says so instead of training on the CPU.
    let problem = "built-in models cannot use cuda:1, cuda:2: this build of bonfire trains built-in models on CPUs only";
    let listed = fleet.run(["fleet", "list"]).exits(0).stdout;
    assert!(listed.contains(problem), "{listed}");
    let spec = repository().join("configs/digits-cnn.yaml");
    let submit = [
        "sweep",
        "submit",
        spec.to_str().unwrap(),
        "--set=resources.gpu=1",
    ];
    let trial = format!("{}/0", fleet.run(submit).exits(0).stdout.trim());
    wait_for("the reason", Duration::from_secs(30), || {
        let why = fleet.run(["trial", "why", &trial]).stderr;
        why.contains("build it with `--features cuda`")
            .then_some(())
    });

    worker.kill().unwrap();
    worker.wait().unwrap();
    fleet.stop();
}

/// The first GPU is in MIG mode without slices, and the second one has two.
#[test]
fn each_process_gets_one_mig_slice() {
    let fleet = Fleet::start(0, 1);
    let mut worker = worker(&fleet, &["--slots", "1"], &[("STAND_IN_GPUS", "80/0,80/2")]);
    let each = "gpus MIG-1a0 for 0. gpus MIG-1a1 for 0.";
    assert_eq!(printed(&fleet, "gpu: 1, workers: 2"), each);
    let listed = fleet.run(["fleet", "list", "-o", "json"]).exits(0).json();
    let devices = serde_json::json!(["cpu", "cuda:MIG-1a0", "cuda:MIG-1a1"]);
    assert_eq!(listed[0]["devices"], devices);
    let spec = folder(&fleet, "command: ['true']\nresources: { gpu: 2 }\n", &[]);
    let refused = fleet.run(["sweep", "submit", &spec]).exits(2).stderr;
    assert!(refused.contains("no worker has 2 GPUs"), "{refused}");
    worker.kill().unwrap();
    worker.wait().unwrap();
    fleet.stop();
}

#[test]
fn a_build_without_cuda_names_the_right_build_once() {
    let fleet = Fleet::new();
    build_stand_in(&fleet);
    let count = |arguments: &[&str], visible: &str, log: &str| {
        let mut command = fleet.command(arguments);
        command
            .env("LD_LIBRARY_PATH", fleet.dir.path())
            .env("STAND_IN_GPUS", "80,80")
            .env("CUDA_VISIBLE_DEVICES", visible)
            .env("BONFIRE_LOG", log);
        let output = command.output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        stderr.matches("--features cuda").count()
    };
    let spec = repository().join("configs/regression.yaml");
    let network = [
        "run",
        spec.to_str().unwrap(),
        "--set=search.limit.trials=1",
        "--set=train.epochs=6",
    ];
    assert_eq!(count(&network, "0,1", "error"), 1);
    assert_eq!(count(&network, "", "error"), 0);
    // A program can use the GPUs with any build, so only the worker's log has the advice.
    let spec = folder(&fleet, "command: ['true']\n", &[]);
    assert_eq!(count(&["run", &spec], "0,1", "error"), 0);
    assert_eq!(count(&["run", &spec], "0,1", "bonfire_worker=info"), 1);
}
