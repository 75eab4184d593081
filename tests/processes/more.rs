//! Sweeps and trials that continue after their end with higher limits.

use cluster_tests::Fleet;
use cluster_tests::fleet::{Outcome, repository, spec_file};
use serde_json::Value;

const NOOP: &str = "kind: sweep\nversion: 1\nname: more\nmodel: { kind: noop, x: 0.5 }\ntrain: { epochs: 2 }\n\
    search:\n  sampler: { kind: sobol, seed: 1 }\n  limit: { trials: 4 }\n  parameters:\n    model.x: { min: 0.0, max: 1.0 }\n";

/// Runs a spec with `--resume`.
fn resume(fleet: &Fleet, text: &str, set: &str) -> Outcome {
    let spec = spec_file(fleet.dir.path(), "more.yaml", text);
    let spec = spec.to_str().unwrap();
    match set {
        "" => fleet.run(["run", spec, "--resume", "-o", "json"]),
        set => fleet.run(["run", spec, "--resume", "-o", "json", "--set", set]),
    }
}

fn epochs(document: &Value) -> Vec<u64> {
    let trials = document["trials"].as_array().unwrap();
    trials
        .iter()
        .map(|t| t["epochs"].as_u64().unwrap())
        .collect()
}

#[test]
fn an_ended_sweep_goes_on_with_raised_limits() {
    let fleet = Fleet::new();
    let spec = spec_file(fleet.dir.path(), "more.yaml", NOOP);
    let first = fleet.run(["run", spec.to_str().unwrap(), "-o", "json"]);
    let first = first.exits(0).json();
    let more = resume(&fleet, &NOOP.replace("trials: 4", "trials: 6"), "");
    let more = more.exits(0).json();
    assert_eq!(more["sweep"], first["sweep"]);
    assert_eq!(epochs(&more), [2; 6]);
    // Only the places of the earlier trials may change.
    let [before, after] = [&first, &more].map(|document| {
        let mut trials = document["trials"].as_array().unwrap()[..4].to_vec();
        for trial in &mut trials {
            trial["place"].take();
        }
        trials
    });
    assert_eq!(before, after);

    let longer = resume(
        &fleet,
        &NOOP.replace("trials: 4", "trials: 6"),
        "train.epochs=5",
    );
    assert_eq!(epochs(&longer.exits(0).json()), [5; 6]);

    // Limits cannot be lowered, and any other change makes another spec.
    let lowered = resume(&fleet, NOOP, "").exits(2);
    assert!(
        lowered
            .stderr
            .contains("search.limit.trials is 6 and not 4"),
        "{lowered:?}"
    );
    resume(&fleet, NOOP, "search.sampler.seed=2").exits(3);
    let trial = format!("{}/1", first["sweep"].as_str().unwrap());
    fleet.run(["trial", "resume", &trial]).exits(1);
    let trained = fleet.run(["trial", "resume", &trial, "--epochs", "9", "-o", "json"]);
    assert_eq!(trained.exits(0).json()["epochs"], 9);
    fleet.nothing_left();
}

/// A trial that trains longer follows the learning rate of the longer schedule and starts with its
/// own weights.
#[test]
fn a_trained_model_trains_on() {
    let fleet = Fleet::new();
    let rows = repository().join("configs/data/digits.csv");
    let text = format!(
        "kind: sweep\nversion: 1\nname: one\ndata: {{ dataset: {}, label: label }}\ntask: classification\n\
         model: {{ kind: mlp, hidden: [16] }}\ntrain: {{ epochs: 2 }}\n",
        rows.display()
    );
    let spec = spec_file(fleet.dir.path(), "one.yaml", &text);
    let spec = spec.to_str().unwrap();
    fleet.run(["run", spec]).exits(0);
    let arguments = [
        "run",
        spec,
        "--resume",
        "--set",
        "train.epochs=4",
        "-o",
        "json",
    ];
    let longer = fleet.run(arguments).exits(0).json();
    assert_eq!(epochs(&longer), [4]);

    let shown = fleet
        .run(["trial", "show", "last", "-o", "json"])
        .exits(0)
        .json();
    let attempts = shown["attempt_history"].as_array().unwrap();
    assert_eq!(attempts.len(), 2);
    assert!(attempts[1]["from_step"].as_u64().unwrap() > 0, "{shown}");
    let rates = fleet.run(["trial", "metrics", "last", "--key", "lr", "-o", "json"]);
    let rates = rates.exits(0).json();
    let at = |epoch: f64| {
        let mut points = rates
            .as_array()
            .unwrap()
            .iter()
            .filter(|p| p["epoch"].as_f64().unwrap() > epoch);
        points.next().unwrap()["value"].as_f64().unwrap()
    };

    assert!(
        at(1.9) < at(2.0),
        "it rises again where the schedule became longer"
    );
    fleet.nothing_left();
}

#[test]
fn the_best_model_of_a_sweep_is_exported_by_the_sweep() {
    let fleet = Fleet::new();
    let rows = repository().join("configs/data/digits.csv");
    // With the smaller rate nothing is learned. The grid tries it first.
    let text = format!(
        "kind: sweep\nversion: 1\nname: two\ndata: {{ dataset: {}, label: label }}\ntask: classification\n\
         model: {{ kind: mlp, hidden: [16] }}\ntrain: {{ epochs: 2 }}\nsearch:\n  sampler: {{ kind: grid }}\n  \
         parameters: {{ optimizer.lr: {{ values: [0.01, 0.000001] }} }}\n",
        rows.display()
    );
    let spec = spec_file(fleet.dir.path(), "two.yaml", &text);
    let document = fleet.run(["run", spec.to_str().unwrap(), "-o", "json"]);
    let document = document.exits(0).json();
    let best = document["best"]["trial"].as_str().unwrap();
    assert!(best.ends_with("/1"), "{document}");

    let file = fleet.dir.path().join("model.safetensors");
    for of in ["last", document["sweep"].as_str().unwrap()] {
        let verb = [
            "checkpoint",
            "export",
            of,
            file.to_str().unwrap(),
            "--best",
            "-o",
            "json",
        ];
        let exported = fleet.run(verb).exits(0).json();
        let checkpoint = exported["checkpoint"].as_str().unwrap();
        assert!(checkpoint.starts_with(&format!("{best}@")), "{exported}");
    }

    fleet.nothing_left();
}
