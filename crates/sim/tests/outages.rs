//! What silent links, dead workers and deleted blobs may cost: I13, I24 to I27, and I30.

use bonfire_sim::{Faults, PlantedBug, Scenario, run, scheduled_spec, script_spec};

use crate::fleet::seeds;

#[test]
fn an_incident_costs_no_more_than_the_manual_says() {
    let mut violations = Vec::new();
    let mut reports = Vec::new();
    for seed in seeds(400) {
        match run(&Scenario::outage(seed)) {
            Ok(report) => reports.push(report),
            Err(violation) => violations.push(violation.to_string()),
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert!(reports.iter().any(|report| report.cuts > 0));
    assert!(reports.iter().any(|report| report.uploads_again > 0));
    assert!(reports.iter().any(|report| report.continued_by_owner > 0));
}

#[test]
fn the_copy_that_is_ahead_wins() {
    let reports: Vec<_> = seeds(40)
        .map(|seed| run(&Scenario::returning_worker(seed)).unwrap_or_else(|v| panic!("{v}")))
        .collect();
    assert!(reports.iter().any(|report| report.first_copies_kept > 0));
    assert!(reports.iter().any(|report| report.replacements_kept > 0));

    for bug in [PlantedBug::HidesRunTimes, PlantedBug::CountsSleep] {
        let planted = |seed| Scenario {
            bug: Some(bug),
            ..Scenario::returning_worker(seed)
        };
        let mut violations = (0..100).filter_map(|seed| run(&planted(seed)).err());
        let is_found = violations.any(|found| found.what.starts_with("I30"));
        assert!(is_found, "{bug:?} was not found");
    }
}

#[test]
fn searches_have_the_right_values_if_tunnels_keep_closing() {
    let schedulers = ["none", "median", "asha, min: 1, max: 9, eta: 3", "auto"];
    let mut overruled = 0;
    for seed in seeds(24) {
        // Slow trials that seldom save, so that a replacement has values but no checkpoint.
        let spec = scheduled_spec(schedulers[seed as usize % 4], 6)
            .replace("120ms", "3s")
            .replace("every: 1 epoch", "every: 9 epochs");
        let scenario = Scenario {
            specs: vec![spec],
            workers: 4,
            slots: 3,
            faults: Faults {
                tunnel_permille: 40,
                node_crash_permille: 0,
                worker_crash_permille: 5,
                executor_kill_permille: 10,
                until_ms: 60_000,
                ..Faults::ROUGH
            },
            ..Scenario::rough(seed)
        };
        overruled += run(&scenario).unwrap_or_else(|v| panic!("{v}")).overruled;
    }
    assert!(overruled > 0);
}

#[test]
fn jobs_in_place_are_safe_with_frequent_faults() {
    let in_place = |habit, rest| script_spec(habit, 1_500) + "workdir: here\n" + rest;
    // With seed 174, an event is repeated after retention has deleted its checkpoint.
    for seed in seeds(20).chain([174]) {
        let scenario = Scenario {
            specs: vec![
                in_place("saves", ""),
                in_place("unsaved", ""),
                in_place("unsaved", "resources: { preemptible: true }\n"),
                in_place("saves", "resources: { workers: 3 }\n"),
            ],
            nodes: if seed % 5 == 0 { 3 } else { 1 },
            // A stream keeps its order. An order to start that came after the end of its attempt
            // would run the attempt again.
            faults: Faults {
                delay_ms_max: 0,
                cut_permille: 50,
                ..Faults::ROUGH
            },
            pause: false,
            ..Scenario::rough(seed)
        };
        if let Err(violation) = run(&scenario) {
            panic!("{violation}");
        }
    }
}

#[test]
fn planted_bugs_of_outages_are_found() {
    for (bug, invariant) in [
        (PlantedBug::KillsNoLeftovers, "I24"),
        (PlantedBug::TakesSilenceForDeath, "I25"),
        (PlantedBug::WaitsForDeadWorkers, "I26"),
        (PlantedBug::ReportsOldCheckpoints, "I27"),
        (PlantedBug::ClaimsNoBlobs, "I27"),
    ] {
        let planted = |seed| Scenario {
            bug: Some(bug),
            ..Scenario::outage(seed)
        };
        let mut violations = (0..400).filter_map(|seed| run(&planted(seed)).err());
        assert!(
            violations.any(|found| found.what.starts_with(invariant)),
            "{bug:?} was not found"
        );
    }
}
