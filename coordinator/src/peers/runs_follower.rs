//! Applies the changes in the Raft log to this coordinator's database of runs.
//!
//! A follower that gets a snapshot skips log entries, and snapshots do not contain the database. So
//! that follower copies the leader's whole database.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_proto::Token;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::io::AsyncWriteExt;
use tokio::sync::{mpsc, watch};

use super::requests::get_stream;
use crate::app::RunsEntry;
use crate::replication::group::Coordinators;
use crate::tracking::runs::Runs;

/// Time before another attempt to copy the database of the leader.
const PAUSE: Duration = Duration::from_millis(500);
/// A copy is given up after this time without data, because its sender may hang.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A marker file that exists while the database lacks changes that are no longer in the log. These
/// changes must be copied from another coordinator.
fn incomplete_marker_path(runs: &Runs) -> PathBuf {
    runs.path().with_extension("incomplete")
}

pub(super) fn is_incomplete(runs: &Runs) -> bool {
    incomplete_marker_path(runs).exists()
}

pub(super) fn set_complete(runs: &Runs) {
    let _ = std::fs::remove_file(incomplete_marker_path(runs)); // usually there is none
}

/// Applies entries in order, until the log is closed.
pub(super) async fn apply_entries(
    runs: Runs,
    mut entries: mpsc::UnboundedReceiver<RunsEntry>,
    leader: watch::Receiver<Option<u64>>,
    nodes: Coordinators,
    token: Token,
) {
    // Copy the database again if a restart has interrupted the copying.
    let mut next = if is_incomplete(&runs) {
        Some(RunsEntry::Skipped)
    } else {
        entries.recv().await
    };

    while let Some(entry) = next {
        match entry {
            RunsEntry::Change { index, data } => runs.apply_entry(index, &data).await,
            RunsEntry::Skipped => copy_from_leader(&runs, &leader, &nodes, &token).await,
        }
        next = entries.recv().await;
    }
}

/// Copies the leader's database. Retries until the copy succeeds.
async fn copy_from_leader(
    runs: &Runs,
    leader: &watch::Receiver<Option<u64>>,
    nodes: &Coordinators,
    token: &Token,
) {
    // If the marker cannot be written, the copying is not repeated after a restart.
    let _ = std::fs::write(incomplete_marker_path(runs), "");
    tracing::info!("copying the database of runs from the leader");

    loop {
        let leader = leader.borrow().filter(|id| *id != nodes.own_id);
        let result = match leader.and_then(|id| nodes.addresses.get(&id)) {
            Some(address) => copy_database(runs, address, token).await,
            None => Err("no other coordinator leads".to_owned()),
        };
        let Err(error) = result else { break };
        tracing::warn!(error, "cannot copy the database of runs yet");
        tokio::time::sleep(PAUSE).await;
    }
}

/// Replaces the database by a copy of another coordinator's database, which includes the changes of
/// all skipped entries.
pub(super) async fn copy_database(runs: &Runs, from: &str, token: &Token) -> Result<(), String> {
    let body = get_stream(from, token, "/v1/peers/runs").await?;
    let to = runs.path().with_extension("copy");
    write_file(body, &to).await.map_err(|e| e.to_string())?;
    runs.replace(to).await.map_err(|e| e.to_string())?;
    set_complete(runs);
    Ok(())
}

async fn write_file(mut body: Incoming, to: &Path) -> std::io::Result<()> {
    let mut file = tokio::fs::File::create(to).await?;
    while let Some(frame) = tokio::time::timeout(STALL_TIMEOUT, body.frame()).await? {
        if let Ok(data) = frame.map_err(std::io::Error::other)?.into_data() {
            file.write_all(&data).await?;
        }
    }
    file.sync_all().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_interrupted_copy_is_repeated_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let runs = Runs::open(dir.path()).unwrap();
        let (entry_sender, entries) = mpsc::unbounded_channel();
        entry_sender.send(RunsEntry::Skipped).unwrap();
        let (_leader_sender, leader) = watch::channel(None);
        let nodes = Coordinators::default();
        let token = Token::from_bits([7; 32]);
        let is_marked = async {
            while !is_incomplete(&runs) {
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = apply_entries(runs.clone(), entries, leader, nodes, token) => panic!("there is no leader"),
            () = is_marked => {}
        }
        let reopened = Runs::open(dir.path()).unwrap();
        assert!(is_incomplete(&reopened));
        set_complete(&reopened);
        assert!(!is_incomplete(&reopened));
    }
}
