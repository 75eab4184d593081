//! Opens the port of a server.

use std::io;
use std::net::{IpAddr, SocketAddr};

use bonfire_client::Error;
use bonfire_launch::ports::{self, PortRange};
use tokio::net::TcpListener;

/// Opens a port, and returns its address.
///
/// - `listen`: the address that the user gave.
/// - `host`: for a server of a deployment, the host at which the coordinator reaches it. Such a
///   server gets a free port of `ports`, or else any.
///
/// # Errors
/// The port cannot be opened.
pub async fn open(
    listen: SocketAddr,
    host: Option<&str>,
    ports: Option<PortRange>,
) -> Result<(TcpListener, SocketAddr), Error> {
    let any = IpAddr::from([0, 0, 0, 0]);
    let wanted = host.map_or(listen, |host| {
        SocketAddr::new(host.parse().unwrap_or(any), 0)
    });
    let listener = match host {
        None => TcpListener::bind(wanted).await,
        // Behind a NAT, a machine does not have the address at which others reach it.
        Some(_) => on_free_port(wanted.ip(), ports).or_else(|_| on_free_port(any, ports)),
    };
    let listener =
        listener.map_err(|e| Error::failed(format!("cannot listen on {wanted}: {e}")))?;
    let address = listener.local_addr().unwrap_or(wanted);
    Ok((listener, address))
}

fn on_free_port(ip: IpAddr, ports: Option<PortRange>) -> io::Result<TcpListener> {
    let bind = |port| std::net::TcpListener::bind((ip, port));
    // The listener keeps the port without the claim. If the range is full, another port may be
    // reachable all the same.
    let listener = ports::listen(ports, bind)
        .map(|(listener, _)| listener)
        .or_else(|_| bind(0))?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// `HOST:PORT`, with brackets around an IPv6 address.
pub fn host_and_port(host: &str, port: u16) -> String {
    format!("{}:{port}", ports::bracketed(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_host_may_be_an_address_of_another_machine() {
        let listen = "127.0.0.1:0".parse().unwrap();
        let (_, address) = open(listen, None, None).await.unwrap();
        assert!(address.ip().is_loopback());
        let (_, address) = open(listen, Some("192.0.2.1"), None).await.unwrap();
        assert!(address.port() > 0);
    }

    #[test]
    fn addresses_of_ipv6_have_brackets() {
        assert_eq!(host_and_port("fd00::1", 80), "[fd00::1]:80");
        assert_eq!(host_and_port("10.0.0.1", 80), "10.0.0.1:80");
    }
}
