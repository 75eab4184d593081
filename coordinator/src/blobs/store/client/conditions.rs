//! Conditional writes, and the ways in which object stores differ in supporting them.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Error, PutMode, UpdateVersion};

use super::{Client, PROBE, TIMEOUT};
use crate::config::store::StoreFault;

/// The outcome of a conditional write.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteOutcome {
    Written,
    ConditionFailed,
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
        let outcome = match version {
            None => self.put_if(&path, &content, PutMode::Create).await?,
            Some(UpdateVersion {
                e_tag: None,
                version: None,
            }) => WriteOutcome::Unsupported,
            Some(version) => self.put_if_unchanged(&path, &content, version).await?,
        };
        match outcome {
            WriteOutcome::Written => Ok(true),
            WriteOutcome::ConditionFailed => Ok(false),
            WriteOutcome::Unsupported => self.put(name, content).await.map(|()| true),
        }
    }

    /// Writes the test object [`PROBE`] under a false condition, and warns if the write succeeds.
    pub(super) async fn check_conditions(&self, content: Bytes) {
        // The test uses a wrong version. "If the object does not exist" might be true, because
        // another coordinator may have deleted the probe a moment ago.
        let wrong_version = UpdateVersion {
            e_tag: Some(format!("\"{}\"", "0".repeat(32))),
            version: Some("1".to_owned()),
        };
        if let Ok(true) = self.replace(PROBE, content, Some(wrong_version)).await {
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
    ) -> Result<WriteOutcome, StoreFault> {
        let mut unquoted = version.clone();
        unquoted.e_tag = unquoted.e_tag.map(|tag| tag.trim_matches('"').to_owned());
        let has_quotes = unquoted != version;
        let needs_unquoted = self.needs_unquoted_etags.load(Ordering::Relaxed);
        let (first, second) = if needs_unquoted {
            (unquoted, version)
        } else {
            (version, unquoted)
        };

        let outcome = self.put_if(path, content, PutMode::Update(first)).await?;
        if outcome != WriteOutcome::ConditionFailed || !has_quotes {
            return Ok(outcome);
        }

        // The first answer has shown that the store supports conditions. If the store refuses the
        // other form of the tag, the first answer stands.
        if self.put_if(path, content, PutMode::Update(second)).await? != WriteOutcome::Written {
            return Ok(WriteOutcome::ConditionFailed);
        }
        self.needs_unquoted_etags
            .store(!needs_unquoted, Ordering::Relaxed);
        Ok(WriteOutcome::Written)
    }

    async fn put_if(
        &self,
        path: &Path,
        content: &Bytes,
        mode: PutMode,
    ) -> Result<WriteOutcome, StoreFault> {
        let put = async {
            let store = &self.bucket.store;
            match store
                .put_opts(path, content.clone().into(), mode.into())
                .await
            {
                Ok(_) => Ok(WriteOutcome::Written),
                Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => {
                    Ok(WriteOutcome::ConditionFailed)
                }
                Err(error) if is_unsupported_condition(&error) => Ok(WriteOutcome::Unsupported),
                Err(error) => Err(error),
            }
        };
        self.call("write to", TIMEOUT, put).await
    }
}

fn is_unsupported_condition(error: &Error) -> bool {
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
