//! Notices workers that train on while the coordinator of their fleet is stopped. They cannot find
//! the coordinator of a command.

use std::fs;

use bonfire_client::{Error, Location, documents, text};
use bonfire_domain::id::WorkerId;
use bonfire_domain::view::FleetDocument;
use bonfire_store::ownership::LOCK_FILE;

use super::{Owner, has_local_workers, worker_folders};
use crate::connect::Link;

impl Link {
    /// A sentence about such workers, if a command has opened the data directory of their fleet.
    /// That may also be another command, such as `open`.
    ///
    /// # Errors
    /// The coordinator does not answer.
    pub async fn stranded_workers(&self) -> Result<Option<String>, Error> {
        let Location::Directory(data) = &self.location else {
            return Ok(None);
        };
        if self.owner() == Owner::Fleet || has_local_workers(data).is_some() {
            return Ok(None);
        }

        // The workers of `up` have ended with their coordinator. Their lock files have their ids.
        let ended: Vec<_> = worker_folders(data)
            .filter_map(|folder| {
                let id = fs::read_to_string(folder.join(LOCK_FILE)).ok()?;
                Some(WorkerId(id.parse().ok()?).to_string())
            })
            .collect();
        let fleet: FleetDocument = documents::get(&self.fleet, documents::FLEET).await?;
        let busy = fleet
            .workers
            .iter()
            .filter(|one| {
                !one.running.is_empty() && (self.local().is_some() || one.state != "ready")
            })
            .filter(|one| !ended.contains(&one.id))
            .count();
        Ok((busy > 0).then(|| {
            format!(
                "the coordinator of {} is stopped, and {} may still be training",
                self.place(),
                text::count(busy as u64, "worker")
            )
        }))
    }
}
