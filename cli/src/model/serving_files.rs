//! `model register --spec`: gives the checkpoint of a program the files that serve it.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bonfire_client::sweep::program;
use bonfire_client::{Client, Error, text};
use bonfire_domain::Digest;
use bonfire_domain::spec::Problem;
use bonfire_serving::model::TrainedModel;
use serde_json::json;

use crate::args::SpecArgs;
use crate::output::{notices, warn};
use crate::sweep::spec;

/// The key in a model's description that says which files serve the model.
pub const KEY: &str = "serving_files";
const NAMES_MAX: usize = 20;

fn digests(archive: Option<&[u8]>) -> Result<BTreeMap<PathBuf, Digest>, Error> {
    let read = |archive| -> io::Result<_> {
        let mut found = BTreeMap::new();
        for entry in tar::Archive::new(zstd::Decoder::new(archive)?).entries()? {
            let mut entry = entry?;
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            found.insert(entry.path()?.into_owned(), Digest::of(&content));
        }
        Ok(found)
    };
    archive
        .map_or(Ok(BTreeMap::new()), read)
        .map_err(|error| Error::failed(format!("cannot read the program's files: {error}")))
}

/// # Errors
/// The model is a built-in one, or the spec cannot serve it.
pub async fn take_from(
    client: &Client,
    path: &Path,
    trained: &mut TrainedModel,
) -> Result<(), Error> {
    let description = &trained.description;
    let trial = description.trial.clone();
    if !trained.is_program() {
        return Err(
            Error::invalid(format!("{trial} was not saved by a program")).hint("leave out --spec"),
        );
    }

    let mut file = spec::read(&SpecArgs::of(path))?;
    let written = file.spec.resolved();
    let problem = |key, text: &str| Err(file.problems(vec![Problem::at_path(key, text)]));

    if file
        .spec
        .program
        .iter()
        .all(|program| program.serve.is_empty())
    {
        return problem("serve.command", "is missing: add serve: { command: [...] }");
    }

    if file.spec.runs_in_place() {
        return problem(
            "workdir",
            "a registered model needs stored files: remove workdir: here",
        );
    }

    // The version keeps these settings of the training. `env` also decides who may read its files.
    if let Some(key) = ["env", "secrets", "image"]
        .into_iter()
        .find(|key| written[*key] != description.spec[*key])
    {
        return problem(
            key,
            &format!("must be as in the training: see spec in bonfire trial show {trial} -o json"),
        );
    }

    spec::warn(&file);
    if let Some(program) = &mut file.spec.program {
        program.env_names = Vec::new();
        program.image = None;
    }

    let archive = program::upload(client, &file)
        .await?
        .and_then(|program| program.archive);
    let of_training = digests(trained.files.as_deref())?;
    trained.files = match archive {
        Some(blob) => Some(client.fleet.blobs().get(blob.digest, blob.bytes).await?),
        None => None,
    };
    let served = digests(trained.files.as_deref())?;
    let changed = of_training
        .iter()
        .filter(|(name, digest)| {
            served.get(*name) != Some(digest) && name.file_name() != path.file_name()
        })
        .map(|(name, _)| name.to_string_lossy())
        .take(NAMES_MAX)
        .collect::<Vec<_>>()
        .join(", ");

    let mut files = archive.map_or_else(|| "none".to_owned(), |blob| blob.digest.short());
    if !changed.is_empty() {
        warn(&text::visible(&format!(
            "files have changed since the training, so the model may answer differently: {changed}; for the earlier files, see bonfire trial files {trial}"
        )));
        files += &format!(", with changes since the training: {changed}");
    }

    if let Some(spec) = trained.description.spec.as_object_mut() {
        spec.shift_remove("setup");
        spec.extend(
            ["serve", "setup"]
                .into_iter()
                .filter_map(|key| Some((key.to_owned(), written.get(key)?.clone()))),
        );
    }

    // The folder of a version is named by its description, so other files must change the
    // description.
    trained
        .description
        .unknown
        .insert(KEY.to_owned(), json!(files));
    notices(&[format!(
        "the version has the checkpoint of {trial}, and the files of {} as they are now",
        path.display()
    )]);
    Ok(())
}
