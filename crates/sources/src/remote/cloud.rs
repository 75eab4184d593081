//! Reads files from object stores: Amazon S3 and compatible ones, Google Cloud Storage, Azure.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use bonfire_client::{Error, Reporter};
use bonfire_data::FILES_MAX;
use bonfire_web::bucket::{self, Bucket, BucketError};
use object_store::ObjectStoreExt;
use object_store::path::Path as Key;
use tokio_stream::StreamExt;

use super::{Remote, cannot_write_rows};

pub async fn fetch(remote: &Remote, folder: &Path, reporter: Reporter) -> Result<PathBuf, Error> {
    let source = remote.display_name();
    let refused = |e: BucketError| Error::failed(format!("{source}: {}", e.problem)).hint(e.hint);
    let failed = |e: object_store::Error| match e {
        object_store::Error::NotFound { .. } => {
            Error::not_found(format!("{source} does not exist"))
        }
        e => refused(bucket::explain(&e)),
    };
    let key = |text: &str| Key::parse(text).map_err(|e| failed(e.into()));
    let Bucket { store, path, .. } = bucket::open(&remote.url).await.map_err(refused)?;
    let pattern = path.as_str();
    // The part of the pattern before the first wildcard.
    let prefix = pattern.split(['*', '?', '[']).next().unwrap_or_default();

    let mut objects = Vec::new();
    let mut denied = None;
    if prefix == pattern && !pattern.is_empty() && !pattern.ends_with('/') {
        match store.head(&key(pattern)?).await {
            Ok(object) => objects.push(object),
            Err(object_store::Error::NotFound { .. }) => {}
            // Some stores also answer this for the name of a folder.
            Err(error @ object_store::Error::PermissionDenied { .. }) => denied = Some(error),
            Err(error) => return Err(failed(error)),
        }
    }

    if objects.is_empty() {
        let start = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
        let start = if prefix == pattern { pattern } else { start };
        let mut list = store.list(Some(&key(start.trim_end_matches('/'))?));
        while let Some(object) = list.next().await {
            let object = object.map_err(|error| failed(denied.take().unwrap_or(error)))?;
            let is_wanted = prefix == pattern
                || bonfire_domain::glob::matches(pattern, object.location.as_ref());
            if is_wanted && object.size > 0 {
                objects.push(object);
            }
            if objects.len() > FILES_MAX {
                return Err(
                    Error::invalid(format!("{source} has more than {FILES_MAX} files"))
                        .hint("use a pattern that matches fewer files"),
                );
            }
        }
    }

    if objects.is_empty() {
        let no_files = || Error::not_found(format!("there are no files at {source}"));
        return Err(denied.map_or_else(no_files, failed));
    }

    let total: u64 = objects.iter().map(|object| object.size).sum();
    let mut transfer = reporter.transfer(&format!("reading {source}"), "bytes");
    let all_files = folder.join("files");
    let mut done = 0;
    let mut last = PathBuf::new();
    for object in &objects {
        // Folders such as year=2024 become columns.
        last = all_files.join(object.location.as_ref());
        std::fs::create_dir_all(last.parent().unwrap_or(&all_files)).map_err(cannot_write_rows)?;
        let mut file = File::create(&last).map_err(cannot_write_rows)?;
        let mut parts = store
            .get(&object.location)
            .await
            .map_err(failed)?
            .into_stream();
        while let Some(part) = parts.next().await {
            let part = part.map_err(failed)?;
            file.write_all(&part).map_err(cannot_write_rows)?;
            done += part.len() as u64;
            transfer.update(done, Some(total));
        }
    }

    Ok(if objects.len() == 1 { last } else { all_files })
}
