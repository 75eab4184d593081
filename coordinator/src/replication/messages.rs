//! Sends the messages of Raft to the other coordinators, several in one request.

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_proto::Token;
use bonfire_proto::blobs::HttpClient;
use bonfire_proto::client::Fleet;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use http::Method;
use tokio::sync::mpsc;

use super::group::{Coordinators, peer_address};

/// Maximum number of messages that wait for one coordinator. Further ones are dropped, and Raft sends them again.
const MESSAGES_MAX: usize = 4_096;
/// Messages are added to a request until it has this size.
const BODY_BYTES_TARGET: usize = 4 << 20;
/// Time before the next request after a failed one.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Timeout for the response to a request with messages. Such requests are not repeated, because Raft sends lost messages again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Queues for Raft messages to the other coordinators, by node id.
pub(crate) struct Peers(BTreeMap<u64, mpsc::Sender<Vec<u8>>>);

impl Peers {
    pub(crate) fn start(nodes: &Coordinators, token: &Token) -> Peers {
        let queue = |(id, address): (&u64, &String)| {
            let (sender, queue) = mpsc::channel(MESSAGES_MAX);
            let address = peer_address(address).unwrap_or_default();
            if let Ok(fleet) = Fleet::at(&address, token) {
                let path = format!("/v1/peers/{}/log/{}", nodes.own_id, nodes.generation);
                tokio::spawn(send_messages(path, fleet.blobs(), queue));
            }
            (*id, sender)
        };
        Peers(nodes.others().map(queue).collect())
    }

    /// Sends a message without waiting. Raft repeats lost messages.
    pub(crate) fn send(&self, to: u64, message: Vec<u8>) {
        if let Some(queue) = self.0.get(&to) {
            let _ = queue.try_send(message);
        }
    }
}

/// Sends the queued messages to one coordinator, one request at a time, until the queue is closed.
async fn send_messages(path: String, to: HttpClient, mut queue: mpsc::Receiver<Vec<u8>>) {
    while let Some(first) = queue.recv().await {
        let mut body = BytesMut::new();
        append_message(&mut body, &first);
        while body.len() < BODY_BYTES_TARGET
            && let Ok(next) = queue.try_recv()
        {
            append_message(&mut body, &next);
        }
        let sent = to.call(Method::POST, &path, body.freeze());
        if !matches!(
            tokio::time::timeout(RESPONSE_TIMEOUT, sent).await,
            Ok(Ok(_))
        ) {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Adds a message to a request, with its length in front.
fn append_message(body: &mut BytesMut, message: &[u8]) {
    body.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
    body.put_slice(message);
}

/// Splits the body of a request into its messages. An incomplete one at the end is ignored.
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
