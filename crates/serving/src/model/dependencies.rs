//! What a model needs besides its weights: feature views, and for a program its variables, secrets
//! and image.

use std::path::PathBuf;
use std::sync::Arc;

use bonfire_client::api::{Api, artifact_path};
use bonfire_client::dataset::feature;
use bonfire_client::{Client, Error, documents};
use bonfire_domain::description::{ModelDescription, ProgramNeeds};
use http::Method;
use http_body_util::StreamBody;
use hyper::body::Frame;
use tokio_stream::StreamExt;
use tokio_util::io::ReaderStream;

use super::TrainedModel;
use super::versions::folder_of;

/// The file of a registered model with the container image that was uploaded with its sweep.
const IMAGE: &str = "image";

/// Adds to the description of a trial's model what it needs.
///
/// # Errors
/// The fleet does not answer.
pub async fn record(client: &Client, model: &mut ModelDescription) -> Result<(), Error> {
    if !model.joined_views().is_empty() {
        model.views = feature::trained_definitions(&feature::all(&client.api()).await?, model);
    }
    if model.model_kind().is_some() {
        return Ok(());
    }
    // Only the spec of the sweep has what was added when it was submitted.
    let sweep = model.trial.split('/').next().unwrap_or_default();
    let program = documents::spec(&client.fleet, sweep).await?.program;
    model.program = program.map(|mut program| {
        let names = program.env_names;
        program.env.retain(|name, _| names.contains(name));
        // The fleet does not show a secret, so the server must have its own.
        let hidden = program.env.extract_if(.., |_, value| value.contains("***"));
        program.secrets.extend(hidden.map(|(name, _)| name));
        ProgramNeeds {
            shell_env: program.env,
            secrets: program.secrets,
            image: program.image,
            image_digest: program.image_digest,
            image_file: program.image_file,
        }
    });
    Ok(())
}

impl TrainedModel {
    /// Its name, with the version if it is registered.
    pub fn label(&self) -> String {
        match &self.entry {
            Some(entry) => format!("{}@{}", entry.name, entry.version),
            None => self.name.clone(),
        }
    }

    /// Checks that its feature views are still those of its training.
    ///
    /// # Errors
    /// One of them has changed or does not exist.
    pub async fn check_views(&self, api: &Api) -> Result<(), Error> {
        feature::check_unchanged(api, &self.label(), &self.description).await
    }

    /// The uploaded image of its program, after [`TrainedModel::fetch_image`].
    pub fn image_path(&self) -> Option<PathBuf> {
        Some(self.image.as_ref()?.path().join(IMAGE))
    }

    /// Downloads the image of its program, if that was uploaded with the sweep.
    ///
    /// - `client`: needed if the model is not registered.
    ///
    /// # Errors
    /// The fleet does not answer, or the file cannot be written.
    pub async fn fetch_image(&mut self, api: &Api, client: Option<&Client>) -> Result<(), Error> {
        let needs = self.description.program.as_ref();
        let Some(blob) = needs.and_then(|needs| needs.image_file) else {
            return Ok(());
        };
        let folder = tempfile::tempdir()
            .map_err(|e| Error::failed(format!("cannot create a temporary folder: {e}")))?;
        let path = folder.path().join(IMAGE);
        let fetched = match (&self.entry, client) {
            (Some(entry), _) => {
                let file = artifact_path(&format!("{}/{IMAGE}", folder_of(entry)));
                api.download(&file, &path).await
            }
            (None, Some(client)) => {
                let fetched = client.fleet.blobs().get_file(blob.digest, &path).await;
                fetched.map_err(Error::from)
            }
            (None, None) => return Ok(()),
        };
        fetched.map_err(|failure| failure.context(format!("the image of {}", self.label())))?;
        self.image = Some(Arc::new(folder));
        Ok(())
    }

    /// Copies an uploaded image into the `folder` of a new version, which must outlast its sweep.
    ///
    /// # Errors
    /// As [`TrainedModel::fetch_image`].
    pub async fn store_image(&mut self, client: &Client, folder: &str) -> Result<(), Error> {
        let api = client.api();
        self.fetch_image(&api, Some(client)).await?;
        let Some(path) = self.image_path() else {
            return Ok(());
        };
        let file = tokio::fs::File::open(&path)
            .await
            .map_err(|e| Error::failed(format!("cannot read the image: {e}")))?;
        let frames = ReaderStream::with_capacity(file, 1 << 20).map(|read| read.map(Frame::data));
        let to = artifact_path(&format!("{folder}/{IMAGE}"));
        let sent = api.send_body(Method::PUT, &to, StreamBody::new(frames));
        sent.await.map(drop)
    }
}
