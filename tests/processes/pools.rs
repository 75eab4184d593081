//! Pools of the kind `command`, whose workers are processes of this machine. `scripts/soak.sh` has
//! Slurm and Kubernetes.

use std::fs;
use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::{bonfire, spec_file};
use cluster_tests::procs::wait_for;
use serde_json::Value;

use crate::programs::folder;

const LIMIT: Duration = Duration::from_secs(120);
const START: &str = r#"echo "$BONFIRE_JOB $BONFIRE_TOKEN" >> started; sh -c "exec $BONFIRE_WORKER" & echo $! > "$BONFIRE_JOB.pid""#;
/// Three trials that only a pool can run. They end when the file `go` exists.
const WAITING: &str = "command: [sh, -c, 'until [ -e FOLDER/go ]; do sleep 0.1; done; echo \"{\\\"x\\\": 1}\" >> $BONFIRE_METRICS']
resources: { labels: { disk: ssd } }
search: { objective: { metric: x, goal: minimize }, limit: { trials: 3 }, parameters: { x: { min: 0.0, max: 1.0 } } }";

fn pool(start: &str) -> String {
    format!(
        "[[pools]]\nname = 'here'\nkind = 'command'\nmax = 2\nidle = '5s'\ncoordinator = '127.0.0.1'\noffers.labels.disk = 'ssd'\n\
         worker = ['{}', 'worker']\nstart = '{start}'\nstop = 'echo $BONFIRE_JOB >> stopped; kill $(cat $BONFIRE_JOB.pid) || true'\n",
        bonfire().display()
    )
}

fn spec(fleet: &Fleet) -> String {
    folder(
        fleet,
        &WAITING.replace("FOLDER", fleet.dir.path().to_str().unwrap()),
        &[],
    )
}

/// The lines of a file that the commands write, sorted.
fn lines(fleet: &Fleet, file: &str) -> Vec<String> {
    let text = fs::read_to_string(fleet.dir.path().join(file)).unwrap_or_default();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn wait_for_pool(fleet: &Fleet, what: &str, is_done: impl Fn(&Value) -> bool) {
    let document = || fleet.run(["fleet", "status", "-o", "json"]).exits(0).json();
    wait_for(what, LIMIT, || {
        is_done(&document()["pools"][0]).then_some(())
    });
}

fn has_workers(pool: &Value, count: usize) -> bool {
    let jobs = pool["jobs"].as_array().unwrap();
    jobs.len() == count && jobs.iter().all(|job| job["state"] == "working")
}

#[test]
fn workers_come_for_waiting_trials_and_go_afterwards() {
    let mut fleet = Fleet::configured(&pool(START), 1, 1);
    wait_for("the standing worker", LIMIT, || {
        fleet
            .run(["fleet", "list", "-o", "json"])
            .json()
            .get(0)
            .cloned()
    });
    fleet.run(["sweep", "submit", &spec(&fleet)]).exits(0);
    wait_for_pool(&fleet, "two workers", |pool| has_workers(pool, 2));
    let started = lines(&fleet, "started");
    let (jobs, tokens): (Vec<&str>, Vec<&str>) = started
        .iter()
        .filter_map(|line| line.split_once(' '))
        .unzip();
    let address = fleet.address();
    let with_token = |fleet: &Fleet, command: &[&str]| {
        let flags = ["--coordinator", &address, "--token", tokens[0]];
        fleet.run(command.iter().chain(&flags)).exits(2).stderr
    };
    assert!(with_token(&fleet, &["sweep", "list"]).contains("has the role worker"));
    assert!(
        with_token(&fleet, &["worker"])
            .contains(&format!("only for the worker of the job {}", jobs[0]))
    );

    fleet.kill_coordinator();
    wait_for_pool(&fleet, "the same workers", |pool| has_workers(pool, 2));
    fs::write(fleet.dir.path().join("go"), "").unwrap();
    assert_eq!(fleet.finished("last", LIMIT)["state"], "completed");
    wait_for_pool(&fleet, "no jobs", |pool| has_workers(pool, 0));
    assert_eq!(lines(&fleet, "started"), started);
    assert_eq!(lines(&fleet, "stopped"), jobs);
    assert!(with_token(&fleet, &["worker"]).contains("token"));
    assert!(
        !fleet
            .run(["token", "list"])
            .exits(0)
            .stdout
            .contains("job:")
    );
    assert!(!fleet.log("coordinator").contains(tokens[0]));
    fleet.stop();
}

#[test]
fn a_pool_pauses_after_failures_and_says_why() {
    let start = format!("[ -e go ] || {{ echo quota exceeded; exit 3; }}; {START}");
    let fleet = Fleet::configured(&pool(&start), 0, 1);
    fleet.run(["sweep", "submit", &spec(&fleet)]).exits(0);
    wait_for_pool(&fleet, "the pause", |pool| pool["state"] == "paused");
    let list = fleet.run(["fleet", "list"]).stdout;
    let why = fleet.run(["trial", "why", "last"]).stderr;
    for text in [list, why] {
        assert!(
            text.contains("bonfire fleet resume here") && text.contains("quota exceeded"),
            "{text}"
        );
    }
    fs::write(fleet.dir.path().join("go"), "").unwrap();
    fleet.run(["fleet", "resume", "here"]).exits(0);
    assert_eq!(fleet.finished("last", LIMIT)["state"], "completed");
    wait_for_pool(&fleet, "no jobs", |pool| has_workers(pool, 0));
    fleet.stop();
}

#[test]
fn run_with_a_pool_leaves_no_job() {
    let fleet = Fleet::new();
    spec_file(
        fleet.dir.path(),
        "pool.toml",
        &pool(START).replace("5s", "1h"),
    );
    let gpu = folder(&fleet, "command: ['true']\nresources: { gpu: 1 }", &[]);
    let refused = fleet
        .run(["run", &gpu, "--pool", "pool.toml"])
        .exits(2)
        .stderr;
    assert!(
        refused.contains("pool here: no worker has a GPU"),
        "{refused}"
    );
    assert!(lines(&fleet, "started").is_empty());
    fs::write(fleet.dir.path().join("go"), "").unwrap();
    fleet
        .run(["run", &spec(&fleet), "--pool", "pool.toml"])
        .exits(0);
    assert_eq!(
        (
            lines(&fleet, "started").len(),
            lines(&fleet, "stopped").len()
        ),
        (2, 2)
    );
    fleet.nothing_left();
}

#[test]
fn later_commands_use_the_pool_of_the_sweep() {
    let fleet = Fleet::new();
    fs::write(fleet.dir.path().join("go"), "").unwrap();
    let pools = spec_file(fleet.dir.path(), "pool.toml", &pool(START));
    let spec = spec(&fleet);
    fleet
        .run(["run", &spec, "--pool", pools.to_str().unwrap()])
        .exits(0);
    fleet
        .run(["sweep", "edit", "last", "--set", "search.limit.trials=4"])
        .exits(0);
    let document = fleet
        .run(["sweep", "resume", "last", "-o", "json"])
        .exits(0)
        .json();
    let worker = document["trials"][3]["worker"].as_str().unwrap();
    assert!(worker.starts_with("here-"), "{document}");
    fs::remove_file(pools).unwrap();
    let more = ["run", &spec, "--resume", "--set", "search.limit.trials=5"];
    let refused = fleet.run(more).exits(2).stderr;
    assert!(refused.contains("uses the pools of"), "{refused}");
}
