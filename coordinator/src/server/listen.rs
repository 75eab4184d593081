//! Opens the port of a coordinator, and makes its address known.

use std::net::SocketAddr;

use tokio::net::TcpListener;

use super::disk::Disk;
use crate::config::error::StartError;

pub(crate) async fn bind(listen: SocketAddr) -> Result<TcpListener, StartError> {
    TcpListener::bind(listen)
        .await
        .map_err(|source| StartError::Listen { listen, source })
}

/// Writes the address to the data directory, where local clients find it. Logs a hint if only local
/// clients can connect to the address.
pub(crate) fn publish_address(disk: &Disk, address: SocketAddr) {
    if address.ip().is_loopback() {
        tracing::info!(
            "only this machine can connect to {address}; for workers on other machines, start bonfire coordinator --listen 0.0.0.0"
        );
    }
    if let Err(error) = disk.data.publish_address(address) {
        // The disk is probably full. The coordinator serves nevertheless, but clients must know its
        // address.
        tracing::warn!(%error, "the address file cannot be written");
    }
}

/// Logs that the coordinator accepts connections.
pub(crate) fn log_listening(disk: &Disk, address: SocketAddr) {
    tracing::info!(%address, data = %disk.data.path().display(), "the coordinator listens");
}
