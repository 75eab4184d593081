//! Pipelines with the faults of `fleet.rs`: no step starts early or twice (I28), and every step
//! ends.

use bonfire_sim::{PlantedBug, Scenario, plain_spec, run};

use crate::fleet::seeds;

/// Two steps follow the first step, and the last step follows both.
fn diamond(base: Scenario) -> Scenario {
    let needs = [
        "",
        "after: plain-0",
        "inputs: { first: plain-0 }",
        "after: plain-1\ninputs: { best: plain-2 }",
    ];
    Scenario {
        specs: needs.map(|needs| plain_spec(8) + needs).to_vec(),
        submit_every_ms: 1_000,
        ..base
    }
}

#[test]
fn no_step_starts_early_or_twice() {
    let mut crashes = 0;
    for scenario in seeds(6).flat_map(|seed| [Scenario::rough(seed), Scenario::takeovers(seed)]) {
        let report = run(&diamond(scenario)).unwrap_or_else(|violation| panic!("{violation}"));
        assert_eq!(report.trials, 32);
        crashes += report.node_crashes;
    }
    assert!(crashes > 0);
}

#[test]
fn planted_bugs_of_pipelines_are_found() {
    for bug in [
        PlantedBug::ForgetsPredecessors,
        PlantedBug::SubmitsStepsAgain,
    ] {
        let scenario = Scenario {
            bug: Some(bug),
            ..diamond(Scenario::rough(1))
        };
        let found = run(&scenario).err().map(|violation| violation.what);
        assert!(
            found.as_ref().is_some_and(|what| what.starts_with("I28")),
            "{bug:?}: {found:?}"
        );
    }
}
