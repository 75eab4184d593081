//! A client for the report stream of a worker.

use bonfire_domain::WallMs;
use bonfire_domain::model::metric::ReportBatch;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{ClientError, Fleet, Receiver};
use crate::pb;
use crate::wire::Ack;

/// Maximum number of batches that wait to be sent.
const OUTGOING_MAX: usize = 16;

/// Sends batches.
pub struct ReportSender {
    address: String,
    outgoing: mpsc::Sender<pb::ReportBatch>,
}

/// Receives acknowledgements.
pub type ReportReceiver = Receiver<pb::ReportAck, Ack>;

impl ReportSender {
    /// Sends a batch. Waits if the connection is slow.
    ///
    /// # Errors
    /// [`ClientError::Unreachable`] after the stream has ended.
    pub async fn send(&self, batch: ReportBatch) -> Result<(), ClientError> {
        self.send_at(batch, WallMs(0)).await
    }

    /// Like [`ReportSender::send`], with the time on this machine, so that the coordinator can
    /// convert the batch to its own clock.
    ///
    /// # Errors
    /// As [`ReportSender::send`].
    pub async fn send_at(&self, batch: ReportBatch, now: WallMs) -> Result<(), ClientError> {
        let mut message = pb::ReportBatch::from(batch);
        message.sent_ms = now.0;
        self.outgoing
            .send(message)
            .await
            .map_err(|_| super::session::stream_ended(&self.address))
    }
}

pub(super) async fn open(fleet: &Fleet) -> Result<(ReportSender, ReportReceiver), ClientError> {
    let (outgoing, batches) = mpsc::channel(OUTGOING_MAX);
    let mut client = fleet.worker();
    let incoming = fleet
        .call(client.report(ReceiverStream::new(batches)))
        .await?;
    let receiver = Receiver::new(fleet.address(), incoming);
    let address = fleet.address().to_owned();
    Ok((ReportSender { address, outgoing }, receiver))
}
