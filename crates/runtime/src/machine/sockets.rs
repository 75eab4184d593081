//! The TCP sockets that a process can see, from `/proc`.

use std::net::{IpAddr, SocketAddr};

pub struct Socket {
    pub local: SocketAddr,
    /// The port is 0 for a socket that listens.
    pub remote: SocketAddr,
    pub uid: u32,
    pub inode: u64,
}

/// Those in the network namespace of this process. Source:
/// `Documentation/networking/proc_net_tcp.rst` of Linux.
pub fn all() -> Vec<Socket> {
    let tables = ["tcp", "tcp6"].map(|name| {
        std::fs::read_to_string(format!("/proc/{}/net/{name}", std::process::id()))
            .unwrap_or_default()
    });
    let parse = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, local, remote, _, _, _, _, uid, _, inode, ..] => Some(Socket {
            local: address(local)?,
            remote: address(remote)?,
            uid: uid.parse().ok()?,
            inode: inode.parse().ok()?,
        }),
        _ => None,
    };
    tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(parse)
        .collect()
}

fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| {
        Some(
            u32::from_str_radix(ip.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        )
    };
    let ip = match ip.len() {
        8 => IpAddr::from(word(0)?),
        _ => IpAddr::from(
            <[u8; 16]>::try_from([word(0)?, word(8)?, word(16)?, word(24)?].as_flattened()).ok()?,
        ),
    };
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}
