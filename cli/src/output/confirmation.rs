//! The results of `search.confirm`, as text.

use bonfire_client::text;
use bonfire_domain::view::{
    CandidateDocument, ConfirmationDocument, SweepDocument, TrialRow, TrialStatus,
};
use itertools::Itertools;

use super::{leaderboard, table};

/// A table of the trials that were repeated, and which one has won. `None` before the repeats have
/// begun.
pub fn describe(document: &SweepDocument) -> Option<String> {
    let confirmation = document.confirmation.as_ref()?;
    let row = |candidate: &CandidateDocument| {
        let interval = |(low, high)| format!("{} to {}", text::number(low), text::number(high));
        let failed =
            (candidate.failed > 0).then(|| format!("{} without a value", candidate.failed));
        let dropped = candidate
            .dropped
            .then(|| "dropped: clearly worse".to_owned());
        vec![
            candidate.trial.clone(),
            text::optional(candidate.mean),
            candidate.interval.map_or_else(|| "-".to_owned(), interval),
            candidate.values.len().to_string(),
            dropped.into_iter().chain(failed).join(", "),
        ]
    };

    let best = document.best.as_ref().map(|best| &best.trial);
    let model = document.trials.iter().find(|t| Some(&t.trial) == best);
    let model = match model.and_then(|t| Some((t.repeats.as_ref()?, &t.trial))) {
        Some((winner, repeat)) if confirmation.complete => {
            let mut trials = document.trials.iter();
            let why = match trials.find(|t| t.trial == *winner) {
                Some(t) if t.state == TrialStatus::Completed && !t.not_kept.is_empty() => {
                    "did not keep all its files"
                }
                _ => "was stopped early",
            };
            format!("{winner} {why}, so the best model is that of its repeat {repeat}.\n")
        }
        _ => String::new(),
    };

    let header = ["trial", "mean", "95 % interval", "seeds", ""];
    Some(format!(
        "{} with new seeds:\n{}\n{}\n{model}{}",
        text::visible(&document.objective.title()),
        table::table(&header, &[1, 3], confirmation.candidates.iter().map(row)).trim_end(),
        verdict(confirmation),
        better_fork(document, confirmation).unwrap_or_default()
    ))
}

/// Names the best fork of a program if its value is better than the winner's. Such a fork cannot be
/// repeated, so it has no mean over seeds.
fn better_fork(document: &SweepDocument, confirmation: &ConfirmationDocument) -> Option<String> {
    let winner = confirmation.candidates.first()?;
    if !confirmation.complete || winner.mean.is_none() {
        return None;
    }

    let winner = document.trials.iter().find(|t| t.trial == winner.trial)?;
    let is_left_out =
        |t: &&TrialRow| t.parent.is_some() && t.confirmed.is_none() && t.excluded.is_none();
    let fork = leaderboard::rank(document).into_iter().find(is_left_out)?;
    let is_better = match document.objective.goal.as_str() {
        "maximize" => fork.value > winner.value,
        _ => fork.value < winner.value,
    };
    is_better.then(|| {
        format!(
            "The fork {} has a better value than {}, but it was not repeated and cannot win. To use the fork, write its name in place of best.\n",
            fork.trial, winner.trial
        )
    })
}

fn verdict(confirmation: &ConfirmationDocument) -> String {
    let candidates = &confirmation.candidates[..];
    let is_constant = |c: &CandidateDocument| c.interval.is_some_and(|(low, high)| low == high);
    let verdict = match candidates {
        _ if !confirmation.complete => {
            return "Not all repeats have run, so there is no winner yet.".to_owned();
        }
        [first, second, ..] if confirmation.tie => format!(
            "{} has the best mean, but these seeds cannot tell it apart from {}.",
            first.trial, second.trial
        ),
        [first, ..] if first.mean.is_some() => format!("The winner is {}.", first.trial),
        _ => return "No repeat has a value, so the best trial is that of the search.".to_owned(),
    };
    if candidates.iter().all(is_constant) {
        format!("{verdict} All seeds gave the same values: check that the training uses the seed.")
    } else {
        verdict
    }
}
