//! Both ends of a byte stream between a client and a running trial. Each stream has its own
//! connection, so a slow reader delays nothing else.

use tokio::io::{AsyncWriteExt, DuplexStream};
use tokio_stream::StreamExt;
use tokio_util::io::ReaderStream;

use super::{ClientError, Fleet};
use crate::pb::Passage;

const BUFFER_BYTES: usize = 64 << 10;

impl Fleet {
    /// The client's end. A lost connection looks like the end of the stream.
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

    /// The worker's end.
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
        first: Passage,
        is_worker: bool,
    ) -> Result<DuplexStream, ClientError> {
        let own = Fleet::at(self.address(), self.token())?;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let (reader, mut writer) = tokio::io::split(far);
        let data = ReaderStream::with_capacity(reader, BUFFER_BYTES).map_while(Result::ok);
        let outgoing = tokio_stream::once(first).chain(data.map(|data| Passage {
            data,
            ..Passage::default()
        }));

        let mut incoming = if is_worker {
            own.call(own.worker().answer(outgoing)).await?
        } else {
            own.call(own.control().attach(outgoing)).await?
        };

        tokio::spawn(async move {
            while let Ok(Some(message)) = incoming.message().await {
                writer.write_all(&message.data).await?;
            }
            writer.shutdown().await
        });
        Ok(near)
    }
}
