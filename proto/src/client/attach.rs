//! Both ends of a byte stream between a client and a running trial. Each stream has its own
//! connection, so a slow reader delays nothing else.

use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio_stream::StreamExt;
use tokio_util::io::ReaderStream;

use super::{ClientError, Fleet};
use crate::pb::Passage;

const BUFFER_BYTES: usize = 64 << 10;

impl Fleet {
    /// Opens the client's end of a stream. A lost connection looks like the end of the stream.
    ///
    /// # Errors
    /// The trial is not running, or belongs to another user.
    pub async fn attach(&self, trial: &str) -> Result<DuplexStream, ClientError> {
        self.open_passage(
            Passage {
                trial: trial.to_owned(),
                ..Passage::default()
            },
            false,
        )
        .await
    }

    /// Opens the worker's end of the stream that a client has requested.
    ///
    /// # Errors
    /// The client no longer waits.
    pub async fn answer(&self, request: u64) -> Result<DuplexStream, ClientError> {
        self.open_passage(
            Passage {
                request,
                ..Passage::default()
            },
            true,
        )
        .await
    }

    async fn open_passage(
        &self,
        first_message: Passage,
        is_worker: bool,
    ) -> Result<DuplexStream, ClientError> {
        // A new client has a connection of its own.
        let fleet = Fleet::at(self.address(), self.token())?;
        let (caller_end, network_end) = tokio::io::duplex(BUFFER_BYTES);
        let (reader, mut writer) = tokio::io::split(network_end);
        let data = ReaderStream::with_capacity(reader, BUFFER_BYTES).map_while(Result::ok);
        let outgoing = tokio_stream::once(first_message).chain(data.map(|data| Passage {
            data,
            ..Passage::default()
        }));

        let mut incoming = if is_worker {
            fleet.call(fleet.worker().answer(outgoing)).await?
        } else {
            fleet.call(fleet.control().attach(outgoing)).await?
        };

        tokio::spawn(async move {
            while let Ok(Some(message)) = incoming.message().await {
                writer.write_all(&message.data).await?;
            }
            writer.shutdown().await
        });
        Ok(caller_end)
    }
}
