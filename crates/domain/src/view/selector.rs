//! Resolves selectors, by which users name things on the command line: a full name, a unique prefix
//! or `last`.

mod per_user;

use std::collections::BTreeSet;

use crate::cluster::{Cluster, DROPPED, Sweep};
use crate::id::{SweepId, TrialId, WorkerId};

pub use per_user::{Requester, depends_on_user};

/// Why a name matches nothing, or is ambiguous.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum SelectError {
    #[error("no {kind} is named {text}")]
    None { kind: &'static str, text: String },
    #[error("{text} is ambiguous: it matches {count} {kind}s, such as {first} and {second}")]
    Many {
        kind: &'static str,
        text: String,
        count: usize,
        first: String,
        second: String,
    },
    #[error("{count} workers are named {name}: give the id of one, such as {first} or {second}")]
    SameName {
        name: String,
        count: usize,
        first: WorkerId,
        second: WorkerId,
    },
    #[error(
        "last and best mean your own newest sweep, and this token has submitted none: name the sweep. The newest one, {newest}, belongs to somebody else"
    )]
    NoneOwn { newest: String },
    #[error("{sweep} has no trials yet: bonfire sweep show {sweep} says why")]
    NoTrials { sweep: String },
    #[error("the newest sweep has no best trial: bonfire sweep show last says why")]
    NoBest,
    #[error(
        "{trial} has saved no checkpoint: a program saves one with bonfire.save(PATH), or by writing a match of checkpoint.files; other files that it wrote are listed by bonfire trial artifact list {trial}"
    )]
    NothingSaved { trial: String },
    #[error(
        "{trial} has started again from nothing (checkpoint.resume: false), and has not saved since: the weights of an earlier attempt are in {trial}@earlier"
    )]
    OnlyEarlier { trial: String },
    #[error(
        "the checkpoints of {trial} were {DROPPED}: bonfire checkpoint list {sweep} shows these"
    )]
    Dropped { trial: String, sweep: String },
    #[error(
        "no checkpoint of {trial} was saved with an evaluation, so none is the best: choose one from bonfire checkpoint list {trial}, or a file from bonfire trial artifact list {trial}"
    )]
    NoneEvaluated { trial: String },
    #[error(
        "{trial} has no evaluated checkpoint of its own, only the one from which it was forked: let it train, or use {parent}@{step}"
    )]
    OnlyInherited {
        trial: String,
        parent: String,
        step: u64,
    },
    #[error("{text} is not a trial: write SWEEP/NUMBER, such as digits-k2f/17")]
    NotATrial { text: String },
    #[error("{text} is not a checkpoint: write SWEEP/NUMBER@STEP, such as digits-k2f/17@1200")]
    NotACheckpoint { text: String },
}

impl SelectError {
    fn none(kind: &'static str, text: &str) -> SelectError {
        let text = text.to_owned();
        SelectError::None { kind, text }
    }

    /// Whether the selector is malformed or ambiguous, as opposed to naming something that does not
    /// exist.
    pub fn is_wrong_request(&self) -> bool {
        !matches!(
            self,
            SelectError::None { .. }
                | SelectError::NoneOwn { .. }
                | SelectError::NoTrials { .. }
                | SelectError::NoBest
                | SelectError::NothingSaved { .. }
                | SelectError::OnlyEarlier { .. }
                | SelectError::Dropped { .. }
                | SelectError::NoneEvaluated { .. }
                | SelectError::OnlyInherited { .. }
        )
    }
}

/// Returns the name that equals `text`, or else the only name that starts with `text`.
pub fn choose<'a>(
    kind: &'static str,
    text: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<&'a str, SelectError> {
    let mut matches: Vec<&str> = Vec::new();
    for name in names {
        if name == text {
            return Ok(name);
        }
        if !text.is_empty() && name.starts_with(text) {
            matches.push(name);
        }
    }

    match matches.as_slice() {
        [] => Err(SelectError::none(kind, text)),
        [only] => Ok(only),
        [first, second, ..] => Err(SelectError::Many {
            kind,
            text: text.to_owned(),
            count: matches.len(),
            first: (*first).to_owned(),
            second: (*second).to_owned(),
        }),
    }
}

/// False for the servers of a deployment and the jobs of a retraining.
fn is_users_work(sweep: &Sweep) -> bool {
    !sweep.spec.kind().is_internal()
}

/// Finds a sweep by name, unique prefix or `last`. Here, `last` is the fleet's newest sweep; for a
/// user's own newest sweep, see [`Requester`].
pub fn sweep(cluster: &Cluster, text: &str) -> Result<SweepId, SelectError> {
    if text == "last"
        && let Some(newest) = cluster.sweeps().rev().find(|sweep| is_users_work(sweep))
    {
        return Ok(newest.id);
    }
    if let Some(id) = cluster.sweep_named(text) {
        return Ok(id);
    }
    let name = choose(
        "sweep",
        text,
        cluster.sweeps().map(|sweep| sweep.name.as_str()),
    )?;
    cluster
        .sweep_named(name)
        .ok_or_else(|| SelectError::none("sweep", text))
}

/// Finds a dataset by name, unique prefix or `last`, which means the most recently added dataset.
pub fn dataset<'a>(cluster: &'a Cluster, text: &str) -> Result<&'a str, SelectError> {
    let names = cluster.library().datasets();
    match cluster.library().newest_dataset() {
        Some(newest) if text == "last" && !names.contains_key(text) => Ok(newest),
        _ => choose("dataset", text, names.keys().map(String::as_str)),
    }
}

/// The name that a dataset of `user` gets if `name` belongs to another user, such as `train-ann`.
/// The result has at most 64 characters.
pub fn dataset_of_user(name: &str, user: &str) -> String {
    format!("{name:.39}-{:.24}", user.replace('@', "-"))
}

/// Finds a trial as `SWEEP/NUMBER`. `last` is the newest trial of the newest sweep, and `best` is
/// that sweep's best trial.
pub fn trial(cluster: &Cluster, text: &str) -> Result<TrialId, SelectError> {
    if matches!(text, "last" | "best") {
        return in_sweep(cluster, sweep_with_trials(cluster, "last")?, text);
    }
    let not_a_trial = || SelectError::NotATrial {
        text: text.to_owned(),
    };
    let (name, number) = text.rsplit_once('/').ok_or_else(not_a_trial)?;
    let number: u32 = number.parse().map_err(|_| not_a_trial())?;
    let id = TrialId {
        sweep: sweep_with_trials(cluster, name)?,
        number,
    };
    match cluster.trial(id) {
        Some(_) => Ok(id),
        None => Err(missing_trial(cluster, id.sweep, text)),
    }
}

/// Like [`sweep`], but a step that did not need to run stands for the sweep that has its results.
pub fn sweep_with_trials(cluster: &Cluster, text: &str) -> Result<SweepId, SelectError> {
    let id = sweep(cluster, text)?;
    let kept = cluster.sweep(id).and_then(|sweep| sweep.kept_step());
    Ok(kept.filter(|id| cluster.sweep(*id).is_some()).unwrap_or(id))
}

/// The `last` or the `best` trial of a sweep.
fn in_sweep(cluster: &Cluster, id: SweepId, word: &str) -> Result<TrialId, SelectError> {
    let number = cluster
        .sweep(id)
        .and_then(|sweep| match word {
            "best" => best_trial(sweep),
            _ => sweep.next.checked_sub(1),
        })
        .ok_or_else(|| match missing_trial(cluster, id, word) {
            SelectError::None { .. } if word == "best" => SelectError::NoBest,
            error => error,
        })?;
    Ok(TrialId { sweep: id, number })
}

fn missing_trial(cluster: &Cluster, id: SweepId, text: &str) -> SelectError {
    match cluster.sweep(id).filter(|sweep| sweep.next == 0) {
        Some(sweep) => SelectError::NoTrials {
            sweep: sweep.name.clone(),
        },
        None => SelectError::none("trial", text),
    }
}

/// The number of the best trial. A program with neither an objective nor a search has only one
/// trial, which counts as the best.
fn best_trial(sweep: &Sweep) -> Option<u32> {
    let spec = &sweep.spec;
    let has_single_trial = !spec.has_objective() && spec.search.is_none() && sweep.next > 0;
    let best = sweep.best_trial().map(|(_, number)| number);
    best.or(has_single_trial.then_some(0))
}

/// Finds a checkpoint as `SWEEP/NUMBER@STEP`. Without a step, finds the trial's latest checkpoint,
/// or its best checkpoint if `best` is set. Returns the trial and the step.
pub fn checkpoint(
    cluster: &Cluster,
    text: &str,
    best: bool,
) -> Result<(TrialId, u64), SelectError> {
    let missing = || SelectError::none("checkpoint", text);
    let (name, step) = match text.rsplit_once('@') {
        Some((name, step)) => {
            let not_a_checkpoint = |_| SelectError::NotACheckpoint {
                text: text.to_owned(),
            };
            (name, Some(step.parse::<u64>().map_err(not_a_checkpoint)?))
        }
        None => (text, None),
    };

    let id = trial(cluster, name)?;
    let trial = cluster.trial(id).ok_or_else(missing)?;
    let sweep = cluster.sweep(id.sweep);
    if let Some(sweep) = sweep.filter(|sweep| sweep.has_dropped_checkpoints(id.number)) {
        let trial = sweep.label_of(id.number);
        let sweep = sweep.name.clone();
        return Err(SelectError::Dropped { trial, sweep });
    }

    if let Some(sweep) = sweep
        && sweep.spec.program.is_some()
        && trial.checkpoints.is_empty()
    {
        let trial = sweep.label_of(id.number);
        if !sweep.earlier_checkpoints(id.number).is_empty() {
            return Err(SelectError::OnlyEarlier { trial });
        }
        return Err(SelectError::NothingSaved { trial });
    }

    let mut steps = trial.checkpoints.iter().map(|checkpoint| checkpoint.step);
    let resolved_step = match (step, best) {
        (Some(step), _) => steps.find(|other| *other == step),
        (None, false) => steps.next_back(),
        (None, true) => sweep.and_then(|sweep| sweep.standing(&trial).checkpoint),
    };

    match (resolved_step, sweep.zip(trial.parent)) {
        (Some(step), _) => Ok((id, step)),
        (None, Some((sweep, (parent, start)))) if best && step.is_none() => {
            Err(SelectError::OnlyInherited {
                trial: sweep.label_of(id.number),
                parent: sweep.label_of(parent),
                step: start,
            })
        }
        (None, _) => match sweep.filter(|sweep| step.is_none() && sweep.spec.program.is_some()) {
            Some(sweep) => Err(SelectError::NoneEvaluated {
                trial: sweep.label_of(id.number),
            }),
            None => Err(missing()),
        },
    }
}

/// Finds a worker by name, unique prefix or id.
pub fn worker(cluster: &Cluster, text: &str) -> Result<WorkerId, SelectError> {
    if let Some(worker) = cluster
        .workers()
        .find(|worker| worker.id().to_string() == text)
    {
        return Ok(worker.id());
    }

    let names: BTreeSet<&str> = cluster
        .workers()
        .map(|worker| worker.info.name.as_str())
        .collect();
    let name = worker_name(text, names.into_iter())?;
    let ids: Vec<WorkerId> = cluster
        .workers()
        .filter(|worker| worker.info.name == name)
        .map(|worker| worker.id())
        .collect();

    match ids[..] {
        [] => Err(SelectError::none("worker", text)),
        [id] => Ok(id),
        [first, second, ..] => Err(SelectError::SameName {
            name: name.to_owned(),
            count: ids.len(),
            first,
            second,
        }),
    }
}

/// Like [`choose`], but a prefix must not end inside a number: `node1` does not match `node12`,
/// which is another machine. The exception is the four-digit suffix of a default worker name.
pub fn worker_name<'a>(
    text: &str,
    names: impl Iterator<Item = &'a str>,
) -> Result<&'a str, SelectError> {
    let is_digit = |letter: char| letter.is_ascii_digit();
    let cuts_number = |name: &str| {
        let rest = name.strip_prefix(text).unwrap_or_default();
        let end = name.rsplit_once('-').map_or("", |(_, end)| end);
        let is_in_suffix = end.len() == 4 && end.chars().all(is_digit) && rest.len() < 4;
        text.ends_with(is_digit) && rest.starts_with(is_digit) && !is_in_suffix
    };
    choose("worker", text, names.filter(|name| !cuts_number(name)))
}

/// Whether a text such as `1` or `cuda:1` means this device.
pub fn names_gpu(text: &str, device: &str) -> bool {
    device == text
        || device
            .split_once(':')
            .is_some_and(|(_, number)| number == text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::id::{LogIndex, WallMs};
    use crate::messages::command::Command;

    #[test]
    fn a_prefix_does_not_cut_the_number_of_a_machine() {
        let names = ["node12", "gpu1-0412", "gpu10-0007", "vm-3874"];
        let found = |text| worker_name(text, names.into_iter()).ok();
        assert_eq!(found("node1"), None);
        assert_eq!(found("node"), Some("node12"));
        assert_eq!(found("gpu1"), Some("gpu1-0412"));
        assert_eq!(found("vm-38"), Some("vm-3874"));
    }

    #[test]
    fn errors_tell_a_missing_sweep_from_one_without_trials() {
        let text = b"kind: sweep\nversion: 1\nname: new\nmodel: { kind: noop, x: 0.5 }\n";
        let mut cluster = Cluster::new();
        let command = Command::SubmitSweep {
            request: 1,
            name: "new".to_owned(),
            spec: crate::spec::check(text, &[]).unwrap().canonical(),
            dataset: None,
            origin: Default::default(),
            at: WallMs(0),
        };
        cluster.apply(LogIndex(1), command);
        for (selector, expected) in [
            ("last", "new has no trials yet"),
            ("best", "new has no trials yet"),
            ("new/0", "new has no trials yet"),
            ("old/0", "no sweep is named old"),
            ("new", "new is not a trial"),
        ] {
            let error = trial(&cluster, selector).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{selector}: {error}");
        }
    }
}
