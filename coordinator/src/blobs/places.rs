//! Decides from which locations the files of datasets may be read in place, and opens their buckets
//! with the coordinator's credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_web::bucket::{self, Bucket};
use object_store::RetryConfig;
use object_store::path::Path as Key;
use tokio::sync::Mutex;

use crate::config::CoordinatorConfig;

pub(crate) struct Places {
    /// The allowed locations. `None` for the coordinator of a single command, which has only its
    /// user's own permissions.
    pub(crate) listed: Option<Vec<String>>,
    store: Option<String>,
    data: PathBuf,
    buckets: Mutex<BTreeMap<String, Bucket>>,
}

impl Places {
    /// `data` is the data directory, with symbolic links resolved.
    pub(crate) fn new(config: &CoordinatorConfig, data: &Path) -> Places {
        Places {
            listed: (!config.for_command).then(|| config.in_place.clone()),
            store: config
                .store
                .clone()
                .or_else(|| super::store::store_of(data)),
            data: data.to_owned(),
            buckets: Mutex::default(),
        }
    }

    /// Checks that a file, a folder or a prefix may be read in place. Local folders are compared
    /// with the list on the machines that have them, since only those machines can resolve symbolic
    /// links.
    pub(crate) fn check(&self, source: &str) -> Result<(), String> {
        let is_folder = source.starts_with('/');
        let overlaps = |one: &Path, other: &Path| one.starts_with(other) || other.starts_with(one);
        let is_listed = |place: &String| {
            if is_folder {
                place.starts_with('/')
            } else {
                Path::new(source).starts_with(place)
            }
        };

        let problem = if !is_folder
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
            .is_some_and(|store| overlaps(&within_cloud(source), &within_cloud(store)))
        {
            "overlaps the fleet's own store: keep the files below a prefix of their own"
        } else if self
            .listed
            .as_ref()
            .is_some_and(|all| !all.iter().any(is_listed))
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
        let (name, key) = address.split_at(
            address
                .match_indices('/')
                .nth(2)
                .map_or(address.len(), |(at, _)| at),
        );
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
fn within_cloud(address: &str) -> PathBuf {
    let Some((_, rest)) = address.split_once("://") else {
        return address.into();
    };
    let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
    Path::new(
        &bucket
            .split(['@', ':', '?', '#'])
            .next()
            .unwrap_or(bucket)
            .to_ascii_lowercase(),
    )
    .join(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_prefixes_beside_the_store_are_read() {
        let mut config = CoordinatorConfig::new("/data");
        config.store = Some("s3://team/a/fleet".to_owned());
        config.in_place = ["s3://team/a/", "s3a://team"].map(str::to_owned).into();
        let places = Places::new(&config, &config.data);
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
