//! The state of a sweep and its best trials, as text.

use bonfire_client::text;
use bonfire_domain::classes::with_class;
use bonfire_domain::model::fault::EARLIER_LINES;
use bonfire_domain::model::metric::TEST_PREFIX;
use bonfire_domain::view::{SweepDocument, TrialRow, TrialStatus};
use itertools::Itertools;

use super::{confirmation, table};

/// Default number of trials in the table of the best ones.
pub const BEST_MAX: usize = 10;
/// Number of failed trials whose errors are shown.
const REASONS_MAX: usize = 3;
/// Maximum length of such an error, and how much of its end is kept: it begins with what failed,
/// and the last log lines say why.
const REASON_CHARACTERS_MAX: usize = 300;
const REASON_END: usize = 240;

/// Explains that the best trial is usable, although its state sounds like a failure.
const PRUNED_WINNER: &str = "\n\"pruned\" means stopped early, not failed: the best trial can be used like a completed one.\n";

/// State of a sweep and its best trials, best first.
pub fn leaderboard(document: &SweepDocument, best_max: usize) -> String {
    let mut out = summary(document);
    let ranked = rank(document);
    if !ranked.is_empty() {
        out.push('\n');
        out.push_str(&table::leaderboard(
            &ranked[..ranked.len().min(best_max)],
            &table::metrics(document),
        ));
    }

    out.push_str(&table::extra_training(
        ranked.iter().copied().take(best_max),
    ));

    let is_pruned = ranked
        .first()
        .is_some_and(|best| best.state == TrialStatus::Pruned);
    let has_weights = document.best.iter().all(|best| best.no_weights.is_none());
    if is_pruned && has_weights && document.confirmation.is_none() {
        out.push_str(PRUNED_WINNER);
    }
    if let Some(confirmation) = confirmation::describe(document) {
        out.push_str(&format!("\n{confirmation}"));
    }

    if let Some(test) = test_metrics(document) {
        out.push_str(&format!("\non the test rows: {test}\n"));
    }

    let failed: Vec<_> = document
        .trials
        .iter()
        .filter(|t| t.state == TrialStatus::Failed)
        .filter_map(|t| Some((&t.trial, t.reason.as_ref()?)))
        .collect();
    for (trial, reason) in failed.iter().take(REASONS_MAX) {
        out.push_str(&format!("\n{trial} failed: {}", short_reason(reason)));
    }

    if failed.len() > REASONS_MAX {
        out.push_str(&format!("\nand {} more failed", failed.len() - REASONS_MAX));
    }

    out
}

/// Says why the best trial has no weights, which files the best or only trial has lost, and how
/// many other trials have lost some.
pub fn not_kept(document: &SweepDocument) -> Option<String> {
    let mut trials: Vec<_> = document.trials.iter().collect();
    trials.retain(|trial| !trial.not_kept.is_empty());
    let best = document.best.as_ref().map(|best| &best.trial);
    let why = document.best.as_ref().and_then(|b| b.no_weights.as_deref());
    let mut lines: Vec<_> = best
        .zip(why)
        .map(|(trial, why)| {
            let why = text::visible(why);
            format!("the best trial, {trial}, has no checkpoint with its value: {why}")
        })
        .into_iter()
        .collect();
    let of_best = trials.iter().find(|trial| Some(&trial.trial) == best);
    // Without a best trial, as in an array, all are equally important.
    let count = if best.is_some() { 1 } else { BEST_MAX };
    for shown in of_best.into_iter().chain(&trials).take(count) {
        let line = |note: &String| format!("{}: {}", shown.trial, text::visible(note));
        lines.extend(shown.not_kept.iter().map(line));
    }
    if trials.len() > count {
        let others = text::count((trials.len() - count) as u64, "more trial");
        lines.push(format!(
            "{others} did not store all files; bonfire trial show TRIAL names them"
        ));
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Puts a reason on one line. If it is too long, cuts its middle, but not the error of a program,
/// which is at the start.
fn short_reason(reason: &str) -> String {
    let reason = text::visible(reason);
    let end = match reason.split_once(EARLIER_LINES) {
        Some((error, _)) => {
            let start = error.chars().count() + EARLIER_LINES.len();
            REASON_CHARACTERS_MAX.saturating_sub(start + 1)
        }
        None => REASON_END,
    };
    text::cut_middle(&reason, REASON_CHARACTERS_MAX, end)
}

/// Metrics of the best trial on the test rows, if there are any:
/// `accuracy 0.93, loss 0.21 (trial a-1/3)`.
pub fn test_metrics(document: &SweepDocument) -> Option<String> {
    let best = document
        .best
        .as_ref()
        .filter(|best| !best.test.is_empty())?;
    let short = |name: &str| {
        with_class(
            name.strip_prefix(TEST_PREFIX).unwrap_or(name),
            document.positive.as_deref(),
        )
    };
    let metrics = best
        .test
        .iter()
        .map(|(name, value)| format!("{} {}", short(name), text::number(*value)))
        .join(", ");
    Some(format!("{metrics} (trial {})", best.trial))
}

/// One line with the state of a sweep, the reason, and the number of trials.
pub fn summary(document: &SweepDocument) -> String {
    let trials = text::count(document.trials.len() as u64, "trial");
    let reason = document
        .reason
        .as_ref()
        .map_or_else(String::new, |r| format!(" ({r})"));
    format!(
        "{} {}{reason}: {trials}, {}\n",
        document.sweep,
        table::sweep_state(&document.state, document.waiting),
        text::seconds(document.seconds)
    )
}

/// The trials that have a place, in that order.
pub fn rank(document: &SweepDocument) -> Vec<&TrialRow> {
    let ranked = document.trials.iter().filter(|t| t.place.is_some());
    ranked.sorted_by_key(|row| row.place).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn document(goal: &str, values: &[Option<f64>]) -> SweepDocument {
        let trial = |(number, value): (usize, &Option<f64>)| {
            json!({
                "trial": format!("a-1/{number}"), "number": number, "state": "completed", "attempts": 1, "value": value, "place": number + 1,
                "epochs": 1, "parameters": {"optimizer.lr": 0.01}, "worker": null, "reason": null
            })
        };
        let document = json!({
            "sweep": "a-1", "state": "completed", "reason": "done", "objective": {"metric": "m", "goal": goal},
            "best": null, "trials": values.iter().enumerate().map(trial).collect::<Vec<_>>(), "started": "",
            "seconds": 3.0, "spec_digest": ""
        });
        serde_json::from_value(document).unwrap()
    }

    #[test]
    fn a_pruned_winner_is_explained() {
        let mut document = document("minimize", &[Some(0.1), Some(0.2)]);
        document.trials[1].state = TrialStatus::Pruned;
        assert!(!leaderboard(&document, 10).contains(PRUNED_WINNER));
        document.trials[0].place = Some(3);
        assert!(leaderboard(&document, 10).contains(PRUNED_WINNER));
    }

    #[test]
    fn errors_keep_the_advice_at_their_end() {
        let mut document = document("minimize", &[None]);
        let reason = "out of memory (use a smaller batch or model, or give the worker fewer slots or more memory; a built-in model keeps its batch with more train.virtual_shards)";
        document.trials[0].state = TrialStatus::Failed;
        document.trials[0].reason = Some(reason.to_owned());
        let found = leaderboard(&document, 10);
        assert!(found.ends_with(reason), "{found}");
        let log = format!(
            "exit code 1: {}\nValueError: no rows",
            "at a line\n".repeat(50)
        );
        document.trials[0].reason = Some(log);
        let found = leaderboard(&document, 10);
        assert!(found.contains("failed: exit code 1: at a line"), "{found}");
        assert!(found.ends_with("at a line  ValueError: no rows"), "{found}");
        let last = found.lines().last().unwrap();
        assert_eq!(last.chars().count(), "a-1/0 failed: ".len() + 300);
    }

    #[test]
    fn the_error_of_a_program_is_not_cut() {
        let error = "the command failed: exit code 1: ValueError: bad x 1";
        let traceback = format!("Traceback:\n{}raise ValueError", "  File a.py\n".repeat(30));
        let found = short_reason(&format!("{error}\n(before that: {traceback})"));
        let start = format!("{error} (before that: …");
        assert!(found.starts_with(&start), "{found}");
        assert!(found.ends_with("  File a.py raise ValueError)"), "{found}");
        assert_eq!(found.chars().count(), 300);
    }

    #[test]
    fn a_leaderboard_begins_with_the_state() {
        let found = leaderboard(&document("minimize", &[Some(0.5)]), 10);
        assert!(
            found.starts_with("a-1 completed (done): 1 trial, 3 s\n"),
            "{found}"
        );
        assert!(found.contains("a-1/0"), "{found}");
    }
}
