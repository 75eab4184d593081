//! Sends Raft messages to the other coordinators. Small messages are batched into one request, and
//! large messages are sent in chunks.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_consensus::is_heartbeat;
use bonfire_proto::Token;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::client::Fleet;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::{Method, StatusCode};
use tokio::sync::mpsc;

use super::chunks;
use super::group::{Coordinators, peer_address};

/// Maximum number of messages that are queued for one coordinator. Further messages are dropped,
/// and Raft sends them again.
const MESSAGES_MAX: usize = 4_096;
/// Messages are added to a request until the request has this size. A single message that is larger
/// is sent in chunks.
const BODY_BYTES_TARGET: usize = 4 << 20;
/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for the response to a request with messages. Such requests are not repeated, because
/// Raft sends lost messages again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Queues for Raft messages to the other coordinators, by node id.
pub(crate) struct Peers(BTreeMap<u64, mpsc::Sender<Vec<u8>>>);

impl Peers {
    pub(crate) fn start(nodes: &Coordinators, token: &Token) -> Peers {
        let mut queues = BTreeMap::new();
        for (id, address) in nodes.others() {
            let (sender, queue) = mpsc::channel(MESSAGES_MAX);
            let address = peer_address(address).unwrap_or_default();
            if let Ok(fleet) = Fleet::at(&address, token) {
                let message_sender = MessageSender {
                    path: format!("/v1/peers/{}/log/{}", nodes.own_id, nodes.generation),
                    to: fleet.blobs(),
                    queue,
                };
                tokio::spawn(message_sender.run());
            }
            queues.insert(*id, sender);
        }
        Peers(queues)
    }

    /// Sends a message without waiting. Raft repeats lost messages.
    pub(crate) fn send(&self, to: u64, message: Vec<u8>) {
        if let Some(queue) = self.0.get(&to) {
            let _ = queue.try_send(message);
        }
    }
}

/// Sends the queued messages to one coordinator, one request at a time.
struct MessageSender {
    path: String,
    to: HttpClient,
    queue: mpsc::Receiver<Vec<u8>>,
}

impl MessageSender {
    /// Ends when the queue is closed.
    async fn run(mut self) {
        while let Some(first) = self.queue.recv().await {
            let mut body = BytesMut::new();
            let mut next = Some(first);
            while let Some(message) = next.take_if(|message| message.len() <= BODY_BYTES_TARGET) {
                append_message(&mut body, &message);
                if body.len() < BODY_BYTES_TARGET {
                    next = self.queue.try_recv().ok();
                }
            }

            if !body.is_empty() {
                self.post(&self.path, body.freeze()).await;
            }
            if let Some(large) = next {
                self.send_in_chunks(&large).await;
            }
        }
    }

    /// Sends a large message, usually a snapshot, in chunks.
    ///
    /// Heartbeats are still sent between the chunks, because the leader would step down if its only
    /// follower did not answer. Other messages are dropped: the follower would refuse entries that
    /// arrive before its snapshot, and the leader would then send the snapshot again.
    async fn send_in_chunks(&mut self, message: &[u8]) {
        let path = format!("{}/pieces", self.path);
        for chunk in chunks::split(message) {
            let mut body = BytesMut::new();
            while let Ok(queued) = self.queue.try_recv() {
                if is_heartbeat(&queued) {
                    append_message(&mut body, &queued);
                }
            }
            if !body.is_empty() {
                self.post(&self.path, body.freeze()).await;
            }

            match self.post(&path, chunk).await {
                Some(status) if status.is_success() && !self.queue.is_closed() => {}
                _ => return,
            }
        }
    }

    /// Sends one request. If there is no response, pauses and returns `None`.
    async fn post(&self, path: &str, body: Bytes) -> Option<StatusCode> {
        let sent = self.to.call(Method::POST, path, body);
        if let Ok(Ok((status, _))) = tokio::time::timeout(RESPONSE_TIMEOUT, sent).await {
            return Some(status);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        None
    }
}

/// Adds a message to a request, with its length in front.
fn append_message(body: &mut BytesMut, message: &[u8]) {
    body.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    body.put_slice(message);
}

/// Splits the body of a request into its messages. An incomplete message at the end is ignored.
pub(crate) fn split_messages(mut body: Bytes) -> Vec<Vec<u8>> {
    let mut messages = Vec::new();
    while body.len() >= 4 {
        let length = body.get_u32() as usize;
        if length > body.len() {
            break;
        }
        messages.push(body.split_to(length).to_vec());
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_messages_are_sent_in_one_request() {
        let mut body = BytesMut::new();
        append_message(&mut body, b"one");
        append_message(&mut body, b"");
        append_message(&mut body, b"three");
        let incomplete = body.clone().freeze().slice(..body.len() - 1);
        let expected = [b"one".to_vec(), Vec::new(), b"three".to_vec()];
        assert_eq!(split_messages(body.freeze()), expected);
        assert_eq!(split_messages(incomplete), expected[..2]);
    }
}
