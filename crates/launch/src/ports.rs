//! The ports on which members of an attempt listen for each other, and servers for the coordinator.

use std::fmt;
use std::io;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// TCP ports, written as `7500-7599`. Both ends belong to the range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRange {
    first: u16,
    last: u16,
}

impl FromStr for PortRange {
    type Err = String;
    fn from_str(text: &str) -> Result<PortRange, String> {
        let port = |text: &str| text.trim().parse::<u16>().ok();
        let ends = text.split_once('-');
        match ends.and_then(|(first, last)| port(first).zip(port(last))) {
            Some((first, last)) if 0 < first && first <= last => Ok(PortRange { first, last }),
            _ => Err("write FIRST-LAST with ports from 1 to 65535, such as 7500-7599".to_owned()),
        }
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

/// Keeps other attempts on this machine away from a port of a range, also while nobody listens
/// there: a program opens its port only seconds after its start.
#[derive(Debug, Default)]
pub struct PortClaim {
    /// Has an abstract name. Like a port, such a name is unique in a network namespace, and is free
    /// again when its process ends.
    _socket: Option<UnixDatagram>,
}

/// Listens on a free port of the range; without a range, on one that the system picks.
///
/// - `bind`: listens on the given port.
///
/// # Errors
/// All ports of the range are in use, or an error of `bind`.
pub fn listen(
    range: Option<PortRange>,
    bind: impl Fn(u16) -> io::Result<TcpListener>,
) -> io::Result<(TcpListener, PortClaim)> {
    let Some(range) = range else {
        return Ok((bind(0)?, PortClaim::default()));
    };
    for port in range.first..=range.last {
        match claim(port).and_then(|claim| Ok((bind(port)?, claim))) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    Err(io::Error::other(format!(
        "all ports of {range} are in use: start the worker with a larger range in --ports"
    )))
}

fn claim(port: u16) -> io::Result<PortClaim> {
    let name = SocketAddr::from_abstract_name(format!("bonfire-port-{port}"))?;
    let _socket = Some(UnixDatagram::bind_addr(&name)?);
    Ok(PortClaim { _socket })
}

/// A host as it is written before a port: with brackets around an IPv6 address.
pub fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_two_ascending_ports() {
        for text in ["7500-7599", "1-65535", "7500-7500"] {
            assert_eq!(text.parse::<PortRange>().unwrap().to_string(), text);
        }
        for text in ["", "7500", "0-9", "9-8", "1-65536", "a-b", "1-2-3"] {
            assert!(text.parse::<PortRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_port_is_taken_while_somebody_listens_there_or_claims_it() {
        // This address keeps the port apart from those of other tests.
        let bind = |port| TcpListener::bind(("127.0.0.9", port));
        let other = bind(0).unwrap();
        let port = other.local_addr().unwrap().port();
        let range = Some(format!("{port}-{port}").parse().unwrap());
        let refusal = || listen(range, bind).unwrap_err().to_string();
        assert!(refusal().contains(&format!("all ports of {port}-{port} are in use")));
        drop(other);
        let (listener, claim) = listen(range, bind).unwrap();
        assert_eq!(listener.local_addr().unwrap().port(), port);
        drop(listener);
        assert!(refusal().contains("--ports"));
        drop(claim);
        listen(range, bind).unwrap();
    }
}
