//! Notices when a command is about to use another fleet than its user means.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

use bonfire_client::{Error, connect, documents};
use bonfire_coordinator::{discover, has_token, node_of};
use bonfire_domain::view::{FleetDocument, NodeDocument};
use bonfire_proto::Token;
use bonfire_proto::client::Fleet;

use super::{connect_to_running, find_token, given_token};
use crate::args::Global;
use crate::output::note;

/// Whether a token is the one that the user has given, or belongs to the data directory's fleet.
pub fn is_own_token(global: &Global, token: &Token) -> bool {
    let given = given_token(global).ok().flatten();
    given.is_some_and(|given| given.expose() == token.expose())
        || has_token(&global.data_dir(), token)
}

/// Checks that the token in the data directory may be sent to the command's coordinators. A token
/// with a fingerprint verifies the server first. Any other would reach whoever listens there.
///
/// # Errors
/// The user has not named the directory, and its fleet does not run at one of the addresses.
pub(super) fn check_stored_token(global: &Global, token: &Token) -> Result<(), Error> {
    let data = global.data_dir();
    // Without a fleet in it, the folder only supplies the token.
    if token.authority().is_some() || global.data.is_some() || !data.join("format").exists() {
        return Ok(());
    }

    let addresses = global.addresses();
    let own = discover(&data).and_then(|(address, _)| address.parse().ok());
    if own.is_some_and(|own| addresses.iter().any(|address| leads_to(address, own))) {
        return Ok(());
    }

    let addresses = addresses.join(",");
    let text = format!(
        "no token for {addresses}: the fleet in {} does not run there, so its token is not sent",
        data.display()
    );
    Err(Error::invalid(text).hint(
        "name the token of that fleet with --token-file FILE (or BONFIRE_TOKEN_FILE), or leave out the address",
    ))
}

/// Whether `HOST:PORT` is an address of the coordinator that listens at `own` on this machine.
fn leads_to(address: &str, own: SocketAddr) -> bool {
    // Only the addresses of this machine can be bound.
    let is_local = |found: SocketAddr| std::net::UdpSocket::bind((found.ip(), 0)).is_ok();
    let is_own = |found: SocketAddr| {
        found == own || (own.ip().is_unspecified() && found.port() == own.port() && is_local(found))
    };
    address
        .to_socket_addrs()
        .is_ok_and(|mut found| found.any(is_own))
}

/// Compares `--data` with the fleet that `BONFIRE_COORDINATOR` names.
///
/// # Errors
/// They differ, and the command changes something.
pub(super) async fn check_data_flag(global: &Global, fleet: &Fleet) -> Result<(), Error> {
    let Some(data) = global
        .data
        .as_deref()
        .filter(|_| global.is_from_environment)
    else {
        return Ok(());
    };
    if is_same_fleet(data, fleet).await? {
        return Ok(());
    }
    let data = data.display();
    let addresses = global.addresses().join(",");
    if global.only_reads {
        note(&format!(
            "using the fleet at {addresses}, from BONFIRE_COORDINATOR, and not the one in {data}; to use that one, unset BONFIRE_COORDINATOR"
        ));
        return Ok(());
    }
    let text = format!(
        "--data names the fleet in {data}, but BONFIRE_COORDINATOR another one, at {addresses}; nothing was changed"
    );
    Err(Error::invalid(text).hint("unset BONFIRE_COORDINATOR, or leave out --data"))
}

/// Like [`check_data_flag`], for a command that changes the data directory itself. It must also
/// work while no fleet answers.
///
/// # Errors
/// `BONFIRE_COORDINATOR` names another fleet.
pub async fn check_own_directory(global: &Global) -> Result<(), Error> {
    if global.data.is_some()
        && global.is_from_environment
        && let Ok(token) = find_token(global)
        && let Ok(fleet) = connect(&global.addresses(), &token).await
    {
        check_data_flag(global, &fleet).await?;
    }
    Ok(())
}

/// Copies and drills have the token of the original, and may have its address on another machine.
/// So neither decides.
async fn is_same_fleet(data: &Path, fleet: &Fleet) -> Result<bool, Error> {
    let nodes = async |fleet: &Fleet| {
        let document = documents::get::<FleetDocument>(fleet, documents::FLEET).await;
        document.map(|document| document.nodes)
    };
    if !data.join("format").exists() {
        // A folder that only supplies the token names no fleet.
        return Ok(data.join("token").exists());
    }
    if let Some(own) = node_of(data) {
        // If this member runs, but not in this directory, the directory is a copy.
        let runs_here = discover(data).is_some();
        let is_own = |node: &NodeDocument| node.node == own && (runs_here || node.role == "away");
        return Ok(nodes(fleet).await?.iter().any(is_own));
    }
    let Some(running) = connect_to_running(data).await? else {
        return Ok(false);
    };
    Ok(running.hello().await?.instance == fleet.hello().await?.instance)
}

/// Fails if the fleet was restored since it greeted with the mark `before`. Names and numbers may
/// then stand for other things.
pub(super) async fn check_not_restored(before: u32, fleet: &Fleet) -> Result<(), Error> {
    if fleet.hello().await?.restore == before {
        return Ok(());
    }
    let text = "the fleet was restored from a backup, and has lost what happened after that";
    Err(Error::failed(text).hint_command("see what it has with bonfire sweep list"))
}
