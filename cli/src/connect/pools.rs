//! A coordinator in this process that asks a cluster for workers, for `run --pool`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Instant;

use bonfire_client::{Error, Location};
use bonfire_coordinator::{CoordinatorConfig, PoolConfig, read_pool_file, store_of};
use bonfire_proto::client::{self, Fleet};

use super::local::{LocalCoordinator, RETRY_PAUSE, SHORT_COMMAND_MAX};
use super::{Link, Local, read_config};
use crate::args::Global;
use crate::output::warn;

/// File in a data directory with the last port. If the command was killed, its workers wait at this
/// port for the next one.
const PORT: &str = "pool-port";
/// Folder in a data directory with a link to the file of pools for each sweep that has run with
/// one.
const SWEEP_POOLS: &str = "sweep-pools";

impl Link {
    /// Opens the data directory, with a coordinator that has the pools of this file.
    ///
    /// # Errors
    /// The file is invalid, or a coordinator is already running.
    pub async fn open_with_pools(
        global: &Global,
        file: &Path,
        store: Option<&str>,
    ) -> Result<Link, Error> {
        let pools = read_pools(file)?;
        let data = global.data_dir();
        let is_running = |place: String| {
            let text = format!("--pool is for a coordinator that this command starts, but {place}");
            Error::invalid(text).hint("leave out --pool to use that fleet, whose pools are in its coordinator's configuration")
        };
        if !global.addresses().is_empty() {
            return Err(is_running(format!(
                "the fleet at {} is given",
                global.addresses().join(",")
            )));
        }
        let coordinator = start(&data, pools, store, global.mlflow.clone())
            .await?
            .ok_or_else(|| is_running(format!("another one uses {}", data.display())))?;
        let address = coordinator.address();
        let token = coordinator.token().clone();
        let local = Local(Some(coordinator));
        let fleet = client::connect(&[address], &token).await?;
        Link::new(global, fleet, local, Location::Directory(data)).await
    }

    /// Replaces the coordinator in this process by one that has the pools of this file.
    ///
    /// # Errors
    /// The file is invalid, or another command has taken the data directory meanwhile.
    pub async fn restart_with_pools(&mut self, file: &Path) -> Result<(), Error> {
        let pools = read_pools(file)?;
        let Some(data) = self.local().map(|local| local.data().to_owned()) else {
            return Err(Error::failed("another command has the coordinator"));
        };
        // The connections must be closed before the coordinator stops.
        self.client.fleet = Fleet::at(self.fleet.address(), self.fleet.token())?;
        self.local = Local(None);
        let began = Instant::now();
        while began.elapsed() < SHORT_COMMAND_MAX {
            self.local =
                Local(start(&data, pools.clone(), None, self.settings.mlflow.clone()).await?);
            if let Some(local) = &self.local.0 {
                let address = [local.address()];
                self.client.fleet = client::connect(&address, local.token()).await?;
                return Ok(());
            }
            // Another command has opened the directory in the meantime. Short ones give it back
            // soon.
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err(Error::failed(format!(
            "another command uses {}",
            data.display()
        )))
    }

    /// The file of pools with which a sweep of this data directory has last run.
    pub fn pool_file(&self, sweep: &str) -> Option<PathBuf> {
        std::fs::read_link(self.pool_link(sweep)?).ok()
    }

    /// Sets or removes the result of [`Link::pool_file`].
    pub fn set_pool_file(&self, sweep: &str, file: Option<&Path>) {
        let Some(link) = self.pool_link(sweep) else {
            return;
        };
        let _ = std::fs::remove_file(&link); // there may be none
        let create = |file: &Path| {
            std::fs::create_dir_all(link.parent().unwrap_or(&link))?;
            std::os::unix::fs::symlink(std::path::absolute(file)?, &link)
        };
        if let Some(Err(error)) = file.map(create) {
            warn(&format!(
                "cannot write {}, so later commands will not use the pool for {sweep}: {error}",
                link.display()
            ));
        }
    }

    fn pool_link(&self, sweep: &str) -> Option<PathBuf> {
        Some(self.directory()?.join(SWEEP_POOLS).join(sweep))
    }
}

fn read_pools(file: &Path) -> Result<Vec<PoolConfig>, Error> {
    let pools = read_pool_file(&read_config(file)?, file.parent().unwrap_or(Path::new("")))
        .map_err(|e| Error::invalid(e.to_string()).context(file.display()))?;
    if pools.is_empty() {
        return Err(Error::invalid(format!(
            "{} has no [[pools]]",
            file.display()
        )));
    }
    Ok(pools)
}

/// `None` if another coordinator uses the directory.
async fn start(
    data: &Path,
    pools: Vec<PoolConfig>,
    store: Option<&str>,
    mlflow: Option<String>,
) -> Result<Option<LocalCoordinator>, Error> {
    let mut config = CoordinatorConfig::new(data);
    config.listen = address(data, &pools);
    config.pools = pools;
    config.mlflow = mlflow;
    config.store = store.map(str::to_owned).or_else(|| store_of(data));
    let coordinator = LocalCoordinator::start_for_command(config).await?;
    if let Some(address) = coordinator.as_ref().map(LocalCoordinator::address) {
        // Without the file, the next command picks another port, and asks for new workers.
        let _ = std::fs::write(
            data.join(PORT),
            address.rsplit(':').next().unwrap_or_default(),
        );
    }
    Ok(coordinator)
}

/// Where to listen: at the last port if that is free, else at any.
fn address(data: &Path, pools: &[PoolConfig]) -> SocketAddr {
    let ip = if pools.iter().all(PoolConfig::is_on_this_machine) {
        Ipv4Addr::LOCALHOST
    } else {
        Ipv4Addr::UNSPECIFIED
    };
    let last = std::fs::read_to_string(data.join(PORT))
        .ok()
        .and_then(|text| text.trim().parse::<u16>().ok());
    let free = last.filter(|port| TcpListener::bind((ip, *port)).is_ok());
    SocketAddr::from((ip, free.unwrap_or(0)))
}
