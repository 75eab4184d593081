//! Runs the real state machines with crashes, delays, repeated and lost messages from a seed, and
//! with a wall clock that jumps.
//!
//! Checked during and after each run: I1, I2, I3, I4, I5, I6, I9, I10, I11, I13, I15, I16, I17.
#![allow(clippy::unwrap_used)]

use bonfire_sim::{Faults, PlantedBug, Scenario, plain_spec, run, scheduled_spec};

/// The first `count` seeds in a normal test run. `BONFIRE_SIM_SEEDS=first..last` sets others.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    let parse = |text: String| -> Option<std::ops::Range<u64>> {
        let (first, last) = text.split_once("..")?;
        Some(first.parse().ok()?..last.parse().ok()?)
    };
    std::env::var("BONFIRE_SIM_SEEDS")
        .ok()
        .and_then(parse)
        .unwrap_or(0..count)
}

/// Every tenth of these seeds, or all of them in a soak that sets `BONFIRE_SIM_SEEDS`.
fn some_of(all: std::ops::Range<u64>) -> Vec<u64> {
    let is_soak = std::env::var_os("BONFIRE_SIM_SEEDS").is_some();
    all.step_by(if is_soak { 1 } else { 10 }).collect()
}

#[test]
fn a_fleet_without_faults_finishes_quickly() {
    let scenario = Scenario {
        faults: Faults::NONE,
        pause: false,
        resend_ms: 100,
        ..Scenario::rough(1)
    };
    let report = run(&scenario).unwrap();
    assert_eq!(report.trials, 30);
    assert!(report.ended_ms < 4_000, "{report:?}");
}

#[test]
fn frequent_faults_break_no_invariant() {
    let mut crashes = 0;
    // With seed 1995, a worker is lost while it stops a recalled trial.
    for seed in seeds(12).chain([1995]) {
        match run(&Scenario::rough(seed)) {
            Ok(report) => {
                crashes += report.node_crashes + report.worker_crashes + report.executor_kills;
            }
            Err(violation) => panic!("{violation}"),
        }
    }
    assert!(crashes > 0, "there were no crashes");
}

/// All other schedulers with the same faults.
#[test]
fn every_scheduler_survives_frequent_faults() {
    for (scheduler, first) in [
        ("hyperband, min: 1, max: 9, eta: 3", 0),
        ("pasha, min: 1, max: 9, eta: 2", 30),
        ("plateau, patience: 2, delta: 0.1", 60),
        ("median, startup: 2", 90),
        ("bohb, min: 1, max: 9, eta: 3", 120),
        ("auto", 210),
    ] {
        for seed in some_of(first..first + 30) {
            let scenario = Scenario {
                specs: vec![scheduled_spec(scheduler, 18), plain_spec(6)],
                ..Scenario::rough(seed)
            };
            if let Err(violation) = run(&scenario) {
                panic!("{scheduler}: {violation}");
            }
        }
    }
}

/// A population with more members than slots, and one with fewer. Forks are made until the limit.
#[test]
fn populations_survive_frequent_faults() {
    for (scheduler, first) in [
        ("pbt, population: 5, interval: 2", 150),
        ("pbt, population: 10, interval: 1, quantile: 0.4", 180),
    ] {
        let seeds = some_of(first..first + 30);
        let mut forks = 0;
        for &seed in &seeds {
            let scenario = Scenario {
                specs: vec![scheduled_spec(scheduler, 18), plain_spec(6)],
                ..Scenario::rough(seed)
            };
            match run(&scenario) {
                Ok(report) => forks += report.forks,
                Err(violation) => panic!("{scheduler}: {violation}"),
            }
        }
        assert!(
            3 * forks as usize > 4 * seeds.len(),
            "{scheduler}: {forks} forks"
        );
    }
}

/// Trials on several workers, together with others that need the same slots.
#[test]
fn groups_survive_frequent_faults() {
    for seed in some_of(300..360) {
        let asha = scheduled_spec("asha, min: 1, max: 9, eta: 3", 8);
        let scenario = Scenario {
            specs: vec![
                asha + "resources: { workers: 2 }\n",
                plain_spec(4).replace("name: plain", "name: large") + "resources: { workers: 4 }\n",
                plain_spec(6),
            ],
            ..Scenario::rough(seed)
        };
        if let Err(violation) = run(&scenario) {
            panic!("{violation}");
        }
    }
}

/// Urgent sweeps keep coming while long trials fill all slots. Each of them starts soon, and all
/// trials end with the right values.
#[test]
fn no_trial_starves_between_urgent_sweeps() {
    let long = plain_spec(8)
        .replace("40ms", "1s")
        .replace("epochs: 3", "epochs: 9");
    let long = long.replace("trials: 8", "trials: 8, parallel: 6");
    let urgent = |number: u32| {
        let spec = match number % 3 {
            0 => scheduled_spec("asha, min: 1, max: 9, eta: 3", 4),
            _ => plain_spec(3).replace("trials: 3", "trials: 3, parallel: 2"),
        };
        let priority = 1 + number % 2;
        let workers = 1 + number / 4;
        format!("{spec}resources: {{ priority: {priority}, preempt: true, workers: {workers} }}\n")
    };

    let in_order = Faults {
        delay_ms_max: 0,
        ..Faults::NONE
    };
    for seed in some_of(400..440) {
        let scenario = Scenario {
            specs: [long.clone()]
                .into_iter()
                .chain((0..6).map(urgent))
                .collect(),
            submit_every_ms: 1_500 + seed % 7 * 100,
            faults: match seed {
                ..410 => in_order,
                410..420 => Faults::NONE,
                _ => Faults::ROUGH,
            },
            pause: seed >= 430,
            ..Scenario::rough(seed)
        };
        if let Err(violation) = run(&scenario) {
            panic!("{violation}");
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for scenario in [
        Scenario::rough(3),
        Scenario::rough(17),
        Scenario::replicated(3),
    ] {
        assert_eq!(run(&scenario).unwrap(), run(&scenario).unwrap());
    }
}

/// Three coordinators with crashes, partitions, and lost, delayed and repeated messages between
/// them as well.
#[test]
fn frequent_faults_of_three_nodes_break_no_invariant() {
    let mut reads = 0;
    for seed in seeds(12) {
        match run(&Scenario::replicated(seed)) {
            Ok(report) => reads += report.reads,
            Err(violation) => panic!("{violation}"),
        }
    }
    assert!(reads > 0, "there were no reads");
}

#[test]
fn a_new_leader_restarts_no_trial() {
    let last = seeds(12).end * 4;
    for seed in seeds(12).start * 4..last {
        if let Err(violation) = run(&Scenario::takeovers(seed)) {
            panic!("{violation}");
        }
    }
}

/// 300 seeds. To save time, a seed that is known to show the bug comes first.
fn seeds_to_find(bug: PlantedBug) -> impl Iterator<Item = u64> {
    let first = match bug {
        PlantedBug::AnswersEarly => 48,
        PlantedBug::DeletesWithoutMarking => 69,
        PlantedBug::ReadsWithoutQuorum => 70,
        PlantedBug::ReplaysDeletions => 9,
        _ => 0,
    };
    (first..300).chain(0..first)
}

/// Checks that each planted bug is found within a limited number of seeds, by a run that passes
/// without the bug.
#[track_caller]
fn check_finds(bug: PlantedBug) {
    let faults = match bug {
        // This bug only shows if a checkpoint that was sent twice coincides with the deletion of
        // the first one's blobs.
        PlantedBug::DeletesWithoutMarking => Faults {
            lost_permille: 150,
            delay_ms_max: 200,
            ..Faults::ROUGH
        },
        _ => Faults::ROUGH,
    };
    for seed in seeds_to_find(bug) {
        let planted = Scenario {
            bug: Some(bug),
            faults,
            ..Scenario::rough(seed)
        };
        if let Err(found) = run(&planted) {
            let clean = Scenario {
                bug: None,
                ..planted
            };
            assert!(
                run(&clean).is_ok(),
                "{bug:?}: {found} also happens without the bug"
            );
            return;
        }
    }
    panic!("{bug:?} was not found in 300 seeds");
}

#[test]
fn planted_bugs_are_found() {
    for bug in PlantedBug::OF_ONE_NODE {
        check_finds(bug);
    }
}

/// The same with several nodes.
#[test]
fn planted_bugs_of_several_nodes_are_found() {
    for bug in PlantedBug::OF_SEVERAL_NODES {
        let scenario = |seed| match bug {
            PlantedBug::TakesOverTooEarly => Scenario::takeovers(seed),
            _ => Scenario::replicated(seed),
        };
        let found = seeds_to_find(bug).find_map(|seed| {
            let planted = Scenario {
                bug: Some(bug),
                ..scenario(seed)
            };
            run(&planted).err()
        });
        let found = found.unwrap_or_else(|| panic!("{bug:?} was not found in 300 seeds"));
        assert!(run(&scenario(found.seed)).is_ok(), "{found}");
    }
}
