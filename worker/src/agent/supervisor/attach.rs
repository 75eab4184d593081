//! Connects a client's stream to the executor of the client's trial.

use std::io;
use std::time::Duration;

use bonfire_domain::id::AttemptId;
use bonfire_runtime::machine::random;
use bonfire_runtime::protocol::attach::relay;
use bonfire_runtime::protocol::frames::{BlobSocket, ExecutorOrder};
use tokio::io::AsyncReadExt;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::SlotSupervisors;
use crate::agent::slot::SlotOrder;

/// How long to wait for the executor to connect. An executor only answers while its program runs or
/// waits for a client, and not during `setup`.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

impl SlotSupervisors {
    /// Relays the client's stream to the attempt's executor. If no executor has the attempt's
    /// program, the stream ends at once. That is always so on a worker with `--no-programs`.
    pub(in crate::agent) fn attach(&self, id: AttemptId, request: u64) {
        let slot = self.supervisors.iter().find(|slot| {
            slot.attempts.iter().any(|attempt| {
                attempt.id == id && attempt.folder.is_some() && attempt.end.is_none()
            })
        });

        // The order is sent before the task starts, because a moment later the slot may run the
        // trial of another user.
        let invitation = slot.and_then(|slot| invite(&slot.orders).ok());
        let upstream = self.loaders.own.fetcher.upstream.borrow().clone();

        tokio::spawn(async move {
            let client = upstream?.fleet.answer(request).await.ok()?;
            let Invitation { listener, secret } = invitation?;
            let accept = async move {
                let (mut executor, _) = listener.accept().await.ok()?;
                (executor.read_u128_le().await.ok()? == secret).then_some(executor)
            };
            relay(client, timeout(ANSWER_TIMEOUT, accept).await.ok()??).await;
            Some(())
        });
    }
}

/// The socket to which the executor is asked to connect.
struct Invitation {
    listener: UnixListener,
    /// The executor sends this first, to prove who has connected.
    secret: u128,
}

fn invite(orders: &mpsc::Sender<SlotOrder>) -> io::Result<Invitation> {
    // Half of the queue stays free, so that an order to end the attempt always fits.
    if orders.capacity() < orders.max_capacity() / 2 {
        return Err(io::ErrorKind::ResourceBusy.into());
    }

    let name = format!("bonfire-attach-{:016x}", random()?);
    let secret = (u128::from(random()?) << 64) | u128::from(random()?);
    let listener = UnixListener::bind(format!("\0{name}"))?;
    orders
        .try_send(SlotOrder::Executor(ExecutorOrder::Attach(BlobSocket {
            name,
            secret,
        })))
        .map_err(|_| io::ErrorKind::BrokenPipe)?;
    Ok(Invitation { listener, secret })
}
