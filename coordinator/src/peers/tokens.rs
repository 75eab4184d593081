//! Copies named tokens from the other coordinators. A token is created in the data directory of one of them.

use std::path::PathBuf;
use std::time::Duration;

use bonfire_proto::Token;

use super::bootstrap::get_json;
use super::interface::PeerServer;
use crate::tokens::merge;

/// Time between two requests. They must be repeated, because `bonfire token` changes the file without telling the coordinator.
const PAUSE: Duration = Duration::from_secs(2);

/// Regularly copies the tokens. Never returns.
pub(super) async fn copy_tokens(peer_server: PeerServer, token: Token, data: PathBuf) {
    loop {
        let nodes = peer_server.nodes();
        for (_, address) in nodes.others() {
            let Ok(other_tokens) = get_json(address, &token, "/v1/peers/tokens").await else {
                continue;
            };
            let data = data.clone();
            let merged = tokio::task::spawn_blocking(move || merge(&data, other_tokens));
            if let Ok(Err(error)) = merged.await {
                tracing::warn!(%error, "cannot store the tokens of another coordinator");
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
