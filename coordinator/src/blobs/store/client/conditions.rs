//! Conditional writes, and the ways in which stores differ in supporting them.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, PutMode, UpdateVersion};

use super::{Client, PROBE, TIMEOUT};
use crate::config::store::StoreFault;

/// The outcome of a conditional write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Written {
    Yes,
    /// The condition does not hold.
    No,
    /// The store has refused the request because it does not support conditional writes.
    Unsupported,
}

impl Client {
    /// Writes an object if the object still has this version, or, with `None`, if the object does
    /// not exist. Returns whether the object was written.
    pub(in crate::blobs::store) async fn replace(
        &self,
        name: &str,
        content: Bytes,
        version: Option<UpdateVersion>,
    ) -> Result<bool, StoreFault> {
        let path = self.path(name)?;
        let written = match version {
            None => self.put_if(&path, &content, PutMode::Create).await?,
            Some(UpdateVersion {
                e_tag: None,
                version: None,
            }) => Written::Unsupported,
            Some(version) => self.put_if_unchanged(&path, &content, version).await?,
        };
        match written {
            Written::Unsupported => self.put(name, content).await.map(|()| true),
            written => Ok(written == Written::Yes),
        }
    }

    /// Warns if the store lets a write replace the probe although its condition is false.
    pub(super) async fn check_conditions(&self, content: Bytes) {
        // The condition is not "if the object does not exist", because another coordinator may have
        // deleted the probe a moment ago.
        let wrong = UpdateVersion {
            e_tag: Some(format!("\"{}\"", "0".repeat(32))),
            version: Some("1".to_owned()),
        };
        if let Ok(true) = self.replace(PROBE, content, Some(wrong)).await {
            tracing::warn!(
                "the store {} ignores conditional writes (If-Match), so two data directories that start at the same moment may both use it, and delete each other's files: never start a copy of this one",
                self.address
            );
        }
    }

    /// Ceph sends ETags with quotes, but some releases compare `If-Match` with the unquoted tag.
    /// Trying both forms is safe, because neither form matches an object that has changed.
    async fn put_if_unchanged(
        &self,
        path: &Path,
        content: &Bytes,
        version: UpdateVersion,
    ) -> Result<Written, StoreFault> {
        let mut bare = version.clone();
        bare.e_tag = bare.e_tag.map(|tag| tag.trim_matches('"').to_owned());
        let has_quotes = bare != version;
        let needs_bare = self.needs_bare_tags.load(Ordering::Relaxed);
        let (first, second) = if needs_bare {
            (bare, version)
        } else {
            (version, bare)
        };
        let written = self.put_if(path, content, PutMode::Update(first)).await?;
        if written != Written::No || !has_quotes {
            return Ok(written);
        }
        // The first answer has shown that the store supports conditions. If the store refuses the
        // other form of the tag, the first answer stands.
        if self.put_if(path, content, PutMode::Update(second)).await? != Written::Yes {
            return Ok(Written::No);
        }
        self.needs_bare_tags.store(!needs_bare, Ordering::Relaxed);
        Ok(Written::Yes)
    }

    async fn put_if(
        &self,
        path: &Path,
        content: &Bytes,
        mode: PutMode,
    ) -> Result<Written, StoreFault> {
        let put = async {
            let store = &self.bucket.store;
            match store
                .put_opts(path, content.clone().into(), mode.into())
                .await
            {
                Ok(_) => Ok(Written::Yes),
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(Written::No),
                Err(error) if lacks_conditions(&error) => Ok(Written::Unsupported),
                Err(error) => Err(error),
            }
        };
        self.call("write to", TIMEOUT, put).await
    }
}

fn lacks_conditions(error: &Error) -> bool {
    let text = error.to_string();
    let is_refused = ["400 Bad Request", "501 Not Implemented"]
        .iter()
        .any(|status| text.contains(status));
    is_refused
        || matches!(
            error,
            Error::NotImplemented { .. } | Error::NotSupported { .. }
        )
}
