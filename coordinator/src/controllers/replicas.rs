//! The running servers (replicas) of deployed models. Each server reports to the leader every
//! second. So a new leader soon knows all servers, and nothing is stored on disk.

mod route;
mod silence;

use std::collections::BTreeMap;
use std::sync::Arc;

use bonfire_domain::AttemptId;
use bonfire_domain::leader::deployment::{Announced, SILENCE_MS_MAX};
use parking_lot::Mutex;

pub(crate) use self::route::Route;
use self::route::Traffic;
use self::silence::HangDetector;

/// A running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Replica {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// The token that the server expects in requests.
    pub(crate) token: String,
    /// The fingerprint of the server's certificate, if it encrypts.
    pub(crate) certificate: Option<String>,
    pub(crate) version: String,
    /// Each server runs as a trial. This is that trial's name.
    pub(crate) trial: String,
    /// The server is shutting down, and must get no more requests.
    pub(crate) leaves: bool,
    /// The trial's attempt at the time of the report. If the server restarts, the new attempt is
    /// not ready until it has sent its own report.
    pub(crate) attempt: Option<AttemptId>,
    /// This attempt has reported more than once. Only then does it count as ready, because a server
    /// that dies right after its start must not replace a working server.
    pub(crate) is_steady: bool,
}

/// The last report of a server.
#[derive(Clone)]
struct Report {
    replica: Replica,
    /// In milliseconds.
    received_at: u64,
}

impl Report {
    fn is_current(&self, now: u64) -> bool {
        self.received_at + SILENCE_MS_MAX > now
    }
}

/// The last reports, by deployment and then by the server's address.
type ReportsByDeployment = BTreeMap<String, BTreeMap<String, Report>>;

/// The running servers of all deployments. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replicas {
    reports: Arc<Mutex<ReportsByDeployment>>,
    /// The request statistics, by deployment.
    traffic: Arc<Mutex<BTreeMap<String, Traffic>>>,
    hang_detector: Arc<Mutex<HangDetector>>,
    /// When this coordinator began to receive reports.
    listening_since: u64,
}

impl Replicas {
    pub(crate) fn new(listening_since: u64) -> Replicas {
        Replicas {
            reports: Default::default(),
            traffic: Default::default(),
            hang_detector: Default::default(),
            listening_since,
        }
    }

    /// Which servers of a deployment are ready, and which servers hang.
    pub(crate) fn announced(&self, deployment: &str, now: u64) -> Announced {
        let attempts = self
            .running(deployment, now)
            .into_iter()
            .filter(|replica| replica.is_steady)
            .filter_map(|replica| replica.attempt)
            .collect();
        Announced {
            attempts,
            hanging: self.hang_detector.lock().hanging(now),
            is_complete: self.listening_since + SILENCE_MS_MAX <= now,
        }
    }

    /// Records the report of a server.
    pub(crate) fn update(&self, deployment: &str, mut replica: Replica, now: u64) {
        if let Some(attempt) = replica.attempt {
            self.hang_detector
                .lock()
                .record_report(attempt, replica.leaves);
        }

        let mut by_deployment = self.reports.lock();
        let reports = by_deployment.entry(deployment.to_owned()).or_default();
        reports.retain(|_, report| report.is_current(now));
        replica.is_steady = reports
            .get(&replica.address)
            .is_some_and(|previous| previous.replica.attempt == replica.attempt);

        if replica.leaves {
            reports.remove(&replica.address);
        } else {
            let address = replica.address.clone();
            let report = Report {
                replica,
                received_at: now,
            };
            reports.insert(address, report);
        }
    }

    /// Removes a server that does not respond.
    pub(crate) fn remove(&self, deployment: &str, address: &str) {
        if let Some(reports) = self.reports.lock().get_mut(deployment) {
            reports.remove(address);
        }
    }

    /// Chooses the next server for a request. `None` if the request should wait for the servers
    /// that already have it, or if all servers have been tried.
    pub(crate) fn next(&self, route: &mut Route, now: u64) -> Option<Replica> {
        let reports = self.current_reports(&route.deployment, now);
        self.with_traffic(&route.deployment.clone(), |traffic| {
            traffic.next(route, reports, now)
        })
    }

    /// Records that a server has answered a request with success.
    pub(crate) fn record_answer(&self, route: &Route, address: &str, now: u64) {
        self.with_traffic(&route.deployment, |traffic| {
            traffic.record_answer(route, address, now)
        });
    }

    fn with_traffic<T>(&self, deployment: &str, change: impl FnOnce(&mut Traffic) -> T) -> T {
        let mut by_deployment = self.traffic.lock();
        change(by_deployment.entry(deployment.to_owned()).or_default())
    }

    /// The running servers of a deployment.
    pub(crate) fn running(&self, deployment: &str, now: u64) -> Vec<Replica> {
        self.current_reports(deployment, now)
            .into_iter()
            .map(|report| report.replica)
            .collect()
    }

    /// The last report of each running server of a deployment.
    fn current_reports(&self, deployment: &str, now: u64) -> Vec<Report> {
        self.reports
            .lock()
            .get(deployment)
            .into_iter()
            .flat_map(BTreeMap::values)
            .filter(|report| report.is_current(now))
            .cloned()
            .collect()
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
            certificate: None,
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
