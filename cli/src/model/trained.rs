//! A trained model with its description, from an exported file, a checkpoint or the registry.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bonfire_data::{ImportOptions, ModelColumns, Tokenizer};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{Encoding, OutputShape};
use bonfire_domain::description::{ModelDescription, ModelFormat};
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
use crate::args::Global;
use crate::connect::{IfMissing, Link, documents};
use crate::dataset::feature;
use crate::dataset::prepared::{Parts, PreparedRows};
use crate::output::errors::{Exit, Failure};
use crate::output::notices;
use crate::output::text::exact;
use crate::sweep;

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
}

impl TrainedModel {
    /// Finds a model: an exported file, or one in the fleet.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub async fn find(global: &Global, name: &str) -> Result<TrainedModel, Failure> {
        Ok(TrainedModel::find_with_link(global, name).await?.0)
    }

    /// Like [`TrainedModel::find`]; also returns the fleet, unless the model is a file.
    ///
    /// # Errors
    /// As there.
    pub async fn find_with_link(
        global: &Global,
        name: &str,
    ) -> Result<(TrainedModel, Option<Link>), Failure> {
        if let Some(trained) = TrainedModel::from_files(name)? {
            return Ok((trained, None));
        }
        let link = Link::open(global, IfMissing::Fail).await?;
        Ok((TrainedModel::from_fleet(&link, name).await?, Some(link)))
    }

    /// The rows on which it was trained and validated.
    ///
    /// # Errors
    /// As [`PreparedRows::fetch`].
    pub async fn prepared_rows(
        &self,
        link: &Link,
        parts: Parts,
        bytes_max: u64,
    ) -> Result<Option<PreparedRows>, Failure> {
        let version = self
            .description
            .dataset_version
            .map(|version| version.hex());
        PreparedRows::fetch(link, &self.spec()?, version.as_deref(), parts, bytes_max).await
    }

    /// Reads an exported model. `name` is its folder or one of its two files; if it is neither, returns `None`. Another folder may have the
    /// name of a registered model.
    pub fn from_files(name: &str) -> Result<Option<TrainedModel>, Failure> {
        let path = Path::new(name);
        let weights = match path.extension().and_then(|e| e.to_str()) {
            _ if path.join(WEIGHTS).exists() => path.join(WEIGHTS),
            Some("json" | "safetensors") => path.with_extension("safetensors"),
            _ => return Ok(None),
        };
        let read = |path: PathBuf| {
            std::fs::read(&path)
                .map_err(|e| Failure::not_found(format!("cannot read {}: {e}", path.display())))
        };
        let description = read(weights.with_extension("json"))?;
        let description: ModelDescription = serde_json::from_slice(&description).map_err(|e| {
            Failure::failed(format!("the description of {name} cannot be read: {e}"))
        })?;
        if description.format == Some(ModelFormat::Pytorch) {
            let failure = Failure::invalid(format!("{name} was exported for PyTorch"));
            return Err(failure.hint("export it without --format pytorch"));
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
            weights: read(weights)?.into(),
            files: None,
            entry: None,
            image: None,
        };
        Ok(Some(trained))
    }

    /// # Errors
    /// As [`TrainedModel::find`].
    pub async fn from_fleet(link: &Link, name: &str) -> Result<TrainedModel, Failure> {
        let is_trial = name.contains('/') || name == "last";
        if !is_trial && let Some(trained) = find_registered(&link.api(), name).await? {
            return Ok(trained);
        }
        // For models, both mean the best trial of the newest sweep.
        let name = if name == "best" { "last" } else { name };
        let unknown = || {
            Failure::not_found(format!(
                "{name} is not a registered model, sweep, trial or exported file"
            ))
        };
        // `NAME@VERSION` is no checkpoint, unless it is `last@STEP`.
        if !is_trial && name.contains('@') && !name.starts_with("last@") {
            return Err(unknown());
        }
        let failure = match fetch(link, name, !name.contains('@')).await {
            Err(failure) if failure.exit == Exit::NotFound => failure,
            found => return found,
        };
        // A sweep may have no usable trial yet.
        let selector = name.split(['/', '@']).next().unwrap_or(name);
        if sweep::find(link, selector).await.is_ok() {
            return Err(failure);
        }
        Err(unknown())
    }

    /// The best trial of a sweep, also if a registered model has the same name.
    ///
    /// # Errors
    /// The sweep has no checkpoint.
    pub async fn best_of(link: &Link, sweep: &str) -> Result<TrainedModel, Failure> {
        fetch(link, sweep, true).await
    }

    /// Checks that the model can be served.
    ///
    /// # Errors
    /// Why it cannot.
    pub fn check_servable(&self) -> Result<(), Failure> {
        match self.is_program() {
            true => self.serve_command().map(drop),
            false => self.predictor(&self.labelled_columns()?).map(drop),
        }
    }

    /// The command that serves the saved files.
    ///
    /// # Errors
    /// The spec has none.
    pub fn serve_command(&self) -> Result<Vec<String>, Failure> {
        let command = self.description.spec["serve"]["command"].as_array();
        match command.filter(|command| !command.is_empty()) {
            Some(command) => Ok(command.iter().map(exact).collect()),
            None => Err(Failure::invalid(format!(
                "{} was saved by a program, and its spec does not say how to serve it",
                self.name
            ))
            .hint("add serve: { command: [...] } to the spec; docs/reference/serving.md has an example")),
        }
    }

    /// Whether a user's program has saved it.
    pub fn is_program(&self) -> bool {
        self.description.format == Some(ModelFormat::Program)
    }

    /// # Errors
    /// Another version has written the description.
    pub fn spec(&self) -> Result<Spec, Failure> {
        documents::trial_spec(&self.description.spec, &self.name)
    }

    /// The input columns and the output.
    ///
    /// # Errors
    /// It has no preprocessing, or another version has written the description.
    pub fn columns(&self) -> Result<ModelColumns, Failure> {
        if self.is_program() {
            let text = format!(
                "{} was saved by a program, and only that program can use it",
                self.name
            );
            return Err(Failure::invalid(text)
                .hint("bonfire serve starts it, if its spec has serve: { command: [...] }"));
        }
        let description = &self.description;
        let (Some(input), Some(output)) = (&description.input, &description.output) else {
            let text = format!("{} has no description of its input", self.name);
            return Err(Failure::failed(text));
        };
        let mut columns = ModelColumns::new(
            description.preprocessing.clone(),
            input.clone(),
            output.clone(),
            self.data()?.as_ref(),
        );
        if let [Encoding::Tokens { context, .. }] = columns.encodings[..] {
            let json = tokenizer_of(&self.weights).unwrap_or_default();
            columns.tokenizer = Some(Tokenizer::new(json.as_bytes(), context)?);
        }
        if let Some(data) = self.data()? {
            columns.networks = networks::open(&data, &columns.encodings, &self.weights)
                .map_err(|e| Failure::failed(format!("{} cannot be used: {e}", self.name)))?;
        }
        columns.default_decimal = description.decimal.clone().flatten();
        columns.accept(description.accepted());
        Ok(columns)
    }

    /// The data settings of the spec. If they do not say whether dates begin with the day, the training data decides.
    fn data(&self) -> Result<Option<DataSpec>, Failure> {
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
    pub fn labelled_columns(&self) -> Result<ModelColumns, Failure> {
        let columns = self.columns()?;
        if columns.output == OutputShape::NextByte {
            let text = format!(
                "{} is a language model, which can only continue texts",
                self.name
            );
            return Err(Failure::invalid(text).hint("bonfire predict MODEL FILE TO"));
        }
        Ok(columns)
    }

    /// Joins the model's feature views to the rows of a file, unless the file has all columns. Returns the path of the file to use, and the
    /// temporary folder that contains it, if a new file was written. Then `columns` says how to read the new file.
    ///
    /// # Errors
    /// A view has changed or does not exist, or rows cannot be read.
    pub async fn with_features(
        &self,
        global: &Global,
        file: &Path,
        columns: &mut ModelColumns,
    ) -> Result<(PathBuf, Option<TempDir>), Failure> {
        let unchanged = (file.to_owned(), None);
        let Some(mut data) = self.data()?.filter(|data| !data.join.is_empty()) else {
            return Ok(unchanged);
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
            return Ok(unchanged);
        }
        // New rows need no label.
        data.types.retain(|name, _| has(name));
        let folder = tempfile::tempdir()
            .map_err(|e| Failure::failed(format!("cannot create a temporary folder: {e}")))?;
        let link = Link::open(global, IfMissing::Fail).await?;
        self.check_views(&link.api()).await?;
        let options = ImportOptions {
            default_decimal: columns.default_decimal.clone(),
            ..ImportOptions::of(&data)
        };
        let joined = feature::join_file(&link, file, &data, options, folder.path()).await?;
        read_as_written(columns);
        Ok((joined, Some(folder)))
    }

    /// # Errors
    /// The weights are damaged.
    pub fn predictor(&self, columns: &ModelColumns) -> Result<Predictor, Failure> {
        let spec = self.spec()?;
        let weights = match spec.embeds_columns() {
            true => networks::detach(&self.weights),
            false => self.weights[..].into(),
        };
        Predictor::open(&spec, &columns.input, &columns.output, &weights)
            .map_err(|e| Failure::failed(format!("{} cannot be used: {e}", self.name)))
    }
}

/// Makes a model read CSV as bonfire writes it, and not as its training files were.
pub(super) fn read_as_written(columns: &mut ModelColumns) {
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
/// # Errors
/// There is no such checkpoint, or it is damaged.
async fn fetch(link: &Link, checkpoint: &str, best: bool) -> Result<TrainedModel, Failure> {
    let document = documents::checkpoint(&link.fleet, checkpoint, best).await?;
    let manifest = checkpoint_data::manifest(link, &document).await?;
    let trial = documents::trial(&link.fleet, &document.trial).await?;
    if best {
        notices(value_note(&document, &trial).as_slice());
    }
    let mut description = weights::describe(link, &document, &manifest, &trial).await?;
    notices(fold_note(&description).as_slice());
    let (part, files) = match checkpoint_data::files_part(&manifest) {
        Some(part) => {
            description.format = Some(ModelFormat::Program);
            (part, program_files(link, &trial).await?)
        }
        None => (weights::weights_part(&manifest, &document)?, None),
    };
    let weights = match weights::read_pretrained(link, &document, part, &trial).await? {
        Some(weights) => weights,
        None => weights::read(link, &document, part).await?,
    };
    Ok(TrainedModel {
        weights: weights.into(),
        name: document.trial,
        version: None,
        files,
        description,
        entry: None,
        image: None,
    })
}

/// The files of a trial's program.
async fn program_files(link: &Link, trial: &TrialDocument) -> Result<Option<Bytes>, Failure> {
    let Some(digest) = trial.files.as_deref().and_then(Digest::parse) else {
        return Ok(None);
    };
    let archive = link.fleet.blobs().get(digest, FILES_BYTES_MAX).await;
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
        let description = include_str!("../../../tests/released/model/model.json");
        std::fs::write(folder.path().join(DESCRIPTION), description).unwrap();
        assert!(TrainedModel::from_files(name).unwrap().is_some());
    }
}
