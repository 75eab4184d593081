//! Clients that wait for a trial of an external sweep.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::leader::Answer;
use bonfire_domain::view::{self, AskDocument};
use bonfire_domain::{AttemptId, Leader, SweepId};
use tokio::sync::oneshot;

use super::App;
use super::input::{AppError, Input};

pub(super) type AskReply = oneshot::Sender<Result<AskDocument, AppError>>;

/// The waiting clients. The leader limits their number.
#[derive(Debug, Default)]
pub(super) struct WaitingClients {
    /// By sweep and request id: the number of the client, and where to send the answer.
    waiting: BTreeMap<(SweepId, u64), (u64, AskReply)>,
}

impl WaitingClients {
    /// Adds a client. If the client repeats a request, the earlier request is no longer answered.
    pub(super) fn add(&mut self, key: (SweepId, u64), client: u64, reply: AskReply) {
        self.waiting.insert(key, (client, reply));
    }

    /// Removes a client that no longer waits. Returns false if the client already has its answer,
    /// or another client has replaced it.
    pub(super) fn remove(&mut self, key: (SweepId, u64), client: u64) -> bool {
        let is_waiting = self
            .waiting
            .get(&key)
            .is_some_and(|(waiting, _)| *waiting == client);
        is_waiting && self.waiting.remove(&key).is_some()
    }

    pub(super) fn answer(
        &mut self,
        cluster: &Cluster,
        leader: &Leader,
        key: (SweepId, u64),
        answer: Answer,
    ) {
        let Some((_, reply)) = self.waiting.remove(&key) else {
            return;
        };

        let document = match answer {
            // If the trial has just ended or was given to another client, this client gets another
            // trial when it asks again.
            Answer::Given { trial, attempt } => {
                let id = AttemptId { trial, attempt };
                view::ask_document(cluster, leader, id).ok_or(AppError::Busy)
            }
            Answer::Nothing { state, reason } => Ok(AskDocument::Nothing {
                trial: (),
                state: state.to_owned(),
                reason,
            }),
            Answer::Refused(refusal) => Err(AppError::Refused(refusal)),
            Answer::Busy => Err(AppError::Busy),
        };

        // The client may have disconnected. The trial is then given to another client after its
        // time limit.
        let _ = reply.send(document);
    }

    /// Tells all waiting clients that this coordinator does not lead, so that they ask the new
    /// leader.
    pub(super) fn reject_all(&mut self) {
        for (_, reply) in std::mem::take(&mut self.waiting).into_values() {
            let _ = reply.send(Err(AppError::NotLeader));
        }
    }
}

/// Tells the main loop that the client no longer waits, so that a disconnected client gets no
/// trial.
struct CancelOnDrop<'a> {
    app: &'a App,
    key: (SweepId, u64),
    client: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let key = self.key;
        let client = self.client;
        // If this fails because the main loop is busy, the client gets a trial, which is given to
        // another client after its time limit.
        let _ = self.app.try_send(Input::CancelAskTrial { key, client });
    }
}

impl App {
    /// Asks for a trial of an external sweep. Waits until the sampler has suggested one.
    pub(crate) async fn ask_trial(
        &self,
        sweep: SweepId,
        request_id: u64,
    ) -> Result<AskDocument, AppError> {
        let (reply, answer) = oneshot::channel();
        let client = self.next_client.fetch_add(1, Ordering::Relaxed);
        let key = (sweep, request_id);
        self.try_send(Input::AskTrial { key, client, reply })?;

        let cancel_on_drop = CancelOnDrop {
            app: self,
            key,
            client,
        };

        let answer = self.wait_for_answer(answer).await?;
        std::mem::forget(cancel_on_drop); // the client has its answer
        answer
    }
}
