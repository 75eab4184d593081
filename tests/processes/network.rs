//! Connections between workers. Each test has a network namespace with nothing but a loopback
//! interface, so all ports are free.

use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::procs::wait_for;

use crate::namespace::{is_inside, run};
use crate::operation::{Worker, submit_digits};
use crate::programs::{folder, log_of};

const LIMIT: Duration = Duration::from_secs(300);
const LOOPBACK_UP: [&str; 5] = ["ip", "link", "set", "lo", "up"];

#[track_caller]
fn has_own_network(test: &str) -> bool {
    let is_inside = is_inside(&format!("network::{test}"), "--net", &LOOPBACK_UP);
    if is_inside {
        run(&LOOPBACK_UP);
    }
    is_inside
}

#[test]
fn workers_that_cannot_reach_each_other_say_so_and_go_on_when_they_can() {
    if !has_own_network("workers_that_cannot_reach_each_other_say_so_and_go_on_when_they_can") {
        return;
    }
    let fleet = Fleet::start(0, 1);
    let flags = ["--address", "192.0.2.1", "--ports", "7500-7501"];
    let workers = ["a", "b"].map(|name| Worker::start(&fleet, name, &flags));
    submit_digits(&fleet, 2, 2);
    let why = wait_for("the reason", LIMIT, || {
        let why = fleet.run(["trial", "why", "last/0"]).stdout;
        why.contains("192.0.2.1:750").then_some(why)
    });
    assert!(
        why.contains("--ports") && why.contains("--address"),
        "{why}"
    );
    let reason = fleet.sweep("last")["reason"].to_string();
    assert!(reason.contains("192.0.2.1:750"), "{reason}");
    for worker in &workers {
        wait_for("the remedy in the log", LIMIT, || {
            worker
                .log()
                .contains("--ports (here 7500-7501)")
                .then_some(())
        });
    }
    run(&["ip", "address", "add", "192.0.2.1/32", "dev", "lo"]);
    let sweep = fleet.finished("last", LIMIT);
    assert_eq!(sweep["state"], "completed", "{sweep}");
    assert_eq!(sweep["trials"][0]["attempts"], 1, "{sweep}");
}

#[test]
fn programs_meet_on_a_port_of_the_range() {
    if !has_own_network("programs_meet_on_a_port_of_the_range") {
        return;
    }
    let fleet = Fleet::start(0, 1);
    let flags = ["--address", "127.0.0.1", "--ports", "7500-7502"];
    let _workers = ["a", "b"].map(|name| Worker::start(&fleet, name, &flags));
    let rest = "command: [sh, meet.sh]\nresources: { workers: 2 }\n";
    let spec = folder(&fleet, rest, &[("meet.sh", "echo port $MASTER_PORT")]);
    fleet.run(["run", &spec]).exits(0);
    let lines = log_of(&fleet, "last");
    let has_both = |port: u16| (0..2).all(|rank| lines.contains(&format!("[{rank}] port {port}")));
    assert!((7500..=7502).any(has_both), "{lines:?}");
}
