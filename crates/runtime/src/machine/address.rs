//! Finds the address by which other workers can connect to this machine.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;

/// What decides by which address others connect to this machine.
#[derive(Clone, Debug, Default)]
pub struct AddressFinder {
    /// The address in the worker's configuration.
    pub configured: Option<String>,
    /// `HOST:PORT`
    pub coordinators: Vec<String>,
}

impl AddressFinder {
    /// The address for connections from other machines: the configured one, or else the local
    /// address of connections to a coordinator. If that is a loopback address, the address of the
    /// first network interface.
    pub async fn find(&self) -> String {
        if let Some(configured) = &self.configured {
            return configured.clone();
        }
        let coordinators = self.coordinators.clone();
        // This may need a DNS lookup.
        let detected = tokio::task::spawn_blocking(move || detect(&coordinators));
        detected.await.unwrap_or_else(|_| "127.0.0.1".to_owned())
    }

    /// The address for connections from a coordinator. This is a loopback address if a coordinator
    /// runs on this machine.
    pub async fn for_coordinator(&self) -> String {
        let coordinators = self.coordinators.clone();
        let is_local = tokio::task::spawn_blocking(move || {
            let mut sources = coordinators.iter().flat_map(|c| source_addresses(c));
            sources.any(|ip| ip.is_loopback())
        });
        match is_local.await {
            Ok(true) => "127.0.0.1".to_owned(),
            _ => self.find().await,
        }
    }
}

fn detect(coordinators: &[String]) -> String {
    let sources = coordinators.iter().flat_map(|c| source_addresses(c));
    choose(sources.collect(), interfaces().map(|(_, ip)| ip))
}

/// The address by which this machine reaches a coordinator, preferably an IPv4 one. If there are
/// only loopback addresses, the first IPv4 address of a network interface.
fn choose(mut sources: Vec<IpAddr>, interfaces: impl Iterator<Item = IpAddr>) -> String {
    sources.sort_by_key(IpAddr::is_ipv6);
    let mut candidates = sources
        .into_iter()
        .chain(interfaces.filter(IpAddr::is_ipv4));
    let reachable = candidates.find(|ip| !ip.is_loopback());
    reachable.map_or_else(|| "127.0.0.1".to_owned(), |ip| ip.to_string())
}

/// The local addresses from which packets to `coordinator` would be sent. Sends none.
fn source_addresses(coordinator: &str) -> Vec<IpAddr> {
    let source = |to: SocketAddr| {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(to).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let addresses = coordinator.to_socket_addrs().into_iter().flatten();
    addresses.filter_map(source).collect()
}

/// The names and addresses of the network interfaces that are up.
fn interfaces() -> impl Iterator<Item = (String, IpAddr)> {
    let ip = |interface: &InterfaceAddress| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::from(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::from(a.ip())))
    };
    let is_up = |interface: &InterfaceAddress| interface.flags.contains(InterfaceFlags::IFF_UP);
    let interfaces = getifaddrs().into_iter().flatten().filter(is_up);
    interfaces
        .filter_map(move |interface| Some((interface.interface_name.clone(), ip(&interface)?)))
}

/// The network interface that has an address.
pub fn interface_of(address: &str) -> Option<String> {
    let ip: IpAddr = address.parse().ok()?;
    interfaces()
        .find(|(_, other)| *other == ip)
        .map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_to_the_coordinator_decide_unless_they_are_local() {
        let check = |sources: &[&str], expected: &str| {
            let parse = |ip: &&str| ip.parse::<IpAddr>().unwrap();
            let interfaces = ["127.0.0.1", "fe80::1", "172.17.0.1"];
            let found = choose(
                sources.iter().map(parse).collect(),
                interfaces.iter().map(parse),
            );
            assert_eq!(found, expected);
        };
        check(&["fd00::2"], "fd00::2");
        check(&["fd00::2", "10.0.0.2"], "10.0.0.2");
        check(&["::1"], "172.17.0.1");
    }

    #[test]
    fn interfaces_are_found_by_address() {
        assert_eq!(interface_of("127.0.0.1").as_deref(), Some("lo"));
        assert_eq!(interface_of("192.0.2.1"), None);
        assert!(detect(&["127.0.0.1:7400".into()]).parse::<IpAddr>().is_ok());
    }
}
