//! Imports a folder, a file or a prefix of a bucket as a dataset of unchanged files.

#[cfg(feature = "clouds")]
mod bucket;

use std::path::Path;
use std::sync::Arc;

use bonfire_client::dataset::name::{dataset_name, derived_name};
use bonfire_client::dataset::tree;
use bonfire_client::{Client, Error};
use bonfire_data::files::{Fence, Folder, Source};
use bonfire_domain::dataset::DatasetManifest;

use crate::remote::is_url;

/// Imports a source for a submission. Returns the name of the dataset, and its new version.
///
/// - `name`: if `None`, that of the source, with `-files` if a dataset of rows has it.
///
/// # Errors
/// Those of [`open`] and [`tree::import`].
pub async fn import(
    client: &Client,
    text: &str,
    base: &Path,
    name: Option<&str>,
    is_in_place: bool,
) -> Result<(String, DatasetManifest), Error> {
    let source = open(client, text, base, is_in_place).await?;
    let name = match name {
        Some(name) => name.to_owned(),
        None => {
            let name = name_of(text, base).unwrap_or_else(|| "files".to_owned());
            let name = if tree::has_rows(client, &name).await? {
                derived_name(&name, "-files")
            } else {
                name
            };
            bonfire_client::dataset::usable_name(client, name).await?
        }
    };
    let imported = tree::import(client, &name, source, is_in_place).await?;
    Ok((name, imported.manifest))
}

/// The name for a dataset: the last part of the path, without the extension of a file.
pub fn name_of(text: &str, base: &Path) -> Option<String> {
    match text.split_once("://") {
        // A prefix has no extension, so it gets one to lose.
        Some((_, path)) => dataset_name(Path::new(&format!("{}.x", path.trim_end_matches('/')))),
        None => {
            let path = base.join(text);
            // `.` and `..` have no name of their own.
            let named = Path::new(text).file_name().map(|_| path.clone());
            dataset_name(&named.or_else(|| path.canonicalize().ok())?)
        }
    }
}

/// # Errors
/// The source does not exist, is no bucket, refuses access, or may not stay in place.
pub async fn open(
    client: &Client,
    text: &str,
    base: &Path,
    is_in_place: bool,
) -> Result<Arc<dyn Source>, Error> {
    let fence = async |name: String| {
        if is_in_place {
            client
                .fleet
                .blobs()
                .check_in_place_source(&name)
                .await
                .map(|listed| Some(Fence::new(listed)))
        } else {
            Ok(None)
        }
    };
    if !is_url(text) {
        let folder = Folder::new(&base.join(text))?;
        let fence = fence(folder.name()).await?;
        return Ok(Arc::new(folder.within(fence)));
    }
    #[cfg(feature = "clouds")]
    {
        let prefix = bucket::Prefix::open(text, client.stop.clone()).await?;
        fence(prefix.name()).await?;
        Ok(Arc::new(prefix))
    }
    #[cfg(not(feature = "clouds"))]
    {
        let error = Error::invalid("this bonfire was built without access to buckets");
        Err(error.hint("build it with the feature clouds"))
    }
}
