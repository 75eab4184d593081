//! Decides where datasets may be read in place, that is, from their original folder or bucket
//! without an import. Opens such buckets with the coordinator's credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_web::bucket::{self, Bucket};
use object_store::RetryConfig;
use object_store::path::Path as Key;
use tokio::sync::Mutex;

use crate::config::CoordinatorConfig;

pub(crate) struct InPlaceSources {
    /// The allowed locations. `None` allows all. This is for a coordinator that runs inside a CLI
    /// command, and so has only the permissions of its user.
    pub(crate) listed: Option<Vec<String>>,
    /// The address of the fleet's own object store.
    store: Option<String>,
    data: PathBuf,
    buckets: Mutex<BTreeMap<String, Bucket>>,
}

impl InPlaceSources {
    /// `data` is the data directory, with symbolic links resolved.
    pub(crate) fn new(config: &CoordinatorConfig, data: &Path) -> InPlaceSources {
        InPlaceSources {
            listed: (!config.for_command).then(|| config.in_place.clone()),
            store: config
                .store
                .clone()
                .or_else(|| super::store::store_of(data)),
            data: data.to_owned(),
            buckets: Mutex::default(),
        }
    }

    /// Checks that a file, a folder or a prefix in a bucket may be read in place.
    ///
    /// For a local folder, `listed` only needs to contain some local folder. The machine that has
    /// the folder does the exact comparison, since only that machine can resolve symbolic links.
    pub(crate) fn check(&self, source: &str) -> Result<(), String> {
        let is_local_path = source.starts_with('/');
        let overlaps = |a: &Path, b: &Path| a.starts_with(b) || b.starts_with(a);
        let is_listed = |place: &String| {
            if is_local_path {
                place.starts_with('/')
            } else {
                Path::new(source).starts_with(place)
            }
        };

        let problem = if !is_local_path
            && source
                .split('/')
                .skip(2)
                .any(|part| matches!(part, "" | "." | ".."))
        {
            "is not a plain address"
        } else if Path::new(source).starts_with(&self.data) {
            "is in the fleet's data directory"
        } else if self
            .store
            .as_ref()
            .is_some_and(|store| overlaps(&bucket_and_path(source), &bucket_and_path(store)))
        {
            "overlaps the fleet's own store: keep the files below a prefix of their own"
        } else if self
            .listed
            .as_ref()
            .is_some_and(|allowed| !allowed.iter().any(is_listed))
        {
            "is below nothing that the coordinator's setting in_place lists: ask the operator to add it"
        } else {
            return Ok(());
        };

        Err(format!(
            "{source} cannot be read in place, because it {problem}"
        ))
    }

    /// The bucket and the key of an address, if the address may be read.
    pub(crate) async fn open(&self, address: &str) -> Result<(Bucket, Key), String> {
        self.check(address)?;
        let bucket_end = address
            .match_indices('/')
            .nth(2)
            .map_or(address.len(), |(index, _)| index);
        let (name, key) = address.split_at(bucket_end);
        let key = Key::parse(key).map_err(|error| error.to_string())?;

        let mut buckets = self.buckets.lock().await;
        if !buckets.contains_key(name) {
            // Few retries are enough, because workers retry their own requests.
            let retry = RetryConfig {
                max_retries: 2,
                retry_timeout: Duration::from_secs(10),
                ..RetryConfig::default()
            };
            let opened = bucket::open_with(name, retry).await;
            buckets.insert(
                name.to_owned(),
                opened.map_err(|error| format!("the coordinator cannot open {name}: {error}"))?,
            );
        }

        Ok((buckets[name].clone(), key))
    }
}

/// The bucket and the path of an address, normalized: several schemes, and forms with an account,
/// can name the same bucket.
fn bucket_and_path(address: &str) -> PathBuf {
    let Some((_, rest)) = address.split_once("://") else {
        return address.into();
    };
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    let name = bucket.split(['@', ':', '?', '#']).next().unwrap_or(bucket);
    Path::new(&name.to_ascii_lowercase()).join(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_prefixes_beside_the_store_are_read() {
        let mut config = CoordinatorConfig::new("/data");
        config.store = Some("s3://team/a/fleet".to_owned());
        config.in_place = ["s3://team/a/", "s3a://team"].map(str::to_owned).into();
        let places = InPlaceSources::new(&config, &config.data);
        for allowed in ["s3://team/a/b", "s3://team/a/fleet2/c", "s3a://team/c"] {
            assert_eq!(places.check(allowed), Ok(()));
        }
        let own = [
            "s3://team/a",
            "s3://team/a/fleet/owner",
            "s3a://team/a/fleet/owner",
            "s3://team/a/b/../fleet",
            "s3://team//a/fleet",
        ];
        for refused in own.into_iter().chain([
            "s3://team/ab",
            "s3://team2/a/b",
            "gs://team/a/b",
            "/shared",
            "",
        ]) {
            assert!(places.check(refused).is_err(), "{refused}");
        }
    }
}
