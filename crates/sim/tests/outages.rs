//! What silent links, dead workers and deleted blobs may cost: I13, I24, I25, I26 and I27.

use bonfire_sim::{Faults, PlantedBug, Scenario, run, script_spec};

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
