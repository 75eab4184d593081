//! How coordinators find each other at their first start. Each coordinator queries all addresses in
//! its `--join` list. The coordinators form a group when all addresses respond with the same list.
//!
//! The *generation* of a group rises with each change of its members, see
//! [`super::first_snapshot`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use bonfire_proto::Token;
use serde::{Deserialize, Serialize};

use super::first_snapshot::{enter_generation, replace_log};
use super::interface::PeerServer;
use super::requests::{get_json, post_json};
use crate::access::tls::{AUTHORITY, AUTHORITY_KEY};
use crate::blobs::store::{Attachment, Record};
use crate::config::CoordinatorConfig;
use crate::config::data_dir::has_log;
use crate::config::data_dir::{TOKEN, create_private_dir, io_error, write_private, write_token};
use crate::config::error::{RunError, StartError};
use crate::controllers::membership::JoinRequest;
use crate::replication::group::{Coordinators, FILE, store_nodes};
use crate::server::disk::Disk;

/// Time between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(250);

/// The status that a coordinator reports to the other coordinators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PeerStatus {
    pub(crate) id: u64,
    /// The `--join` list that the coordinator was started with.
    pub(crate) join: BTreeSet<String>,
    /// The addresses of the coordinator's group, as in [`Coordinators`].
    #[serde(rename = "all")]
    pub(crate) addresses: BTreeMap<u64, String>,
    #[serde(default)]
    pub(crate) generation: u64,
    /// The coordinator had a log before it joined the group. The other coordinators then start from
    /// its state.
    #[serde(default)]
    pub(crate) has_state: bool,
    /// The names and IP addresses by which clients reach the coordinator, for certificates.
    #[serde(default)]
    pub(crate) names: BTreeSet<String>,
    /// The coordinator's object store.
    #[serde(default)]
    pub(crate) store: Option<Record>,
    /// The coordinator's main loop has ended, so the coordinator neither votes nor stores the log.
    #[serde(default)]
    pub(crate) has_ended: bool,
    /// The index of the coordinator's last applied log entry; 0 while its log is closed.
    #[serde(default)]
    pub(crate) applied: u64,
}

/// Files that all coordinators must have: the certificate authority, and the last time at which the
/// fleet ran.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct AuthorityFiles {
    pub(crate) certificate: String,
    pub(crate) key: String,
    /// Needed because time without a coordinator does not count towards time limits.
    #[serde(default)]
    pub(crate) time: Option<String>,
}

/// Prepares a new data directory: stores the token from the configuration. If the fleet encrypts,
/// also waits for another coordinator to send the certificate authority, and stores that.
pub(crate) async fn prepare(config: &CoordinatorConfig) -> Result<(), StartError> {
    let (data, Some(token)) = (&config.data, &config.token) else {
        return Ok(());
    };

    if data.join(TOKEN).exists() {
        return Ok(());
    }

    let mut authority = None;
    let mut last_logged = String::new();
    while config.encrypts() && token.authority().is_some() && authority.is_none() {
        let mut problems = Vec::new();
        for address in &config.join {
            match get_json(address, token, "/v1/peers/authority").await {
                Ok(received) => authority = Some(received),
                Err(reason) => problems.push(format!("{address} ({reason})")),
            }
        }
        if authority.is_none() {
            log_problems(&problems, &mut last_logged);
        }
        tokio::time::sleep(PAUSE).await;
    }

    create_private_dir(data)?;
    let write = |name: &str, text: &str| write_private(&data.join(name), text.as_bytes());
    if let Some(AuthorityFiles {
        certificate, key, ..
    }) = authority
    {
        write(AUTHORITY_KEY, &key)?;
        write(AUTHORITY, &certificate)?;
    }

    write_token(&data.join(TOKEN), token)
}

/// Reads the stored group. If there is none, stores a group without members and with a new node id
/// for this coordinator. The members are then found by [`join_group`].
///
/// - `anew`: discard the stored group and start a new one, as with `--anew`.
pub(crate) fn read_or_start_group(data: &Path, anew: bool) -> Result<Coordinators, StartError> {
    let path = data.join(FILE);
    let mut generation = u64::from(has_log(data));
    match std::fs::read(&path) {
        Ok(text) => {
            let stored = serde_json::from_slice(&text).map_err(|e| io_error(&path, e.into()))?;
            let stored = replace_log(data, stored)?;
            if !anew {
                return Ok(stored);
            }
            generation = stored.generation + 1;
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => return Err(io_error(&path, error)),
    }

    let random =
        getrandom::u64().map_err(|e| io_error(&path, std::io::Error::other(e.to_string())))?;
    let nodes = Coordinators {
        // Node ids start at 1, and the log has 48 bits for them.
        own_id: (random >> 16).max(1),
        addresses: BTreeMap::new(),
        generation,
        has_next_log: false,
    };
    store_nodes(data, &nodes)?;
    Ok(nodes)
}

/// Waits until this coordinator belongs to a group. Returns true if it has only now entered the
/// group, and the group's log begins with an existing state.
pub(crate) async fn join_group(peer_server: &PeerServer, disk: &Disk) -> Result<bool, RunError> {
    let current = peer_server.nodes();
    if !current.addresses.is_empty() {
        return Ok(false);
    }

    let mut last_logged = String::new();
    loop {
        let token = disk.tokens.fleet();
        let store = disk.store.as_ref().map(|store| store.record().address);
        let mut discovery = Discovery::request_all(peer_server, &token, store).await?;
        if let Some(JoinPlan { nodes, from }) =
            discovery.decide(&current, peer_server, &token).await?
        {
            discovery.adopt_store(
                disk.store.as_ref(),
                from.as_ref().or(nodes.addresses.values().next()),
            )?;

            let from = if peer_server.has_state() { None } else { from };
            let entered = match nodes.generation {
                0 => store_nodes(disk.data.path(), &nodes).map_err(|e| e.to_string()),
                _ => enter_generation(disk, &nodes, from.as_deref()).await,
            };
            match entered {
                Ok(()) => {
                    let begins_with_state = nodes.generation > 0;
                    peer_server.set_nodes(nodes);
                    return Ok(begins_with_state);
                }
                Err(problem) => discovery.problems.push(problem),
            }
        }

        log_problems(&discovery.problems, &mut last_logged);
        tokio::time::sleep(PAUSE).await;
    }
}

/// Logs why this coordinator cannot join the group yet, unless the same problems were logged last
/// time.
fn log_problems(problems: &[String], last_logged: &mut String) {
    let problems = problems.join(", ");
    if !problems.is_empty() && problems != *last_logged {
        tracing::info!("cannot join the other coordinators yet: {problems}");
        *last_logged = problems;
    }
}

/// A group that this coordinator can enter.
struct JoinPlan {
    nodes: Coordinators,
    /// The address of a coordinator from which to copy the state.
    from: Option<String>,
}

/// The responses of all addresses to one round of requests.
#[derive(Default)]
struct Discovery {
    /// Addresses of coordinators that have no group yet, by node id.
    waiting: BTreeMap<u64, String>,
    /// The coordinators in `waiting` that have a log, and so could give the group its first state.
    /// Each has its address and the generation that would then begin.
    sources: Vec<(String, u64)>,
    /// Address and status of a coordinator that belongs to a group. If there are several groups,
    /// the coordinator is from the newest group.
    running: Option<(String, PeerStatus)>,
    /// The object stores of the coordinators, by address.
    stores: BTreeMap<String, Record>,
    /// Why this coordinator cannot join a group yet.
    problems: Vec<String>,
}

impl Discovery {
    /// Adopts the id under which the coordinator at `from` owns the object store, so that the whole
    /// group uses the same id.
    fn adopt_store(&self, own: Option<&Attachment>, from: Option<&String>) -> Result<(), RunError> {
        match (own, from.and_then(|address| self.stores.get(address))) {
            (Some(own), Some(record)) => own
                .set_record(record.clone())
                .map_err(|e| RunError::Fatal(e.to_string())),
            _ => Ok(()),
        }
    }

    /// Asks each address in the `--join` list for its status.
    ///
    /// - `store`: the address of this coordinator's object store.
    ///
    /// # Errors
    /// Two addresses lead to the same coordinator. The group would be smaller than it seems, and
    /// might not survive the loss of one coordinator.
    async fn request_all(
        peer_server: &PeerServer,
        token: &Token,
        store: Option<String>,
    ) -> Result<Discovery, RunError> {
        let mut discovery = Discovery::default();
        let mut address_by_id = BTreeMap::new();
        let join: BTreeSet<String> = peer_server.join().iter().cloned().collect();
        for address in peer_server.join() {
            let status = match get_json::<PeerStatus>(address, token, "/v1/peers").await {
                Ok(status) => status,
                Err(reason) => {
                    discovery.problems.push(format!("{address} ({reason})"));
                    continue;
                }
            };

            if let Some(first) = address_by_id.insert(status.id, address) {
                return Err(RunError::NamedTwice(first.clone(), address.clone()));
            }

            let other_store = status.store.as_ref().map(|record| record.address.as_str());
            if other_store != store.as_deref() {
                let other_store = other_store.unwrap_or("its data directory");
                discovery.problems.push(format!(
                    "{address} (it keeps files in {other_store}: start all with the same store)"
                ));
                continue;
            }

            if let Some(record) = &status.store {
                discovery.stores.insert(address.clone(), record.clone());
            }

            let newest = discovery
                .running
                .as_ref()
                .map(|(_, newest)| newest.generation);
            if !status.addresses.is_empty() {
                if newest.is_none_or(|newest| newest < status.generation) {
                    discovery.running = Some((address.clone(), status));
                }
            } else if status.join == join {
                if status.has_state {
                    discovery.sources.push((address.clone(), status.generation));
                }
                discovery.waiting.insert(status.id, address.clone());
            } else {
                let other_join: Vec<String> = status.join.into_iter().collect();
                let other_join = other_join.join(",");
                discovery.problems.push(format!(
                    "{address} (it was started with --join {other_join}: start all with the same list)"
                ));
            }
        }

        Ok(discovery)
    }

    /// Decides whether there is a group to enter.
    async fn decide(
        &mut self,
        current: &Coordinators,
        peer_server: &PeerServer,
        token: &Token,
    ) -> Result<Option<JoinPlan>, RunError> {
        let nodes = |addresses, generation| Coordinators {
            own_id: current.own_id,
            addresses,
            generation,
            has_next_log: false,
        };

        if let Some((address, status)) = &self.running {
            if status.addresses.contains_key(&current.own_id) {
                let nodes = nodes(status.addresses.clone(), status.generation);
                let from = Some(address.clone());
                return Ok(Some(JoinPlan { nodes, from }));
            }

            if peer_server.has_state() {
                let text = format!(
                    "{address} belongs to a group of coordinators that do not know this one: \
                     to continue with the data of this one, stop the others; to join them, start this one with a new data directory"
                );
                return Err(RunError::Fatal(text));
            }

            if let Some(address) = self.waiting.get(&current.own_id) {
                let request = JoinRequest {
                    id: current.own_id,
                    address: address.clone(),
                    join: peer_server.join().iter().cloned().collect(),
                };
                // Only the leader handles the request. Followers ignore it.
                for address in status.addresses.values() {
                    if let Err(reason) = post_json(address, token, "/v1/peers/join", &request).await
                    {
                        self.problems.push(format!("{address} ({reason})"));
                    }
                }
                return Ok(None);
            }
        }

        let finds_itself = self.waiting.contains_key(&current.own_id);
        if !self.problems.is_empty() {
            // This coordinator's own address may become reachable later, so this is only a hint.
            if !finds_itself {
                let hint = "no address in --join leads to this coordinator (list all coordinators, including this one)";
                self.problems.push(hint.to_owned());
            }
            return Ok(None);
        }

        if !finds_itself {
            return Err(RunError::NotInJoinList);
        }

        if let [(first, _), (second, _), ..] = self.sources.as_slice() {
            let text = format!(
                "{first} and {second} belong to different fleets: start all coordinators except one with a new data directory"
            );
            return Err(RunError::Fatal(text));
        }

        let source = self.sources.first().cloned();
        let generation = source.as_ref().map_or(0, |(_, generation)| *generation);
        Ok(Some(JoinPlan {
            nodes: nodes(self.waiting.clone(), generation),
            from: source.map(|(address, _)| address),
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn new_data_directories_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = CoordinatorConfig::new(dir.path().join("data"));
        config.token = Some(Token::from_bits([7; 32]));
        prepare(&config).await.unwrap();
        let metadata = std::fs::metadata(&config.data).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o700);
    }
}
