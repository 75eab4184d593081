//! A built-in model on several workers.

use std::time::Duration;

use cluster_tests::Fleet;
use cluster_tests::fleet::repository;

use crate::exact::{checkpoints, outcome, submit};
use cluster_tests::procs::wait_for;

const FINISHED: Duration = Duration::from_secs(300);

/// An epoch has 23 steps. Includes batch normalisation and dropout, whose results must not depend
/// on which worker computes them.
fn cnn(workers: u16, epochs: u32) -> String {
    let images = repository().join("configs/data/digits-images.parquet");
    format!(
        "data: {{ dataset: {}, label: label, image: {{ column: image, shape: [1, 8, 8] }} }}\ntask: classification\n\
         model: {{ kind: cnn, channels: [8], hidden: 16, norm: batch }}\ntrain: {{ epochs: {epochs}, virtual_shards: 8 }}\n\
         resources: {{ workers: {workers} }}\n",
        images.display()
    )
}

/// Invariant I7.
#[test]
fn any_number_of_workers_gives_the_same_weights() {
    let fleet = Fleet::start(2, 2);
    let mut expected = None;
    for workers in [1, 2, 3, 4] {
        let name = submit(&fleet, &format!("with-{workers}"), &cnn(workers, 3));
        let document = fleet.finished(&name, FINISHED);
        assert_eq!(document["state"], "completed", "{document}");
        assert_eq!(document["trials"][0]["attempts"], 1, "{document}");
        let found = outcome(&fleet, &name);
        let expected = expected.get_or_insert_with(|| found.clone());
        assert!(found.0 == expected.0, "{workers} workers: other weights");
        assert_eq!(found.1, expected.1, "{workers} workers");
        each_row_once(&fleet, &name);
    }
    fleet.stop();
}

/// Each shard trains its own copy for some steps. Its changes are sent with one byte per weight.
#[test]
fn local_updates_give_the_same_weights_too() {
    let fleet = Fleet::start(2, 2);
    let mut expected = None;
    for workers in [1, 2, 4] {
        let strategy =
            "virtual_shards: 4, strategy: { kind: local_updates, inner_steps: 5, codec: int8 }";
        let text = cnn(workers, 4).replace("virtual_shards: 8", strategy);
        let name = submit(&fleet, &format!("with-{workers}"), &text);
        let document = fleet.finished(&name, FINISHED);
        assert_eq!(document["state"], "completed", "{document}");
        let found = outcome(&fleet, &name);
        let expected = expected.get_or_insert_with(|| found.clone());
        assert!(found.0 == expected.0, "{workers} workers: other weights");
        assert_eq!(found.1, expected.1, "{workers} workers");
        each_row_once(&fleet, &name);
    }
    fleet.stop();
}

#[test]
fn a_killed_worker_changes_nothing() {
    let fleet = Fleet::start(2, 1);
    let alone = submit(&fleet, "alone", &cnn(1, 4));
    assert_eq!(fleet.finished(&alone, FINISHED)["state"], "completed");
    let mut hold = fleet.hold(0);
    let name = submit(&fleet, "killed", &cnn(2, 4));
    for (at, step) in [(0, 30), (1, 60)] {
        hold.move_to(step);
        hold.wait_for(2);
        wait_for("a checkpoint", FINISHED, || {
            (checkpoints(&fleet, &name) > 0).then_some(())
        });
        assert!(fleet.kill_executor(at, 0));
    }
    drop(hold);
    let document = fleet.finished(&name, FINISHED);
    assert_eq!(document["state"], "completed", "{document}");
    let expected = outcome(&fleet, &alone);
    let found = outcome(&fleet, &name);
    assert!(found.0 == expected.0, "other weights");
    assert_eq!(found.1, expected.1);
    fleet.stop();
}

/// One of three workers ends in each phase of a step. The others continue with the same results.
#[test]
fn a_worker_may_end_in_any_phase_of_a_step() {
    let mut fleet = Fleet::start(3, 1);
    let alone = submit(&fleet, "alone", &cnn(1, 4));
    assert_eq!(fleet.finished(&alone, FINISHED)["state"], "completed");
    let expected = outcome(&fleet, &alone);
    for phase in ["Begins", "HalfSent", "Added", "Done"] {
        fleet.end_worker(2);
        fleet.start_failing_worker(2, &format!("{phase}@60"));
        wait_for("three workers", Duration::from_secs(30), || {
            let listed = fleet.run(["fleet", "list", "-o", "json"]).json();
            let workers = listed.as_array()?;
            let ready = workers.iter().filter(|w| w["state"] == "ready");
            (ready.count() == 3).then_some(())
        });
        let text = cnn(1, 4).replace("workers: 1", "workers: { min: 2, max: 3 }");
        let name = submit(&fleet, "failing", &text);
        let document = fleet.finished(&name, FINISHED);
        assert_eq!(document["state"], "completed", "{phase}: {document}");
        assert_eq!(document["trials"][0]["attempts"], 1, "{phase}: {document}");
        let found = outcome(&fleet, &name);
        assert!(found.0 == expected.0, "{phase}: other weights");
        assert_eq!(found.1, expected.1, "{phase}");
        let logs = fleet.run(["trial", "logs", &format!("{name}/0")]);
        // Three workers log it at the start. The survivors log it again, with two workers or with a
        // replacement.
        assert!(
            logs.stdout.matches("workers train it").count() > 3,
            "{phase}: {}",
            logs.stdout
        );
    }

    fleet.stop();
}

/// The other executors stay and continue without the killed one. Another one takes its place.
#[test]
fn a_model_trains_on_when_workers_are_killed() {
    let fleet = Fleet::start(3, 1);
    let alone = submit(&fleet, "alone", &cnn(1, 4));
    assert_eq!(fleet.finished(&alone, FINISHED)["state"], "completed");
    let text = cnn(1, 4).replace("workers: 1", "workers: { min: 1, max: 3 }");
    let mut hold = fleet.hold(0);
    let name = submit(&fleet, "elastic", &text);
    // Within an epoch, at the end of one, and within the last one.
    for (at, step) in [(0, 30), (1, 46), (2, 75)] {
        hold.move_to(step);
        hold.wait_for(3);
        assert!(fleet.kill_executor(at, 0));
    }
    drop(hold);
    let document = fleet.finished(&name, FINISHED);
    assert_eq!(document["state"], "completed", "{document}");
    assert_eq!(document["trials"][0]["attempts"], 1, "{document}");
    let expected = outcome(&fleet, &alone);
    let found = outcome(&fleet, &name);
    assert!(found.0 == expected.0, "other weights");
    assert_eq!(found.1, expected.1);
    each_row_once(&fleet, &name);
    fleet.stop();
}

/// It never waits for others, but still notices a new member.
#[test]
fn a_worker_that_is_left_alone_gets_another_one() {
    let fleet = Fleet::start(2, 1);
    let text = cnn(1, 100_000).replace("workers: 1", "workers: { min: 1, max: 2 }");
    let name = submit(&fleet, "left", &text);
    let id = format!("{name}/0");
    // Both log it, at the start and after each kill.
    for (at, said) in [(0, 2), (1, 4), (0, 6)] {
        wait_for("two workers", Duration::from_secs(60), || {
            let log = fleet.run(["trial", "logs", &id]).stdout;
            (log.matches("2 workers train it").count() >= said).then_some(())
        });
        assert!(fleet.kill_executor(at, 0));
    }
    fleet.run(["sweep", "cancel", &name]).exits(0);
    fleet.stop();
}

fn each_row_once(fleet: &Fleet, name: &str) {
    let audit = fleet.run(["trial", "audit", &format!("{name}/0"), "-o", "json"]);
    assert_eq!(audit.code, Some(0), "{}", audit.stderr);
    let audit = audit.json();
    let epochs = audit.as_array().unwrap();
    assert!(!epochs.is_empty());
    for epoch in epochs {
        assert_eq!(epoch["complete"], true, "{epoch}");
        assert_eq!(epoch["rows"], epochs[0]["rows"], "{epoch}");
    }
}
