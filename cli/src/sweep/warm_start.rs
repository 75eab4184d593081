//! `model.from`: finds the model from which the trials start, checks that it fits the spec and the
//! rows, and brings its weights into the fleet.

mod overlap;

use std::path::{Path, PathBuf};

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::submit::Submission;
use bonfire_client::{Client, Error, ErrorKind, documents, text};
use bonfire_domain::classes::Positive;
use bonfire_domain::dataset::{BlobRef, Column, Encoding, ModelLayout, OutputShape};
use bonfire_domain::description::ModelFormat;
use bonfire_domain::meaning::Categories;
use bonfire_domain::spec::{
    DataSpec, MODEL_FROM, ModelSource, ModelSpec, Precision, Problem, Spec, TrainedPart,
};
use bonfire_domain::validate::feature_columns;
use bonfire_domain::{Digest, glob};
use bonfire_engine::export::pytorch;
use bonfire_engine::pretrained::{head_of, tokenizer_of};
use bonfire_serving::model::{TrainedModel, networks};
use bytes::Bytes;

use crate::output::errors::with_hint;

/// Names with these endings are files, even if no such file exists.
const FILE_ENDINGS: [&str; 6] = ["safetensors", "json", "onnx", "pt", "pth", "checkpoint"];
/// Maximum length of a list of names in a message.
const NAMES_CHARS_MAX: usize = 200;
/// A label gets a warning if its spread differs from the source's by more than this factor, or its
/// mean by more than so many standard deviations.
const SCALE_FACTOR_MAX: f64 = 5.0;

/// The model of `model.from`.
pub struct Source {
    /// The checkpoint, the registered version or the file.
    name: String,
    spec: Spec,
    dataset: Option<Digest>,
    layout: ModelLayout,
    /// The contents of the blobs that the spec gets from this model.
    blobs: Vec<Bytes>,
}

/// The path that `model.from` names. `None` if it names a model in the fleet.
pub fn file_of(file: &SpecFile) -> Option<PathBuf> {
    let from = &file.spec.continuation.from;
    let path = file.folder().join(from);
    let ending = path.extension().and_then(|ending| ending.to_str());
    let is_file = from.starts_with(['.', '/'])
        || ending.is_some_and(|ending| FILE_ENDINGS.contains(&ending))
        || path.join("model.safetensors").is_file();
    is_file.then_some(path)
}

impl Source {
    /// Reads the model of a spec, and gives the spec that model's layout and blobs.
    ///
    /// # Errors
    /// There is no such model, or it does not fit the spec.
    pub async fn find(client: &Client, file: &mut SpecFile) -> Result<Source, Error> {
        if let Some(path) = file_of(file) {
            return Source::of_file(file, &path);
        }
        let name = file.spec.continuation.from.clone();
        Source::in_fleet(client, file, &name).await
    }

    /// Like [`Source::find`], for a checkpoint, a trial, a sweep or a registered model.
    ///
    /// # Errors
    /// As there.
    pub async fn in_fleet(
        client: &Client,
        file: &mut SpecFile,
        name: &str,
    ) -> Result<Source, Error> {
        let model = TrainedModel::from_fleet(client, name).await;
        let model = model.map_err(|failure| at_key(file, failure))?;
        let name = match &model.version {
            Some(version) => format!("{}@{version}", model.name),
            None => model.description.checkpoint.clone(),
        };
        Source::of_model(file, name, model)
    }

    /// Like [`Source::find`], for an exported model or its folder.
    ///
    /// # Errors
    /// As there.
    pub fn of_file(file: &mut SpecFile, path: &Path) -> Result<Source, Error> {
        let model = read_export(path).map_err(|failure| at_key(file, failure))?;
        let name = format!(
            "{}, from {}",
            file.spec.continuation.from, model.description.checkpoint
        );
        Source::of_model(file, name, model)
    }

    fn of_model(file: &mut SpecFile, name: String, model: TrainedModel) -> Result<Source, Error> {
        let refuse = |problem: &str| {
            file.problems(vec![Problem::at_path(
                MODEL_FROM,
                format!("{name} {problem}"),
            )])
        };
        let Some(output) = model.description.output.clone() else {
            return Err(refuse("is no built-in model, so its layout is not known"));
        };
        let spec = model.spec()?;
        let mut taken = file.spec.clone();
        taken
            .take_layout(&spec)
            .map_err(|problems| file.problems(problems))?;

        // The weights and the description may be those of different models.
        let columns = model.columns();
        let opened = columns.and_then(|columns| model.predictor(&columns));
        opened.map_err(|failure| {
            refuse(&format!("does not fit its description: {}", failure.text))
        })?;

        let layout = ModelLayout {
            encodings: model.description.preprocessing,
            output,
            seen: None,
        };
        if let (Some(old), Some(new)) = (&spec.data, &mut taken.data)
            && !old.has_dates_version_2()
            && layout.may_scale_digit_dates()
        {
            new.dates_version.get_or_insert(1);
        }

        let mut blobs = Vec::new();
        let weights = take_weights(&mut taken, model.weights, &mut blobs)
            .map_err(|problem| refuse(&problem))?;
        taken.continuation.source = Some(ModelSource {
            name: name.clone(),
            layout: add_blob(&mut blobs, serde_json::to_vec(&layout).unwrap_or_default()),
            weights,
        });

        file.spec = taken;
        Ok(Source {
            name,
            spec,
            dataset: model.description.dataset_version,
            layout,
            blobs,
        })
    }

    /// Checks that the rows have each column of the model, with the same kind.
    ///
    /// # Errors
    /// The columns that are missing or differ, by name.
    pub fn check_columns(&self, file: &SpecFile, columns: &[Column]) -> Result<(), Error> {
        let Some(data) = &file.spec.data else {
            return Ok(());
        };
        let features = feature_columns(data, columns);
        let problem = |encoding: &Encoding| {
            let name = encoding.column();
            let problem = match features.iter().find(|column| column.name == name) {
                None if columns.iter().any(|column| column.name == name) => {
                    "which the spec leaves out: make it a feature"
                }
                None => "which the rows lack: add it, or start from scratch",
                Some(_) if encoding.embedded().is_some() => self.embedding_problem(data, name)?,
                Some(column) if column.kind == encoding.kind() => return None,
                Some(_) => "which has another type here: set it in data.types",
            };
            let message = format!("{} reads the column {name:?}, {problem}", self.name);
            Some(Problem::at_path(MODEL_FROM, message))
        };

        let problems: Vec<Problem> = self.table_encodings().filter_map(problem).collect();
        problems.is_empty().ok_or_else(|| file.problems(problems))
    }

    fn embedding_problem(&self, data: &DataSpec, column: &str) -> Option<&'static str> {
        let settings = |data: &DataSpec| {
            let embedding = data.embed.get(column)?;
            Some((
                embedding.network.as_ref()?.weights,
                embedding.context,
                embedding.size,
            ))
        };
        let is_same = self.spec.data.as_ref().and_then(settings) == settings(data);
        (!is_same).then_some("with another network or size than data.embed has here")
    }

    /// The encodings of the columns of a table. Empty if the model reads an image or a text.
    fn table_encodings(&self) -> impl Iterator<Item = &Encoding> {
        self.layout
            .encodings
            .iter()
            .filter(|encoding| encoding.width().is_some())
    }

    /// Checks the model against the imported rows, uploads it, and says what is taken over.
    ///
    /// # Errors
    /// As [`Source::check_columns`], or the fleet's refusal.
    pub async fn add_to(
        &self,
        client: &Client,
        file: &SpecFile,
        submission: &mut Submission,
    ) -> Result<(), Error> {
        let (Some(version), Some(data), Some(written)) = (
            submission.dataset,
            &mut submission.spec.data,
            &file.spec.data,
        ) else {
            return Ok(());
        };
        let dataset = documents::manifest(&client.fleet, version).await?;
        self.check_columns(file, &dataset.columns)?;

        // The model needs its columns, even if admission finds them useless in the new rows.
        for column in self.table_encodings().map(Encoding::column) {
            let count = data.drop.len();
            data.drop
                .retain(|entry| written.drop.contains(entry) || !glob::matches(entry, column));
            if data.drop.len() < count {
                let quoted = format!("{column:?}");
                submission
                    .notices
                    .notes
                    .retain(|note| !note.contains(&quoted));
            }
        }

        submission
            .notices
            .notes
            .insert(0, self.summary(data, &dataset.columns));
        submission
            .notices
            .warnings
            .extend(self.scale_warning(data, &dataset.columns));
        for blob in &self.blobs {
            client.fleet.blobs().put(blob.clone()).await?;
        }
        if written.positive.is_none()
            && let Some(class) = self.positive_class(data, &dataset.columns)
        {
            data.positive = Some(class);
        }
        overlap::keep_out(client, self, submission, &dataset).await
    }

    /// The positive class of the source, as the new rows spell it. `None` if they lack it.
    fn positive_class(&self, data: &DataSpec, columns: &[Column]) -> Option<String> {
        let output = &self.layout.output;
        let class = &output.classes()[Positive::of(&self.spec, output)?.class];
        let counts = label_of(data, columns)?.top.iter();
        let names: Vec<String> = counts.map(|(name, _)| name.clone()).collect();
        let index = Categories::new(&names).find(class)?;
        Some(names[index].clone())
    }

    /// A regression keeps the scale of the source's label, which may not suit the new label.
    fn scale_warning(&self, data: &DataSpec, columns: &[Column]) -> Option<String> {
        let OutputShape::Value { mean, std } = self.layout.output else {
            return None;
        };
        let label = label_of(data, columns)?;
        let (new_mean, new_std) = label.mean.zip(label.std)?;
        let ratio = new_std / std;
        let is_far = (new_mean - mean).abs() > SCALE_FACTOR_MAX * std
            || !(SCALE_FACTOR_MAX.recip()..=SCALE_FACTOR_MAX).contains(&ratio);
        is_far.then(|| {
            format!(
                "the label {:?} has a mean of {} and a standard deviation of {}, but the model keeps the scale of {}, with {} and {}. \
                 It may learn far more slowly than a new model: convert the label to the old unit, or leave out model.from",
                label.name,
                text::number(new_mean),
                text::number(new_std),
                self.name,
                text::number(mean),
                text::number(std),
            )
        })
    }

    /// What the trials take over, and what is new to the model.
    fn summary(&self, data: &DataSpec, columns: &[Column]) -> String {
        let known: Vec<&str> = self.table_encodings().map(Encoding::column).collect();
        let classes = self.layout.output.classes();
        let mut summary = format!(
            "each trial starts with the layout and the weights of {}",
            self.name
        );
        if !known.is_empty() {
            let count = text::count(known.len() as u64, "column");
            summary += &format!(", the scaling and the categories of its {count}");
        }
        if !classes.is_empty() {
            summary += &format!(", and its {} classes", classes.len());
        }
        summary += ". The optimiser and the schedule begin anew";

        let features = feature_columns(data, columns)
            .into_iter()
            .map(|column| column.name.as_str());
        let new_columns: Vec<&str> = features
            .filter(|name| !known.is_empty() && !known.contains(name))
            .collect();
        let categories = Categories::new(classes);
        let label = label_of(data, columns);
        let new_classes: Vec<&str> = label
            .iter()
            .flat_map(|label| &label.top)
            .map(|(class, _)| class.as_str())
            .filter(|class| !classes.is_empty() && categories.find(class).is_none())
            .collect();
        for (what, names) in [
            ("New columns begin without effect", new_columns),
            ("New classes get new outputs", new_classes),
        ] {
            if !names.is_empty() {
                summary += &format!(
                    ". {what}: {}",
                    text::cut(&names.join(", "), NAMES_CHARS_MAX)
                );
            }
        }
        summary
    }
}

fn label_of<'a>(data: &DataSpec, columns: &'a [Column]) -> Option<&'a Column> {
    columns
        .iter()
        .find(|column| Some(&column.name) == data.label.as_ref())
}

/// Reads the two files of an export, with the weights in bonfire's own form.
fn read_export(path: &Path) -> Result<TrainedModel, Error> {
    let shown = path.display();
    if !path.exists() {
        return Err(Error::not_found(format!("there is no file {shown}")));
    }
    let description = path.with_extension("json");
    if path.is_file() && !description.exists() {
        let text = format!(
            "{shown} needs its description {}, which alone tells the layout, the inputs and the classes",
            description.display()
        );
        return Err(Error::invalid(text).hint("bonfire checkpoint export writes both files"));
    }

    let unknown = || {
        let text = format!("{shown} is no exported model");
        Error::invalid(text).hint("name the .safetensors file of bonfire checkpoint export")
    };
    let read = TrainedModel::in_any_format(&path.to_string_lossy());
    let mut model = read
        .map_err(|failure| Error::invalid(failure.text))?
        .ok_or_else(unknown)?;
    if model.description.format == Some(ModelFormat::Pytorch) {
        let weights = pytorch::convert_back(&model.weights);
        model.weights = weights
            .map_err(|e| Error::invalid(format!("{shown} is damaged: {e}")))?
            .into();
    }
    Ok(model)
}

/// Returns the blob with the tensors that the trials load. The body of a pretrained model becomes
/// the spec's network instead.
fn take_weights(
    spec: &mut Spec,
    exported: Bytes,
    blobs: &mut Vec<Bytes>,
) -> Result<BlobRef, String> {
    let is_bf16 = spec.train.precision == Precision::Bf16;
    let ModelSpec::Pretrained(model) = &mut spec.model else {
        return Ok(add_blob(blobs, networks::detach(&exported).into_owned()));
    };

    let network = model.network.as_mut().ok_or("has no network")?;
    let head = head_of(&network.architecture, &exported).map_err(|e| format!("is damaged: {e}"))?;
    network.tokenizer = tokenizer_of(&exported).map(|json| add_blob(blobs, json));
    network.weights = add_blob(blobs, exported);
    network.features_in_bf16 = is_bf16 && model.train == TrainedPart::Head;
    Ok(add_blob(blobs, head))
}

fn add_blob(blobs: &mut Vec<Bytes>, content: impl Into<Bytes>) -> BlobRef {
    let content = content.into();
    let blob = BlobRef::of(&content);
    blobs.push(content);
    blob
}

/// Shows a failure to find the model at the position of `model.from`.
fn at_key(file: &SpecFile, failure: Error) -> Error {
    if !matches!(failure.kind, ErrorKind::Invalid | ErrorKind::NotFound) {
        return failure.context(MODEL_FROM);
    }
    file.problems(vec![Problem::at_path(MODEL_FROM, with_hint(failure))])
}
