//! A coordinator in this process that keeps blobs in an object store, for `run --store`.

use bonfire_client::{Error, Location};
use bonfire_coordinator::store_of;
use bonfire_proto::client::Fleet;

use super::local::{CommandSettings, LocalCoordinator, is_listening};
use super::{IfMissing, Link, Local};
use crate::args::Global;

impl Link {
    /// Like [`Link::open`], for a command that needs blobs. If it starts the coordinator, that
    /// first checks its store: the given one, or else the one that the data directory has.
    ///
    /// # Errors
    /// The store cannot be used, or a fleet without it is already running.
    pub async fn open_with_store(
        global: &Global,
        if_missing: IfMissing,
        given: Option<&str>,
    ) -> Result<Link, Error> {
        let addresses = global.addresses();
        let data = global.data_dir();
        let is_running = |place: String| {
            let text =
                format!("--store is for a coordinator that this command starts, but {place}");
            Error::invalid(text).hint("leave out --store to use that fleet, whose store is in its coordinator's configuration")
        };
        if !addresses.is_empty() && given.is_some() {
            let addresses = addresses.join(",");
            return Err(is_running(format!("the fleet at {addresses} is given")));
        }

        let stored = store_of(&data).filter(|_| addresses.is_empty() && !global.only_reads);
        let is_missing = if_missing == IfMissing::Fail && !data.join("format").exists();
        let Some(store) = given.or(stored.as_deref()).filter(|_| !is_missing) else {
            return Link::open(global, if_missing).await;
        };

        let started = if is_listening(&data).await {
            None
        } else {
            LocalCoordinator::for_command(&data, Some(store), &CommandSettings::of(global)).await?
        };
        match started {
            Some(coordinator) => {
                let fleet = Fleet::at(&coordinator.address(), coordinator.token())?;
                let local = Local(Some(coordinator));
                Link::new(global, fleet, local, Location::Directory(data)).await
            }
            None if stored.as_deref() == Some(store) => Link::open(global, if_missing).await,
            None => Err(is_running(format!("another one uses {}", data.display()))),
        }
    }
}
