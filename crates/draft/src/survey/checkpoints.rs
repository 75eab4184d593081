//! The candidates for `checkpoint.files`: the files that a script has written, grouped by pattern.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bonfire_client::text;
use bonfire_domain::model::outputs::WEIGHTS;
use itertools::Itertools;

use super::contents::{Content, glance, has_weights};
use super::names::{has_word, words};
use super::{Survey, Written};

/// The files, or folders, that one pattern matches.
#[derive(Default)]
pub struct Series {
    pub pattern: String,
    pub paths: BTreeSet<String>,
    /// The numbers of optimiser steps at its saves.
    pub steps: BTreeSet<u64>,
    pub saves: usize,
    pub content: Content,
    /// The size of its largest file.
    pub bytes: u64,
}

impl Series {
    pub fn has(&self, file: &str) -> bool {
        self.paths
            .iter()
            .any(|path| Path::new(file).starts_with(path))
    }

    pub fn describe(&self) -> String {
        let path = self.paths.first().unwrap_or(&self.pattern);
        format!(
            "{}, {}: {path} {}",
            text::count(self.saves as u64, "save"),
            text::bytes(self.bytes),
            self.content.describe()
        )
    }

    fn is_named(&self, wanted: &str) -> bool {
        has_word(name_of(&self.pattern), wanted)
    }

    /// Whether this series may as well have the weights. A much smaller file cannot have them,
    /// unless they were seen there.
    pub fn rivals(&self, first: &Series) -> bool {
        self.content == Content::Weights
            || (self.content >= first.content.min(Content::Tensors)
                && self.bytes >= first.bytes / 10)
    }
}

pub fn looks_like_weights(path: &str) -> bool {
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

/// All series, the likeliest checkpoint first. `searches`: whether to look for the weights in the
/// files, which takes time.
pub fn candidates(survey: &Survey, searches: bool) -> Vec<Series> {
    const SEARCHED_FILES_MAX: usize = 8;
    // What is written before the first step is a cache or a download, and what is renamed is a
    // draft.
    let counts = |(path, file): &(&String, &Written)| {
        (survey.first_step.is_none() || file.steps.iter().any(|steps| *steps > 0))
            && (!file.is_moved || survey.folder.join(path).exists())
            && (!path.starts_with('/') || file.is_weights || looks_like_weights(path))
            && !path.split('/').any(|part| {
                ["wandb", "mlruns", ".cache", "__pycache__"].contains(&part)
                    || part.contains(".orbax-checkpoint-tmp")
            })
    };

    let mut files: Vec<_> = survey
        .written
        .iter()
        .filter(counts)
        .map(|(path, file)| (path.as_str(), file, glance(survey, path, file)))
        .collect();
    files.sort_by_key(|(.., found)| Reverse(*found));
    let folders = checkpoint_folders(
        files
            .iter()
            .filter(|(.., found)| found.0 >= Content::Data)
            .map(|(path, ..)| *path),
    );

    let mut all = BTreeMap::<String, Series>::new();
    let mut searched = BTreeMap::<String, usize>::new();
    for (path, file, (content, bytes)) in files {
        let unit = above(path)
            .find(|folder| folders.contains(folder))
            .unwrap_or(path);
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
            series.saves.max(series.paths.len()).max(file.steps.len())
        } else {
            series.steps.len()
        };
        series.bytes = series.bytes.max(bytes);
        series.content = series.content.max(content);
        let count = searched.entry(pattern_of(path)).or_default();
        *count += 1;

        if searches
            && content >= Content::Data
            && series.content < Content::Weights
            && *count <= SEARCHED_FILES_MAX
            && has_weights(survey, path, file)
        {
            series.content = Content::Weights;
        }
    }

    let mut all: Vec<_> = all.into_values().collect();
    let strongest = all
        .iter()
        .max_by_key(|one| (one.content, one.bytes))
        .map(|one| Series {
            content: one.content,
            bytes: one.bytes,
            ..Series::default()
        })
        .unwrap_or_default();

    // Of two files with the weights, the larger one also has the optimiser.
    all.sort_by_key(|one| {
        (
            !one.rivals(&strongest),
            one.pattern.starts_with('/'),
            Reverse(one.content),
            one.content == Content::Text && !one.is_named("model"),
            one.is_named("best final"),
            one.saves < 2,
            !one.is_named("last latest backup"),
            Reverse(one.saves),
            Reverse(one.bytes),
        )
    });

    all
}

/// The likeliest checkpoint. A text that is written once is usually a report.
pub fn likeliest(all: &[Series]) -> Option<&Series> {
    all.first().filter(|first| {
        first.content > Content::Text
            || (first.content == Content::Text && (first.saves > 1 || first.is_named("model")))
    })
}

/// The patterns for a checkpoint, and for the other weights that the script may need at its end.
pub fn patterns(first: &Series, all: &[Series]) -> Vec<String> {
    // A restart gets all matches of further patterns, so a numbered series is left out, unless
    // Lightning needs its best one.
    let is_needed = |one: &&Series| {
        one.is_named("best")
            || one.pattern.ends_with(".ckpt")
            || (one.paths.len() == 1 && one.saves > 1)
    };
    let others = all.iter().filter(|one| {
        one.pattern != first.pattern
            && !one.pattern.starts_with('/')
            && one.content > Content::Text
            && (one.rivals(first) || one.content == Content::Tensors)
    });
    [first]
        .into_iter()
        .chain(others.filter(is_needed))
        .map(|one| one.pattern.clone())
        .collect()
}

/// The folders above a path, the highest first.
fn above(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at])
}

/// The folders that are one checkpoint each.
fn checkpoint_folders<'a>(files: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let is_checkpoint = |folder: &&str| {
        let name = name_of(folder);
        let is_numbered = name.ends_with(|c: char| c.is_ascii_digit()) && words(name).len() <= 2;
        has_word(name, "last latest backup best")
            || (is_numbered && has_word(name, "checkpoint ckpt epoch step iter"))
    };
    let mut folders = BTreeSet::new();
    let mut twins = BTreeMap::new();
    for path in files {
        folders.extend(above(path).find(is_checkpoint));
        // The same file in two numbered folders.
        let twin = *twins
            .entry((pattern_of(path), name_of(path)))
            .or_insert(path);
        if let Some(pair) = above(path)
            .zip(above(twin))
            .filter(|(own, other)| name_of(own) != name_of(other))
            .last()
        {
            folders.extend(<[&str; 2]>::from(pair));
        }
    }
    folders
}

/// Numbers are epochs, times or parameters, so they differ in other trials.
pub fn pattern_of(path: &str) -> String {
    let generalise = |name: &str| {
        let ending = name.match_indices('.').map(|(at, _)| at).find(|at| {
            name[at + 1..].split('.').all(|part| {
                part.starts_with(char::is_alphabetic) && part.chars().all(char::is_alphanumeric)
            })
        });
        let (stem, ending) = name.split_at(ending.unwrap_or(name.len()));
        let varies = |c: char| c.is_ascii_digit() || "[]{}?*".contains(c);
        // Digits and letters in turn are a random name.
        let is_random =
            stem.len() >= 8 && stem.chars().all(char::is_alphanumeric) && words(stem).len() > 1;
        match stem.find(varies).zip(stem.rfind(varies)) {
            Some(_) if is_random => format!("*{ending}"),
            Some((first, last)) => format!("{}*{}{ending}", &stem[..first], &stem[last + 1..]),
            None => name.to_owned(),
        }
    };
    path.split('/').map(generalise).join("/")
}
