//! Makes the starts with which `init` compares a restarted training with an undisturbed one.

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bonfire_client::text;
use serde::Deserialize;

use super::observe::{Observed, Observer};
use super::options::FirstRun;
use crate::survey::Survey;
use crate::survey::restart::{Comparison, Run, Verdict, covers_enough};

const TOO_SHORT: &str = "the time was too short";

/// A line that a Rust program writes for each checkpoint.
#[derive(Deserialize)]
struct SavedLine {
    checkpoint: PathBuf,
    step: u64,
}

impl SavedLine {
    fn all_in(metrics: &Path) -> Vec<SavedLine> {
        let text = fs::read_to_string(metrics).unwrap_or_default();
        let parse = |line| serde_json::from_str(line).ok();
        text.lines().filter_map(parse).collect()
    }

    /// Whether the training has gone on for long enough to compare a restart from here.
    fn is_comparable(&self, survey: &Survey) -> bool {
        let later = survey.checksums.range(self.step.saturating_add(1)..);
        covers_enough(later.map(|(_, checksum)| checksum))
    }
}

/// A start, as far as it has come.
struct Training<'a> {
    survey: &'a Survey,
    values: Vec<f64>,
    is_complete: bool,
}

impl<'a> Training<'a> {
    fn running(first: &FirstRun<'_>, survey: &'a Survey) -> Training<'a> {
        let values = first.objective.map(|one| one.in_run(survey).values());
        Training {
            survey,
            values: values.unwrap_or_default(),
            is_complete: false,
        }
    }

    fn ended(first: &FirstRun<'_>, start: &'a Observed) -> Training<'a> {
        Training {
            is_complete: start.status.is_some_and(|status| status.success()),
            ..Training::running(first, &start.survey)
        }
    }

    fn run(&self) -> Run<'_> {
        Run {
            survey: self.survey,
            values: &self.values,
            is_complete: self.is_complete,
        }
    }
}

/// Continues the first start with `command`, in the files that [`Observer::set_aside`] has kept.
/// `restored`: the optimiser steps behind the checkpoint.
///
/// # Errors
/// Why there is no verdict.
pub(super) async fn script(
    observer: &mut Observer,
    first: &FirstRun<'_>,
    first_start: &Observed,
    command: &[String],
    restored: Option<u64>,
) -> Result<Verdict, String> {
    observer.check_time()?;
    observer.bring_back().map_err(|error| error.to_string())?;
    observer.reporter.note(&format!(
        "comparing a restarted training with an undisturbed one, for at most {}; Ctrl-C leaves that open",
        text::seconds(observer.time_left().as_secs() as f64)
    ));

    let killed = Training::ended(first, first_start);
    let known = killed.is_complete.then_some(&killed);
    let verdict = |restarted: &Training<'_>, undisturbed: Option<&Training<'_>>| {
        let comparison = Comparison {
            killed: killed.run(),
            restored,
            restarted: restarted.run(),
            undisturbed: undisturbed.map(Training::run),
        };
        comparison.verdict()
    };

    // The undisturbed training will take at least as long as the restart.
    let shares = if known.is_some() { 1 } else { 2 };
    let give_up = Instant::now() + observer.time_left() / shares;
    let is_enough = |survey: &Survey| {
        Instant::now() > give_up || verdict(&Training::running(first, survey), known).is_some()
    };
    let second = observer.check(command, false, is_enough).await?;
    let restarted = Training::ended(first, &second);
    if let Some(verdict) = verdict(&restarted, known) {
        return Ok(verdict);
    }
    if !restarted.is_complete {
        return Err(lack_of(&second));
    }

    observer.reset()?;
    let third = observer.check(first.command, false, |_| false).await?;
    verdict(&restarted, Some(&Training::ended(first, &third))).ok_or_else(|| lack_of(&third))
}

/// Restarts a burn program from a checkpoint of an undisturbed training. A forgotten variable only
/// shows if it has changed before that checkpoint, and many change at an evaluation. So the
/// checkpoint is the last one that can be compared, and follows an evaluation if the time allows.
///
/// # Errors
/// Why there is no verdict.
pub(super) async fn burn_program(
    observer: &mut Observer,
    first: &FirstRun<'_>,
) -> Result<Verdict, String> {
    observer.reset()?;
    observer
        .reporter
        .note("comparing the weights of a restarted training with those of an undisturbed one");
    let saves = observer.copy.work.with_file_name("saves");
    observer.variables.push(("BONFIRE_SAVES", saves));
    let metrics = observer.copy.work.with_file_name("metrics");
    let last_comparable = |survey: &Survey| {
        let mut all = SavedLine::all_in(&metrics).into_iter();
        all.rfind(|saved| saved.is_comparable(survey))
    };

    // The restart may take as long as the undisturbed training.
    let give_up = Instant::now() + observer.time_left() / 2;
    // Checkpoints after this step follow an evaluation.
    let evaluated_step = OnceCell::new();
    let is_enough = |survey: &Survey| {
        if first.objective.is_none() || !Training::running(first, survey).values.is_empty() {
            evaluated_step.get_or_init(|| survey.checksums.keys().copied().max().unwrap_or(0));
        }
        last_comparable(survey).is_some_and(|saved| {
            evaluated_step.get().is_some_and(|step| saved.step > *step) || Instant::now() > give_up
        })
    };
    let whole = observer.check(first.command, false, is_enough).await?;
    let undisturbed = Training::ended(first, &whole);

    // A short training is compared from its first checkpoint to its end.
    let saved = last_comparable(&whole.survey)
        .or_else(|| SavedLine::all_in(&metrics).into_iter().next())
        .ok_or_else(|| lack_of(&whole))?;

    observer.reset()?;
    observer
        .variables
        .push(("BONFIRE_RESUME", saved.checkpoint));
    let verdict = |restarted: &Training<'_>| {
        let comparison = Comparison {
            killed: undisturbed.run(),
            restored: None,
            restarted: restarted.run(),
            undisturbed: Some(undisturbed.run()),
        };
        comparison.verdict()
    };
    let is_enough = |survey: &Survey| {
        covers_enough(survey.checksums.values())
            || verdict(&Training::running(first, survey)).is_some()
    };
    let second = observer.check(first.command, false, is_enough).await?;
    verdict(&Training::ended(first, &second)).ok_or_else(|| lack_of(&second))
}

fn lack_of(start: &Observed) -> String {
    start.failure().unwrap_or_else(|| TOO_SHORT.to_owned())
}
