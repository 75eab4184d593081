//! Clients that wait for a trial of an external sweep. The trials of such a sweep do not run on
//! workers: clients ask for them, and run them themselves.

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

/// Identifies a request for a trial. A client that repeats its request uses the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AskKey {
    pub(super) sweep: SweepId,
    /// The request id.
    pub(super) request: u64,
}

#[derive(Debug)]
struct Waiter {
    /// A new number for each call of [`App::ask_trial`]. Tells a repeated request from the first.
    client: u64,
    reply: AskReply,
}

/// The waiting clients. The leader limits their number.
#[derive(Debug, Default)]
pub(super) struct WaitingClients {
    waiting: BTreeMap<AskKey, Waiter>,
}

impl WaitingClients {
    /// Adds a client. If the client repeats a request, the earlier request is no longer answered.
    pub(super) fn add(&mut self, key: AskKey, client: u64, reply: AskReply) {
        self.waiting.insert(key, Waiter { client, reply });
    }

    /// Removes a client that no longer waits. Returns false if the client already has its answer,
    /// or if a repetition of its request has replaced it.
    pub(super) fn remove(&mut self, key: AskKey, client: u64) -> bool {
        let is_waiting = self
            .waiting
            .get(&key)
            .is_some_and(|waiter| waiter.client == client);
        is_waiting && self.waiting.remove(&key).is_some()
    }

    pub(super) fn answer(
        &mut self,
        cluster: &Cluster,
        leader: &Leader,
        key: AskKey,
        answer: Answer,
    ) {
        let Some(Waiter { reply, .. }) = self.waiting.remove(&key) else {
            return;
        };

        let document = match answer {
            // There is no document if the trial has just ended or was given to another client.
            // This client then gets `Busy`, asks again, and gets another trial.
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
        for waiter in std::mem::take(&mut self.waiting).into_values() {
            let _ = waiter.reply.send(Err(AppError::NotLeader));
        }
    }
}

/// Tells the main loop that the client no longer waits, so that a disconnected client gets no
/// trial.
struct CancelOnDrop<'a> {
    app: &'a App,
    key: AskKey,
    client: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let key = self.key;
        let client = self.client;
        // If the main loop is busy, the cancellation is lost, and the client is still assigned a
        // trial. That trial is given to another client after its time limit.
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
        let key = AskKey {
            sweep,
            request: request_id,
        };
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
