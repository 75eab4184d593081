//! The `fleet` commands.

pub mod backup;
mod hours;
pub mod install_nvrtc;
pub mod open;
pub mod queue;
mod repair;
pub mod restore;
mod temporary;
pub mod token;
pub mod top;
pub mod up;
pub mod worker_check;

use std::path::Path;
use std::time::{Duration, Instant};

use bonfire_client::repair::{Target, listed};
use bonfire_client::{Error, ErrorKind, api, cannot_write, documents, text};
use bonfire_domain::view::{FleetDocument, PoolDocument};
use bonfire_proto::wire::Admit;
use http::Method;
use serde_json::json;

use crate::args::{FleetCommand, Global};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::table::{self, Left, Right};
use crate::output::{is_json, note, print, print_result};

/// Maximum time for removing a coordinator.
const LEAVE_MAX: Duration = Duration::from_secs(30);
/// Time between two requests while the coordinators elect a leader or start without the removed
/// one. There is no event to wait for.
const LEAVE_PAUSE: Duration = Duration::from_millis(300);

pub async fn run(global: &Global, command: &FleetCommand) -> Outcome {
    match command {
        FleetCommand::Status => status(global, true).await,
        FleetCommand::List => status(global, false).await,
        FleetCommand::Leave { address } => leave(global, address).await,
        FleetCommand::Ca { file } => export_certificate(global, file.as_deref()),
        FleetCommand::Close(args) => repair::set_aside(global, args, Admit::Close, false).await,
        FleetCommand::Drain { what, dry_run } => {
            repair::set_aside(global, what, Admit::Drain, *dry_run).await
        }
        FleetCommand::Remove { worker } => repair::remove(global, worker).await,
        FleetCommand::Resume { worker, gpu } => {
            let gpu = gpu.as_deref();
            repair::resume(global, Target { worker, gpu }).await
        }
    }
}

/// The certificate is in the data directory of the coordinator.
fn export_certificate(global: &Global, file: Option<&Path>) -> Outcome {
    let path = global.data_dir().join(bonfire_coordinator::AUTHORITY);
    let certificate = std::fs::read_to_string(&path).map_err(|e| {
        Error::not_found(format!("cannot read {}: {e}", path.display()))
            .hint("run this on the coordinator's machine, with its --data DIR; a fleet without encryption has no certificate")
    })?;
    match file {
        None => print(&certificate),
        Some(file) => {
            std::fs::write(file, certificate).map_err(cannot_write(file))?;
            print(&format!("the certificate is written to {}", file.display()));
        }
    }
    Ok(Exit::Done)
}

/// Shows the workers, and with `all` also the coordinators.
async fn status(global: &Global, all: bool) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;
    let listed = listed(&document);
    let workers = || {
        if listed.is_empty() {
            format!("no workers\n{}", pools(&document.pools))
        } else {
            table::workers(&listed) + &pools(&document.pools)
        }
    };

    let nodes_and_workers = || {
        // The only coordinator runs in this process, and ends with it.
        if link.local().is_some() {
            return workers();
        }
        let nodes = table::of(
            &document.nodes,
            &[
                ("node", Right, &|n| n.node.to_string()),
                ("address", Left, &|n| n.address.clone()),
                ("role", Left, &|n| n.role.clone()),
            ],
        );
        format!("{nodes}\n{}", workers())
    };

    if all {
        print_result(&document, nodes_and_workers)?;
    } else {
        print_result(&listed, workers)?;
    }

    if !is_json() {
        document.notices.iter().for_each(|notice| note(notice));
    }
    if !is_json() && link.local().is_some() {
        note("no coordinator is running; this is the saved state");
    }

    Ok(Exit::Done)
}

/// A table of the pools, and what holds each of them up.
fn pools(pools: &[PoolDocument]) -> String {
    if pools.is_empty() {
        return String::new();
    }
    let table = table::of(
        pools,
        &[
            ("pool", Left, &|p| p.pool.clone()),
            ("kind", Left, &|p| p.kind.clone()),
            ("state", Left, &|p| p.state.clone()),
            ("workers", Right, &|p| p.count("working").to_string()),
            ("jobs", Right, &|p| format!("{}/{}", p.jobs.len(), p.max)),
        ],
    );
    let mut lines = Vec::new();
    for pool in pools {
        let unsuitable = pool
            .unsuitable
            .iter()
            .map(|(sweep, reason)| format!("cannot run {sweep}: {reason}"));
        let notes = unsuitable.chain(pool.summary());
        lines.extend(notes.map(|note| format!("{}: {note}", pool.pool)));
        lines.extend(pool.last_lines.iter().map(|line| format!("  {line}")));
    }
    let lines = lines.iter().map(|line| text::visible(line) + "\n");
    format!("\n{table}{}", lines.collect::<String>())
}

/// Repeats the request until the coordinator is removed. A leader hands over its role at the first
/// request, and is removed by a later one.
async fn leave(global: &Global, address: &str) -> Outcome {
    let began = Instant::now();
    let mut was_requested = false;
    loop {
        match try_leave(global, address, was_requested).await {
            Ok(true) => break,
            Ok(false) => was_requested = true,
            Err(failure) if !was_requested || failure.kind == ErrorKind::Invalid => {
                return Err(failure);
            }
            // There is no leader during an election.
            Err(_) => {}
        }
        if began.elapsed() > LEAVE_MAX {
            let text = format!("{address} is still one of the coordinators");
            return Err(Error::failed(text).hint_command("see bonfire fleet status"));
        }
        tokio::time::sleep(LEAVE_PAUSE).await;
    }
    print_result(&json!({ "coordinator": address }), || {
        format!("{address} was removed")
    })
}

/// Returns whether the coordinator is removed. If not, requests it.
async fn try_leave(global: &Global, address: &str, was_requested: bool) -> Result<bool, Error> {
    let link = Link::open(global, IfMissing::Fail).await?;
    let fleet = documents::get::<FleetDocument>(&link.fleet, documents::FLEET).await?;
    if was_requested && fleet.nodes.iter().all(|node| node.address != address) {
        return Ok(true);
    }
    let path = format!("/v1/coordinators/{}", api::escape(address));
    match link.api().send(Method::DELETE, &path, "").await {
        Err(failure) if matches!(failure.kind, ErrorKind::Invalid | ErrorKind::NotFound) => {
            Err(failure)
        }
        // The response may be lost, because the other coordinators restart without this one.
        _ => Ok(false),
    }
}
