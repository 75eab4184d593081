//! Decides whether a sweep may run with a spec, and completes the spec from its data.
//!
//! The coordinator calls [`admit`] before it proposes a command, and never while it applies a
//! command: replaying a log must give the same state under the rules of a later version. Clients
//! call [`admit`] to show problems at their positions in a file. Admission only knows column
//! statistics, so checks that need rows, such as for a column that leaks the label, are left to
//! clients.

pub mod change;
mod data_files;
pub mod fit;
pub mod leftover_checkpoints;
mod memory;
pub mod paths;
#[cfg(test)]
mod tests;
pub mod user_limits;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::dataset::{Column, DatasetManifest};
use crate::meaning::Categories;
use crate::model::arguments::{argument_warnings, options_without_value};
use crate::numerics::precision_note;
use crate::spec::{Problem, Separate, Spec, TEST, normalisation_notice, warnings};
use crate::validate::{
    Rows, complete, name_positive, notices, unused_notices, valid_notices, validate,
    validate_separate_rows,
};
pub use data_files::{ROWS_AS_FILES, data_files_problems};
pub use memory::describe_memory;

/// Where a spec comes from. The stage decides which settings are filled in, and which problems
/// count.
#[derive(Clone, Debug)]
pub enum Stage {
    /// A user has written the spec. The settings that depend on the data are filled in.
    Written,
    /// A client has completed the spec, so admission leaves it unchanged. If a setting such as the
    /// positive class is missing, the client's release does not know that setting. If admission
    /// added the setting, the client could neither resume the sweep nor use its models.
    Completed,
    /// The spec replaces the given stored spec, and admission leaves it unchanged. Only the
    /// problems that the change introduces count.
    Changed(Arc<Spec>),
}

/// What is known about the data that a spec refers to.
#[derive(Clone, Copy, Debug)]
pub struct KnownData<'a> {
    pub training: Table<'a>,
    pub separate: Separate<&'a DatasetManifest>,
    /// Whether the features of `data.join` are still missing from the columns. If so, the columns
    /// that the spec names cannot be checked.
    pub awaits_join: bool,
}

/// The training rows.
#[derive(Clone, Copy, Debug)]
pub enum Table<'a> {
    Version(&'a DatasetManifest),
    /// The columns of files that are not imported yet.
    Files(&'a [Column], Rows),
}

/// The workers that may run a sweep. The default value means that the workers are unknown.
#[derive(Clone, Debug, Default)]
pub struct Workers {
    /// The memory of the largest worker, if the memory of all workers is known.
    memory_bytes_max: Option<u64>,
    /// The numerics classes of the workers.
    classes: Vec<String>,
    /// The memory of the smallest GPU that the sweep can get.
    gpu_bytes_min: Option<u64>,
}

/// A spec with which a sweep may run.
#[derive(Clone, Debug, PartialEq)]
pub struct Admitted {
    pub spec: Spec,
    pub notices: Notices,
}

/// What a user should know about a spec. Each entry is one sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    /// Probable mistakes.
    pub warnings: Vec<String>,
    /// What is assumed about the data and the workers.
    pub notes: Vec<String>,
}

impl<'a> KnownData<'a> {
    /// Takes the dataset versions that a sweep trains, validates and tests on.
    pub fn of(
        training: &'a DatasetManifest,
        separate: Separate<&'a DatasetManifest>,
    ) -> KnownData<'a> {
        KnownData {
            training: Table::Version(training),
            separate,
            awaits_join: false,
        }
    }

    fn statistics(&self) -> (&'a [Column], Rows) {
        match self.training {
            Table::Version(manifest) => (&manifest.columns, Rows::All(manifest.rows)),
            Table::Files(columns, rows) => (columns, rows),
        }
    }
}

impl Workers {
    /// - `workers`: each worker's memory in bytes (0 if unknown) and numerics class.
    /// - `has_pools`: whether pools may start further workers, of any kind.
    pub fn new<'a>(workers: impl Iterator<Item = (u64, &'a str)>, has_pools: bool) -> Workers {
        if has_pools {
            return Workers::default();
        }

        let (sizes, classes): (Vec<u64>, Vec<&str>) = workers.unzip();
        let memory_bytes_max = if sizes.contains(&0) {
            None
        } else {
            sizes.iter().copied().max()
        };
        Workers {
            memory_bytes_max,
            classes: classes.into_iter().map(str::to_owned).collect(),
            gpu_bytes_min: None,
        }
    }

    /// - `sizes`: the memory of the GPUs that the sweep can get, from
    ///   [`crate::placement::smallest_gpu`].
    #[must_use]
    pub fn with_gpus(self, sizes: impl Iterator<Item = u64>) -> Workers {
        Workers {
            gpu_bytes_min: sizes.min(),
            ..self
        }
    }
}

/// Checks a spec against its data and the workers, and completes a spec that a user has written.
///
/// - `spec`: valid in itself, as [`crate::spec::check`] returns it.
/// - `data`: `None` if the spec has no data, or nothing is known about the data.
///
/// # Errors
/// Returns all problems, each with the path of its field. [`crate::spec::place`] adds the problems'
/// positions in the spec's text.
pub fn admit(
    spec: &Spec,
    stage: &Stage,
    data: Option<KnownData<'_>>,
    workers: &Workers,
) -> Result<Admitted, Vec<Problem>> {
    let (mut problems, mut warnings) = problems_and_warnings(spec, data, workers);
    let mut notes = Vec::new();
    let mut admitted = spec.clone();

    match (stage, data) {
        (Stage::Written, Some(data)) if problems.is_empty() => {
            let (columns, rows) = data.statistics();
            admitted = completed(spec, columns, rows.count());
            notes = notes_about(spec, &admitted, data, workers);
        }
        (Stage::Written, _) => {}
        // A refit or a retraining may still name a column that is gone. `data.drop` and
        // `data.types` then have no effect on the trials.
        (Stage::Completed, _) => problems.retain(|problem| {
            !problem.path.starts_with("data.drop[") && !problem.path.starts_with("data.types.")
        }),
        (Stage::Changed(stored), _) => {
            let (old_problems, mut old_warnings) = problems_and_warnings(stored, data, workers);

            // Small virtual shards normally only get a note. A change has no notes, but may have
            // made the shards smaller, so here the note counts as a warning.
            let small_shards = |spec| {
                let (_, rows) = data?.statistics();
                normalisation_notice(spec, rows.count())
            };
            warnings.extend(small_shards(spec));
            old_warnings.extend(small_shards(stored));

            // The user has already seen the old warnings. They are repeated only if the placement
            // changes, since the user may expect other workers to resolve them.
            if stored.has_same_placement(spec) {
                warnings.retain(|warning| !old_warnings.contains(warning));
            }

            // A field that was wrong before may now be wrong with other numbers, such as a model
            // that is smaller but still too large. The change did not cause that problem, so the
            // user only gets a warning.
            problems.retain(|problem| !old_problems.contains(problem));
            let was_wrong =
                |new: &mut Problem| old_problems.iter().any(|problem| problem.path == new.path);
            warnings.extend(
                problems
                    .extract_if(.., was_wrong)
                    .map(|problem| problem.to_string()),
            );
        }
    }

    if problems.is_empty() {
        Ok(Admitted {
            spec: admitted,
            notices: Notices { warnings, notes },
        })
    } else {
        Err(problems)
    }
}

/// Completes a user-written spec as [`admit`] does, whether or not the spec has problems.
pub fn completed(spec: &Spec, columns: &[Column], rows: u64) -> Spec {
    let mut spec = complete(spec, columns, rows);
    name_positive(&mut spec, columns);
    spec
}

/// The warnings of [`admit`] that need neither data nor workers.
pub fn warnings_from_spec_alone(spec: &Spec) -> Vec<String> {
    let mut messages: Vec<_> = warnings(spec).iter().map(ToString::to_string).collect();
    messages.extend(argument_warnings(spec).iter().map(ToString::to_string));
    messages
}

/// The problems and the warnings of a spec.
fn problems_and_warnings(
    spec: &Spec,
    data: Option<KnownData<'_>>,
    workers: &Workers,
) -> (Vec<Problem>, Vec<String>) {
    let mut warnings = warnings_from_spec_alone(spec);
    let mut problems = options_without_value(spec);
    let Some(data) = data else {
        return (problems, warnings);
    };

    let training = match data.training {
        Table::Version(manifest) => Some(manifest),
        Table::Files(..) => None,
    };
    let main = training.map(|manifest| ("data.dataset", manifest));
    for (key, manifest) in main.into_iter().chain(data.separate.each()) {
        if manifest.tree.is_some() {
            let message = "this dataset has unchanged files, and no rows; a program gets them with data.files";
            return (vec![Problem::at_path(key, message)], warnings);
        }
    }

    let (columns, rows) = data.statistics();
    let completed = complete(spec, columns, rows.count());
    if !data.awaits_join {
        problems = validate(&completed, columns, rows)
            .err()
            .unwrap_or_default();
    }

    for (key, separate) in data.separate.each() {
        let rows = Rows::All(separate.rows);
        let checked = validate_separate_rows(key, &completed, columns, &separate.columns, rows);
        problems.extend(checked.err().unwrap_or_default());
    }
    if let Some(test) = data.separate.test
        && training
            .into_iter()
            .chain(data.separate.valid)
            .any(|other| other.version == test.version)
    {
        let message = "has the rows on which the model is trained or chosen, so its results would be too good; name other rows";
        problems.push(Problem::at_path(TEST, message));
    }

    match memory::check(spec, columns, rows.count(), workers.memory_bytes_max) {
        Ok(warning) => warnings.extend(warning),
        Err(problem) => problems.push(problem),
    }

    warnings.extend(memory::gpu_warning(
        spec,
        columns,
        rows.count(),
        workers.gpu_bytes_min,
    ));

    (problems, warnings)
}

/// The notes about a spec as the user wrote it. Notes about the columns of `data.valid` come last,
/// because there may be very many.
fn notes_about(
    written: &Spec,
    completed: &Spec,
    data: KnownData<'_>,
    workers: &Workers,
) -> Vec<String> {
    let (columns, rows) = data.statistics();
    let classes: Vec<_> = workers.classes.iter().map(String::as_str).collect();
    let mut notes: Vec<_> = precision_note(written, &classes).into_iter().collect();

    for (key, separate) in data.separate.each() {
        notes.extend(label_notes(key, completed, separate));
    }

    notes.extend(unused_notices(written, columns, rows.count()));
    notes.extend(notices(written, columns, rows.count()));
    if let (Table::Version(training), Some(valid)) = (data.training, data.separate.valid) {
        notes.extend(valid_notices(written, training, valid));
    }

    notes
}

/// Notes about separate rows without a label, and about a positive class without rows.
fn label_notes(key: &str, completed: &Spec, valid: &DatasetManifest) -> Vec<String> {
    let name = completed.data.as_ref().and_then(|data| data.label.as_ref());
    let Some(label) = valid
        .columns
        .iter()
        .find(|column| Some(&column.name) == name)
    else {
        return Vec::new();
    };

    let mut notes = Vec::new();
    if label.nulls > 0 {
        notes.push(format!(
            "{key}: the label {:?} is empty in {} of {} rows; such rows are left out",
            label.name, label.nulls, valid.rows
        ));
    }

    let classes = Categories::new(label.top.iter().map(|(class, _)| class));
    let lists_all_classes = label.distinct == Some(label.top.len() as u64);
    let is_missing = |class: &&str| lists_all_classes && classes.find(class).is_none();
    if let Some(positive) = completed.positive().filter(is_missing) {
        notes.push(format!(
            "{key}: no row has the positive class {positive:?}, so no metric shows how well it is found"
        ));
    }

    notes
}
