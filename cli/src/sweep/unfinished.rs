//! Explains that the best trial was stopped before its last epoch.

use bonfire_domain::view::{SweepDocument, TrialStatus};

/// Names the command that trains the best trial to its last epoch; `None` if this trial was not
/// stopped early, or may still continue.
pub fn hint(document: &SweepDocument, flags: &str) -> Option<String> {
    let best = document.best.as_ref()?;
    let trial = document.trials.iter().find(|t| t.trial == best.trial)?;
    let end = document.rungs.last()?.at;
    let may_continue = document.state.is_open();
    if may_continue || trial.state != TrialStatus::Pruned || trial.epochs >= end {
        return None;
    }
    let (_, unit) = trial.length();
    Some(format!(
        "The best trial was stopped early, after {} of {end} {unit}s; to train it to the end: bonfire trial resume {}{flags}",
        trial.epochs, best.trial
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(state: &str, trial: &str, epochs: u64, expected: bool) {
        let document = json!({
            "sweep": "a-1", "state": state, "reason": "done", "objective": {"metric": "m", "goal": "minimize"},
            "best": {"trial": "a-1/0", "value": 0.5, "parameters": {}},
            "trials": [{
                "trial": "a-1/0", "number": 0, "state": trial, "attempts": 1, "value": 0.5, "epochs": epochs,
                "parameters": {}, "worker": null, "reason": null
            }],
            "started": "", "seconds": 3.0, "spec_digest": "",
            "rungs": [{"at": 3, "trials": 1, "planned": 1}, {"at": 9, "trials": 0, "planned": 0}]
        });
        let document = serde_json::from_value(document).unwrap();
        let found = hint(&document, " --data d");
        assert_eq!(
            found.is_some(),
            expected,
            "{state} {trial} {epochs}: {found:?}"
        );
        if let Some(found) = found {
            assert!(found.contains("3 of 9 epochs"), "{found}");
            assert!(
                found.ends_with("bonfire trial resume a-1/0 --data d"),
                "{found}"
            );
        }
    }

    #[test]
    fn the_hint_needs_a_best_trial_that_was_stopped_early() {
        check("completed", "pruned", 3, true);
        check("completed", "completed", 9, false);
        check("completed", "completed", 3, false); // it converged
        check("running", "paused", 3, false);
        check("paused", "pruned", 3, false);
    }
}
