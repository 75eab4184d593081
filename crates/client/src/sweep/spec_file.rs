//! Reads a spec file, checks it alone and against its data, and resolves its paths.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bonfire_data::{COMPRESSED, DataError, EXTENSIONS, ImportOptions, Peek};
use bonfire_domain::dataset::Column;
use bonfire_domain::model::arguments::argument_warnings;
use bonfire_domain::spec::{
    ColumnKind, DataSpec, Problem, Program, Spec, SpecText, Written, render_problems, warnings,
};
use bonfire_domain::validate::{Rows, complete, validate, validate_separate_rows};

use crate::dataset::feature;
use crate::dataset::name::{dataset_name, derived_name};
use crate::sweep::files::Files;
use crate::sweep::{data_files, extended, program};
use crate::{Error, text};

pub use bonfire_domain::spec::{TEST, VALID};

pub const DATASET: &str = "data.dataset";

/// A valid spec and the source of its rows.
#[derive(Clone, Debug)]
pub struct SpecFile {
    pub path: PathBuf,
    pub spec: Spec,
    pub source: SpecRows,
    /// Separate validation rows, if there are any.
    pub valid: SpecRows,
    pub test: SpecRows,
    /// The virtual environment on this machine that the command uses.
    pub environment: Option<PathBuf>,
    /// Whether `apply` submits it, which never puts old rows back.
    pub is_applied: bool,
    /// Whether its files may have old rows. They are then only compared with those of sweeps, and
    /// not imported.
    pub is_outdated: bool,
    /// The path of `--from-checkpoint`.
    pub checkpoint: Option<PathBuf>,
    written: Written,
    /// Settings of `--set`.
    overrides: Vec<(String, String)>,
}

/// The source of a spec's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpecRows {
    /// The model needs no rows.
    None,
    /// A file, a folder or a pattern, relative to the working directory.
    Files(PathBuf),
    /// A dataset in the fleet.
    Registered {
        name: String,
        version: Option<String>,
    },
}

impl SpecFile {
    /// Checks the text of a spec with its overrides.
    ///
    /// - `path`: for messages; the paths in the spec are relative to its folder.
    ///
    /// # Errors
    /// All problems with their positions.
    pub fn of_text(
        path: &Path,
        text: Vec<u8>,
        overrides: &[(String, String)],
    ) -> Result<SpecFile, Error> {
        SpecFile::of_written(extended::read(path, text), overrides)
    }

    /// Like [`SpecFile::of_text`], also for a variant.
    pub(super) fn of_written(
        mut written: Written,
        overrides: &[(String, String)],
    ) -> Result<SpecFile, Error> {
        extended::unify_paths(&mut written);
        let mut spec = written
            .check(overrides)
            .map_err(|problems| failure_of(problems, &written))?;
        let folder = written.folder();
        let environment = spec
            .program
            .as_mut()
            .and_then(|found| program::use_environment(folder, found));

        if let Some(found) = &mut spec.program {
            program::use_product(folder, found);
            let root = super::files::root_of(folder, found);
            found
                .here
                .iter_mut()
                .for_each(|here| here.folder = root.display().to_string());
        }

        let data = spec.data.as_ref().filter(|_| !spec.awaits_rows());
        let find = |key: &str, text: Option<&String>| {
            let source = text.map_or(Ok(SpecRows::None), |text| find_source(folder, text));
            source.map_err(|message| {
                let problems = vec![Problem::at_path(key, message)];
                data_problems(problems, &written, overrides)
            })
        };
        let source = find(DATASET, data.map(|data| &data.dataset))?;
        let valid = find(VALID, data.and_then(|data| data.valid.as_ref()))?;
        let test = find(TEST, data.and_then(|data| data.test.as_ref()))?;

        Ok(SpecFile {
            path: written.files()[0].path.clone(),
            spec,
            source,
            valid,
            test,
            environment,
            is_applied: false,
            is_outdated: false,
            checkpoint: None,
            written,
            overrides: overrides.to_vec(),
        })
    }

    /// The stored spec of the step `sweep`. Its rows are in this folder of inputs, or already in
    /// the fleet.
    pub fn of_step(sweep: &str, spec: Spec, inputs: &Path) -> SpecFile {
        let rows = |index: usize| {
            let place = spec
                .step
                .rows
                .get(index)
                .and_then(|path| spec.step.place_of(path));
            place.map(|place| SpecRows::Files(inputs.join(place)))
        };
        let stored = |dataset: Option<&String>| match dataset.and_then(|text| text.rsplit_once('@'))
        {
            Some((name, version)) => SpecRows::Registered {
                name: name.to_owned(),
                version: Some(version.to_owned()),
            },
            None => SpecRows::None,
        };
        let data = spec.data.as_ref();
        SpecFile {
            path: sweep.into(),
            source: rows(0).unwrap_or_else(|| stored(data.map(|data| &data.dataset))),
            valid: rows(1).unwrap_or_else(|| stored(data.and_then(|data| data.valid.as_ref()))),
            test: stored(data.and_then(|data| data.test.as_ref())),
            written: extended::read(Path::new(sweep), spec.resolved_yaml().into_bytes()),
            spec,
            environment: None,
            is_applied: false,
            is_outdated: false,
            checkpoint: None,
            overrides: Vec::new(),
        }
    }

    /// Reads the header and the first rows of the files, and checks the spec against them.
    ///
    /// # Errors
    /// Files cannot be read, or all problems of the spec.
    pub fn check_data(&self) -> Result<Option<Peek>, Error> {
        data_files::check(self)?;
        program::check(self)?;
        let SpecRows::Files(source) = &self.source else {
            return Ok(None);
        };
        let peeked = bonfire_data::peek(source, &self.import_options())
            .map_err(|e| self.data_failure(DATASET, e))?;
        // The source of a warm start says which kind of input the model reads.
        if self.spec.awaits_layout() {
            return Ok(None);
        }
        self.check_columns(&peeked.columns, rows_of(&peeked))?;
        self.check_separate_data(&peeked.columns, peeked.rows)?;
        Ok(Some(peeked))
    }

    /// The files that the command in the spec needs. Empty without a command.
    ///
    /// # Errors
    /// Files cannot be read or are too large.
    pub fn program_files(&self) -> Result<Files, Error> {
        let Some(program) = self.copied_program() else {
            return Ok(Files::default());
        };
        let webhook = &self.spec.tracking.notify.url;
        let filter = bonfire_store::credentials::Filter::of_shell().with_webhook(webhook);
        let without_hidden = super::job::is_in_home(self);
        // A build adds files.
        let is_shared = self.spec.step.file.is_some() && program.build.is_none();
        let find = if is_shared {
            Files::find_once
        } else {
            Files::find
        };
        let found = find(self.folder(), program, &filter, without_hidden);
        let mut files = found.map_err(|(entry, message)| {
            let path = entry.map_or_else(|| "files".to_owned(), |i| format!("files[{i}]"));
            self.problems(vec![Problem::at_path(&path, message)])
        })?;
        // A change of one step must not change the code of all steps, and a webhook is a secret.
        if self.spec.step.file.is_some() || !webhook.is_empty() {
            self.paths().for_each(|path| files.leave_out(path));
        }
        Ok(files)
    }

    /// The folder to which paths in the spec are relative.
    pub fn folder(&self) -> &Path {
        self.written.folder()
    }

    /// The program, unless it runs in place.
    pub(super) fn copied_program(&self) -> Option<&Program> {
        self.spec
            .program
            .as_deref()
            .filter(|one| one.here.is_none())
    }

    /// Its own file, and those that it extends.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.written.files().iter().map(|file| file.path.as_path())
    }

    /// Whether a user means this step, by the name of its sweep or of its variant.
    pub fn has_name(&self, name: &str) -> bool {
        self.spec.name == name || self.variant() == Some(name)
    }

    /// Its name under `variants`.
    pub fn variant(&self) -> Option<&str> {
        self.written.variant()
    }

    /// The data settings, if rows are joined with feature views.
    pub fn join_settings(&self) -> Option<&DataSpec> {
        self.spec.data.as_ref().filter(|data| !data.join.is_empty())
    }

    /// The names that the dataset which is trained on may have in a sweep of `owner`: those of the
    /// joined rows, if there are feature views.
    pub fn training_dataset_names(&self, owner: Option<&str>) -> Vec<String> {
        let with_own = |name: String| {
            let own =
                owner.map(|owner| bonfire_domain::view::selector::dataset_of_user(&name, owner));
            std::iter::once(name).chain(own)
        };
        let names = self.dataset_name().into_iter().flat_map(with_own);
        match self.join_settings() {
            Some(_) => names
                .flat_map(|name| with_own(feature::joined_name(&name)))
                .collect(),
            None => names.collect(),
        }
    }

    /// Name of the dataset in the fleet with the rows of `data.dataset`; `None` if the model needs
    /// none.
    pub fn dataset_name(&self) -> Option<String> {
        match &self.source {
            SpecRows::None => None,
            // The `train.csv` of a step must not replace a dataset `train`.
            SpecRows::Files(_) if self.spec.awaits_rows() => {
                Some(derived_name(&self.path.to_string_lossy(), "-rows"))
            }
            SpecRows::Files(source) => {
                let from_files = dataset_name(source);
                Some(from_files.unwrap_or_else(|| self.spec.name.clone()))
            }
            SpecRows::Registered { name, .. } => Some(name.clone()),
        }
    }

    /// Whether `--set` gives a setting, or a group that contains the setting.
    pub fn is_overridden(&self, path: &str) -> bool {
        self.overrides.iter().any(|(key, _)| is_within(path, key))
    }

    /// Which settings are written in the spec, and which are defaults.
    pub fn written(&self) -> Option<SpecText> {
        self.written.text(&self.overrides)
    }

    /// Probable mistakes. Those in a field have their problem, and their text shows its line.
    pub fn warnings(&self) -> Vec<(Option<Problem>, String)> {
        let mut problems = warnings(&self.spec);
        problems.extend(argument_warnings(&self.spec));
        if let Some(written) = self.written() {
            problems.extend(written.keys_without_effect(&self.spec));
        }
        self.written.place(&mut problems);
        let in_fields = problems.into_iter().map(|problem| {
            // The line with `env` may have a secret.
            let rendered = self.written.render(&problem, problem.path != "env");
            (Some(problem), rendered.trim_end().to_owned())
        });
        let others = program::warnings(self).into_iter();
        in_fields
            .chain(others.map(|warning| (None, text::visible(&warning))))
            .collect()
    }

    /// The rows that [`DATASET`], [`VALID`] or [`TEST`] names.
    pub fn rows(&self, key: &str) -> &SpecRows {
        match key {
            VALID => &self.valid,
            TEST => &self.test,
            _ => &self.source,
        }
    }

    /// Compares the first validation and test rows in files with the columns of the dataset.
    ///
    /// # Errors
    /// As [`SpecFile::check_data`].
    pub fn check_separate_data(&self, columns: &[Column], dataset_rows: u64) -> Result<(), Error> {
        [VALID, TEST]
            .iter()
            .try_for_each(|key| self.separate_options(key, columns, dataset_rows).map(drop))
    }

    /// [`SpecFile::check_separate_data`] for one setting. Returns its import options.
    ///
    /// # Errors
    /// As [`SpecFile::check_data`].
    pub(super) fn separate_options(
        &self,
        key: &str,
        columns: &[Column],
        dataset_rows: u64,
    ) -> Result<ImportOptions, Error> {
        let mut options = self.import_options();
        let SpecRows::Files(source) = self.rows(key) else {
            return Ok(options);
        };
        let peek = |options: &ImportOptions| {
            let peeked = bonfire_data::peek(source, options);
            peeked.map_err(|e| self.data_failure(key, e))
        };
        let mut peeked = peek(&options)?;
        // Text columns that only have numbers or empty cells here are still read as texts.
        let other_texts = columns.iter().filter(|column| {
            let is_text = matches!(column.kind, ColumnKind::Categorical | ColumnKind::Text);
            let mut found = peeked.columns.iter().filter(|c| c.name == column.name);
            is_text && found.next().is_some_and(|found| found.kind != column.kind)
        });
        let types: Vec<_> = other_texts.map(|c| (c.name.clone(), c.kind)).collect();
        if !types.is_empty() {
            options.types.extend(types);
            peeked = peek(&options)?;
        }
        self.check_separate_columns(
            key,
            columns,
            dataset_rows,
            &peeked.columns,
            rows_of(&peeked),
        )?;
        Ok(options)
    }

    /// Checks the columns of separate rows against those of the dataset.
    ///
    /// # Errors
    /// All problems, at the position of `key`.
    pub(super) fn check_separate_columns(
        &self,
        key: &str,
        columns: &[Column],
        dataset_rows: u64,
        separate: &[Column],
        rows: Rows,
    ) -> Result<(), Error> {
        let spec = complete(&self.spec, columns, dataset_rows);
        validate_separate_rows(key, &spec, columns, separate, rows)
            .map_err(|problems| self.problems(problems))
    }

    /// Checks the spec against the columns of a dataset. With feature views, only the columns for
    /// the join are checked.
    ///
    /// # Errors
    /// All problems with their positions.
    pub fn check_columns(&self, columns: &[Column], rows: Rows) -> Result<(), Error> {
        let Some(data) = self.join_settings() else {
            return self.check_joined_columns(columns, rows);
        };
        let needed = [("data.entity", &data.entity), ("data.time", &data.time)];
        let is_missing = |(path, name): (&str, &Option<String>)| {
            let name = name.as_ref()?;
            let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
            let names_shown = text::list(&names);
            let message = format!("there is no column {name:?}; there are {names_shown}");
            (!names.contains(&name.as_str())).then(|| Problem::at_path(path, message))
        };
        let problems: Vec<Problem> = needed.into_iter().filter_map(is_missing).collect();
        problems.is_empty().ok_or_else(|| self.problems(problems))
    }

    /// Checks the spec against all columns, including those of feature views.
    ///
    /// # Errors
    /// As [`SpecFile::check_columns`].
    pub fn check_joined_columns(&self, columns: &[Column], rows: Rows) -> Result<(), Error> {
        validate(&complete(&self.spec, columns, rows.count()), columns, rows)
            .map_err(|problems| self.problems(problems))
    }

    /// Import options in the spec.
    pub fn import_options(&self) -> ImportOptions {
        ImportOptions::of_spec(&self.spec)
    }

    /// Assumptions about how to read the files, one sentence each.
    pub fn notices(&self, peeked: &Peek) -> Vec<String> {
        let read = peeked.notices.iter().map(ToString::to_string);
        let of_separate = |key: &'static str| {
            let notices = match self.rows(key) {
                SpecRows::Files(source) => {
                    bonfire_data::peek(source, &self.import_options()).map(|own| own.notices)
                }
                _ => Ok(Vec::new()),
            };
            let new = notices
                .into_iter()
                .flatten()
                .filter(|notice| !peeked.notices.contains(notice));
            new.map(move |notice| format!("{key}: {notice}"))
        };
        read.chain([VALID, TEST].into_iter().flat_map(of_separate))
            .collect()
    }

    /// The error for problems that were found with the data. It shows their positions in the spec.
    pub fn problems(&self, problems: Vec<Problem>) -> Error {
        data_problems(problems, &self.written, &self.overrides)
    }

    /// Converts an error of the data for the field `key`. If the source is missing or unsuitable,
    /// the result shows the position of the field in the spec. Other errors already say where in
    /// the data the problem is.
    pub fn data_failure(&self, key: &str, error: DataError) -> Error {
        let key = match &error {
            DataError::Read { source, .. } if source.kind() == ErrorKind::NotFound => key,
            DataError::Source { .. } => key,
            DataError::Types { .. } => "data.types",
            _ => return error.into(),
        };
        self.problems(vec![Problem::at_path(key, error.to_string())])
    }
}

/// The number of rows, and whether there may be more.
pub fn rows_of(peeked: &Peek) -> Rows {
    if peeked.is_all {
        Rows::All(peeked.rows)
    } else {
        Rows::First(peeked.rows)
    }
}

/// Describes problems that were found with the data, at the position of the field or with its
/// `--set`.
fn data_problems(
    problems: Vec<Problem>,
    written: &Written,
    overrides: &[(String, String)],
) -> Error {
    let override_of = |problem: &Problem| {
        let is_for = |(key, _): &&(String, String)| is_within(&problem.path, key);
        overrides.iter().rfind(is_for)
    };
    let (mut overridden, mut in_file): (Vec<_>, Vec<_>) = problems
        .into_iter()
        .partition(|problem| override_of(problem).is_some());
    for problem in &mut overridden {
        if let Some((path, value)) = override_of(problem) {
            problem.message = format!("--set {path}={value}: {}", problem.message);
        }
    }
    written.place(&mut in_file);
    in_file.append(&mut overridden);
    failure_of(in_file, written)
}

/// Whether a path in a spec is `key`, or a field or an item below it.
fn is_within(path: &str, key: &str) -> bool {
    let rest = path.strip_prefix(key);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

fn failure_of(problems: Vec<Problem>, written: &Written) -> Error {
    let count = text::count(problems.len() as u64, "problem");
    let variant = written
        .variant()
        .map(|name| format!("the variant {} of ", text::visible(name)));
    let file = written.files()[0].path.display();
    Error {
        details: problems
            .iter()
            .map(|problem| written.render(problem, true))
            .collect(),
        problems,
        ..Error::invalid(format!("{count} in {}{file}", variant.unwrap_or_default()))
    }
}

/// The error for the problems of a file, each with its line.
pub fn problems_failure(problems: &[Problem], path: &Path, text: &[u8]) -> Error {
    let file = path.display().to_string();
    let count = text::count(problems.len() as u64, "problem");
    Error {
        details: render_problems(problems, &file, text),
        problems: problems.to_vec(),
        ..Error::invalid(format!("{count} in {file}"))
    }
}

/// Resolves a setting with rows. A single word that is no file is a dataset in the fleet.
fn find_source(folder: &Path, written: &str) -> Result<SpecRows, String> {
    if written.contains("://") {
        return Err(format!(
            "{written} is an address: add it with bonfire dataset add, and write the dataset's name here"
        ));
    }
    let path = folder.join(written);
    // Removes a `.` from the middle of the path.
    let path: PathBuf = path.components().collect();
    if looks_like_files(written) || path.exists() {
        return Ok(SpecRows::Files(path));
    }
    let (name, version) = match written.split_once('@') {
        Some((name, version)) => (name, Some(version.to_owned())),
        None => (written, None),
    };
    Ok(SpecRows::Registered {
        name: name.to_owned(),
        version,
    })
}

pub(super) fn looks_like_files(written: &str) -> bool {
    let extension = Path::new(written)
        .extension()
        .and_then(|e| e.to_str())
        .unwrap_or_default()
        .to_ascii_lowercase();
    written.contains(['/', '*', '?', '['])
        || written.starts_with('.')
        || EXTENSIONS.contains(&extension.as_str())
        || COMPRESSED.contains(&extension.as_str())
}

#[cfg(test)]
mod tests;
