//! Imports files into a fleet: converts datasets, and uploads what the fleet does not have.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::time::Duration;

use bonfire_data::{
    Cell, DataError, ImportOptions, Notice, Progress, SkippedRow, Table, TableWriter,
};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::spec::ColumnKind;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::wire::AddDataset;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::dataset::name::derived_name;
use crate::dataset::upload::Uploads;
use crate::dataset::{files, newest_version};
use crate::{Client, Error, Reporter, text};

/// Time between two rounds of [`keep_files`]. Coordinators delete unused files after an hour.
const KEEP_PAUSE: Duration = Duration::from_secs(600);
/// The files of a version are assumed to be at most this many times as large as its source, which
/// may be compressed better.
const GROWTH_MAX: u64 = 4;
/// Maximum number of unreadable rows whose problems are reported.
const LISTED_MAX: usize = 10;

/// A source for a dataset version.
pub struct Import<'a> {
    pub source: &'a Path,
    /// What users see as the source instead of the path.
    pub display_name: Option<String>,
    pub options: ImportOptions,
    pub name: &'a str,
}

impl Import<'_> {
    /// Reads the rows, and asks `accept` whether to upload missing files and add the version.
    ///
    /// # Errors
    /// Rows cannot be read, `accept` or the fleet refuses them, Ctrl-C.
    pub async fn run_if(
        &self,
        client: &Client,
        accept: impl AsyncFnOnce(&DatasetManifest) -> Result<bool, Error>,
    ) -> Result<DatasetManifest, Error> {
        let (folder, _lock) = client.scratch()?;
        let uploads = self
            .may_fill(client, folder.path())
            .await?
            .then(|| Uploads::new(client.fleet.blobs()));
        let (manifest, left_out) = self
            .read_into(client, folder.path(), uploads.as_ref())
            .await?;
        let manifest = with_rows(manifest, &left_out)?;
        if !accept(&manifest).await? {
            return Ok(manifest);
        }
        let name = unreadable_name(self.name);
        match unreadable_dataset(self.name, &left_out, folder.path())? {
            Some(rows) => {
                register(client, &name, &rows, folder.path()).await?;
                note_unreadable(self.name, &left_out, client.reporter);
            }
            None => remove_rows(client, &name, folder.path()).await?,
        }
        match uploads {
            Some(_) => add_version(client, self.name, &manifest).await?,
            None => register(client, self.name, &manifest, folder.path()).await?,
        }
        Ok(manifest)
    }

    /// Whether the files of the version may not fit into a folder.
    async fn may_fill(&self, client: &Client, folder: &Path) -> Result<bool, Error> {
        let source = self.source.to_owned();
        let mut progress = self.progress(client);
        let task =
            tokio::task::spawn_blocking(move || bonfire_data::source_bytes(&source, &mut progress));
        let bytes = task.await.map_err(|e| ended_early(&e))?;
        Ok(bytes.saturating_mul(GROWTH_MAX) > bonfire_store::free_bytes(folder))
    }

    /// Shows the progress of a job on the source, and cancels it at Ctrl-C.
    fn progress(&self, client: &Client) -> impl FnMut(Progress) -> bool + Send + use<> {
        let name = self
            .display_name
            .clone()
            .unwrap_or_else(|| self.source.display().to_string());
        show_progress(client.reporter, name, client.stop.clone())
    }

    /// Reads the rows into a folder. Also returns those that were left out.
    ///
    /// # Errors
    /// Rows cannot be read, Ctrl-C.
    pub async fn read(
        &self,
        client: &Client,
        folder: &Path,
    ) -> Result<(DatasetManifest, Vec<Unreadable>), Error> {
        let (manifest, left_out) = self.read_some(client, folder).await?;
        Ok((with_rows(manifest, &left_out)?, left_out))
    }

    /// Like [`Import::read`], but all rows may be left out. Then there is no manifest.
    ///
    /// # Errors
    /// As [`Import::read`].
    pub async fn read_some(
        &self,
        client: &Client,
        folder: &Path,
    ) -> Result<(Option<DatasetManifest>, Vec<Unreadable>), Error> {
        self.read_into(client, folder, None).await
    }

    /// - `uploads`: gets the files instead of `folder`.
    async fn read_into(
        &self,
        client: &Client,
        folder: &Path,
        uploads: Option<&Uploads>,
    ) -> Result<(Option<DatasetManifest>, Vec<Unreadable>), Error> {
        let unreadable = |left_out: Vec<SkippedRow>| {
            let rows = left_out.into_iter().map(|mut row| {
                row.error.file = row.error.file.filter(|_| self.display_name.is_none());
                Unreadable::from(row)
            });
            rows.collect::<Vec<_>>()
        };
        let imported = self.import(client, folder, uploads).await?;
        let (mut manifest, notices, left_out) = match imported {
            Ok(imported) => imported,
            Err(DataError::Unreadable { rows, .. }) => return Ok((None, unreadable(rows))),
            Err(DataError::Write { path, source })
                if source.kind() == io::ErrorKind::StorageFull =>
            {
                return Err(Error::from(DataError::Write { path, source }).hint(files::MORE_SPACE));
            }
            Err(error) => return Err(self.with_display_name(error.into(), folder)),
        };
        if let Some(display_name) = &self.display_name {
            manifest.source.clone_from(display_name);
        }
        let texts: Vec<String> = notices
            .iter()
            .map(|notice| self.displayed(notice.to_string(), folder))
            .collect();
        client.reporter.notices(&texts);
        Ok((Some(manifest), unreadable(left_out)))
    }

    /// Replaces the path of a temporary file in an error by what users see as the source.
    fn with_display_name(&self, mut failure: Error, folder: &Path) -> Error {
        failure.text = self.displayed(failure.text, folder);
        failure
    }

    fn displayed(&self, text: String, folder: &Path) -> String {
        match &self.display_name {
            Some(name) if self.source.starts_with(folder) => {
                let path = self.source.display().to_string();
                // A file in a downloaded folder.
                let text = text.replace(&format!("{path}/"), &format!("{name}: "));
                text.replace(&path, name)
            }
            _ => text,
        }
    }

    /// Runs the import on another thread. The inner result is that of the import. The outer one is
    /// an error if the user has interrupted it.
    async fn import(
        &self,
        client: &Client,
        folder: &Path,
        uploads: Option<&Uploads>,
    ) -> Result<Result<(DatasetManifest, Vec<Notice>, Vec<SkippedRow>), DataError>, Error> {
        let source = self.source.to_owned();
        let options = self.options.clone();
        let out = uploads.map_or_else(|| folder.into(), Uploads::output);
        let mut progress = self.progress(client);
        let mut task = tokio::task::spawn_blocking(move || {
            bonfire_data::import(&source, &options, out, &mut progress)
        });
        let keep_uploads = async {
            match uploads {
                Some(uploads) => keep_files(&uploads.blobs, || uploads.done()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = client.stop.cancelled() => {
                uploads.inspect(|uploads| uploads.stop.cancel());
                // Its files are deleted with the folder.
                let _ = task.await;
                Err(interrupted())
            }
            result = &mut task => match result {
                Ok(Err(DataError::Cancelled)) => Err(interrupted()),
                result => result.map_err(|e| ended_early(&e)),
            },
            never = keep_uploads => match never {},
        }
    }
}

fn ended_early(error: &JoinError) -> Error {
    Error::failed(format!("the import ended early: {error}"))
}

/// A callback for imports that shows how far the source `name` is listed, checked or read. It
/// cancels the import when `stop` is cancelled.
pub fn show_progress(
    reporter: Reporter,
    name: String,
    stop: CancellationToken,
) -> impl FnMut(Progress) -> bool + Send {
    let mut shown: Option<(&str, Box<dyn crate::Progress>)> = None;
    move |progress| {
        let (verb, unit, done, total) = match progress {
            Progress::Rows { done, total: None } => ("listing", "files", done, None),
            Progress::Rows { done, total } => ("checking", "files", done, total),
            Progress::Bytes { done, total } => ("reading", "bytes", done, total),
        };
        let begin = || (verb, reporter.transfer(&format!("{verb} {name}"), unit));
        let same = shown.take().filter(|(other, _)| *other == verb);
        let (_, transfer) = shown.insert(same.unwrap_or_else(begin));
        transfer.update(done, total);
        !stop.is_cancelled()
    }
}

/// The manifest, unless all rows were left out.
fn with_rows(
    manifest: Option<DatasetManifest>,
    left_out: &[Unreadable],
) -> Result<DatasetManifest, Error> {
    manifest.ok_or_else(|| {
        let first = left_out.first().map_or("", |row| &row.problem);
        Error::invalid(format!("no row can be read; the first one: {first}"))
    })
}

/// A row or message that cannot be read.
#[derive(Clone, Debug, Default)]
pub struct Unreadable {
    pub problem: String,
    pub text: String,
}

impl From<SkippedRow> for Unreadable {
    fn from(row: SkippedRow) -> Unreadable {
        Unreadable {
            problem: row.error.to_string(),
            text: row.text,
        }
    }
}

/// Name of the dataset with the rows that cannot be read.
pub fn unreadable_name(name: &str) -> String {
    derived_name(name, ".unreadable")
}

/// Creates a dataset version with the rows that were left out: their text and the reason. `None` if
/// there are none.
///
/// # Errors
/// The version cannot be written.
pub fn unreadable_dataset(
    name: &str,
    left_out: &[Unreadable],
    folder: &Path,
) -> Result<Option<DatasetManifest>, Error> {
    if left_out.is_empty() {
        return Ok(None);
    }
    let cells = |text: fn(&Unreadable) -> &String| {
        let cells = left_out.iter().map(|row| Cell::Text(text(row).clone()));
        cells.collect::<Vec<_>>()
    };
    let table: Table = vec![
        ("problem".to_owned(), cells(|row| &row.problem)),
        ("row".to_owned(), cells(|row| &row.text)),
    ];
    let path = folder.join("unreadable.parquet");
    let mut file = TableWriter::create(&path)?;
    file.write(&table)?;
    file.finish()?;
    let options = ImportOptions {
        types: ["problem", "row"]
            .map(|name| (name.to_owned(), ColumnKind::Text))
            .into(),
        ..ImportOptions::default()
    };
    let (mut rows, ..) = bonfire_data::import(&path, &options, folder, &mut |_| true)?;
    rows.source = name.to_owned();
    Ok(Some(rows))
}

/// Reports the rows that were left out.
pub fn note_unreadable(name: &str, left_out: &[Unreadable], reporter: Reporter) {
    let Some(first) = left_out.first() else {
        return;
    };
    reporter.note(&format!(
        "{name}: {} cannot be read, see the dataset {}; the first problem: {}",
        text::count(left_out.len() as u64, "row"),
        unreadable_name(name),
        first.problem
    ));
    for row in left_out.iter().take(LISTED_MAX).skip(1) {
        reporter.note(&format!("  {}", text::visible(&row.problem)));
    }
}

/// Uploads missing files of a version, and makes it the newest one of its dataset.
///
/// # Errors
/// The fleet refuses it, Ctrl-C.
pub async fn register(
    client: &Client,
    name: &str,
    manifest: &DatasetManifest,
    folder: &Path,
) -> Result<(), Error> {
    let blobs = client.fleet.blobs();
    let upload = files::each_file(client, manifest, "uploading", async |digest| {
        let file = files::path(folder, &digest);
        Ok(blobs.put_file(digest, &file).await?)
    });
    let digests = || manifest.files.iter().map(|file| file.blob.digest).collect();
    tokio::select! {
        uploaded = upload => uploaded?,
        never = keep_files(&blobs, digests) => match never {},
        () = client.stop.cancelled() => return Err(interrupted()),
    }
    add_version(client, name, manifest).await
}

/// Makes a version whose files are uploaded the newest one of its dataset.
pub(super) async fn add_version(
    client: &Client,
    name: &str,
    manifest: &DatasetManifest,
) -> Result<(), Error> {
    let json = serde_json::to_string(manifest).map_err(|e| Error::failed(e.to_string()))?;
    let add = AddDataset {
        name: name.to_owned(),
        manifest: json,
    };
    client.fleet.add_dataset(add).await?;
    Ok(())
}

/// Adds a version without rows to a dataset, unless it has none or does not exist.
///
/// # Errors
/// As [`register`].
pub async fn remove_rows(client: &Client, name: &str, folder: &Path) -> Result<(), Error> {
    match newest_version(client, name).await? {
        Some(old) if old.rows > 0 => register(client, name, &without_rows(&old), folder).await,
        _ => Ok(()),
    }
}

/// A version with the same columns, but no rows.
pub fn without_rows(dataset: &DatasetManifest) -> DatasetManifest {
    let column = |column: &Column| Column {
        name: column.name.clone(),
        kind: column.kind,
        width: column.width,
        nulls: 0,
        first_null: None,
        first_infinite: None,
        dates: column.dates,
        min: None,
        max: None,
        mean: None,
        std: None,
        distinct: Some(0),
        top: Vec::new(),
        distribution: Vec::new(),
        bytes: None,
    };
    let columns: Vec<Column> = dataset.columns.iter().map(column).collect();
    DatasetManifest {
        version: Digest::of(&serde_json::to_vec(&columns).unwrap_or_default()),
        rows: 0,
        files: Vec::new(),
        columns,
        ..dataset.clone()
    }
}

/// Regularly asks for the uploaded files, so that the coordinator does not delete them as unused
/// during a long upload. Never returns.
pub(super) async fn keep_files(
    blobs: &HttpClient,
    digests: impl Fn() -> Vec<Digest>,
) -> Infallible {
    loop {
        tokio::time::sleep(KEEP_PAUSE).await;
        for digest in digests() {
            // If the connection is lost, the upload itself reports that.
            let _ = blobs.size(digest).await;
        }
    }
}

pub fn interrupted() -> Error {
    Error::failed("interrupted before all files were uploaded; nothing was submitted")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_source_and_no_temporary_file() {
        let check = |source: &str, problem: &str, expected: &str| {
            let import = Import {
                source: Path::new(source),
                display_name: Some("s3://shop/a".to_owned()),
                options: ImportOptions::default(),
                name: "a",
            };
            let found = import.with_display_name(Error::invalid(problem), Path::new("/tmp/x"));
            assert_eq!(found.text, expected);
        };
        check("/tmp/x/a.csv", "/tmp/x/a.csv: empty", "s3://shop/a: empty");
        check(
            "/tmp/x/files",
            "/tmp/x/files/b.csv: empty",
            "s3://shop/a: b.csv: empty",
        );
        check("/data/a.csv", "/data/a.csv: empty", "/data/a.csv: empty");
    }
}
