//! Finds the other workers of an attempt: each reports its address to the coordinator, and gets the
//! addresses of all when all are ready.

use std::io;
use std::net::{IpAddr, Ipv6Addr, TcpListener};
use std::time::{Duration, Instant};

use bonfire_collective::{Group, GroupError, Identity, Member};
use bonfire_domain::messages::order::Peer;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_launch::ports::{self, PortClaim};

use super::trial::Trial;
use crate::machine::remedy;
use crate::protocol::frames::{ExecutorMessage, MemberInfo};

/// How long other members may be silent, for example during an evaluation or a checkpoint.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(600);
/// A member that has no connection after this time says so. Before, the other one may be lost, and
/// a new member list may be on its way.
const UNCONNECTED_AFTER: Duration = Duration::from_secs(10);
/// Time between two progress reports while waiting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Listens on a free port and reports the address.
///
/// `key`: the text after the address, by which the others identify this member.
///
/// # Errors
/// How the attempt ends if there is no port.
pub fn listen(
    trial: &Trial<'_>,
    member: &MemberInfo,
    key: &str,
) -> Result<(TcpListener, PortClaim), AttemptEnd> {
    let listener = ports::listen(member.ports, |port| bind(&member.host, port));
    let bound = listener.and_then(|listener| Ok((listener.0.local_addr()?.port(), listener)));
    let (port, listener) =
        bound.map_err(|e: io::Error| failed(Failure::Io, format!("cannot open a port: {e}")))?;
    let host = ports::bracketed(&member.host);
    trial.outbox.send(&ExecutorMessage::Listening {
        address: format!("{host}:{port} {key}"),
    });
    Ok(listener)
}

/// Opens a port; with 0, any free one.
///
/// - `host`: the address that the other members use. If it is a loopback address, other machines
///   cannot connect.
fn bind(host: &str, port: u16) -> io::Result<TcpListener> {
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => TcpListener::bind((ip, port)),
        // Some machines have no IPv6.
        _ => TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse => Err(error),
            _ => TcpListener::bind(("0.0.0.0", port)),
        }),
    }
}

/// Connects to the other members. If that takes long, says for which one it waits, and what to do.
///
/// # Errors
/// As [`Group::connect`].
pub fn connect(
    trial: &Trial<'_>,
    rank: usize,
    members: &[Member],
    identity: &Identity,
    listener: &TcpListener,
    is_cancelled: Box<dyn Fn() -> bool + Send>,
) -> Result<Group, GroupError> {
    let ports = trial.begin.member.as_ref().and_then(|member| member.ports);
    let started = Instant::now();
    // The address of the last report, and whether there was an error.
    let mut reported: Option<(String, bool)> = None;
    let mut report = |other: &Member, error: Option<&io::Error>| {
        let current = Some((other.address.clone(), error.is_some()));
        if started.elapsed() < UNCONNECTED_AFTER || reported == current {
            return;
        }
        reported = current;
        let address = other.address.clone();
        let error = error.map(ToString::to_string);
        let text = remedy::for_member(&address, error.as_deref(), ports);
        eprintln!("{text}");
        trial.outbox.send(&ExecutorMessage::Unconnected {
            address,
            error,
            text,
        });
    };

    let group = Group::connect_and_report(
        rank,
        members,
        identity,
        listener,
        SILENCE_TIMEOUT,
        is_cancelled,
        &mut report,
    );

    if reported.is_some() {
        trial.outbox.send(&ExecutorMessage::WaitEnded);
    }

    group
}

/// Waits for a new member list from the coordinator, which comes when all members are ready, and
/// when a member is lost or joins.
///
/// `timeout`: maximum time; `None`: no limit.
///
/// # Errors
/// How the attempt ends, if it must end; `None` after a timeout.
pub fn wait(trial: &Trial<'_>, timeout: Option<Duration>) -> Result<Vec<Peer>, Option<AttemptEnd>> {
    let started = Instant::now();
    loop {
        if let Some(peers) = trial.inbox.wait_peers(PROGRESS_INTERVAL) {
            return Ok(peers);
        }
        if let Some(save) = trial.requested_end() {
            return Err(Some(AttemptEnd::on_order(save)));
        }
        if timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
            return Err(None);
        }
        trial.outbox.send(&ExecutorMessage::Progress);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_is_closed_to_other_machines() {
        let address = |host: &str| bind(host, 0).unwrap().local_addr().unwrap().ip();
        assert!(address("127.0.0.1").is_loopback());
        assert!(address("10.0.0.2").is_unspecified());
        assert!(address("worker.example").is_unspecified());
    }
}
