//! Uploads blobs again that the coordinator has deleted.

use bonfire_domain::checkpoint::Checkpoint;
use bonfire_domain::session::Session;
use bonfire_domain::{AttemptId, Digest, Slot};

use super::{SlotSupervisors, TaskResult};
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::publish;

impl SlotSupervisors {
    /// Uploads blobs again that the coordinator was deleting when it got the checkpoint that refers to them. Then reports the checkpoint
    /// again. If one of them is lost here as well, the session must know.
    pub(in crate::agent) fn upload_again(
        &mut self,
        id: AttemptId,
        chunks: Vec<Digest>,
        session: &Session,
    ) {
        let refers_to_them = |checkpoint: &Checkpoint| {
            let mut blobs = checkpoint.chunks.iter().chain(&checkpoint.manifest);
            blobs.any(|blob| chunks.contains(&blob.digest))
        };
        let waiting = session
            .unacknowledged_checkpoints()
            .filter(|(_, checkpoint)| refers_to_them(checkpoint));
        let manifests =
            Vec::from_iter(waiting.filter_map(|(_, checkpoint)| Some(checkpoint.manifest?.digest)));
        let index = self
            .supervisors
            .iter()
            .position(|one| one.attempts.iter().any(|attempt| attempt.id == id));
        let slot = index.and_then(|index| u16::try_from(index).ok());
        let slot = Slot(slot.unwrap_or_default());
        // After the end of an attempt, the session repeats the event by itself.
        let attempt = self.attempt(slot, id);
        let published = attempt.map(|attempt| {
            attempt
                .published
                .iter()
                .filter(|c| refers_to_them(c))
                .cloned()
                .collect()
        });
        let checkpoints: Vec<Checkpoint> = published.unwrap_or_default();
        let (loaders, results) = (
            Vec::from_iter(self.loaders.all().cloned()),
            self.results.clone(),
        );
        tokio::spawn(async move {
            // The attempt may have ended, so the cache of any account may have the blobs.
            let mut result = Ok(());
            for loader in loaders {
                let (chunks, manifests) = (chunks.clone(), manifests.clone());
                let upload = loader.rights.run(async move {
                    publish::upload_again(&loader.fetcher, chunks, manifests).await
                });
                result = upload.await.unwrap_or(result);
                if !matches!(result, Err(FetchError::Gone { .. })) {
                    break;
                }
            }
            match result {
                // Fails only if the agent has ended.
                Ok(()) => drop(
                    results
                        .send(TaskResult::UploadedAgain {
                            slot,
                            id,
                            checkpoints,
                        })
                        .await,
                ),
                Err(FetchError::Gone { digest, reason }) => {
                    tracing::error!(trial = ?id.trial, blob = digest.short(), reason, "a checkpoint is lost");
                    // Fails only if the agent has ended.
                    drop(results.send(TaskResult::BlobLost(digest)).await);
                }
                Err(error) => {
                    tracing::error!(%error, "cannot upload the blobs of a checkpoint again")
                }
            }
        });
    }
}
