//! Adds, replaces and removes coordinators while the fleet runs.
//!
//! Each change of the group is the last entry of a log. All coordinators then begin a new log with
//! the state at that entry. A coordinator that does not have the entry copies the state from
//! another coordinator.

use std::collections::BTreeSet;

use bonfire_domain::Digest;
use bonfire_proto::Token;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::app::{App, Input, MembershipChange};
use crate::blobs::missing_blobs::{BlobStores, digests};
use crate::replication::group::Coordinators;
use crate::replication::replicator::Replicator;

/// The request of a coordinator with a new data directory to join the group.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    pub(crate) id: u64,
    pub(crate) address: String,
    /// The `--join` list that the new coordinator was started with.
    pub(crate) join: BTreeSet<String>,
}

/// The group after a coordinator has joined. Coordinators that are not in its `--join` list no
/// longer belong to the group.
fn members_after_join(
    nodes: &Coordinators,
    request: &JoinRequest,
) -> Result<MembershipChange, String> {
    let mut addresses = nodes.addresses.clone();
    addresses.retain(|_, address| {
        *address != request.address && request.join.contains(address.as_str())
    });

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
        return Err(format!(
            "this would replace more than one of the coordinators {}: list the others in --join, and replace one at a time",
            nodes.addresses.values().join(",")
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
    addresses.retain(|_, member| member != address);

    if addresses.len() == nodes.addresses.len() {
        let all = nodes.addresses.values().join(",");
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

/// Removes a coordinator. Must be called on the leader. If the leader itself is to be removed, it
/// only transfers the leadership, and the caller must ask the next leader.
///
/// # Errors
/// Why the coordinator cannot be removed now.
pub(crate) async fn remove(
    app: &App,
    nodes: &Coordinators,
    replicator: &Replicator,
    stores: &BlobStores,
    address: &str,
) -> Result<(), String> {
    let change = members_after_removal(nodes, address)?;
    if !change.addresses.contains_key(&nodes.own_id) {
        // Fails only while this coordinator ends.
        let _ = app.send(Input::HandOver).await;
        return Ok(());
    }

    let cluster = app.snapshot().await.map_err(|e| e.to_string())?;
    let missing_here = digests(&stores.missing(cluster).await?);
    apply_change(app, replicator, &change, &missing_here).await
}

/// Adds a coordinator. Must be called on the leader.
///
/// - `missing_here`: blobs that the leader itself lacks. The others need not have them either.
///
/// # Errors
/// Why the coordinator cannot be added now.
pub(crate) async fn add(
    app: &App,
    nodes: &Coordinators,
    token: &Token,
    request: &JoinRequest,
    missing_here: &[Digest],
) -> Result<(), String> {
    let change = members_after_join(nodes, request)?;
    apply_change(app, &Replicator::new(nodes, token), &change, missing_here).await
}

/// Proposes a change of the group, under two conditions:
///
/// - A majority of the new group is running.
/// - Of the coordinators that stay, a majority has all blobs.
async fn apply_change(
    app: &App,
    replicator: &Replicator,
    change: &MembershipChange,
    missing_here: &[Digest],
) -> Result<(), String> {
    let replicator = replicator.limited_to(&change.addresses);
    let unreachable = replicator.unreachable_peers().await;
    let total = change.addresses.len();
    let reachable = total - unreachable.len();
    if reachable * 2 <= total {
        return Err(format!(
            "only {reachable} of {total} coordinators would be running: start the others first"
        ));
    }

    // Without this check, this coordinator could be the only one with some blobs after the change.
    if !replicator.have_all_blobs(missing_here).await {
        return Err(
            "the other coordinators are still copying blobs: try again in a moment".to_owned(),
        );
    }

    // The result says nothing: a successful change ends the log, which is an error too. So callers
    // repeat their request until they see that the group has changed.
    let _ = app.change_members(change).await;
    Ok(())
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
