//! Uploads blobs again after the coordinator has deleted them.

use bonfire_domain::{AttemptId, Digest};
use tracing::Instrument;

use super::{SlotSupervisors, TaskResult};
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::publish;

impl SlotSupervisors {
    /// Carries out
    /// [`SessionAction::UploadAgain`](bonfire_domain::session::SessionAction::UploadAgain).
    pub(in crate::agent) fn upload_again(
        &self,
        id: AttemptId,
        step: u64,
        manifest: Option<Digest>,
        chunks: Vec<Digest>,
    ) {
        let loaders: Vec<_> = self.loaders.all().cloned().collect();
        let results = self.results.clone();
        let task = async move {
            // The attempt may have ended, so its account is not known any more. Try the cache of
            // each account.
            let mut result = Ok(());
            for loader in loaders {
                let chunks = chunks.clone();
                let upload = loader.run_as.run(async move {
                    publish::upload_again(&loader.fetcher, chunks, manifest).await
                });
                result = upload.await.unwrap_or(result);
                if !matches!(result, Err(FetchError::Gone { .. })) {
                    break;
                }
            }

            let lost_step = match result {
                Ok(()) => None,
                Err(FetchError::Gone { digest, reason }) => {
                    tracing::error!(step, blob = digest.short(), reason, "a checkpoint is lost");
                    Some(step)
                }
                // The coordinator will repeat the order to upload.
                Err(error) => {
                    tracing::error!(%error, "cannot upload the blobs of a checkpoint again");
                    None
                }
            };

            // Fails only if the agent has ended.
            let _ = results
                .send(TaskResult::UploadedAgain { id, lost_step })
                .await;
        };
        tokio::spawn(task.in_current_span());
    }
}
