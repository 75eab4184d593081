//! Forwards the connections of workers and clients from a follower to the leader.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::watch;

use crate::access::tls::Encryption;
use crate::api::http::without_leader;
use crate::config::Limits;
use crate::server::accept::answer_once;

/// Timeout for connecting to the leader.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// After a change of the leader, connections to the old leader stay open this long for its last
/// responses.
const DRAIN_TIME: Duration = Duration::from_millis(250);

/// Forwards a connection to the leader. If no leader can be reached, answers one request itself.
pub(super) async fn forward(
    mut client: TcpStream,
    leader_address: Option<String>,
    limits: Limits,
    encryption: Option<Encryption>,
) {
    let connection = match leader_address {
        Some(leader_address) => {
            tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(leader_address))
                .await
                .ok()
                .and_then(Result::ok)
        }
        None => None,
    };
    let Some(mut leader) = connection else {
        answer_once(client, &limits, encryption, without_leader).await;
        return;
    };

    let _ = leader.set_nodelay(true);
    // Ends when either side closes the connection.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut leader).await;
}

/// Waits until another coordinator has replaced the leader `id`. The caller then closes its
/// connection to the old leader, because a leader that hangs closes no connections itself.
///
/// Keeps waiting while no leader is known: this coordinator may only have missed some heartbeats.
pub(super) async fn wait_until_replaced(id: Option<u64>, mut leader: watch::Receiver<Option<u64>>) {
    let replaced = leader.wait_for(|current| id.is_some() && current.is_some() && *current != id);
    // An error means that this coordinator is no longer a follower.
    drop(replaced.await);
    tokio::time::sleep(DRAIN_TIME).await;
}

#[cfg(test)]
mod tests {
    use bonfire_proto::Token;
    use bonfire_proto::client::{ClientError, Fleet};
    use bytes::Bytes;
    use http::{Method, StatusCode};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_coordinator_without_a_leader_is_healthy_but_not_ready() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, None, Limits::default(), None));
            }
        });
        let fleet = Fleet::at(&address, &Token::from_bits([7; 32])).unwrap();
        let http = fleet.blobs();
        let get = |path| http.call(Method::GET, path, Bytes::new());
        assert_eq!(get("/healthz").await.unwrap().0, StatusCode::OK);
        let ready = get("/readyz").await.unwrap().0;
        assert_eq!(ready, StatusCode::SERVICE_UNAVAILABLE);
        let closed = get("/v1/sweeps").await.unwrap_err();
        assert!(matches!(closed, ClientError::Unreachable { .. }));
        let error = fleet.hello().await.unwrap_err();
        assert!(matches!(error, ClientError::Unreachable { .. }));
        assert!(error.to_string().contains("no leader"), "{error}");
    }
}
