//! A client for the control stream of a worker.

use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::model::worker::WorkerInfo;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{ClientError, Fleet, Receiver};
use crate::pb;
use crate::wire::{EVENTS_MAX, FromWorker, ToWorker};

/// Maximum number of messages that wait to be sent.
const OUTGOING_MAX: usize = 64;
/// Maximum size of the events in one message. A larger event is sent alone.
const EVENTS_BYTES_MAX: usize = 1 << 20;

/// Sends messages to the coordinator. Dropping the sender closes this direction of the stream.
pub struct SessionSender {
    address: String,
    outgoing: mpsc::Sender<pb::FromWorker>,
}

/// Receives messages from the coordinator.
pub type SessionReceiver = Receiver<pb::ToWorker, ToWorker>;

impl SessionSender {
    /// Sends a message. Waits if the connection is slow. Many events are sent as several messages.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] after the stream has ended.
    pub async fn send(&self, message: FromWorker) -> Result<(), ClientError> {
        let FromWorker::Events(events) = message else {
            return self.queue(message.into()).await;
        };

        let mut batch = pb::Events::default();
        let mut bytes = 0;
        for event in events {
            let event = pb::NumberedEvent::from(event);
            bytes += event.encoded_len();
            if !batch.events.is_empty()
                && (bytes > EVENTS_BYTES_MAX || batch.events.len() >= EVENTS_MAX)
            {
                self.queue(events_message(std::mem::take(&mut batch)))
                    .await?;
                bytes = event.encoded_len();
            }
            batch.events.push(event);
        }
        self.queue(events_message(batch)).await
    }

    async fn queue(&self, message: pb::FromWorker) -> Result<(), ClientError> {
        self.outgoing
            .send(message)
            .await
            .map_err(|_| stream_ended(&self.address))
    }
}

pub(super) async fn open(
    fleet: &Fleet,
    info: WorkerInfo,
    status: WorkerStatus,
) -> Result<(SessionSender, SessionReceiver), ClientError> {
    let (outgoing, messages) = mpsc::channel(OUTGOING_MAX);
    let hello = FromWorker::Hello { info, status };
    // Cannot fail, because the channel is empty.
    let _ = outgoing.try_send(hello.into());

    let mut client = fleet.worker();
    let incoming = fleet
        .call(client.session(ReceiverStream::new(messages)))
        .await?;
    let receiver = Receiver::new(fleet.address(), incoming);
    let address = fleet.address().to_owned();
    Ok((SessionSender { address, outgoing }, receiver))
}

fn events_message(events: pb::Events) -> pb::FromWorker {
    pb::FromWorker {
        message: Some(pb::from_worker::Message::Events(events)),
    }
}

pub(super) fn stream_ended(address: &str) -> ClientError {
    ClientError::Unreachable {
        address: address.to_owned(),
        reason: "the stream has ended".to_owned(),
        cause: None,
    }
}
