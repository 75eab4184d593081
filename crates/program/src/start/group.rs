//! Programs on several workers. All processes start at the same time, and get the environment
//! variables that torchrun would set, so that scripts for torchrun work unchanged.

use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_collective::{Group, Identity, Member, Membership};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::spec::Torchrun;
use bonfire_launch::ports::{self, PortClaim, PortRange};
use bonfire_runtime::executor::peers;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::address::interface_of;
use bonfire_runtime::protocol::frames::MemberInfo;
use serde_json::Value;

use super::torchrun::{self, TorchrunNodes};
use crate::error::io_failed;
use crate::poll::READ_INTERVAL;
use crate::team::LinkCancellation;
use crate::team::link::MemberLink;

/// Longer than the leader takes to notice that a worker has died. The leader itself excuses a
/// failure while another worker is silent.
const RESTART_TIMEOUT: Duration = Duration::from_secs(15);

/// Very long, because the leader detects lost members, and a live member may take hours to unpack a
/// checkpoint.
const TEAM_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Environment variables with which the processes of a trial find each other.
type RendezvousVariables = BTreeMap<&'static str, String>;

/// This member's connections to the other workers of an attempt.
pub struct PeerConnections {
    pub group: Group,
    /// A second set of connections, for the team. Set if the caller needs a team.
    pub team: Option<(MemberLink, LinkCancellation)>,
    /// The programs can connect to each other with the ports and keys of their workers, because the
    /// workers no longer listen.
    pub membership: Membership,
}

/// The result of [`connect`]: the connections to the other workers, the master's address, and this
/// member's reserved port.
struct ConnectedGroup {
    connections: PeerConnections,
    /// Becomes `MASTER_ADDR` and `MASTER_PORT`.
    master_address: (String, u16),
    port: ReservedPort,
}

/// A port that is held for the program.
struct ReservedPort {
    /// Keeps the port free until the program starts.
    _listener: TcpListener,
    /// The claims on all ports that the program uses.
    claims: Vec<PortClaim>,
}

/// Where the processes of a trial meet. A member holds this state from [`join`] until the program
/// is about to start.
pub struct GroupRendezvous {
    pub connections: Option<PeerConnections>,
    variables: RendezvousVariables,
    nodes: TorchrunNodes,
    port: ReservedPort,
}

/// Connects to the other workers of the attempt, if there are any. `needs_team` must be the same
/// for all members.
///
/// # Errors
/// The end of the attempt, if the attempt must stop.
pub fn join(trial: &Trial<'_>, needs_team: bool) -> Result<GroupRendezvous, AttemptEnd> {
    let label = &trial.begin.order.label;
    let has_gpu = trial.spec.resources.gpu > 0.0;
    let mut variables = RendezvousVariables::new();
    let member = trial.begin.member.as_ref();
    let Some(member) = member.filter(|member| member.members > 1) else {
        let (port, listener, claim) = reserve_port(None)?;
        let nodes = TorchrunNodes::single(port);
        if is_elastic(trial) {
            variables.extend(member_variables(
                &only_member(),
                nodes.host.clone(),
                port,
                label,
                has_gpu,
            ));
        }
        return Ok(GroupRendezvous {
            connections: None,
            variables,
            nodes,
            port: ReservedPort {
                _listener: listener,
                claims: vec![claim],
            },
        });
    };

    let connected = connect(trial, member, needs_team)?;
    let (host, port) = connected.master_address;
    variables.extend(member_variables(member, host, port, label, has_gpu));
    let nodes = TorchrunNodes {
        count: member.members,
        rank: member.id,
        host: variables.get("MASTER_ADDR").cloned().unwrap_or_default(),
        port,
    };

    Ok(GroupRendezvous {
        connections: Some(connected.connections),
        variables,
        nodes,
        port: connected.port,
    })
}

impl GroupRendezvous {
    /// Frees the port for the program, and completes the variables. The caller must keep the claims
    /// as long as the program runs.
    ///
    /// - `threads`: for all processes of the command together.
    /// - `error_file`: where PyTorch records an error.
    pub fn release_port(
        self,
        trial: &Trial<'_>,
        command: &[String],
        threads: usize,
        error_file: &Path,
    ) -> (Option<PeerConnections>, RendezvousVariables, Vec<PortClaim>) {
        let mut variables = self.variables;
        let torchrun = Torchrun::find(command);
        if self.connections.is_some() || torchrun.is_some() {
            variables.insert("TORCHELASTIC_ERROR_FILE", error_file.display().to_string());
        }
        variables.extend(torchrun::defaults(&self.nodes));
        if let Some(found) = torchrun {
            let has_gpu = trial.spec.resources.gpu > 0.0;
            torchrun::adapt(
                &mut variables,
                &self.nodes,
                found.processes(),
                threads,
                has_gpu,
            );
        }
        (self.connections, variables, self.port.claims)
    }
}

/// Must be called when a program has failed. If another worker is gone, or the trial is elastic,
/// the reason may be a lost worker. The leader then stops this member, and starts the trial again.
/// Returns that end if the order comes.
pub fn wait_for_restart(trial: &Trial<'_>, misses_worker: bool) -> Option<AttemptEnd> {
    let has_peers = trial.begin.order.members.len() > 1;
    let since = Instant::now();
    let progress = trial.outbox.progress_reporter();
    while (misses_worker || is_elastic(trial) && has_peers) && since.elapsed() < RESTART_TIMEOUT {
        progress();
        if let Some(save) = trial.inbox.wait_end(READ_INTERVAL) {
            return Some(AttemptEnd::on_order(save));
        }
    }
    None
}

fn is_elastic(trial: &Trial<'_>) -> bool {
    trial.spec.resources.min_workers() < trial.spec.resources.workers
}

/// A program that was written for several workers needs the group's variables even on a single
/// worker.
fn only_member() -> MemberInfo {
    MemberInfo {
        members: 1,
        local_members: 1,
        machines: 1,
        ..MemberInfo::default()
    }
}

/// Finds a free port. The port stays free as long as the listener exists.
fn reserve_port(range: Option<PortRange>) -> Result<(u16, TcpListener, PortClaim), AttemptEnd> {
    let listener = ports::listen(range, |port| TcpListener::bind(("0.0.0.0", port)));
    let reserved = listener.and_then(|(listener, claim)| {
        let port = listener.local_addr()?.port();
        Ok((port, listener, claim))
    });
    reserved.map_err(io_failed("reserve a port"))
}

/// Waits until all members are ready, and connects to each member.
///
/// # Errors
/// The end of the attempt, if the attempt must stop.
fn connect(
    trial: &Trial<'_>,
    member: &MemberInfo,
    needs_team: bool,
) -> Result<ConnectedGroup, AttemptEnd> {
    // Keeps a port free until the program starts. Only the first member's port is used.
    let (port, reserved, claim) = reserve_port(member.ports.filter(|_| member.id == 0))?;
    let identity = Identity::new(member.encrypts).map_err(io_failed("make a key"))?;
    let key = format!("{} {port}", identity.key());
    let (listener, own_claim) = peers::listen(trial, member, &key)?;
    let mut claims = vec![claim];
    // Only Rust programs listen on the worker's port. Otherwise further trials can have that port,
    // which matters in a small range.
    claims.extend(trial.spec.has_settings_for_rust().then_some(own_claim));
    let listen = listener.local_addr().map_err(io_failed("open a port"))?;
    let invalid = || io_failed("read the member list")(io::Error::other("an address is invalid"));
    let peers = peers::wait(trial, None).map_err(|end| end.unwrap_or_else(invalid))?;
    let members: Vec<(Member, u16)> = peers
        .iter()
        .map(|peer| peer.address.rsplit_once(' '))
        .map(|peer| Some((Member::parse(peer?.0)?, peer?.1.parse().ok()?)))
        .collect::<Option<_>>()
        .ok_or_else(invalid)?;
    let master_address = members
        .first()
        .and_then(|(first, port)| {
            let (host, _) = first.address.rsplit_once(':')?;
            let host = host.trim_start_matches('[').trim_end_matches(']');
            Some((host.to_owned(), *port))
        })
        .ok_or_else(invalid)?;

    let members: Vec<Member> = members.into_iter().map(|(member, _)| member).collect();
    let inbox = trial.inbox.clone();
    // Once the program runs, an order alone does not end the connections: the workers need them
    // until the checkpoints are stored. A new member list shows that a worker is gone. A worker
    // that is only cut off from the coordinator would answer for ever and upload nothing.
    let is_connected = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_connected);
    let must_end = Box::new(move || {
        let is_needed = flag.load(Ordering::Relaxed) && !inbox.has_new_peers();
        !is_needed && inbox.requested_end() == Some(false)
    });
    let rank = usize::from(member.id);
    let group = peers::connect(trial, rank, &members, &identity, &listener, must_end);

    let connected = group
        .and_then(Group::outlast_outages)
        .and_then(|mut group| {
            if !needs_team {
                return Ok((group, None));
            }
            // A member that still waits for group connections would mistake a team connection for a
            // group connection.
            group.barrier(0)?;
            let phase = LinkCancellation::default();
            let cancel = phase.canceller(trial);
            let team_group =
                Group::connect(rank, &members, &identity, &listener, TEAM_TIMEOUT, cancel)?;
            Ok((
                group,
                Some((MemberLink::new(team_group.outlast_outages()?), phase)),
            ))
        });

    let (group, team) = connected.map_err(|e| match trial.requested_end() {
        Some(save) => AttemptEnd::on_order(save),
        None => io_failed("connect to the other workers")(io::Error::other(e.to_string())),
    })?;
    is_connected.store(true, Ordering::Relaxed);

    Ok(ConnectedGroup {
        connections: PeerConnections {
            group,
            team,
            membership: Membership {
                rank,
                listen,
                members,
                identity,
            },
        },
        master_address,
        port: ReservedPort {
            _listener: reserved,
            claims,
        },
    })
}

/// The variables that torchrun sets, and further variables that Lightning and accelerate need.
/// `run_id`: the same for all members.
fn member_variables(
    member: &MemberInfo,
    host: String,
    port: u16,
    run_id: &str,
    has_gpu: bool,
) -> Vec<(&'static str, String)> {
    let is_local = member.machines == 1;
    let host = if is_local {
        "127.0.0.1".to_owned()
    } else {
        host
    };

    let interface = if is_local {
        Some("lo".to_owned())
    } else {
        // If the host name resolves to a loopback address, Gloo would only listen there.
        interface_of(&member.host)
    };

    let mut variables = vec![
        ("RANK", member.id.to_string()),
        ("LOCAL_RANK", member.local_rank.to_string()),
        ("GROUP_RANK", member.machine.to_string()),
        ("ROLE_RANK", member.id.to_string()),
        ("ROLE_NAME", "default".to_owned()),
        ("WORLD_SIZE", member.members.to_string()),
        ("LOCAL_WORLD_SIZE", member.local_members.to_string()),
        ("GROUP_WORLD_SIZE", member.machines.to_string()),
        ("ROLE_WORLD_SIZE", member.members.to_string()),
        ("MASTER_ADDR", host),
        ("MASTER_PORT", port.to_string()),
        ("TORCHELASTIC_RUN_ID", run_id.to_owned()),
        ("TORCHELASTIC_RESTART_COUNT", "0".to_owned()),
        ("TORCHELASTIC_MAX_RESTARTS", "0".to_owned()),
        // Otherwise all processes would wait for a store that only torchrun has.
        ("TORCHELASTIC_USE_AGENT_STORE", "False".to_owned()),
        ("TORCH_NCCL_ASYNC_ERROR_HANDLING", "1".to_owned()),
        // Lightning compares this with WORLD_SIZE.
        ("PL_TRAINER_DEVICES", member.local_members.to_string()),
        ("PL_TRAINER_NUM_NODES", member.machines.to_string()),
    ];
    if let Some(interface) = interface {
        variables.push(("GLOO_SOCKET_IFNAME", interface.clone()));
        variables.push(("NCCL_SOCKET_IFNAME", interface));
    }

    if !has_gpu {
        // Otherwise accelerate would train a separate model in each process, without a warning.
        variables.push(("ACCELERATE_USE_CPU", "true".to_owned()));
    }

    variables
}

/// The error that PyTorch's decorator `@record` has written to the file in
/// `TORCHELASTIC_ERROR_FILE`.
pub fn recorded_error(file: &Path) -> Option<String> {
    let written = std::fs::read(file).ok()?;
    let written: Value = serde_json::from_slice(&written).ok()?;
    let message = written.get("message")?;
    let text = message.get("message").unwrap_or(message).as_str()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn torchrun_variables_are_set() {
        let member = MemberInfo {
            id: 3,
            members: 4,
            local_rank: 1,
            local_members: 2,
            machine: 1,
            machines: 2,
            host: "127.0.0.1".to_owned(),
            ports: None,
            encrypts: false,
        };

        let value = |name: &str, member: &MemberInfo| {
            let variables = member_variables(member, "10.0.0.1".to_owned(), 4_000, "a/0", false);
            let found = variables.into_iter().find(|(n, _)| *n == name);
            found.map(|(_, value)| value).unwrap_or_default()
        };

        for (name, expected) in [
            ("RANK", "3"),
            ("LOCAL_RANK", "1"),
            ("GROUP_RANK", "1"),
            ("WORLD_SIZE", "4"),
            ("PL_TRAINER_NUM_NODES", "2"),
            ("MASTER_ADDR", "10.0.0.1"),
            ("GLOO_SOCKET_IFNAME", "lo"),
            ("ACCELERATE_USE_CPU", "true"),
        ] {
            assert_eq!(value(name, &member), expected, "{name}");
        }

        let local = MemberInfo {
            machines: 1,
            host: "192.0.2.1".to_owned(),
            ..member
        };
        assert_eq!(value("MASTER_ADDR", &local), "127.0.0.1");
        assert_eq!(value("GLOO_SOCKET_IFNAME", &local), "lo");
    }

    #[test]
    fn errors_recorded_by_pytorch_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let check = |text: &str, expected: Option<&str>| {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(recorded_error(file.path()).as_deref(), expected);
        };
        let full = r#"{"message": {"message": "ValueError: no rows", "extraInfo": {}}}"#;
        check(full, Some("ValueError: no rows"));
        check(r#"{"message": "no rows\n"}"#, Some("no rows"));
        check("{", None);
    }
}
