//! Checks which crate may depend on which, as in the diagram of
//! `docs/contributing/architecture.md`, for normal, build and dev dependencies.

use super::manifests::{Member, members};
use super::{assert_clean, assert_one};

/// Each member of the workspace, with the members that it may use.
const EDGES: &[(&str, &[&str])] = &[
    ("bonfire-search", &[]),
    ("bonfire-spec", &["bonfire-search"]),
    ("bonfire-domain", &["bonfire-search", "bonfire-spec"]),
    (
        "bonfire-sim",
        &["bonfire-domain", "bonfire-search", "bonfire-consensus"],
    ),
    ("bonfire-consensus", &[]),
    ("bonfire-pinning", &[]),
    ("bonfire-launch", &["bonfire-domain", "bonfire-store"]),
    ("bonfire-web", &["bonfire-domain", "bonfire-pinning"]),
    (
        "bonfire-proto",
        &[
            "bonfire-domain",
            "bonfire-pinning",
            "bonfire-records",
            "bonfire-web",
        ],
    ),
    ("bonfire-store", &["bonfire-domain"]),
    ("bonfire-data", &["bonfire-spec", "bonfire-store"]),
    ("bonfire-collective", &["bonfire-pinning"]),
    ("bonfire-records", &["bonfire-spec"]),
    // The engine uses the summation tree of `collective` for groups of one.
    ("bonfire-engine", &["bonfire-spec", "bonfire-collective"]),
    (
        "bonfire-coordinator",
        &[
            "bonfire-pinning",
            "bonfire-domain",
            "bonfire-search",
            "bonfire-consensus",
            "bonfire-proto",
            "bonfire-store",
            "bonfire-mlflow",
            "bonfire-records",
            "bonfire-web",
        ],
    ),
    (
        "bonfire-runtime",
        &[
            "bonfire-domain",
            "bonfire-proto",
            "bonfire-collective",
            "bonfire-launch",
        ],
    ),
    // A user's program needs neither tensors nor rows.
    (
        "bonfire-program",
        &[
            "bonfire-domain",
            "bonfire-store",
            "bonfire-collective",
            "bonfire-launch",
            "bonfire-runtime",
        ],
    ),
    (
        "bonfire-worker",
        &[
            "bonfire-program",
            "bonfire-runtime",
            "bonfire-domain",
            "bonfire-proto",
            "bonfire-store",
            "bonfire-data",
            "bonfire-collective",
            "bonfire-engine",
            "bonfire-launch",
        ],
    ),
    // A client starts no coordinator and no worker, and needs no tensors.
    (
        "bonfire-client",
        &[
            "bonfire-domain",
            "bonfire-proto",
            "bonfire-web",
            "bonfire-store",
            "bonfire-data",
        ],
    ),
    (
        "bonfire-draft",
        &[
            "bonfire-client",
            "bonfire-domain",
            "bonfire-launch",
            "bonfire-proto",
            "bonfire-store",
        ],
    ),
    (
        "bonfire-mlflow",
        &["bonfire-domain", "bonfire-proto", "bonfire-web"],
    ),
    (
        "bonfire-sources",
        &[
            "bonfire-store",
            "bonfire-client",
            "bonfire-domain",
            "bonfire-proto",
            "bonfire-web",
            "bonfire-data",
            "bonfire-engine",
        ],
    ),
    // A server runs a user's program in its container as a worker does.
    (
        "bonfire-serving",
        &[
            "bonfire-pinning",
            "bonfire-client",
            "bonfire-domain",
            "bonfire-proto",
            "bonfire-web",
            "bonfire-data",
            "bonfire-engine",
            "bonfire-launch",
        ],
    ),
    (
        "bonfire",
        &[
            "bonfire-client",
            "bonfire-draft",
            "bonfire-mlflow",
            "bonfire-sources",
            "bonfire-serving",
            "bonfire-coordinator",
            "bonfire-worker",
            "bonfire-runtime",
            "bonfire-proto",
            "bonfire-domain",
            "bonfire-search",
            "bonfire-store",
            "bonfire-data",
            "bonfire-sim",
            "bonfire-engine",
            "bonfire-web",
            "bonfire-launch",
        ],
    ),
    ("custom-model", &["bonfire"]),
    (
        "cluster-tests",
        &[
            "bonfire-domain",
            "bonfire-search",
            "bonfire-consensus",
            "bonfire-proto",
            "bonfire-store",
            "bonfire-sim",
        ],
    ),
    (
        "bonfire-bench",
        &[
            "bonfire-collective",
            "bonfire-domain",
            "bonfire-search",
            "bonfire-data",
            "bonfire-sim",
            "bonfire-proto",
            "bonfire-store",
        ],
    ),
];

/// Finds dependencies that the table does not allow, and members that are missing from it or no
/// longer exist.
fn check_edges(members: &[Member]) -> Vec<String> {
    let mut wrong = Vec::new();
    for member in members {
        let Some((_, allowed)) = EDGES.iter().find(|(name, _)| *name == member.name) else {
            wrong.push(format!("{} has no row in the edge table", member.name));
            continue;
        };
        for used in &member.uses {
            if !allowed.contains(&used.as_str()) {
                wrong.push(format!("{} must not use {used}", member.name));
            }
        }
    }
    for (name, _) in EDGES {
        if !members.iter().any(|member| member.name == *name) {
            wrong.push(format!("the edge table has {name}, the workspace does not"));
        }
    }
    wrong
}

#[test]
fn the_edge_diagram_holds() {
    assert_clean(check_edges(&members()));
}

#[test]
fn a_forbidden_edge_a_strange_member_and_a_stale_row_are_found() {
    let good = || -> Vec<Member> {
        let rows = EDGES.iter();
        rows.map(|(name, uses)| Member::new(name, uses)).collect()
    };
    assert_clean(check_edges(&good()));
    let mut wrong = good();
    let domain = wrong
        .iter_mut()
        .find(|m| m.name == "bonfire-domain")
        .unwrap();
    domain.uses.push("bonfire-store".to_owned());
    assert_one(
        &check_edges(&wrong),
        &["bonfire-domain must not use bonfire-store"],
    );
    let mut wrong = good();
    wrong.push(Member::new("bonfire-utils", &[]));
    assert_one(&check_edges(&wrong), &["bonfire-utils", "no row"]);
    let mut wrong = good();
    wrong.retain(|m| m.name != "bonfire-sim");
    assert_one(
        &check_edges(&wrong),
        &["bonfire-sim", "the workspace does not"],
    );
}
