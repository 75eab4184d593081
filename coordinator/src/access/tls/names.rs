//! The host names and IP addresses for which a coordinator's certificate is valid.

use std::collections::BTreeSet;
use std::net::IpAddr;

use bonfire_proto::address;
use bonfire_proto::tls::SERVER_NAME;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};

use crate::config::{CoordinatorConfig, is_valid_name};

pub(super) struct Names {
    /// The setting `certificate_names`, and the hosts in the setting `join`.
    configured: Vec<String>,
    listen: IpAddr,
    /// The names that the other coordinators report.
    pub(super) others: BTreeSet<String>,
}

impl Names {
    pub(super) fn new(config: &CoordinatorConfig) -> Names {
        let joined = config
            .join
            .iter()
            .map(|peer| address::host(peer).to_owned());
        Names {
            configured: joined.chain(config.certificate_names.clone()).collect(),
            listen: config.listen.ip(),
            others: BTreeSet::new(),
        }
    }

    /// The configured names, the name of this machine, and the addresses on which the coordinator
    /// listens at present.
    pub(super) fn own(&self) -> BTreeSet<String> {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let addresses = if self.listen.is_unspecified() {
            interface_addresses()
        } else {
            vec![self.listen]
        };
        self.configured
            .iter()
            .cloned()
            .chain(addresses.iter().map(IpAddr::to_string))
            .chain([host.trim().to_owned()])
            .collect()
    }

    /// All names for the certificate. Workers and commands check [`SERVER_NAME`]; the other names
    /// are for browsers and other programs.
    pub(super) fn all(&self) -> BTreeSet<String> {
        let mut names = self.own();
        names.extend([SERVER_NAME, "localhost", "127.0.0.1"].map(str::to_owned));
        names.extend(self.others.iter().cloned());
        names.retain(|name| is_valid_name(name));
        names
    }
}

/// The addresses of this machine. Link-local IPv6 addresses are left out: they come and go with
/// containers, and browsers cannot use them.
fn interface_addresses() -> Vec<IpAddr> {
    getifaddrs()
        .into_iter()
        .flatten()
        .filter_map(usable_address)
        .collect()
}

fn usable_address(interface: InterfaceAddress) -> Option<IpAddr> {
    let address = interface.address?;
    if let Some(v4) = address.as_sockaddr_in() {
        return Some(IpAddr::from(v4.ip()));
    }
    let v6 = address.as_sockaddr_in6()?.ip();
    (!v6.is_unicast_link_local()).then_some(IpAddr::from(v6))
}
