//! A trained model with its description, from an exported file, a checkpoint or the registry.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_client::dataset::feature;
use bonfire_client::dataset::prepared::{Parts, PreparedRows};
use bonfire_client::text::{cut, exact};
use bonfire_client::{Client, Error, ErrorKind, documents};
use bonfire_data::{ImportOptions, ModelColumns, Tokenizer};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{Encoding, OutputShape};
use bonfire_domain::description::{ModelDescription, ModelFormat};
use bonfire_domain::network::CONFIG;
use bonfire_domain::spec::{DataSpec, Reading, Spec};
use bonfire_domain::view::TrialDocument;
use bonfire_engine::Predictor;
use bonfire_engine::pretrained::tokenizer_of;
use bonfire_proto::bodies::Version;
use bytes::Bytes;
use tempfile::TempDir;

use super::origin::{fold_note, value_note};
use super::versions::find_registered;
use super::{checkpoint_data, networks, weights};

/// Folder for registered models in the artifact store.
pub const REGISTERED: &str = "registered";
/// The files of a registered model.
pub const WEIGHTS: &str = "model.safetensors";
pub const DESCRIPTION: &str = "model.json";
/// The files of a registered model of a program: what it has saved, and the program itself.
pub const SAVED: &str = "saved.tar";
pub const FILES: &str = "files.tar.zst";

/// Maximum size of a program's files.
const FILES_BYTES_MAX: u64 = 512 << 20;

/// A trained model with its description.
pub struct TrainedModel {
    /// The name that the user gave.
    pub name: String,
    /// Set for a registered model.
    pub version: Option<String>,
    /// In safetensors format, or an archive of the files that a program has saved.
    pub weights: Bytes,
    /// The source files of that program as a compressed archive.
    pub files: Option<Bytes>,
    /// The description that `checkpoint export` writes next to the weights.
    pub description: ModelDescription,
    /// Set if it was read from the registry.
    pub entry: Option<Version>,
    /// The folder into which [`TrainedModel::fetch_image`] has written.
    pub image: Option<Arc<TempDir>>,
    /// The encoding of new files. That of the training files would turn UTF-8 into nonsense.
    pub encoding: Option<String>,
}

impl TrainedModel {
    /// The rows on which it was trained and validated.
    ///
    /// # Errors
    /// As [`PreparedRows::fetch`].
    pub async fn prepared_rows(
        &self,
        client: &Client,
        parts: Parts,
        bytes_max: u64,
    ) -> Result<Option<PreparedRows>, Error> {
        let version = self
            .description
            .dataset_version
            .map(|version| version.hex());
        PreparedRows::fetch(client, &self.spec()?, version.as_deref(), parts, bytes_max).await
    }

    /// Reads an exported model. `name` is its folder or one of its two files; if it is neither,
    /// returns `None`. Another folder may have the name of a registered model.
    pub fn from_files(name: &str) -> Result<Option<TrainedModel>, Error> {
        let trained = TrainedModel::in_any_format(name)?;
        let format = trained.as_ref().and_then(|one| one.description.format);
        if format == Some(ModelFormat::Pytorch) {
            let failure = Error::invalid(format!("{name} was exported for PyTorch"));
            return Err(failure.hint("export it without --format pytorch"));
        }
        Ok(trained)
    }

    /// Like [`TrainedModel::from_files`], also for weights that were exported for PyTorch.
    pub fn in_any_format(name: &str) -> Result<Option<TrainedModel>, Error> {
        let path = Path::new(name);
        let weights = match path.extension().and_then(|e| e.to_str()) {
            _ if path.join(WEIGHTS).exists() => path.join(WEIGHTS),
            Some("json" | "safetensors") => path.with_extension("safetensors"),
            _ => return Ok(None),
        };
        let read = |path: PathBuf| {
            std::fs::read(&path)
                .map_err(|e| Error::not_found(format!("cannot read {}: {e}", path.display())))
        };
        if !weights.with_extension("json").exists() && weights.with_file_name(CONFIG).exists() {
            let failure = Error::invalid(format!(
                "{name} is a model for transformers, not an export for bonfire"
            ));
            return Err(failure.hint(
                "name its sweep, or export it without --format; to tune it, put it into model.name",
            ));
        }
        let description = read(weights.with_extension("json"))?;
        let mut description: ModelDescription = serde_json::from_slice(&description)
            .map_err(|e| Error::failed(format!("the description of {name} cannot be read: {e}")))?;
        description.keep_used_statistics();

        let content = read(weights.clone())?;
        let expected = description.weights_digest.take();
        if expected.is_some_and(|digest| digest != Digest::of(&content)) {
            let text = format!(
                "{} is the description of other weights than those in {}",
                weights.with_extension("json").display(),
                weights.display()
            );
            return Err(Error::invalid(text)
                .hint("copy both files of an export, or export the model again"));
        }

        let trained = TrainedModel {
            name: weights
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned(),
            // Packages contain the version.
            version: description.version.clone(),
            description,
            weights: content.into(),
            files: None,
            entry: None,
            image: None,
            encoding: None,
        };
        Ok(Some(trained))
    }

    /// # Errors
    /// There is none, or it cannot be read.
    pub async fn from_fleet(client: &Client, name: &str) -> Result<TrainedModel, Error> {
        let is_trial = name.contains('/') || name == "last";
        if !is_trial && let Some(trained) = find_registered(&client.api(), name).await? {
            return Ok(trained);
        }
        // For models, both mean the best trial of the newest sweep.
        let name = if name == "best" { "last" } else { name };
        let unknown = || {
            Error::not_found(format!(
                "{name} is not a registered model, sweep, trial or exported file"
            ))
        };
        // `NAME@VERSION` is no checkpoint, unless it is `last@STEP`.
        if !is_trial && name.contains('@') && !name.starts_with("last@") {
            return Err(unknown());
        }
        let failure = match fetch(client, name, !name.contains('@'), true).await {
            Err(failure) if failure.kind == ErrorKind::NotFound => failure,
            found => return found,
        };
        // A sweep may have no usable trial yet.
        let selector = name.split(['/', '@']).next().unwrap_or(name);
        if documents::find_sweep(&client.fleet, selector).await.is_ok() {
            return Err(failure);
        }
        Err(unknown())
    }

    /// The best trial of a sweep, also if a registered model has the same name.
    ///
    /// # Errors
    /// The sweep has no checkpoint.
    pub async fn best_of(client: &Client, sweep: &str) -> Result<TrainedModel, Error> {
        fetch(client, sweep, true, true).await
    }

    /// Checks that the model can be served.
    ///
    /// # Errors
    /// Why it cannot.
    pub fn check_servable(&self) -> Result<(), Error> {
        if self.is_program() {
            self.serve_command().map(drop)
        } else if self.writes_texts() {
            self.language_model().map(drop)
        } else {
            self.predictor(&self.columns()?).map(drop)
        }
    }

    pub fn writes_texts(&self) -> bool {
        self.description.output.iter().any(OutputShape::is_text)
    }

    /// The command that serves the saved files.
    ///
    /// # Errors
    /// The spec has none.
    pub fn serve_command(&self) -> Result<Vec<String>, Error> {
        let command = self.description.spec["serve"]["command"].as_array();
        match command.filter(|command| !command.is_empty()) {
            Some(command) => Ok(command.iter().map(exact).collect()),
            None => Err(Error::invalid(format!(
                "{} was saved by a program, and its spec does not say how to serve it",
                self.name
            ))
            .hint("add serve: { command: [...] } to the spec, and run bonfire model register TRIAL NAME --spec SPEC; docs/reference/serving.md has an example")),
        }
    }

    /// How its classes differ from those of an earlier version, if they do. Their order does not
    /// matter to clients, who get names.
    pub fn classes_unlike(&self, earlier: &TrainedModel) -> Option<String> {
        let [new, old] = [self, earlier].map(|model| {
            let classes = model
                .description
                .output
                .iter()
                .flat_map(OutputShape::classes);
            classes.collect::<BTreeSet<&String>>()
        });
        let parts = [("new", &new, &old), ("missing", &old, &new)].map(|(what, one, other)| {
            let names: Vec<_> = one
                .difference(other)
                .map(|name| format!("{name:?}"))
                .collect();
            (!names.is_empty()).then(|| format!("{what}: {}", cut(&names.join(", "), 200)))
        });
        (new != old).then(|| parts.into_iter().flatten().collect::<Vec<_>>().join("; "))
    }

    /// Whether a user's program has saved it.
    pub fn is_program(&self) -> bool {
        self.description.format == Some(ModelFormat::Program)
    }

    /// # Errors
    /// Another version has written the description.
    pub fn spec(&self) -> Result<Spec, Error> {
        let mut spec = documents::trial_spec(&self.description.spec, &self.name)?;
        if let Some(data) = spec.data.as_mut() {
            data.reading.encoding.clone_from(&self.encoding);
        }
        Ok(spec)
    }

    /// The input columns and the output.
    ///
    /// # Errors
    /// It has no preprocessing, or another version has written the description.
    pub fn columns(&self) -> Result<ModelColumns, Error> {
        if self.is_program() {
            let text = format!(
                "{} was saved by a program, and only that program can use it",
                self.name
            );
            return Err(Error::invalid(text)
                .hint("bonfire serve starts it, if its spec has serve: { command: [...] }"));
        }

        let description = &self.description;
        let (Some(input), Some(output)) = (&description.input, &description.output) else {
            let text = format!("{} has no description of its input", self.name);
            return Err(Error::failed(text));
        };

        let mut columns = ModelColumns::new(
            description.preprocessing.clone(),
            input.clone(),
            output.clone(),
            self.data()?.as_ref(),
        );
        if let [Encoding::Tokens { context, .. }] = columns.encodings[..]
            && !output.is_text()
        {
            let json = tokenizer_of(&self.weights).unwrap_or_default();
            columns.tokenizer = Some(Tokenizer::new(json.as_bytes(), context)?);
        }

        if let Some(data) = self.data()? {
            columns.networks = networks::open(&data, &columns.encodings, &self.weights)
                .map_err(|e| self.unusable(e))?;
        }

        let written = self.spec()?.data.and_then(|data| data.reading.day_first);
        columns.is_order_assumed = columns.reading.day_first != written;
        columns.default_decimal = description.decimal.clone().flatten();
        columns.accept(description.accepted());
        Ok(columns)
    }

    /// The data settings of the spec. If they do not say whether dates begin with the day, the
    /// training data decides.
    fn data(&self) -> Result<Option<DataSpec>, Error> {
        let mut data = self.spec()?.data;
        if let Some(data) = &mut data
            && self.description.day_first == Some(true)
        {
            data.reading.day_first.get_or_insert(true);
        }
        Ok(data)
    }

    /// Like [`TrainedModel::columns`], for models that predict classes or values.
    ///
    /// # Errors
    /// As there, or it is a language model.
    pub fn labelled_columns(&self) -> Result<ModelColumns, Error> {
        let columns = self.columns()?;
        if columns.output.is_text() {
            let text = format!(
                "{} is a language model, which can only continue texts",
                self.name
            );
            return Err(Error::invalid(text).hint("bonfire predict MODEL FILE TO"));
        }
        Ok(columns)
    }

    /// The settings with which the model's feature views are joined to a file. `None` if it has no
    /// views, or the file has all columns.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn needed_join(
        &self,
        file: &Path,
        columns: &ModelColumns,
    ) -> Result<Option<DataSpec>, Error> {
        let Some(mut data) = self.data()?.filter(|data| !data.join.is_empty()) else {
            return Ok(None);
        };
        // Only the names of the columns are needed, so their values may be invalid.
        let options = ImportOptions {
            reading: data.reading.clone(),
            unreadable_max: Some(1.0),
            ..ImportOptions::default()
        };
        let peeked = bonfire_data::peek(file, &options)?;
        let has = |name: &str| peeked.columns.iter().any(|column| column.name == name);
        if columns.columns().iter().all(|(name, _)| has(name)) {
            return Ok(None);
        }
        // New rows need no label.
        data.types.retain(|name, _| has(name));
        Ok(Some(data))
    }

    /// Joins the model's feature views to the rows of a file. Returns a new file and its temporary
    /// folder, and sets `columns` to read it.
    ///
    /// - `data`: from [`TrainedModel::needed_join`].
    ///
    /// # Errors
    /// A view has changed or does not exist, or rows cannot be read.
    pub async fn join_features(
        &self,
        client: &Client,
        file: &Path,
        data: &DataSpec,
        columns: &mut ModelColumns,
    ) -> Result<(PathBuf, TempDir), Error> {
        let folder = tempfile::tempdir()
            .map_err(|e| Error::failed(format!("cannot create a temporary folder: {e}")))?;
        self.check_views(&client.api()).await?;
        let options = ImportOptions {
            default_decimal: columns.default_decimal.clone(),
            ..ImportOptions::of(data)
        };
        let joined = feature::join_file(client, file, data, options, folder.path()).await?;
        read_as_written(columns);
        Ok((joined, folder))
    }

    /// # Errors
    /// The weights are damaged.
    pub fn predictor(&self, columns: &ModelColumns) -> Result<Predictor, Error> {
        let spec = self.spec()?;
        let weights = if spec.embeds_columns() {
            networks::detach(&self.weights)
        } else {
            self.weights[..].into()
        };
        Predictor::open(&spec, &columns.input, &columns.output, &weights)
            .map_err(|e| self.unusable(e))
    }

    pub fn unusable(&self, why: impl std::fmt::Display) -> Error {
        Error::failed(format!("{} cannot be used: {why}", self.name))
    }
}

/// Makes a model read CSV as bonfire writes it, and not as its training files were.
pub fn read_as_written(columns: &mut ModelColumns) {
    columns.reading = Reading {
        header: Some(true),
        null_values: columns.reading.null_values.take(),
        delimiter: Some(",".to_owned()),
        decimal: Some(".".to_owned()),
        ..Reading::default()
    };
}

/// Reads and describes a checkpoint.
///
/// - `has_notes`: whether to say how the model differs from its trial. That would mislead if the
///   user has asked for another model.
///
/// # Errors
/// There is no such checkpoint, or it is damaged.
pub async fn fetch(
    client: &Client,
    checkpoint: &str,
    best: bool,
    has_notes: bool,
) -> Result<TrainedModel, Error> {
    let document = documents::checkpoint(&client.fleet, checkpoint, best).await?;
    let manifest = checkpoint_data::manifest(client, &document).await?;
    let trial = documents::trial(&client.fleet, &document.trial).await?;
    if trial.env_hidden {
        let text = format!(
            "{} needs the env of a colleague, which the role submitter may not read",
            document.trial
        );
        return Err(Error::invalid(text));
    }

    let mut description = weights::describe(client, &document, &manifest, &trial).await?;
    if has_notes {
        let value = value_note(&document, &trial).filter(|_| best);
        client.reporter.notices(value.as_slice());
        client.reporter.notices(fold_note(&description).as_slice());
    }

    let (part, files) = match checkpoint_data::files_part(&manifest) {
        Some(part) => {
            description.format = Some(ModelFormat::Program);
            (part, program_files(client, &trial).await?)
        }
        None => (weights::weights_part(&manifest, &document)?, None),
    };

    let weights = match weights::read_pretrained(client, &document, part, &trial).await? {
        Some(weights) => weights,
        None => weights::read(client, &document, part).await?,
    };
    Ok(TrainedModel {
        weights: weights.into(),
        name: document.trial,
        version: None,
        files,
        description,
        entry: None,
        image: None,
        encoding: None,
    })
}

/// The files of a trial's program.
async fn program_files(client: &Client, trial: &TrialDocument) -> Result<Option<Bytes>, Error> {
    let Some(digest) = trial.files.as_deref().and_then(Digest::parse) else {
        return Ok(None);
    };
    let archive = client.fleet.blobs().get(digest, FILES_BYTES_MAX).await;
    Ok(Some(archive?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_with_a_model_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let name = folder.path().to_str().unwrap();
        assert!(TrainedModel::from_files(name).unwrap().is_none());
        std::fs::write(folder.path().join(WEIGHTS), "").unwrap();
        let description = include_str!("../../../../tests/released/model/model.json");
        std::fs::write(folder.path().join(DESCRIPTION), description).unwrap();
        assert!(TrainedModel::from_files(name).unwrap().is_some());
    }
}
