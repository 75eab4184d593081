//! `command:` with schedulers that pause trials at rungs.

use cluster_tests::Fleet;
use serde_json::Value;

use crate::programs::{COUNT, folder};

/// The program is saved and started again at each rung, as built-in models are.
#[test]
fn programs_that_save_can_pause_at_rungs() {
    let fleet = Fleet::new();
    let rest = "command: [python3, learn.py]\nsearch:\n  objective: { metric: loss, goal: minimize }\n  \
        scheduler: { kind: hyperband, min: 1, max: 9, pause: true }\n  limit: { trials: 6 }\n  \
        parameters: { rate: { min: 0.0, max: 1.0 } }\n";
    let script = COUNT
        .replace("range(first, 7)", "range(first, 10)")
        .replace("loss=1 / epoch", "loss=bonfire.params['rate'] + 1 / epoch")
        .replace(
            "epoch == 3 and not pathlib.Path(FLAG).exists()",
            "not bonfire.should_stop() and time.monotonic() < wait",
        )
        .replace(
            "    bonfire.log(",
            "    wait = time.monotonic() + 0.1\n    bonfire.log(",
        )
        + "    if bonfire.should_stop():\n        break\n";
    let spec = folder(&fleet, rest, &[("learn.py", &script)]);
    let document = fleet.run(["run", &spec, "-o", "json"]).exits(0).json();
    let trials = document["trials"].as_array().unwrap();
    let ended = |t: &&Value| t["state"] == "completed" && t["epochs"] == 9;
    assert!(trials.iter().any(|t| ended(&t)), "{document}");
    assert!(
        trials.iter().any(|t| t["attempts"].as_u64() > Some(1)),
        "{document}"
    );
    fleet.nothing_left();
}

/// Never notices that it should pause, and always trains to its end. Saves every `EVERY` epochs,
/// and after the last one.
const FAST: &str = r#"
import pathlib, signal, bonfire
signal.signal(signal.SIGTERM, signal.SIG_IGN)
first = int(bonfire.resume.read_text()) + 1 if bonfire.resume else 1
for epoch in range(first, 10):
    bonfire.log(epoch=epoch, loss=bonfire.params["rate"] + 1 / epoch)
    if epoch % EVERY == 0 or epoch == 9:
        pathlib.Path("state").write_text(str(epoch))
        bonfire.save("state", epoch=epoch)
"#;

/// - `every`: the epochs between two checkpoints.
#[track_caller]
fn check_fast_program(every: u64) {
    let fleet = Fleet::new();
    let rest = "command: [python3, fast.py]\nsearch:\n  objective: { metric: loss, goal: minimize }\n  \
        scheduler: { kind: asha, min: 1, max: 9, eta: 3, pause: true }\n  sampler: { kind: sobol }\n  \
        limit: { trials: 9 }\n  parameters: { rate: { min: 0.0, max: 1.0 } }\n";
    let script = FAST.replace("EVERY", &every.to_string());
    let spec = folder(&fleet, rest, &[("fast.py", &script)]);
    // With a single slot, no trial trains ahead of its promotion.
    let document = fleet.run(["run", &spec, "--workers", "1", "--slots", "1", "-o", "json"]);
    let document = document.exits(0).json();
    let trials = document["trials"].as_array().unwrap();
    for trial in trials {
        let epochs = trial["epochs"].as_f64().unwrap();
        let expected = trial["parameters"]["rate"].as_f64().unwrap() + 1.0 / epochs;
        let value = trial["value"].as_f64().unwrap();
        assert!((value - expected).abs() < 1e-9, "{document}");
    }
    // Paused trials have the epochs of a rung, although their programs trained further.
    let is_right = |t: &Value| (t["state"] == "completed") == (t["epochs"] == 9);
    assert!(trials.iter().all(is_right), "{document}");
    assert!(trials.iter().any(|t| t["epochs"] == 1), "{document}");
    assert!(trials.iter().any(|t| t["epochs"] == 9), "{document}");
    fleet.nothing_left();
}

#[test]
fn values_after_a_rung_count_when_the_trial_continues() {
    check_fast_program(1);
    check_fast_program(4);
}
