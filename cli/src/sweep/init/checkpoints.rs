//! Guesses `checkpoint.files` from the files that a script has written. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bonfire_domain::outputs::WEIGHTS;

use super::page::has_word;
use super::survey::{Survey, Written};

/// The files, or folders, that one pattern matches.
#[derive(Default)]
pub(super) struct Series {
    pub pattern: String,
    pub paths: BTreeSet<String>,
    /// The numbers of optimiser steps at its saves.
    pub steps: BTreeSet<u64>,
    pub saves: usize,
}

pub(super) fn looks_like_weights(path: &str) -> bool {
    let (stem, endings) = name_of(path).split_once('.').unwrap_or((name_of(path), ""));
    // These endings are as common for data.
    let is_unclear = |ending: &str| ["bin", "pkl", "npz", "npy", "h5", "tar", ""].contains(&ending);
    let is_named = has_word(
        stem,
        "model weights checkpoint ckpt last latest best state epoch optimizer params",
    );
    endings.split('.').any(|ending| {
        if is_unclear(ending) {
            is_named
        } else {
            WEIGHTS.contains(&ending)
        }
    })
}

fn name_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The series from which the script continues, and then what else a restart needs.
pub(super) fn guess(survey: &Survey, exists: impl Fn(&str) -> bool) -> Vec<Series> {
    // What is written before the first step is a cache or a download, and what is renamed is a draft.
    let counts = |(path, file): &(&String, &Written)| {
        (survey.rate.is_none() || file.steps.iter().any(|steps| *steps > 0))
            && (!file.is_moved || exists(path))
            && !path
                .split('/')
                .any(|part| ["wandb", "mlruns", ".cache"].contains(&part))
    };
    let (weights, others): (Vec<_>, Vec<_>) = survey
        .written
        .iter()
        .filter(counts)
        .partition(|(path, file)| file.is_weights || looks_like_weights(path));
    let mut all = BTreeMap::<String, Series>::new();
    for (path, file) in &weights {
        let unit = folder_of(path, weights.iter().map(|(path, _)| path.as_str())).unwrap_or(path);
        let series = all
            .entry(pattern_of(unit))
            .or_insert_with_key(|pattern| Series {
                pattern: pattern.clone(),
                ..Series::default()
            });
        series.paths.insert(unit.to_owned());
        series
            .steps
            .extend(file.steps.iter().filter(|steps| **steps > 0));
        series.saves = if series.steps.is_empty() {
            series.paths.len().max(file.steps.len())
        } else {
            series.steps.len()
        };
    }
    let mut all: Vec<_> = all.into_values().collect();
    let is = |series: &Series, words| has_word(name_of(&series.pattern), words);
    all.sort_by_key(|one| {
        (
            one.pattern.starts_with('/'),
            is(one, "best final"),
            one.saves < 2,
            !is(one, "last latest backup"),
            is(one, "optimizer optim scheduler ema"),
            usize::MAX - one.saves,
        )
    });
    let mut all = all.into_iter();
    let Some(first) = all.next() else {
        return Vec::new();
    };
    // A restart gets all matches of further patterns, so a numbered series is left out, unless Lightning needs its best one.
    let is_needed = |one: &Series| {
        is(one, "best") || one.pattern.ends_with(".ckpt") || (one.paths.len() == 1 && one.saves > 1)
    };
    let mut chosen: Vec<_> = all
        .filter(|one| !one.pattern.starts_with('/') && is_needed(one))
        .collect();
    // Such as the name of the newest checkpoint, or the number of its epoch.
    let is_state = |path: &str| {
        !has_word(name_of(path), "log logs history metrics results")
            && has_word(
                name_of(path),
                "latest last state meta metadata progress epoch step",
            )
    };
    for (path, _) in others
        .into_iter()
        .filter(|(path, file)| file.steps.len() > 1 && is_state(path) && !path.starts_with('/'))
    {
        if !chosen
            .iter()
            .chain([&first])
            .flat_map(|one| &one.paths)
            .any(|unit| Path::new(path).starts_with(unit))
        {
            chosen.push(Series {
                pattern: pattern_of(path),
                ..Series::default()
            });
        }
    }
    chosen.insert(0, first);
    chosen
}

/// The folder that is the checkpoint, if a file is only a part of one.
fn folder_of<'a>(path: &'a str, mut all: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let is_checkpoint = |folder: &&str| {
        let name = name_of(folder);
        let is_numbered =
            name.ends_with(|c: char| c.is_ascii_digit()) && super::page::words(name).len() <= 2;
        has_word(name, "last latest backup best")
            || (is_numbered && has_word(name, "checkpoint ckpt epoch step iter"))
    };
    let named = path
        .match_indices('/')
        .map(|(at, _)| &path[..at])
        .find(is_checkpoint);
    let (folder, name) = path.rsplit_once('/')?;
    // The same file in another numbered folder.
    let is_twin = |other: &str| {
        other != path && name_of(other) == name && pattern_of(other) == pattern_of(path)
    };
    named.or_else(|| all.any(is_twin).then_some(folder))
}

/// Numbers are epochs, times or parameters, so they differ in other trials.
fn pattern_of(path: &str) -> String {
    let generalise = |name: &str| {
        let ending = name.match_indices('.').map(|(at, _)| at).find(|at| {
            name[at + 1..].split('.').all(|part| {
                part.starts_with(char::is_alphabetic) && part.chars().all(char::is_alphanumeric)
            })
        });
        let (stem, ending) = name.split_at(ending.unwrap_or(name.len()));
        let varies = |c: char| c.is_ascii_digit() || "[]{}?*".contains(c);
        // Digits and letters in turn are a random name.
        let is_random = stem.len() >= 8
            && stem.chars().all(char::is_alphanumeric)
            && super::page::words(stem).len() > 1;
        match stem.find(varies).zip(stem.rfind(varies)) {
            Some(_) if is_random => format!("*{ending}"),
            Some((first, last)) => format!("{}*{}{ending}", &stem[..first], &stem[last + 1..]),
            None => name.to_owned(),
        }
    };
    path.split('/')
        .map(generalise)
        .collect::<Vec<_>>()
        .join("/")
}
