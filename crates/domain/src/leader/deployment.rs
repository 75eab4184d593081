//! Decides the next step that brings a deployment from its current servers to its desired servers.
//!
//! Each server is a trial. [`Leader::review`](crate::leader::Leader::review) finds the servers, and
//! turns the step into a command.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::id::{AttemptId, SlotId, TrialId};
use crate::spec::{Spec, StoredDeploymentSpec};

/// A server is no longer ready if it has not announced itself for this long.
pub const SILENCE_MS_MAX: u64 = 5_000;

/// The servers that a deployment should have.
#[derive(Clone, Debug)]
pub struct DesiredReplicas {
    pub replicas: usize,
    /// The spec of a sweep whose trials are such servers.
    pub spec: Spec,
}

impl DesiredReplicas {
    /// The servers that the spec of the deployment `name` asks for.
    ///
    /// # Errors
    /// Names the invalid setting, and says why it is invalid.
    pub fn read(name: &str, deployment: &StoredDeploymentSpec) -> Result<DesiredReplicas, String> {
        Ok(DesiredReplicas {
            replicas: deployment.replicas.into(),
            spec: deployment.servers(name)?,
        })
    }

    /// Whether the trials of a sweep with the spec `other` are the desired servers. Only some
    /// fields are compared, because earlier versions wrote different specs for the same servers.
    pub fn matches(&self, other: &Spec) -> bool {
        let programs = self.spec.program.as_ref().zip(other.program.as_ref());
        programs.is_some_and(|(a, b)| {
            a.command == b.command && a.env == b.env && a.secrets == b.secrets
        }) && self.spec.resources == other.resources
    }
}

/// The servers that have announced themselves within [`SILENCE_MS_MAX`].
#[derive(Clone, Debug)]
pub struct Announced {
    pub attempts: BTreeSet<AttemptId>,
    /// Attempts that were ready, and have been silent for so long that they are replaced.
    pub hanging: BTreeSet<AttemptId>,
    /// False until a new leader has listened for announcements for [`SILENCE_MS_MAX`].
    pub is_complete: bool,
}

/// The phases of a server, ordered from the least to the most useful.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerPhase {
    /// The server was told to stop, and still has its slots.
    Stopping,
    /// The server has no slot.
    Waiting,
    /// The server has a slot, but does not answer.
    Starting,
    Ready,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Server {
    pub trial: TrialId,
    pub slot: Option<SlotId>,
    pub phase: ServerPhase,
    /// The server has the desired settings, and is not stopping.
    pub is_new: bool,
    /// A new server finds no free slot, and would get this server's slots.
    pub blocks_new_server: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeploymentStep {
    Start,
    Stop(TrialId),
}

/// Decides what to do next; `None` if there is nothing to do now.
///
/// A start never leads to more than `replicas + 1` servers. A ready server is only stopped if
/// `replicas` other servers are ready. If the server blocks a new server, one less is enough.
///
/// `may_stop` is false while the servers' phases are uncertain.
pub fn decide(replicas: usize, servers: &[Server], may_stop: bool) -> Option<DeploymentStep> {
    let in_use = servers.iter().filter(|s| s.phase != ServerPhase::Stopping);
    let (new, old): (Vec<Server>, Vec<Server>) = in_use.partition(|s| s.is_new);
    let ready = |servers: &[Server]| {
        servers
            .iter()
            .filter(|s| s.phase == ServerPhase::Ready)
            .count()
    };

    let usefulness = |s: &&Server| {
        let worker = |server: &Server| server.slot.map(|slot| slot.worker);
        let new_on_same_worker = new.iter().filter(|n| worker(n) == worker(s)).count() as i64;
        // Keep the new servers spread out: stop a surplus new server on the worker with the most
        // new servers, and stop an old server on the worker with the fewest new servers.
        let spread = if s.is_new {
            -new_on_same_worker
        } else {
            new_on_same_worker
        };
        // Stopping servers in slot order frees adjacent slots, which a larger server needs.
        (s.phase, spread, Reverse(s.slot), Reverse(s.trial))
    };

    // Old servers count as usable even if they are not ready, because they may recover while the
    // new servers never start.
    let usable = old.len() + ready(&new);
    let victim = if new.len() > replicas {
        new.iter().min_by_key(usefulness)
    } else if usable > replicas {
        old.iter().min_by_key(usefulness)
    } else if new.len() + old.len() == servers.len() {
        let blocking = old.iter().filter(|s| s.blocks_new_server);
        blocking.min_by_key(usefulness).filter(|s| match s.phase {
            ServerPhase::Ready => ready(&old) + ready(&new) >= replicas,
            _ => usable >= replicas,
        })
    } else {
        None // the slots of a server are about to become free
    };

    if may_stop && let Some(victim) = victim {
        return Some(DeploymentStep::Stop(victim.trial));
    }
    (new.len() < replicas && servers.len() <= replicas).then_some(DeploymentStep::Start)
}

/// How far a deployment is from its desired state. This status is part of the deployment's
/// document.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Exactly the desired servers exist, and all are ready.
    pub done: bool,
    /// Number of new servers that are ready.
    pub ready: usize,
    /// Number of servers that have outdated settings or are stopping.
    pub old: usize,
    /// The trial of a new server that is not ready. `failures` says how often that server has
    /// failed, and `problem` says what is wrong, if known.
    pub next: Option<String>,
    pub failures: u32,
    pub problem: Option<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::id::{Slot, SweepId, WorkerId};

    /// `servers`: a word for each. `n`ew, `o`ld or `b`locking; then `r`eady, `s`tarting, `w`aiting
    /// or `e`nding; then maybe its worker.
    #[track_caller]
    fn check(replicas: usize, servers: &str, expected: &str) {
        let server = |(word, number): (&str, u32)| Server {
            trial: TrialId {
                sweep: SweepId(0),
                number,
            },
            slot: word[2..].parse().ok().map(|worker| SlotId {
                worker: WorkerId(worker),
                slot: Slot(number as u16),
            }),
            phase: match &word[1..2] {
                "r" => ServerPhase::Ready,
                "s" => ServerPhase::Starting,
                "w" => ServerPhase::Waiting,
                _ => ServerPhase::Stopping,
            },
            is_new: word.starts_with('n'),
            blocks_new_server: word.starts_with('b'),
        };
        let servers: Vec<Server> = servers.split_whitespace().zip(0..).map(server).collect();
        let found = match decide(replicas, &servers, true) {
            None => "wait".to_owned(),
            Some(DeploymentStep::Start) => "start".to_owned(),
            Some(DeploymentStep::Stop(trial)) => format!("stop {}", trial.number),
        };
        assert_eq!(found, expected);
        let uncertain = decide(replicas, &servers, false);
        assert!(!matches!(uncertain, Some(DeploymentStep::Stop(_))));
    }

    #[test]
    fn the_number_of_servers_changes_without_a_restart() {
        check(2, "", "start");
        check(2, "nr ns", "wait");
        check(3, "nr nr", "start");
        check(1, "nr nr", "stop 1");
        check(1, "nw nr", "stop 0");
        check(0, "or", "stop 0");
    }

    #[test]
    fn servers_are_replaced_one_after_the_other() {
        check(2, "or or", "start");
        check(2, "or or ns", "wait");
        check(2, "or or nr", "stop 1");
        check(2, "or oe nr", "wait");
        check(2, "or nr", "start");
    }

    #[test]
    fn the_servers_that_stay_are_spread_over_workers() {
        check(2, "nr1 nr1 nr2", "stop 1");
        check(2, "nr1 nr1 ns2", "stop 2");
        check(2, "or1 or2 nr2", "stop 0");
        check(2, "or1 or2 nr1", "stop 1");
    }

    #[test]
    fn on_a_full_fleet_only_one_server_goes_first() {
        check(2, "br or nw", "stop 0");
        check(2, "br oe nw", "wait");
        check(2, "br ns nw", "wait");
        check(2, "br nr nw", "stop 0");
        check(2, "br ow nw", "wait");
        check(3, "br br nw nw", "wait");
    }

    #[test]
    fn old_servers_that_do_not_answer_are_replaced_but_not_given_up() {
        check(2, "ow ow ns", "wait");
        check(2, "os or nr", "stop 0");
        check(2, "bs bs nw", "stop 1");
    }

    #[test]
    fn only_the_model_the_environment_and_the_resources_need_new_servers() {
        let read = |key: &str, value: Value| {
            let mut file = json!({ "model": "m@1", "replicas": 2 });
            file[key] = value;
            DesiredReplicas::read("d", &file.into())
        };
        let first = read("replicas", json!(3)).unwrap();
        let stored = Spec::from_canonical(&first.spec.canonical()).unwrap();
        for (key, value, is_same) in [
            ("monitor", json!({ "drift": 0.2 }), true),
            ("env", json!({}), true),
            ("resources", json!({ "slots": 1 }), true),
            ("resources", json!({ "memory": "500 MB" }), false),
            ("env", json!({ "A": "b" }), false),
            ("secrets", json!([]), true),
            ("secrets", json!(["KEY"]), false),
            ("model", json!("m@2"), false),
        ] {
            assert_eq!(read(key, value).unwrap().matches(&stored), is_same, "{key}");
        }
        for (key, value) in [("replicas", json!(1_001)), ("resources", json!({ "x": 1 }))] {
            assert!(read(key, value).unwrap_err().starts_with(key));
        }
    }
}
