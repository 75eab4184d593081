//! A deployment whose file changes again and again, while processes crash and messages are lost.
//!
//! Checked in each run, apart from the invariants of all fleets: I18, I19, I20, and for its
//! retrainings I21 and I22.
#![allow(clippy::unwrap_used)]

use bonfire_sim::{Faults, PlantedBug, Scenario, plain_spec, run};
use serde_json::{Value, json};

/// The sweep with which released versions run two servers of `m@1`.
const RELEASED: &str = "kind: sweep\nversion: 1\nname: serve-d\ncommand: [bonfire, serve, m@1, --deployment, d]\nfiles: []\n\
    retry: { attempts: 1000, lost: 1000000 }\ntracking: { tags: { bonfire.deployment: d } }\n\
    search:\n  objective: { metric: served, goal: maximize }\n  sampler: { kind: grid }\n  limit: { trials: 2 }\n  \
    parameters: { replica: { min: 1, max: 2 } }\n";

fn file(model: &str, replicas: u64) -> Value {
    json!({ "model": model, "replicas": replicas })
}

/// Six changes on a fleet of two to six slots, which the servers often fill. Some models never
/// become ready.
fn scenario(seed: u64) -> Scenario {
    let mut state = seed;
    let mut draw = |below: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    let workers = 2 + draw(2);
    let slots = 1 + draw(2);
    let mut changes = vec![(0, file("m@1", 2))];
    for left in (0..5).rev() {
        let at = changes.last().unwrap().0 + 500 + draw(20_000);
        let replicas = (1 + draw(workers * slots + 2)).min(workers * slots);
        let models = ["m@1", "m@2", "m@3", "m@4", "hangs", "fails", ""];
        changes.push(match models[draw(if left == 0 { 4 } else { 7 }) as usize] {
            "" => (at, Value::Null),
            model => (at, file(model, replicas)),
        });
    }

    let calm = 1 + draw(5) as u32;
    let rough = Faults::ROUGH;
    Scenario {
        nodes: 1 + 2 * draw(2) as usize,
        workers: workers as u32,
        slots: slots as u16,
        specs: [RELEASED.to_owned(), plain_spec(6)][draw(2) as usize..].to_vec(),
        faults: Faults {
            node_crash_permille: rough.node_crash_permille / 2 / calm,
            worker_crash_permille: rough.worker_crash_permille / 2 / calm,
            executor_kill_permille: rough.executor_kill_permille / calm,
            partition_permille: rough.partition_permille / calm,
            until_ms: changes.last().unwrap().0 + 10_000,
            ..rough
        },
        pause: false,
        deployment: changes,
        ..Scenario::rough(seed)
    }
}

/// `scripts/soak.sh deployments` sets 2,000 schedules.
fn schedules() -> u32 {
    std::env::var("BONFIRE_SIM_SCHEDULES").map_or(12, |text| text.parse().unwrap())
}

/// Three retrainings, on the same fleets and with the same faults.
fn retrainings(seed: u64) -> Scenario {
    Scenario {
        specs: vec![plain_spec(2)],
        deployment: Vec::new(),
        retrainings: vec![0, 10_000, 30_000],
        ..scenario(seed)
    }
}

#[test]
fn retrainings_survive_crashes_and_lost_messages() {
    let schedules = schedules();
    let mut versions = 0;
    let mut crashes = 0;
    for seed in 0..schedules {
        let report =
            run(&retrainings(seed.into())).unwrap_or_else(|violation| panic!("{violation}"));
        versions += report.versions;
        crashes += report.node_crashes + report.worker_crashes + report.executor_kills;
    }
    eprintln!("{schedules} schedules: {crashes} crashes, {versions} versions registered");
    assert!(versions.min(crashes) > schedules);
}

#[test]
fn a_leader_that_registers_from_an_outdated_record_is_found() {
    let violation = (0..100).find_map(|seed| {
        let bug = Some(PlantedBug::RegistersWithoutRevision);
        run(&Scenario {
            bug,
            ..retrainings(seed)
        })
        .err()
    });
    assert!(violation.unwrap().what.starts_with("I21"));
}

#[test]
fn deployments_survive_crashes_and_lost_messages() {
    let schedules = schedules();
    let mut stopped = 0;
    let mut crashes = 0;
    let mut lost = 0;
    for seed in 0..schedules {
        let report = run(&scenario(seed.into())).unwrap_or_else(|violation| panic!("{violation}"));
        stopped += report.servers_stopped;
        crashes += report.node_crashes + report.worker_crashes + report.executor_kills;
        lost += report.messages_lost;
    }
    eprintln!(
        "{schedules} schedules: {crashes} crashes, {lost} lost messages, {stopped} servers stopped meanwhile"
    );
    assert!(stopped.min(crashes).min(lost) > schedules);
}

#[test]
fn a_leader_that_takes_started_servers_for_ready_is_found() {
    let violation = (0..100).find_map(|seed| {
        let bug = Some(PlantedBug::TakesStartedForReady);
        run(&Scenario {
            bug,
            ..scenario(seed)
        })
        .err()
    });
    assert!(violation.unwrap().what.starts_with("I18"));
}

/// Changes the file on a worker with four slots, without faults. Returns how many servers were
/// stopped within a minute.
fn stopped(specs: &[&str], changes: &[(u64, Value)]) -> u32 {
    let scenario = Scenario {
        workers: 1,
        slots: 4,
        specs: specs.iter().map(|spec| (*spec).to_owned()).collect(),
        faults: Faults {
            until_ms: 60_000,
            ..Faults::NONE
        },
        pause: false,
        deployment: changes.to_vec(),
        ..Scenario::rough(0)
    };
    run(&scenario).unwrap().servers_stopped
}

fn with_slots(slots: u64, replicas: u64) -> Value {
    json!({ "model": "m@2", "replicas": replicas, "resources": { "slots": slots } })
}

#[test]
fn servers_of_released_versions_go_on() {
    assert_eq!(stopped(&[RELEASED], &[(0, file("m@1", 2))]), 0);
    assert_eq!(
        stopped(&[RELEASED], &[(0, file("m@1", 2)), (9_000, file("m@1", 4))]),
        0
    );
    assert_eq!(
        stopped(&[RELEASED], &[(0, file("m@1", 2)), (9_000, file("m@1", 1))]),
        1
    );
}

#[test]
fn larger_servers_replace_smaller_ones_on_a_full_fleet() {
    for new in [with_slots(2, 2), with_slots(4, 1)] {
        assert_eq!(stopped(&[], &[(0, file("m@1", 4)), (9_000, new)]), 4);
    }
}

#[test]
fn no_server_makes_room_for_one_that_cannot_start_there() {
    let back = (70_000, file("m@1", 4));
    for (new, expected) in [
        (with_slots(5, 4), 0),
        (file("hangs", 4), 1),
        (file("fails", 4), 1),
    ] {
        assert_eq!(
            stopped(&[], &[(0, file("m@1", 4)), (9_000, new), back.clone()]),
            expected
        );
    }
}
