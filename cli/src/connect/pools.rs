//! A coordinator in this process that asks a cluster for workers, for `run --pool`.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use bonfire_coordinator::{CoordinatorConfig, PoolConfig, read_pool_file, store_of};
use bonfire_proto::client;

use super::local::{LocalCoordinator, Owner};
use super::{Link, Local, Origin, flags, read_config};
use crate::args::Global;
use crate::output::errors::Failure;

/// File in a data directory with the last port. If the command was killed, its workers wait at this port for the next one.
const PORT: &str = "pool-port";

impl Link {
    /// Opens the data directory, with a coordinator that has the pools of this file.
    ///
    /// # Errors
    /// The file is invalid, or a coordinator is already running.
    pub async fn open_with_pools(
        global: &Global,
        file: &Path,
        store: Option<&str>,
    ) -> Result<Link, Failure> {
        let pools = read_pool_file(&read_config(file)?, file.parent().unwrap_or(Path::new("")));
        let pools = pools.map_err(|e| Failure::invalid(e.to_string()).context(file.display()))?;
        if pools.is_empty() {
            return Err(Failure::invalid(format!(
                "{} has no [[pools]]",
                file.display()
            )));
        }
        let data = global.data_dir();
        let is_running = |place: String| {
            let text = format!("--pool is for a coordinator that this command starts, but {place}");
            Failure::invalid(text).hint("leave out --pool to use that fleet, whose pools are in its coordinator's configuration")
        };
        if !global.addresses().is_empty() {
            return Err(is_running(format!(
                "the fleet at {} is given",
                global.addresses().join(",")
            )));
        }
        let mut config = CoordinatorConfig::new(&data);
        config.listen = address(&data, &pools);
        config.pools = pools;
        config.store = store.map(str::to_owned).or_else(|| store_of(&data));
        let coordinator = LocalCoordinator::start_for_command(config).await?;
        let coordinator = coordinator
            .ok_or_else(|| is_running(format!("another one uses {}", data.display())))?;
        let (address, token) = (coordinator.address(), coordinator.token().clone());
        let local = Local(Some(coordinator));
        // Without the file, the next command picks another port, and asks for new workers.
        let _ = std::fs::write(
            data.join(PORT),
            address.rsplit(':').next().unwrap_or_default(),
        );
        Ok(Link {
            fleet: client::connect(&[address], &token).await?,
            local,
            owner: Owner::of(&data),
            origin: Origin::Directory(data),
            flags: flags(global),
        })
    }
}

/// Where to listen: at the last port if that is free, else at any.
fn address(data: &Path, pools: &[PoolConfig]) -> SocketAddr {
    let ip = match pools.iter().all(PoolConfig::is_on_this_machine) {
        true => Ipv4Addr::LOCALHOST,
        false => Ipv4Addr::UNSPECIFIED,
    };
    let last = std::fs::read_to_string(data.join(PORT)).ok();
    let last = last.and_then(|text| text.trim().parse::<u16>().ok());
    let free = last.filter(|port| TcpListener::bind((ip, *port)).is_ok());
    SocketAddr::from((ip, free.unwrap_or(0)))
}
