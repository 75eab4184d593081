//! The running servers of deployed models. Each server reports every second, so nothing is stored
//! on disk.

mod route;
mod silence;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bonfire_domain::AttemptId;
use bonfire_domain::leader::deployment::{Announced, SILENCE_MS_MAX};

pub(crate) use self::route::Route;
use self::route::Traffic;
use self::silence::Silences;

/// A running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// The token that the server expects in requests.
    pub(crate) token: String,
    pub(crate) version: String,
    /// The trial as which the server runs.
    pub(crate) trial: String,
    /// The server is shutting down, and must get no more requests.
    pub(crate) leaves: bool,
    /// The trial's attempt at the time of the report. The next attempt is not ready until it has
    /// reported, too.
    pub(crate) attempt: Option<AttemptId>,
    /// This attempt has reported more than once. A server that dies right after its start must not
    /// replace a working server.
    pub(crate) is_steady: bool,
}

/// Servers by deployment and address, with the time of the last report in milliseconds.
type ReplicasByDeployment = BTreeMap<String, BTreeMap<String, (Replica, u64)>>;

/// The running servers of all deployments. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replicas {
    all: Arc<Mutex<ReplicasByDeployment>>,
    /// The request statistics, by deployment.
    traffic: Arc<Mutex<BTreeMap<String, Traffic>>>,
    silences: Arc<Mutex<Silences>>,
    /// When this coordinator began to receive reports.
    since: u64,
}

impl Replicas {
    pub(crate) fn new(since: u64) -> Replicas {
        Replicas {
            all: Default::default(),
            traffic: Default::default(),
            silences: Default::default(),
            since,
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReplicasByDeployment> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn silences(&self) -> MutexGuard<'_, Silences> {
        self.silences.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn announced(&self, deployment: &str, now: u64) -> Announced {
        let running = self.running(deployment, now).into_iter();
        let steady = running.filter(|replica| replica.is_steady);
        Announced {
            attempts: steady.filter_map(|replica| replica.attempt).collect(),
            hanging: self.silences().hanging(now),
            is_complete: self.since + SILENCE_MS_MAX <= now,
        }
    }

    /// Records the report of a server.
    pub(crate) fn update(&self, deployment: &str, mut replica: Replica, now: u64) {
        if let Some(attempt) = replica.attempt {
            self.silences().hear(attempt, replica.leaves);
        }

        let mut replicas = self.lock();
        let replicas = replicas.entry(deployment.to_owned()).or_default();
        replicas.retain(|_, (_, at)| *at + SILENCE_MS_MAX > now);
        let before = replicas.get(&replica.address);
        replica.is_steady = before.is_some_and(|(before, _)| before.attempt == replica.attempt);

        if replica.leaves {
            drop(replicas.remove(&replica.address));
        } else {
            drop(replicas.insert(replica.address.clone(), (replica, now)));
        }
    }

    /// Removes a server that does not respond.
    pub(crate) fn remove(&self, deployment: &str, address: &str) {
        if let Some(replicas) = self.lock().get_mut(deployment) {
            replicas.remove(address);
        }
    }

    /// Chooses the next server for a request. `None` if the request should wait for the servers
    /// that already have it, or if all servers have been tried.
    pub(crate) fn next(&self, route: &mut Route, now: u64) -> Option<Replica> {
        let heard = self.heard(&route.deployment, now);
        self.with_traffic(&route.deployment.clone(), |traffic| {
            traffic.next(route, heard, now)
        })
    }

    /// Records that a server has answered a request with success.
    pub(crate) fn record_answer(&self, route: &Route, address: &str, now: u64) {
        self.with_traffic(&route.deployment, |traffic| {
            traffic.record_answer(route, address, now)
        });
    }

    fn with_traffic<T>(&self, deployment: &str, change: impl FnOnce(&mut Traffic) -> T) -> T {
        let mut all = self.traffic.lock().unwrap_or_else(PoisonError::into_inner);
        change(all.entry(deployment.to_owned()).or_default())
    }

    /// The running servers of a deployment.
    pub(crate) fn running(&self, deployment: &str, now: u64) -> Vec<Replica> {
        let heard = self.heard(deployment, now).into_iter();
        heard.map(|(replica, _)| replica).collect()
    }

    /// The running servers of a deployment, each with the time of its last report.
    fn heard(&self, deployment: &str, now: u64) -> Vec<(Replica, u64)> {
        let replicas = self.lock();
        let replicas = replicas
            .get(deployment)
            .into_iter()
            .flat_map(BTreeMap::values);
        let current = replicas.filter(|(_, at)| *at + SILENCE_MS_MAX > now);
        current.cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use bonfire_domain::{Attempt, SweepId, TrialId};

    use super::*;

    pub(super) fn replica(address: &str, leaves: bool) -> Replica {
        Replica {
            address: address.to_owned(),
            token: String::new(),
            version: "1".to_owned(),
            trial: String::new(),
            leaves,
            attempt: None,
            is_steady: false,
        }
    }

    #[test]
    fn an_attempt_is_ready_after_its_second_report() {
        let replicas = Replicas::new(0);
        let sweep = SweepId(0);
        let number = 0;
        for (attempt, ready) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
            let trial = TrialId { sweep, number };
            let attempt = Attempt(attempt);
            let mut report = replica("a:1", false);
            report.attempt = Some(AttemptId { trial, attempt });
            replicas.update("d", report, 0);
            assert_eq!(replicas.announced("d", 0).attempts.len(), ready);
        }
    }

    #[test]
    fn silent_servers_are_removed() {
        let replicas = Replicas::new(0);
        let count = |now| replicas.running("d", now).len();
        replicas.update("d", replica("a:1", false), 0);
        replicas.update("d", replica("b:1", false), 3_000);
        assert_eq!((count(3_000), count(5_000), count(8_000)), (2, 1, 0));
        replicas.update("d", replica("b:1", true), 4_000);
        assert_eq!(count(4_000), 1);
        replicas.remove("d", "a:1");
        assert_eq!(count(4_000), 0);
    }
}
