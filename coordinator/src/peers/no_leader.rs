//! Says why a coordinator finds no leader, and what to do.

use std::collections::BTreeSet;

use crate::replication::group::Coordinators;

/// An election ends within this number of checks, which are a second apart.
const ELECTION_CHECKS_MAX: u32 = 10;
/// If a leader can reach a coordinator, the leader contacts it within this number of checks.
const CONTACT_CHECKS_MAX: u32 = 3;

/// The addresses of the coordinators that are down, if the remaining coordinators are not a
/// majority. Otherwise empty.
///
/// - `running`: the node ids of the coordinators that respond, with or without this coordinator.
fn awaited_addresses(nodes: &Coordinators, running: &BTreeSet<u64>) -> String {
    let missing: Vec<&str> = nodes
        .others()
        .filter(|(id, _)| !running.contains(*id))
        .map(|(_, address)| address.as_str())
        .collect();
    if missing.len() * 2 >= nodes.addresses.len() {
        missing.join(", ")
    } else {
        String::new()
    }
}

/// Why this coordinator finds no leader, and what to do. Empty if an election may still be running.
///
/// Each remedy is only suggested where it is safe. If the other coordinators still run, `--anew`
/// would begin a second fleet. If they do not, a new data directory would lose data.
///
/// - `join`: the `--join` list of this start.
/// - `running`: as in [`awaited_addresses`].
/// - `checks`: number of consecutive checks without a leader.
pub(super) fn why_no_leader(
    nodes: &Coordinators,
    join: &[String],
    running: &BTreeSet<u64>,
    checks: u32,
) -> String {
    let Some(own_address) = nodes.addresses.get(&nodes.own_id) else {
        return String::new();
    };

    let others_running = nodes
        .others()
        .filter(|(id, _)| running.contains(*id))
        .count();
    let is_renamed = !join.contains(own_address) && !running.contains(&nodes.own_id);
    if is_renamed && checks >= CONTACT_CHECKS_MAX {
        let cause = format!(
            "the others know this coordinator as {own_address}, and another --join list does not rename it"
        );
        return if others_running * 2 > nodes.addresses.len() {
            format!(
                "{cause}: make it reachable at {own_address} again, or start it with a new data directory, this --join list and the fleet's token"
            )
        } else {
            let all: Vec<&str> = nodes.addresses.values().map(String::as_str).collect();
            let all = all.join(", ");
            format!(
                "{cause}: keep its data directory, and make all coordinators reachable at {all} again"
            )
        };
    }

    let missing = awaited_addresses(nodes, running);
    if missing.is_empty() {
        return if checks >= ELECTION_CHECKS_MAX {
            format!(
                "enough coordinators run, but this one finds no leader; check that the others can reach it at {own_address}"
            )
        } else {
            String::new()
        };
    }

    let waiting = format!(
        "waiting for the coordinators {missing}, because more than half of the group must run"
    );
    if others_running == 0 && !is_renamed {
        format!(
            "{waiting}; only if they are lost for good, as after a restore from a backup, start this one with --anew"
        )
    } else {
        waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_waits_for_others_without_a_majority() {
        let check = |ids: &[u64], running: &[u64], expected: &str| {
            let nodes = Coordinators {
                own_id: 1,
                addresses: ids.iter().map(|id| (*id, format!("{id}:1"))).collect(),
                ..Coordinators::default()
            };
            let running = running.iter().copied().collect();
            assert_eq!(awaited_addresses(&nodes, &running), expected);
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
        let anew = "--anew";
        let new_data = "new data directory";
        for (own_address, running, expected) in [
            ("new:1", &[2, 3][..], new_data),
            ("new:1", &[2], "keep its data directory"),
            ("new:1", &[], "keep its data directory"),
            // Another spelling of the same address.
            ("10.0.0.1:1", &[1, 2, 3], "can reach it at a:1"),
            ("a:1", &[1, 2], "can reach it at a:1"),
            ("a:1", &[1], anew),
        ] {
            let join = [own_address, "b:1", "c:1"].map(str::to_owned);
            let running = running.iter().copied().collect();
            let reason = why_no_leader(&nodes, &join, &running, ELECTION_CHECKS_MAX);
            assert!(reason.contains(expected), "{reason}");
            for risky in [anew, new_data] {
                assert_eq!(reason.contains(risky), expected == risky, "{reason}");
            }
        }
    }
}
