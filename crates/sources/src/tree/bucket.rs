//! The objects below a prefix of a bucket, or a single one, as the source of an import. Their bytes
//! only pass through memory.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use bonfire_client::Error;
use bonfire_data::DataError;
use bonfire_data::files::{Listed, Source, stamp};
use bonfire_domain::model::password;
use bonfire_web::bucket::{self, Bucket, BucketError, Store};
use object_store::path::Path as Key;
use object_store::{GetOptions, GetRange, ObjectMeta, ObjectStoreExt};
use tokio::runtime::Handle;
use tokio_stream::StreamExt;
use tokio_util::sync::CancellationToken;

pub(super) struct Prefix {
    store: Arc<dyn Store>,
    archived: bucket::ArchivedKeys,
    name: String,
    /// What the keys have before the paths of the files: nothing, or a text that ends with a slash.
    folder: String,
    /// The path of the file, if the source is a single one.
    only: Option<String>,
    runtime: Handle,
    stop: CancellationToken,
}

impl Prefix {
    pub async fn open(address: &str, stop: CancellationToken) -> Result<Prefix, Error> {
        let name = password::shown(address).trim_end_matches('/').to_owned();
        let refused =
            |e: BucketError| Error::invalid(format!("{name}: {}", e.problem)).hint(e.hint);
        let Bucket {
            store,
            path,
            archived,
            ..
        } = bucket::open(address).await.map_err(refused)?;

        let key = Key::parse(&path).map_err(|e| Error::invalid(format!("{name}: {e}")))?;
        // If access is refused, listing the prefix says so. An empty object may be the mark of a
        // folder.
        let is_file = !path.is_empty()
            && !path.ends_with('/')
            && store.head(&key).await.is_ok_and(|object| object.size > 0);
        let (folder, only) = match (is_file, key.as_ref()) {
            (true, key) => {
                let (folder, file) = key.split_at(key.rfind('/').map_or(0, |slash| slash + 1));
                (folder.to_owned(), Some(file.to_owned()))
            }
            (false, "") => (String::new(), None),
            (false, key) => (format!("{key}/"), None),
        };

        Ok(Prefix {
            store,
            archived,
            name,
            folder,
            only,
            runtime: Handle::current(),
            stop,
        })
    }

    fn key(&self, path: &str) -> Result<Key, object_store::Error> {
        Ok(Key::parse(format!("{}{path}", self.folder))?)
    }

    /// Waits for a request about a file. `None` if there is no such file, or it no longer has the
    /// range.
    fn ask<T>(
        &self,
        path: &str,
        request: impl Future<Output = Result<T, object_store::Error>>,
    ) -> Result<Option<T>, DataError> {
        match self.wait(request)? {
            Ok(value) => Ok(Some(value)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(path, &error)),
        }
    }

    fn wait<T>(&self, request: impl Future<Output = T>) -> Result<T, DataError> {
        let result = self
            .runtime
            .block_on(self.stop.run_until_cancelled(request));
        result.ok_or(DataError::Cancelled)
    }

    fn failed(&self, path: &str, error: &object_store::Error) -> DataError {
        let path = if self.only.is_some() || path.is_empty() {
            self.name.clone()
        } else {
            format!("{}/{path}", self.name)
        };
        let problem = match error {
            // Such as a key with `//`.
            object_store::Error::InvalidPath { source } => format!("{source}; rename that object"),
            error => bucket::explain(error).to_string(),
        };
        DataError::Read {
            path: path.into(),
            source: io::Error::other(problem),
        }
    }
}

impl Source for Prefix {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn root(&self) -> String {
        let above = self.only.as_ref().and(self.name.rsplit_once('/'));
        above
            .map_or(self.name.as_str(), |(folder, _)| folder)
            .to_owned()
    }

    /// A request takes tens of milliseconds, however small its object is.
    fn threads(&self) -> usize {
        64
    }

    fn list(
        &self,
        add: &mut dyn FnMut(Listed) -> Result<(), DataError>,
    ) -> Result<Vec<String>, DataError> {
        if let Some(path) = &self.only {
            self.find(path)?.map(add).transpose()?;
            return Ok(Vec::new());
        }

        let prefix = self.key("").map_err(|error| self.failed("", &error))?;
        let mut objects = self.store.list(Some(&prefix));
        // Consoles and Hadoop mark folders with empty objects, which look like files here. Those of
        // empty folders are not found when they are read.
        let mut empty = Vec::new();
        let mut folders = HashSet::<String>::new();

        while let Some(object) = self.wait(objects.next())? {
            let object = object.map_err(|error| self.failed("", &error))?;
            let key: &str = object.location.as_ref();
            let Some(path) = key.strip_prefix(&self.folder).filter(|p| !p.is_empty()) else {
                continue;
            };
            for (slash, _) in path.rmatch_indices('/') {
                if !folders.insert(path[..slash].to_owned()) {
                    break;
                }
            }
            match object.size {
                0 => empty.push(listed(path, &object)),
                _ => add(listed(path, &object))?,
            }
        }

        empty.retain(|file| !folders.contains(&file.path));
        empty.into_iter().try_for_each(add)?;
        let archived = self.archived.take().join(", ");
        if archived.is_empty() {
            return Ok(Vec::new());
        }

        Ok(vec![format!(
            "some objects are archived, such as {}. Unless they are restored, as with aws s3api restore-object, a trial fails when it reads one",
            archived.escape_debug()
        )])
    }

    fn find(&self, path: &str) -> Result<Option<Listed>, DataError> {
        let object = self.ask(path, async { self.store.head(&self.key(path)?).await })?;
        Ok(object.map(|object| listed(path, &object)))
    }

    fn read(&self, file: &Listed, offset: u64, buffer: &mut [u8]) -> Result<bool, DataError> {
        let path = file.path.as_str();
        let length = buffer.len() as u64;
        let is_unchanged = || Ok(self.find(path)?.as_ref() == Some(file));
        if length == 0 {
            return is_unchanged();
        }
        let options = GetOptions {
            range: (length < file.bytes).then_some(GetRange::Bounded(offset..offset + length)),
            ..GetOptions::default()
        };
        let read = self.ask(path, async {
            let found = self.store.get_opts(&self.key(path)?, options).await?;
            if listed(path, &found.meta) != *file {
                return Ok(false);
            }
            let bytes = found.bytes().await?;
            let is_whole = bytes.len() == buffer.len();
            if is_whole {
                buffer.copy_from_slice(&bytes);
            }
            Ok(is_whole)
        });
        match read {
            // Such as a range beyond the new end.
            Err(DataError::Read { .. }) if !is_unchanged()? => Ok(false),
            read => Ok(read? == Some(true)),
        }
    }
}

fn listed(path: &str, object: &ObjectMeta) -> Listed {
    Listed {
        path: path.to_owned(),
        bytes: object.size,
        stamp: stamp(bucket::version_of(object).as_bytes()),
    }
}
