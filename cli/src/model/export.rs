//! `checkpoint export`: writes the weights of a checkpoint or a registered model to a file, with a
//! JSON description next to it.

use std::io::Write;
use std::path::{Path, PathBuf};

use bonfire_client::{Client, Error, ErrorKind, cannot_write, documents};
use bonfire_data::ModelColumns;
use bonfire_domain::Digest;
use bonfire_domain::dataset::OutputShape;
use bonfire_domain::description::{ModelDescription, ModelFormat};
use bonfire_domain::model::checkpoint::CheckpointPart;
use bonfire_domain::model::outputs::is_within;
use bonfire_domain::view::{CheckpointDocument, SEVERAL_MODELS, TrialDocument};
use bonfire_engine::export::{onnx, pytorch};
use bonfire_runtime::protocol::spool::RIVAL;
use bonfire_serving::model::hugging_face::{self, Library};
use bonfire_serving::model::origin::{fold_note, value_note};
use bonfire_serving::model::portable::{self, PortableCheckpoint};
use bonfire_serving::model::trained::fetch;
use bonfire_serving::model::versions::find_registered;
use bonfire_serving::model::{TrainedModel, checkpoint_data, weights};
use bonfire_store::AtomicFile;
use bytes::Bytes;
use serde_json::json;

use crate::args::{ExportWeights, Global, WeightsFormat};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{notices, print_result};

/// The weights of a built-in or custom model.
enum Weights<'a> {
    Whole(Bytes),
    /// Not read yet, since they may be larger than the memory.
    InCheckpoint(&'a CheckpointDocument, &'a CheckpointPart),
}

/// What an export has written beside the file that the user has named.
pub struct Exported {
    /// The checkpoint or the registered version.
    name: String,
    /// The files of a program have none, and neither has a folder for another library.
    description: Option<PathBuf>,
    /// The file from which another fleet can continue.
    portable: Option<PathBuf>,
}

impl Exported {
    fn without_description(name: String) -> Exported {
        Exported {
            name,
            description: None,
            portable: None,
        }
    }
}

/// Exports a model with everything that is needed to use it.
///
/// # Errors
/// There is no such model, it has no weights or is damaged, it does not have this format, or the
/// file cannot be written.
pub async fn export(global: &Global, args: &ExportWeights) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let library = match args.format {
        WeightsFormat::Transformers => Some(Library::Transformers),
        WeightsFormat::Peft => Some(Library::Peft),
        _ => None,
    };
    let work = async {
        if let Some(library) = library {
            return export_folder(&link, args, library).await;
        }
        match registered(&link, args).await? {
            Some(trained) => export_registered(&link, args, trained).await,
            None => export_checkpoint(&link, args).await,
        }
    };
    let mut signals = Signals::watch()?;
    let Exported {
        name,
        description,
        portable,
    } = tokio::select! {
        written = work => written?,
        // Dropping the work deletes its temporary files, which may be large.
        () = signals.next() => return Err(Error::failed("stopped")),
    };
    if description.is_none() && library.is_none() && args.format != WeightsFormat::Bonfire {
        let note = "--format has no effect on the files of a program, which are written as it has saved them";
        notices(&[note.to_owned()]);
    }
    let file = args.file.display().to_string();
    let description = description.map(|description| description.display().to_string());
    let portable = portable.map(|portable| portable.display().to_string());
    let mut result = json!({ "checkpoint": name, "file": file, "description": description });
    if let (Some(fields), Some(portable)) = (result.as_object_mut(), &portable) {
        fields.insert("continuation".to_owned(), json!(portable));
    }
    print_result(&result, || {
        let description =
            description.map_or_else(String::new, |description| format!(" and {description}"));
        let portable = portable.map_or_else(String::new, |portable| {
            format!("; {portable} also has the optimiser's state, for bonfire run SPEC --from-checkpoint")
        });
        format!("{name} is written to {file}{description}{portable}")
    })
}

async fn export_folder(
    link: &Client,
    args: &ExportWeights,
    library: Library,
) -> Result<Exported, Error> {
    if args.all {
        return Err(Error::invalid("--all is for bonfire's own format").hint("leave out --format"));
    }
    let trained = match registered(link, args).await? {
        Some(trained) => trained,
        None => fetch(link, &args.of.checkpoint, takes_best(args), true).await?,
    };
    hugging_face::export(&trained, library, &args.file)?;
    Ok(Exported::without_description(
        trained.description.checkpoint,
    ))
}

/// A training continues from its latest checkpoint.
fn takes_best(args: &ExportWeights) -> bool {
    args.of.best || (args.of.checkpoint == "best" && !args.all)
}

/// The registered model that is meant, if one is. With `--best`, a sweep of the same name comes
/// first.
async fn registered(link: &Client, args: &ExportWeights) -> Result<Option<TrainedModel>, Error> {
    let name = &args.of.checkpoint;
    let model = name.split('@').next().unwrap_or(name);
    if name.contains('/') || matches!(model, "last" | "best") {
        return Ok(None);
    }
    if args.of.best {
        match documents::find_sweep(&link.fleet, name).await {
            Err(failure) if failure.kind == ErrorKind::NotFound => {}
            _ => return Ok(None),
        }
    }
    find_registered(&link.api(), name).await
}

async fn export_registered(
    link: &Client,
    args: &ExportWeights,
    mut trained: TrainedModel,
) -> Result<Exported, Error> {
    let version = trained.version.clone().unwrap_or_default();
    let name = format!("{}@{version}", trained.name);
    if trained.is_program() {
        if args.all {
            let note = "--all has no effect on a registered model, which has no further files";
            notices(&[note.to_owned()]);
        }
        checkpoint_data::unpack(&trained.weights, &args.file)?;
        return Ok(Exported::without_description(name));
    }
    if args.all {
        let text =
            format!("{name} is a registered model, which has no optimiser's state for --all");
        let hint = format!(
            "export its checkpoint {}, or start from its weights with model.from",
            trained.description.checkpoint
        );
        notices(&[format!("{text}: {hint}")]);
    }
    if args.format == WeightsFormat::Pytorch {
        let note = trained.threshold_note();
        notices(
            note.map(|note| format!("the weights do not contain the threshold: {note}"))
                .as_slice(),
        );
    }
    trained.description.version = Some(version);
    let weights = Weights::Whole(trained.weights);
    let description = write_model(link, args, trained.description, weights).await?;
    Ok(Exported {
        name,
        description: Some(description),
        portable: None,
    })
}

/// # Errors
/// As [`export`].
pub async fn export_checkpoint(link: &Client, args: &ExportWeights) -> Result<Exported, Error> {
    let is_best = takes_best(args);
    let document = documents::checkpoint(&link.fleet, &args.of.checkpoint, is_best).await?;
    let manifest = checkpoint_data::manifest(link, &document).await?;
    let trial = documents::trial(&link.fleet, &document.trial).await?;
    if !args.of.checkpoint.contains('@') {
        notices(value_note(&document, &trial).as_slice());
    }
    if is_best {
        notices(candidates_note(&trial).as_slice());
    }

    if let Some(part) = checkpoint_data::files_part(&manifest) {
        let trial = &document.trial;
        let file = &args.file;
        notices(several_models_note(link, trial).await.as_slice());
        if args.all {
            checkpoint_data::export_all(link, trial, &manifest, file).await?;
        } else {
            checkpoint_data::export(link, trial, part, file).await?;
        }
        return Ok(Exported::without_description(document.checkpoint));
    }

    let description = weights::describe(link, &document, &manifest, &trial).await?;
    let part = weights::weights_part(&manifest, &document)?;
    // A pretrained model has no ONNX form, so its network is not read for that.
    let pretrained = match args.format {
        WeightsFormat::Onnx => None,
        _ => weights::read_pretrained(link, &document, part, &trial).await?,
    };
    let weights = match pretrained {
        Some(weights) => Weights::Whole(weights.into()),
        None => Weights::InCheckpoint(&document, part),
    };

    // The archive gets its name last, so that a failed export leaves all three files as they were.
    let path = args.file.with_extension(portable::EXTENSION);
    let mut archive = None;
    if args.all {
        check_archive_path(&path, &args.file)?;
        let contents = portable::Contents::of(link, &document, &manifest, &trial).await?;
        let file = archive.insert(AtomicFile::create(&path).map_err(cannot_write(&path))?);
        contents.write(link, file, &path).await?;
    }
    let description = write_model(link, args, description, weights).await?;
    match archive {
        Some(archive) => archive.finish().map_err(cannot_write(&path))?,
        None => notices(outdated_archive_note(&path, &document).as_slice()),
    }
    Ok(Exported {
        name: document.checkpoint,
        description: Some(description),
        portable: args.all.then_some(path),
    })
}

/// # Errors
/// The archive would replace the weights, or another file of the user.
fn check_archive_path(path: &Path, weights: &Path) -> Result<(), Error> {
    let shown = path.display();
    if path == weights {
        let text = format!("{shown} is the name for the third file of --all");
        return Err(Error::invalid(text).hint("name it FILE.safetensors"));
    }
    if path.exists() && !PortableCheckpoint::is_one(path) {
        let text = format!("--all would replace your file {shown}");
        return Err(Error::failed(text).hint("choose another name for the weights"));
    }
    Ok(())
}

/// A note if an earlier export with `--all` lies beside the new weights.
fn outdated_archive_note(path: &Path, exported: &CheckpointDocument) -> Option<String> {
    let earlier = PortableCheckpoint::open(path)
        .ok()?
        .contents
        .checkpoint
        .name;
    (earlier != exported.checkpoint).then(|| {
        format!("{} still has {earlier}, which bonfire run --from-checkpoint would continue; --all replaces that file", path.display())
    })
}

/// A note if the best value may belong to other weights than those that `--best` exports.
fn candidates_note(trial: &TrialDocument) -> Option<String> {
    let name = &trial.row.trial;
    let mut artifacts = trial.artifacts.iter();
    artifacts.any(|file| is_within(&file.name, RIVAL)).then(|| {
        format!("bonfire has assumed which checkpoint of {name} has the best value. Evaluate the other candidates too: bonfire trial artifact get {name} {RIVAL} FOLDER")
    })
}

/// The warning that a checkpoint has only one of a program's models. The export also works for a
/// user who cannot read the sweep.
async fn several_models_note(link: &Client, trial: &str) -> Option<String> {
    let (sweep, _) = trial.split_once('/')?;
    let warnings = documents::sweep(&link.fleet, sweep).await.ok()?.warnings;
    let warning = warnings
        .into_iter()
        .find(|warning| warning.topic == SEVERAL_MODELS)?;
    Some(warning.text)
}

/// Writes the weights and their description. Returns the path of the description.
async fn write_model(
    link: &Client,
    args: &ExportWeights,
    mut description: ModelDescription,
    weights: Weights<'_>,
) -> Result<PathBuf, Error> {
    checkpoint_data::check_not_input(&args.file)?;
    let description_path = description_path(&args.file)?;
    check_not_separated(&args.file, &description)?;
    let mut encodings = description.preprocessing.iter();
    let has_networks = encodings.any(|encoding| encoding.embedded().is_some());
    let format = match (args.format, description.model_kind()) {
        (WeightsFormat::Pytorch | WeightsFormat::Onnx, _) if has_networks => {
            let failure = Error::invalid(
                "a model with data.embed cannot be converted, because its pretrained networks would be missing",
            );
            return Err(
                failure.hint("export it without --format; predict and serve read that file")
            );
        }
        (WeightsFormat::Pytorch, Some("trees")) => {
            return Err(Error::invalid("PyTorch has no trees").hint("use --format onnx"));
        }
        (WeightsFormat::Pytorch | WeightsFormat::Onnx, Some("llama")) => {
            let failure = Error::invalid("a llama does not have this format");
            return Err(failure.hint("use --format transformers"));
        }
        (WeightsFormat::Pytorch | WeightsFormat::Onnx, _)
            if matches!(description.output, Some(OutputShape::NextToken { .. })) =>
        {
            let failure = Error::invalid("a pretrained language model does not have this format");
            return Err(failure.hint("use --format transformers"));
        }
        // The same file serves bonfire and PyTorch.
        (WeightsFormat::Pytorch, Some("pretrained")) => WeightsFormat::Bonfire,
        (format, _) => format,
    };

    let failed = cannot_write(&args.file);
    let mut output = AtomicFile::create(&args.file).map_err(&failed)?;
    let mut hasher = blake3::Hasher::new();
    let mut write = |bytes: &[u8]| {
        hasher.update(bytes);
        output.write_all(bytes).map_err(&failed)
    };
    match (format, weights) {
        (WeightsFormat::Bonfire, Weights::Whole(weights)) => write(&weights)?,
        (WeightsFormat::Bonfire, Weights::InCheckpoint(document, part)) => {
            checkpoint_data::read_part(link, &document.trial, part, write).await?;
        }
        (WeightsFormat::Pytorch, weights) => {
            let weights = pytorch::convert(&weights.read(link).await?)
                .map_err(|e| Error::failed(format!("the weights are damaged: {e}")))?;
            write(&weights)?;
            description.format = Some(ModelFormat::Pytorch);
        }
        (WeightsFormat::Transformers | WeightsFormat::Peft, _) => {
            return Err(Error::invalid("this format needs a folder"));
        }
        (WeightsFormat::Onnx, weights) => {
            let weights = weights.read(link).await?;
            let graph = onnx::convert(&weights, &description, ModelColumns::null_texts);
            write(&graph.map_err(Error::failed)?)?;
            // The description also serves an export of these weights beside this file.
            hasher.reset().update(&weights);
            description.format = Some(ModelFormat::Onnx);
        }
    }

    description.weights_digest = Some(Digest(*hasher.finalize().as_bytes()));
    let mut text = serde_json::to_string_pretty(&description).unwrap_or_default();
    text.push('\n');
    let written = AtomicFile::create(&description_path).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.finish()
    });
    written.map_err(cannot_write(&description_path))?;
    output.finish().map_err(&failed)?;
    notices(fold_note(&description).as_slice());
    Ok(description_path)
}

impl Weights<'_> {
    async fn read(self, link: &Client) -> Result<Bytes, Error> {
        match self {
            Weights::Whole(weights) => Ok(weights),
            Weights::InCheckpoint(of, part) => Ok(weights::read(link, of, part).await?.into()),
        }
    }
}

/// The path of the description for a file of weights.
///
/// # Errors
/// It is the file itself, or another file of the user.
fn description_path(file: &Path) -> Result<PathBuf, Error> {
    let path = file.with_extension("json");
    if path == file {
        let text = format!("{} is the name for the description", file.display());
        return Err(Error::invalid(text).hint("name it FILE.safetensors"));
    }
    if path.exists() && earlier_description(&path).is_none() {
        let text = format!(
            "the description of the model would replace your file {}",
            path.display()
        );
        return Err(Error::failed(text).hint("choose another name for the weights"));
    }
    Ok(path)
}

/// The content of a file, if it is the description from an earlier export.
fn earlier_description(path: &Path) -> Option<ModelDescription> {
    serde_json::from_slice(&std::fs::read(path).ok()?).ok()
}

/// # Errors
/// The export would take the description away from the weights of another model, as `model.onnx`
/// would from `model.safetensors`.
fn check_not_separated(file: &Path, description: &ModelDescription) -> Result<(), Error> {
    let path = file.with_extension("json");
    let weights = file.with_extension("safetensors");
    let is_other = |earlier: ModelDescription| {
        earlier.checkpoint != description.checkpoint || earlier.threshold != description.threshold
    };
    if weights == file || !weights.exists() || !earlier_description(&path).is_some_and(is_other) {
        return Ok(());
    }
    let text = format!(
        "the export would replace {}, which describes another model in {}",
        path.display(),
        weights.display()
    );
    Err(Error::failed(text).hint("choose another name, or remove those weights"))
}
