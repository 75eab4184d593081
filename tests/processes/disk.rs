//! Full disks, each a small file system: they are reported clearly, nothing is lost or damaged, and
//! work continues when there is space again.
//!
//! Each test runs again in a mount namespace, where it may mount file systems. On a system that
//! does not allow this, the tests are skipped.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::{repository, spec_file};
use cluster_tests::procs::wait_for;

use crate::namespace::{is_inside, run};
use crate::operation::{Worker, submit_digits, wait_for_checkpoint, workers};

const LIMIT: Duration = Duration::from_secs(300);
/// Enough for the segments of a log and its snapshots.
const MEGABYTES: u32 = 128;

/// Whether this process may mount file systems. If not, runs `test` in a process that may.
#[track_caller]
fn may_mount(test: &str) -> bool {
    let somewhere = tempfile::tempdir().unwrap();
    let somewhere = somewhere.path().to_str().unwrap();
    let mount = ["mount", "-t", "tmpfs", "tmpfs", somewhere];
    is_inside(&format!("disk::{test}"), "--mount", &mount)
}

struct Disk {
    filler: PathBuf,
}

impl Disk {
    fn mount(at: &Path) -> Disk {
        fs::create_dir_all(at).unwrap();
        let size = format!("size={MEGABYTES}m");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(at)
            .status();
        assert!(mounted.unwrap().success());
        Disk {
            filler: at.join("filler"),
        }
    }

    /// Fills the disk completely.
    fn fill(&self) {
        let mut options = fs::OpenOptions::new();
        let mut file = options
            .create(true)
            .append(true)
            .open(&self.filler)
            .unwrap();
        let full = loop {
            if let Err(error) = file.write_all(&[0; 4_096]) {
                break error;
            }
        };
        assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    }

    fn free(&self) {
        fs::remove_file(&self.filler).unwrap();
    }
}

/// A coordinator and a worker with one slot. `part` of the data directory is a disk of its own.
fn fleet(part: &str) -> (Fleet, Disk) {
    let mut disk = None;
    let fleet = Fleet::prepared("", 1, 1, |data| disk = Some(Disk::mount(&data.join(part))));
    (fleet, disk.unwrap())
}

/// Two small networks with a checkpoint per epoch.
fn spec(fleet: &Fleet) -> String {
    let digits = repository().join("configs/data/digits.csv");
    let text = format!(
        "kind: sweep\nversion: 1\nname: full\ndata: {{ dataset: {}, label: label }}\ntask: classification\n\
         model: {{ kind: mlp, hidden: [64] }}\ntrain: {{ epochs: 3 }}\ncheckpoint: {{ every: 1 epoch }}\n\
         search:\n  sampler: {{ kind: random, seed: 4 }}\n  limit: {{ trials: 2 }}\n  parameters:\n    \
         optimizer.lr: {{ min: 1e-4, max: 1e-2, log: true }}\n",
        digits.display()
    );
    let spec = spec_file(fleet.dir.path(), "full.yaml", &text);
    spec.display().to_string()
}

#[track_caller]
fn submit(fleet: &Fleet) -> String {
    let submitted = fleet.run(["sweep", "submit", &spec(fleet), "-o", "json"]);
    let document = submitted.exits(0).json();
    document["sweep"].as_str().unwrap().to_owned()
}

/// The metrics of both trials.
type Metrics = Vec<BTreeMap<(String, u64), String>>;

/// Waits for the end and returns all metrics except times. Checks that no attempt was lost.
#[track_caller]
fn completed(fleet: &Fleet, name: &str) -> Metrics {
    let document = fleet.finished(name, LIMIT);
    assert_eq!(document["state"], "completed", "{document}");
    for trial in document["trials"].as_array().unwrap() {
        assert_eq!(trial["attempts"], 1, "{trial}");
    }
    let of = |number| {
        let id = format!("{name}/{number}");
        fleet.run(["checkpoint", "verify", &id]).exits(0);
        fleet.series(&id)
    };
    (0..2).map(of).collect()
}

/// Removes files that the workers could remove themselves.
fn empty_caches(fleet: &Fleet) {
    for worker in fs::read_dir(fleet.data().join("workers")).unwrap() {
        let cached = fs::read_dir(worker.unwrap().path().join("cache"));
        for blob in cached.into_iter().flatten() {
            match fs::remove_file(blob.unwrap().path()) {
                // The worker deletes files that were not used for a while.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                removed => removed.unwrap(),
            }
        }
    }
}

/// Trains, fills the disk, trains the same again until `stuck`, and frees the disk. Checks that the
/// results are equal.
#[track_caller]
fn check(part: &str, stuck: impl Fn(&Fleet, &str) -> bool) {
    let (fleet, disk) = fleet(part);
    let calm = completed(&fleet, &submit(&fleet));
    empty_caches(&fleet);
    disk.fill();
    let name = submit(&fleet);
    wait_for("the full disk to be told of", LIMIT, || {
        stuck(&fleet, &name).then_some(())
    });
    assert_eq!(fleet.sweep(&name)["state"], "running");
    disk.free();
    assert_eq!(completed(&fleet, &name), calm);
    fleet.stop();
}

#[test]
fn a_trial_waits_for_space_on_its_workers_disk() {
    if may_mount("a_trial_waits_for_space_on_its_workers_disk") {
        check("workers", |fleet, name| {
            let reason = fleet.sweep(name)["reason"].to_string();
            reason.contains("the disk of worker ")
        });
    }
}

/// Whether a worker is in this state.
fn has_worker(fleet: &Fleet, state: &str) -> Option<()> {
    let has_state = workers(fleet).iter().any(|w| w["state"] == state);
    has_state.then_some(())
}

#[test]
fn a_trial_moves_from_a_full_disk_to_a_free_worker() {
    if !may_mount("a_trial_moves_from_a_full_disk_to_a_free_worker") {
        return;
    }
    let (fleet, disk) = fleet("workers/0");
    submit_digits(&fleet, 100_000, 1);
    wait_for_checkpoint(&fleet, 0);
    let fill = || {
        disk.fill(); // also the space that the worker frees
        has_worker(&fleet, "disk-full")
    };
    wait_for("the full disk", LIMIT, fill);
    let _free = Worker::start(&fleet, "free", &[]);
    wait_for("the trial to move", LIMIT, || {
        disk.fill();
        (fleet.sweep("last")["trials"][0]["worker"] == "free").then_some(())
    });
    wait_for_checkpoint(&fleet, wait_for_checkpoint(&fleet, 0));
    assert!(fleet.log("worker").contains("free some space"));
    // With space, the first worker takes the trial back, and can save it.
    disk.free();
    fleet.run(["fleet", "drain", "free", "--wait"]).exits(0);
    wait_for_checkpoint(&fleet, wait_for_checkpoint(&fleet, 0));
    assert_eq!(fleet.sweep("last")["trials"][0]["attempts"], 3);
}

#[test]
fn a_worker_takes_no_trials_while_its_disk_is_read_only() {
    if !may_mount("a_worker_takes_no_trials_while_its_disk_is_read_only") {
        return;
    }
    let (fleet, _disk) = fleet("workers");
    wait_for("the worker", LIMIT, || has_worker(&fleet, "ready"));
    let folder = fleet.data().join("workers");
    let folder = folder.to_str().unwrap();
    run(&["mount", "--bind", "-o", "ro", folder, folder]);
    wait_for("the disk", LIMIT, || has_worker(&fleet, "disk-full"));
    assert!(fleet.log("worker").contains("mount it for writing"));
    let name = submit(&fleet);
    wait_for("the reason", LIMIT, || {
        let reason = fleet.sweep(&name)["reason"].to_string();
        reason.contains("Read-only file system").then_some(())
    });
    run(&["umount", "--lazy", folder]);
    completed(&fleet, &name);
    fleet.stop();
}

#[test]
fn copies_on_a_full_disk_give_way_to_checkpoints() {
    if !may_mount("copies_on_a_full_disk_give_way_to_checkpoints") {
        return;
    }
    let (fleet, disk) = fleet("workers");
    let calm = completed(&fleet, &submit(&fleet));
    disk.fill();
    assert_eq!(completed(&fleet, &submit(&fleet)), calm);
    fleet.stop();
}

#[test]
fn a_checkpoint_waits_for_space_on_the_coordinators_disk() {
    if may_mount("a_checkpoint_waits_for_space_on_the_coordinators_disk") {
        check("blobs", |fleet, _| {
            fleet.log("coordinator").contains("blobs wait for space")
        });
    }
}

#[test]
fn metrics_wait_for_space() {
    if may_mount("metrics_wait_for_space") {
        check("tracker", |fleet, _| {
            fleet.log("coordinator").contains("metrics wait for space")
        });
    }
}

/// An external sweep whose spec takes almost a megabyte in the log.
fn bulky(fleet: &Fleet) -> String {
    let value = |n: u32| format!("\"{n:0200}\"");
    let values: Vec<String> = (0..3_000).map(value).collect();
    let text = format!(
        "kind: sweep\nversion: 1\nname: bulky\ntrials: external\nsearch:\n  objective: {{ metric: loss, goal: minimize }}\n  \
         limit: {{ trials: 2 }}\n  parameters:\n    x: {{ values: [{}] }}\n",
        values.join(", ")
    );
    let spec = spec_file(fleet.dir.path(), "bulky.yaml", &text);
    spec.display().to_string()
}

#[test]
fn a_full_log_refuses_what_it_cannot_keep() {
    if !may_mount("a_full_log_refuses_what_it_cannot_keep") {
        return;
    }
    let (fleet, disk) = fleet("log");
    let calm = completed(&fleet, &submit(&fleet));
    disk.fill();
    // The log has reserved space, so what fits is accepted.
    let bulky = bulky(&fleet);
    let mut taken = 0;
    let refused = wait_for("the full disk", LIMIT, || {
        let tried = fleet.run(["sweep", "submit", &bulky, "-o", "json"]);
        taken += u32::from(tried.code == Some(0));
        (tried.code != Some(0)).then_some(tried)
    });
    let said = format!("{}{}", refused.stdout, refused.stderr);
    assert!(said.contains("disk is full"), "{said}");
    refused.exits(1);
    fleet.run(["sweep", "submit", &bulky]).exits(1);
    let listed = fleet.run(["sweep", "list", "-o", "json"]).exits(0).json();
    assert_eq!(listed.as_array().unwrap().len(), 1 + taken as usize);
    disk.free();
    wait_for("the log to be written again", LIMIT, || {
        let log = fleet.log("coordinator");
        log.contains("the log is written again").then_some(())
    });
    assert_eq!(completed(&fleet, &submit(&fleet)), calm);
    fleet.stop();
}

#[test]
fn a_start_on_a_full_disk_is_refused() {
    if !may_mount("a_start_on_a_full_disk_is_refused") {
        return;
    }
    let mut fleet = Fleet::new();
    let disk = Disk::mount(&fleet.data().join("log"));
    disk.fill();
    let digits = repository().join("configs/data/digits.csv");
    let digits = digits.to_str().unwrap();
    for verb in [["coordinator", "--port", "0"], ["dataset", "add", digits]] {
        let refused = fleet.run(verb);
        let said = refused.stderr.clone();
        refused.exits(1);
        assert!(said.contains("no space to "), "{said}");
        assert!(said.contains("free some space"), "{said}");
    }
    disk.free();
    fleet.start_coordinator();
    fleet.run(["dataset", "list"]).exits(0);
    fleet.stop();
}
