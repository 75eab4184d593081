//! Continues a sweep in the pools with which it has run, so that it does not train on the login
//! node of a cluster.

use bonfire_client::{Error, documents};
use bonfire_domain::view::FleetDocument;

use super::Foreground;
use crate::connect::local::Owner;
use crate::output::note;

impl Foreground {
    /// Gets workers from the pools of a sweep from now on, if it has any. Must be called before a
    /// command adds work to the sweep. `--pool`, `--workers` and `--slots` come first, and a fleet
    /// has its own workers.
    ///
    /// # Errors
    /// The file of the pools cannot be read, another command has a coordinator without pools, or
    /// the data directory belongs to a stopped fleet.
    pub async fn use_pools_of(&mut self, sweep: &str) -> Result<(), Error> {
        self.check_no_stopped_fleet().await?;

        let has_flags = self.local.size.workers.is_some() || self.local.size.slots.is_some();
        let is_decided = self.pools.is_some() || has_flags || self.link.owner() == Owner::Fleet;
        let Some(file) = self.link.pool_file(sweep).filter(|_| !is_decided) else {
            return Ok(());
        };
        let uses = format!("{sweep} uses the pools of {}", file.display());
        if !self.is_local() {
            let fleet: FleetDocument = documents::get(&self.link.fleet, documents::FLEET).await?;
            if fleet.pools.is_empty() && !self.link.is_sweep_locked(sweep) {
                let text = format!("{uses}, but another command runs here without pools");
                return Err(Error::failed(text).hint("try again when that has ended"));
            }
            return Ok(());
        }
        let restarted = self.link.restart_with_pools(&file).await;
        restarted.map_err(|failure| {
            let hint = "correct that file, or train on this machine with --workers 1";
            failure.context(&uses).hint(hint)
        })?;
        note(&uses);
        self.pools = Some(file);
        Ok(())
    }
}
