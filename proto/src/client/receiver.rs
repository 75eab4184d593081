//! Receives messages from any gRPC stream.

use std::convert::Infallible;
use std::marker::PhantomData;

use tonic::Streaming;

use super::ClientError;

/// Receives messages of type `M` and converts them to `T`.
pub struct Receiver<M, T> {
    address: String,
    stream: Streaming<M>,
    target: PhantomData<fn() -> T>,
}

impl<M, T> Receiver<M, T>
where
    T: TryFrom<M>,
    ClientError: From<T::Error>,
{
    pub(super) fn new(address: &str, stream: Streaming<M>) -> Receiver<M, T> {
        Receiver {
            address: address.to_owned(),
            stream,
            target: PhantomData,
        }
    }

    /// The next message; `None` when the coordinator has ended the stream.
    ///
    /// # Errors
    /// [`ClientError`] if the connection is lost, the message is invalid, or a watched object was
    /// deleted.
    pub async fn next(&mut self) -> Result<Option<T>, ClientError> {
        match self.stream.message().await {
            Ok(message) => Ok(message.map(T::try_from).transpose()?),
            Err(status) => Err(ClientError::from_status(&self.address, &status)),
        }
    }
}

impl From<Infallible> for ClientError {
    fn from(never: Infallible) -> ClientError {
        match never {}
    }
}
