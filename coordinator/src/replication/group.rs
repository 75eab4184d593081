//! The members of a group of coordinators, and the file in which each coordinator stores the list.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;

use bonfire_domain::model::version::RELEASE;
use serde::{Deserialize, Serialize};

use crate::config::data_dir::{io_error, write_private};
use crate::config::error::StartError;

pub(crate) const FILE: &str = "nodes.json";

/// The group of coordinators, as each coordinator stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Coordinators {
    /// The node id of this coordinator: a random number that belongs to its data directory.
    #[serde(rename = "own")]
    pub(crate) own_id: u64,
    /// Addresses by node id. Empty until the coordinators have found each other.
    #[serde(rename = "all")]
    pub(crate) addresses: BTreeMap<u64, String>,
    /// Rises with each change of the group. Each generation has its own log.
    #[serde(default)]
    pub(crate) generation: u64,
    /// The log of this generation is completely written to a directory of its own. It may still
    /// have to be moved to the place of the previous generation's log.
    #[serde(default, rename = "has_next")]
    pub(crate) has_next_log: bool,
}

impl Coordinators {
    /// Node ids and addresses of the other coordinators.
    pub(crate) fn others(&self) -> impl Iterator<Item = (&u64, &String)> {
        let own_id = self.own_id;
        self.addresses.iter().filter(move |(id, _)| **id != own_id)
    }
}

/// Whether a data directory has been used with `--join`. Its group need not have formed yet.
pub(crate) fn is_joined(data: &Path) -> bool {
    data.join(FILE).exists()
}

/// The group of a data directory. `None` if it has none, or the file cannot be read.
pub(crate) fn stored_nodes(data: &Path) -> Option<Coordinators> {
    serde_json::from_slice(&std::fs::read(data.join(FILE)).ok()?).ok()
}

/// Whether a data directory belongs to a group that has formed, and has other coordinators.
pub(crate) fn has_others(data: &Path) -> bool {
    stored_nodes(data).is_some_and(|nodes| nodes.addresses.len() > 1)
}

/// The node id of a data directory that belongs to one of several coordinators.
pub fn node_of(data: &Path) -> Option<u64> {
    Some(stored_nodes(data)?.own_id)
}

/// Stores the group.
pub(crate) fn store_nodes(data: &Path, nodes: &Coordinators) -> Result<(), StartError> {
    let path = data.join(FILE);
    let text = serde_json::to_vec_pretty(nodes).map_err(|e| io_error(&path, e.into()))?;
    write_private(&path, &text)
}

/// The address on which other coordinators connect: `address` with the next higher port.
pub(crate) fn peer_socket_address(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port().saturating_add(1))
}

/// Like [`peer_socket_address`], for an address as text, and with the beginning of all paths. That
/// is the release, so a coordinator of another release does not act on any request.
pub(crate) fn peer_address(address: &str) -> Option<String> {
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    Some(format!("{host}:{}/{RELEASE}", port.checked_add(1)?))
}
