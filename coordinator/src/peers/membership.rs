//! Adds, replaces and removes coordinators while the fleet runs.
//!
//! Each change of the group is the last entry of a log. All coordinators then begin a new log with the state at that entry. A coordinator
//! that does not have the entry copies the state from another coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_proto::Token;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::bootstrap::{Coordinators, PeerStatus};
use super::interface::PeerServer;
use super::missing_blobs::{BlobStores, digests};
use super::replicator::Replicator;
use super::requests::{PeerError, get_json};
use crate::api::context::Context;
use crate::app::{App, Input, MembershipChange};

/// Time between two checks whether there is a newer generation.
const PAUSE: Duration = Duration::from_secs(1);
/// An election ends within this number of checks.
const ELECTION_CHECKS_MAX: u32 = 10;
/// A leader that can reach a coordinator does so within this number of checks.
const CONTACT_CHECKS_MAX: u32 = 3;

/// The request of a coordinator with a new data directory to join the group.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct JoinRequest {
    pub(super) id: u64,
    pub(super) address: String,
    /// The `--join` list that it was started with.
    pub(super) join: BTreeSet<String>,
}

/// The group after a coordinator has joined. Coordinators that are not in its `--join` list no longer belong to the group.
fn members_after_join(
    nodes: &Coordinators,
    request: &JoinRequest,
) -> Result<MembershipChange, String> {
    let stays = |(_, address): &(&u64, &String)| {
        **address != request.address && request.join.contains(*address)
    };
    let stay = nodes.addresses.iter().filter(stays);
    let mut addresses: BTreeMap<u64, String> = stay.map(|(id, at)| (*id, at.clone())).collect();
    if !addresses.contains_key(&nodes.own_id) {
        let leader = nodes
            .addresses
            .get(&nodes.own_id)
            .map_or("", String::as_str);
        return Err(format!(
            "{leader} leads and cannot be replaced now: stop it first"
        ));
    }
    if nodes.addresses.len() > addresses.len() + 1 {
        let all: Vec<&str> = nodes.addresses.values().map(String::as_str).collect();
        return Err(format!(
            "this would replace more than one of the coordinators {}: list the others in --join, and replace one at a time",
            all.join(",")
        ));
    }
    addresses.insert(request.id, request.address.clone());
    Ok(MembershipChange {
        generation: nodes.generation + 1,
        addresses,
    })
}

/// The group after a coordinator is removed.
fn members_after_removal(nodes: &Coordinators, address: &str) -> Result<MembershipChange, String> {
    let mut addresses = nodes.addresses.clone();
    addresses.retain(|_, at| at != address);
    if addresses.len() == nodes.addresses.len() {
        let all: Vec<&str> = nodes.addresses.values().map(String::as_str).collect();
        let all = all.join(",");
        return Err(format!("{address} is none of the coordinators {all}"));
    }
    if addresses.is_empty() {
        return Err(format!(
            "{address} is the only coordinator: stop it instead"
        ));
    }
    Ok(MembershipChange {
        generation: nodes.generation + 1,
        addresses,
    })
}

/// Removes a coordinator. Must be called on the leader. If the leader itself is to be removed, it only hands over the lead, and the next
/// leader must be asked.
///
/// # Errors
/// Why the coordinator cannot be removed now.
pub(crate) async fn remove(context: &Context, address: &str) -> Result<(), String> {
    let (Some(nodes), Some(replicator)) = (&context.nodes, &context.replicator) else {
        return Err("the fleet has only one coordinator: stop it instead".to_owned());
    };
    let change = members_after_removal(nodes, address)?;
    if !change.addresses.contains_key(&nodes.own_id) {
        // Fails only while this coordinator ends.
        let _ = context.app.send(Input::HandOver).await;
        return Ok(());
    }
    let cluster = context.app.snapshot().await.map_err(|e| e.to_string())?;
    let stores = BlobStores::new(&context.blobs, &context.runs, context.store.is_some());
    let missing_here = digests(&stores.missing(cluster).await?);
    apply_change(&context.app, replicator, &change, &missing_here).await
}

/// Adds a coordinator. Must be called on the leader.
///
/// - `missing_here`: blobs that the leader itself lacks.
///
/// # Errors
/// Why the coordinator cannot be added now.
pub(super) async fn add(
    app: &App,
    nodes: &Coordinators,
    token: &Token,
    request: &JoinRequest,
    missing_here: &[Digest],
) -> Result<(), String> {
    let change = members_after_join(nodes, request)?;
    apply_change(app, &Replicator::new(nodes, token), &change, missing_here).await
}

/// Proposes a change of the group, if a majority of the new group is running, and a majority of the coordinators that stay has all blobs.
async fn apply_change(
    app: &App,
    replicator: &Replicator,
    change: &MembershipChange,
    missing_here: &[Digest],
) -> Result<(), String> {
    let replicator = replicator.limited_to(&change.addresses);
    let unreachable = replicator.unreachable_peers().await;
    let all = change.addresses.len();
    let reachable = all - unreachable.len();
    if reachable * 2 <= all {
        return Err(format!(
            "only {reachable} of {all} coordinators would be running: start the others first"
        ));
    }
    // Without this check, this coordinator could be the only one with some blobs after the change.
    if !replicator.have_all_blobs(missing_here).await {
        return Err(
            "the other coordinators are still copying blobs: try again in a moment".to_owned(),
        );
    }
    // After a success this returns an error, too, because the log ends. Callers repeat the request until the group has changed.
    let _ = app.change_members(change).await;
    Ok(())
}

/// The addresses of the coordinators that do not run, if the others have no majority. Otherwise empty.
///
/// - `running`: the node ids of the coordinators that respond, with or without this one.
fn awaited(nodes: &Coordinators, running: &BTreeSet<u64>) -> String {
    let missing = nodes.others().filter(|(id, _)| !running.contains(*id));
    let missing: Vec<&str> = missing.map(|(_, address)| address.as_str()).collect();
    match missing.len() * 2 >= nodes.addresses.len() {
        true => missing.join(", "),
        false => String::new(),
    }
}

/// Why this coordinator finds no leader, and what to do. Empty if an election may still be running.
///
/// `--anew` begins a second fleet if the others still run, and a new data directory loses data unless they do. So each is only mentioned
/// where it is safe.
///
/// - `join`: the `--join` list of this start.
/// - `running`: as in [`awaited`].
/// - `checks`: number of consecutive checks without a leader.
fn why_no_leader(
    nodes: &Coordinators,
    join: &[String],
    running: &BTreeSet<u64>,
    checks: u32,
) -> String {
    let Some(own) = nodes.addresses.get(&nodes.own_id) else {
        return String::new();
    };
    let others_running = nodes.others().filter(|(id, _)| running.contains(*id));
    let others_running = others_running.count();
    let is_renamed = !join.contains(own) && !running.contains(&nodes.own_id);
    if is_renamed && checks >= CONTACT_CHECKS_MAX {
        let cause = format!(
            "the others know this coordinator as {own}, and another --join list does not rename it"
        );
        return match others_running * 2 > nodes.addresses.len() {
            true => format!(
                "{cause}: make it reachable at {own} again, or start it with a new data directory, this --join list and the fleet's token"
            ),
            false => {
                let all: Vec<&str> = nodes.addresses.values().map(String::as_str).collect();
                let all = all.join(", ");
                format!(
                    "{cause}: keep its data directory, and make all coordinators reachable at {all} again"
                )
            }
        };
    }
    let missing = awaited(nodes, running);
    if missing.is_empty() {
        return match checks >= ELECTION_CHECKS_MAX {
            true => format!(
                "enough coordinators run, but this one finds no leader; check that the others can reach it at {own}"
            ),
            false => String::new(),
        };
    }
    let waiting = format!(
        "waiting for the coordinators {missing}, because more than half of the group must run"
    );
    match others_running == 0 && !is_renamed {
        true => format!(
            "{waiting}; only if they are lost for good, as after a restore from a backup, start this one with --anew"
        ),
        false => waiting,
    }
}

/// Waits until there is a coordinator in a newer generation. Returns its address and status. If there is no leader, logs the reason.
pub(super) async fn newer_generation(
    peer_server: &PeerServer,
    leader: watch::Receiver<Option<u64>>,
    token: &Token,
) -> (String, PeerStatus) {
    let (mut logged, mut checks) = (String::new(), 0);
    loop {
        tokio::time::sleep(PAUSE).await;
        if leader.borrow().is_some() {
            (logged, checks) = (String::new(), 0);
            continue;
        }
        checks += 1;
        let nodes = peer_server.nodes();
        let candidates: BTreeSet<&String> =
            nodes.addresses.values().chain(peer_server.join()).collect();
        let (mut running, mut has_other_token) = (BTreeSet::new(), false);
        for address in candidates {
            // A coordinator only counts as running at the address that the group has for it.
            let expected = nodes.addresses.iter().find(|(_, at)| *at == address);
            let expected = expected.map(|(id, _)| *id);
            match get_json::<PeerStatus>(address, token, "/v1/peers").await {
                Ok(status)
                    if status.generation > nodes.generation && !status.addresses.is_empty() =>
                {
                    return (address.clone(), status);
                }
                Ok(status) => running.extend(expected.filter(|id| *id == status.id)),
                Err(PeerError::OtherToken) => has_other_token = true,
                Err(PeerError::Failed(_)) => {}
            }
        }
        if has_other_token {
            // The token was probably just replaced. If the difference stays, `access.rs` logs the remedy.
            continue;
        }
        let reason = why_no_leader(&nodes, peer_server.join(), &running, checks);
        if !reason.is_empty() && reason != logged {
            tracing::info!("{reason}");
            logged = reason;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn join(address: &str, join: &[&str]) -> Result<Vec<(u64, String)>, String> {
        let all = [(1, "a:1"), (2, "b:1"), (3, "c:1")];
        let nodes = Coordinators {
            own_id: 1,
            addresses: all.map(|(id, at)| (id, at.to_owned())).into(),
            generation: 4,
            has_next_log: false,
        };
        let request = JoinRequest {
            id: 9,
            address: address.to_owned(),
            join: set(join),
        };
        let change = members_after_join(&nodes, &request)?;
        assert_eq!(change.generation, 5);
        Ok(change.addresses.into_iter().collect())
    }

    #[test]
    fn all_but_the_only_coordinator_can_be_removed() {
        let nodes = |all: &[(u64, &str)]| Coordinators {
            own_id: 1,
            addresses: all.iter().map(|(id, at)| (*id, (*at).to_owned())).collect(),
            generation: 4,
            has_next_log: false,
        };
        let two = nodes(&[(1, "a:1"), (2, "b:1")]);
        let remaining = members_after_removal(&two, "b:1")
            .map(|change| (change.generation, change.addresses.len()));
        assert_eq!(remaining, Ok((5, 1)));
        let unknown = members_after_removal(&two, "c:1").unwrap_err();
        assert!(unknown.contains("a:1,b:1"), "{unknown}");
        let only = members_after_removal(&nodes(&[(1, "a:1")]), "a:1").unwrap_err();
        assert!(only.contains("stop it"), "{only}");
    }

    #[test]
    fn a_coordinator_waits_for_others_without_a_majority() {
        let check = |ids: &[u64], running: &[u64], expected: &str| {
            let nodes = Coordinators {
                own_id: 1,
                addresses: ids.iter().map(|id| (*id, format!("{id}:1"))).collect(),
                ..Coordinators::default()
            };
            let running = running.iter().copied().collect();
            assert_eq!(awaited(&nodes, &running), expected);
        };
        check(&[1], &[], "");
        check(&[1, 2], &[1], "2:1");
        check(&[1, 2, 3], &[1, 2], "");
        check(&[1, 2, 3], &[1], "2:1, 3:1");
        check(&[1, 2, 3], &[1, 9], "2:1, 3:1");
    }

    /// For example, it was started from a backup while the others still run.
    #[test]
    fn a_coordinator_notices_that_the_others_ignore_it() {
        let all = [(1, "a:1"), (2, "b:1"), (3, "c:1")];
        let nodes = Coordinators {
            own_id: 1,
            addresses: all.map(|(id, at)| (id, at.to_owned())).into(),
            ..Coordinators::default()
        };
        let why = |checks| why_no_leader(&nodes, &["a:1".to_owned()], &[1, 2, 3].into(), checks);
        assert_eq!(why(1), "");
        let reason = why(ELECTION_CHECKS_MAX);
        assert!(reason.ends_with("reach it at a:1"), "{reason}");
    }

    #[test]
    fn advice_never_begins_a_second_fleet_or_drops_needed_data() {
        let all = [(1, "a:1"), (2, "b:1"), (3, "c:1")];
        let nodes = Coordinators {
            own_id: 1,
            addresses: all.map(|(id, at)| (id, at.to_owned())).into(),
            ..Coordinators::default()
        };
        let (anew, new_data) = ("--anew", "new data directory");
        for (own, running, expected) in [
            ("new:1", &[2, 3][..], new_data),
            ("new:1", &[2], "keep its data directory"),
            ("new:1", &[], "keep its data directory"),
            // Another spelling of the same address.
            ("10.0.0.1:1", &[1, 2, 3], "can reach it at a:1"),
            ("a:1", &[1, 2], "can reach it at a:1"),
            ("a:1", &[1], anew),
        ] {
            let join = [own, "b:1", "c:1"].map(str::to_owned);
            let running = running.iter().copied().collect();
            let reason = why_no_leader(&nodes, &join, &running, ELECTION_CHECKS_MAX);
            assert!(reason.contains(expected), "{reason}");
            for risky in [anew, new_data] {
                assert_eq!(reason.contains(risky), expected == risky, "{reason}");
            }
        }
    }

    #[test]
    fn only_one_coordinator_can_be_replaced_at_a_time() {
        let at = |id, address: &str| (id, address.to_owned());
        let same = join("c:1", &["a:1", "b:1", "c:1"]);
        assert_eq!(same, Ok(vec![at(1, "a:1"), at(2, "b:1"), at(9, "c:1")]));
        let elsewhere = join("d:1", &["a:1", "b:1", "d:1"]);
        assert_eq!(
            elsewhere,
            Ok(vec![at(1, "a:1"), at(2, "b:1"), at(9, "d:1")])
        );
        let added = join("d:1", &["a:1", "b:1", "c:1", "d:1"]);
        assert_eq!(added.map(|all| all.len()), Ok(4));
        let replaces_leader = join("a:1", &["a:1", "b:1", "c:1"]).unwrap_err();
        assert!(
            replaces_leader.starts_with("a:1 leads"),
            "{replaces_leader}"
        );
        let many = join("d:1", &["a:1", "d:1"]).unwrap_err();
        assert!(many.contains("a:1,b:1,c:1"), "{many}");
    }
}
