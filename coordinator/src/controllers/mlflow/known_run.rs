//! What the server has of a run, and which parameters and tags it lacks. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use bonfire_mlflow::names;
use bonfire_mlflow::names::MetricNames;
use bonfire_records::Pair;

use super::bodies::{Batch, RemoteRun};
use super::description::{RESULTS_TAG, RunDescription, VALUE_TAG};
use super::values::{CURSOR_TAG, Cursor, ReadValues};

/// MLflow accepts 100 parameters and 100 tags in a batch, and 1 MB in all.
const TEXTS_PER_BATCH: usize = 90;
const TEXT_BYTES_PER_BATCH: usize = 100_000;
/// The tag with the names that the server has refused, separated by commas.
pub(super) const REFUSED_TAG: &str = "bonfire.refused";
/// The tag that says which values the cursor counts: the fleet's restore mark when the cursor began
/// at zero, and for a nested run the number of its values.
pub(super) const RESTORE_TAG: &str = "bonfire.restore";
/// MLflow cannot change a parameter. A later value is a tag with this prefix.
const CHANGED_PREFIX: &str = "bonfire.changed.";

pub(super) fn hash(value: &(impl Hash + ?Sized)) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn hashes(pairs: &[Pair]) -> impl Iterator<Item = (u64, u64)> {
    pairs
        .iter()
        .map(|pair| (hash(&pair.key), hash(&pair.value)))
}

/// What the server is known to have of a run. Names and texts are hashed, because a sweep may have
/// very many runs.
pub(super) struct KnownRun {
    pub(super) id: String,
    pub(super) is_deleted: bool,
    pub(super) refused_names: BTreeSet<String>,
    pub(super) status: String,
    pub(super) parameters: BTreeMap<u64, u64>,
    pub(super) tags: BTreeMap<u64, u64>,
    pub(super) sent: Cursor,
    /// For the run's trial and its ancestors, by number: the segments that need not be read again.
    pub(super) passed: BTreeMap<u32, PassedSegments>,
    /// Follows from the stored values, which are read from their start for each new `KnownRun`.
    pub(super) names: MetricNames,
}

/// The first segments of a trial, all of whose values are sent.
#[derive(Clone, Default)]
pub(super) struct PassedSegments {
    pub(super) count: usize,
    pub(super) values: ReadValues,
}

impl From<RemoteRun> for KnownRun {
    fn from(run: RemoteRun) -> KnownRun {
        let tag = |key: &str| {
            let found = run.data.tags.iter().find(|tag| tag.key == key);
            found.map_or("", |tag| tag.value.as_str())
        };
        KnownRun {
            is_deleted: run.info.lifecycle_stage == "deleted",
            refused_names: tag(REFUSED_TAG)
                .split_terminator(',')
                .map(str::to_owned)
                .collect(),
            parameters: hashes(&run.data.params).collect(),
            tags: hashes(&run.data.tags).collect(),
            sent: Cursor::parse(tag(CURSOR_TAG)),
            passed: BTreeMap::new(),
            names: MetricNames::default(),
            id: run.info.run_id,
            status: run.info.status,
        }
    }
}

impl KnownRun {
    /// A tag that the run lacks counts as empty.
    pub(super) fn has_tag(&self, key: &str, value: &str) -> bool {
        match self.tags.get(&hash(key)) {
            Some(known) => *known == hash(value),
            None => value.is_empty(),
        }
    }

    /// The parameters and tags that the server lacks, and the result if it has changed.
    pub(super) fn unsent_texts(&self, wanted: &RunDescription) -> Vec<Batch> {
        let mut parameters = Vec::new();
        let mut tags = wanted.tags.clone();
        for (key, value) in &wanted.parameters {
            let Some(first_value) = self.parameters.get(&hash(key)) else {
                parameters.push(Pair::new(key, value));
                continue;
            };
            // The tag must also follow if a setting is changed back.
            let changed_key = names::name(&format!("{CHANGED_PREFIX}{key}"));
            if *first_value != hash(value) || self.tags.contains_key(&hash(&changed_key)) {
                tags.insert(changed_key, value.clone());
            }
        }

        let tags = tags
            .iter()
            .filter(|(key, value)| !self.has_tag(key, value))
            .map(|(key, value)| (false, Pair::new(key, value)));
        let entries = parameters
            .into_iter()
            .map(|parameter| (true, parameter))
            .chain(tags)
            .filter(|(_, entry)| !self.refused_names.contains(&entry.key));

        let mut batches = Vec::new();
        let mut batch = Batch::default();
        let mut bytes = 0;
        for (is_parameter, entry) in entries {
            if batch.params.len() + batch.tags.len() == TEXTS_PER_BATCH
                || bytes > TEXT_BYTES_PER_BATCH
            {
                batches.push(std::mem::take(&mut batch));
                bytes = 0;
            }
            bytes += entry.key.len() + entry.value.len();

            if is_parameter {
                batch.params.push(entry);
                continue;
            }
            // The tag shows that the result has arrived, so both are in one batch.
            if entry.key == VALUE_TAG {
                batch.metrics.extend(wanted.result.clone());
            }
            if entry.key == RESULTS_TAG {
                batch.metrics.extend(wanted.further_results.clone());
            }
            batch.tags.push(entry);
        }

        if bytes > 0 {
            batches.push(batch);
        }
        batches
    }
}
