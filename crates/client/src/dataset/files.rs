//! Files of dataset versions: their transfer, and reading their rows.

use std::path::{Path, PathBuf};

use bonfire_data::{Table, TableWriter};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetManifest, total_bytes};
use bonfire_domain::spec::ColumnKind;

use crate::{Client, Error, is_unreachable, text};

/// What to do if temporary files do not fit.
pub const MORE_SPACE: &str =
    "free some space; with --coordinator, TMPDIR can also name a folder on a larger disk";

/// Downloads the files of a version into a folder, named by their digests. Existing files are kept.
///
/// # Errors
/// The fleet does not have them intact, or they do not fit into the folder.
pub async fn fetch(client: &Client, dataset: &DatasetManifest, folder: &Path) -> Result<(), Error> {
    let blobs = dataset.files.iter().map(|file| file.blob);
    let missing = blobs.filter(|blob| !path(folder, &blob.digest).exists());
    let needed: u64 = missing.map(|blob| blob.bytes).sum();
    let free = bonfire_store::free_bytes(folder);
    if needed > free {
        let needed = text::bytes(needed);
        let free = text::bytes(free);
        let parent = folder.parent().unwrap_or(folder).display();
        let text = format!(
            "this needs a copy of the rows ({needed}) in {parent}, where only {free} are free"
        );
        return Err(Error::failed(text).hint(MORE_SPACE));
    }
    each_file(client, dataset, "reading", async |digest| {
        let path = path(folder, &digest);
        if path.exists() {
            Ok(())
        } else {
            fetch_file(client, digest, &path).await
        }
    })
    .await
}

/// Transfers the files of a version one by one, and shows the progress.
///
/// # Errors
/// Those of `transfer`.
pub async fn each_file(
    client: &Client,
    dataset: &DatasetManifest,
    what: &str,
    transfer: impl AsyncFn(Digest) -> Result<(), Error>,
) -> Result<(), Error> {
    let total = total_bytes(&dataset.files);
    let mut progress = client.reporter.transfer(what, "bytes");
    let mut done = 0;
    for file in &dataset.files {
        transfer(file.blob.digest).await?;
        done += file.blob.bytes;
        progress.update(done, Some(total));
    }
    Ok(())
}

/// Downloads a file and checks it.
///
/// # Errors
/// As [`fetch`].
pub async fn fetch_file(client: &Client, digest: Digest, to: &Path) -> Result<(), Error> {
    let fetched = client.fleet.blobs().get_file(digest, to).await;
    fetched.map(drop).map_err(|error| {
        if is_unreachable(&error) {
            Error::from(error)
        } else {
            Error::failed(error.to_string())
                .context(format!("file {}", digest.short()))
                .hint("upload the rows again with bonfire dataset add")
        }
    })
}

/// The path of a file after [`fetch`].
pub fn path(folder: &Path, digest: &Digest) -> PathBuf {
    folder.join(digest.hex())
}

/// Writes all rows of a version.
///
/// - `folder`: with its files, see [`fetch`].
///
/// # Errors
/// A file cannot be read or written.
pub fn write_rows(dataset: &DatasetManifest, folder: &Path, to: TableWriter) -> Result<(), Error> {
    write(dataset, folder, to, |_| ())
}

/// Like [`write_rows`], for other programs: dates are written as dates. `edit` may change each
/// block first.
///
/// # Errors
/// As [`write_rows`].
pub fn export_rows(
    dataset: &DatasetManifest,
    folder: &Path,
    mut to: TableWriter,
    edit: impl FnMut(&mut Table),
) -> Result<(), Error> {
    let blob = |digest: &Digest| path(folder, digest);
    to.set_date_columns(bonfire_data::date_columns(dataset, &blob)?);
    write(dataset, folder, to, edit)
}

fn write(
    dataset: &DatasetManifest,
    folder: &Path,
    mut to: TableWriter,
    mut edit: impl FnMut(&mut Table),
) -> Result<(), Error> {
    let names: Vec<String> = dataset.columns.iter().map(|c| c.name.clone()).collect();
    let texts = dataset
        .columns
        .iter()
        .filter(|c| matches!(c.kind, ColumnKind::Categorical | ColumnKind::Text));
    to.set_text_columns(texts.map(|column| column.name.clone()));
    if dataset.rows == 0 {
        let mut header: Table = names.iter().map(|n| (n.clone(), Vec::new())).collect();
        edit(&mut header);
        to.write(&header)?;
    }
    let blob = |digest: &Digest| path(folder, digest);
    bonfire_data::rows(dataset, &names, &blob, &mut |mut table| {
        edit(&mut table);
        to.write(&table)
    })?;
    Ok(to.finish()?)
}
