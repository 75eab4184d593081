//! Chooses the server for a request, and decides when to send the request to another server too
//! (hedging). No I/O; times are in milliseconds.
//!
//! A server hangs in one of two ways. If its process or machine is frozen, the server no longer
//! reports. If only its model hangs, or the network path to it is cut, the server reports, but
//! takes far longer than earlier requests of that size took. A request that is merely slow shows
//! neither sign.

use std::collections::BTreeMap;

use super::{Replica, Report};

/// A server that has not reported for this long has missed a report.
const MISSED_REPORT_MS: u64 = 2_500;
/// A request is late when it has taken both this long and `LATE_FACTOR` times as long as the
/// slowest recent answer.
const LATE_MS_MIN: u64 = 5_000;
const LATE_FACTOR: u64 = 4;
/// How long the slowest answer counts as recent.
const RECENT_MS: u64 = 600_000;
/// How long a server is avoided after it was late with a request that another server then answered.
const AVOIDED_MS: u64 = 10_000;

/// The servers to which one request has been sent.
pub(crate) struct Route {
    pub(super) deployment: String,
    /// The size of the request's body.
    bytes: usize,
    sent: Vec<SentRequest>,
}

/// One copy of a request, sent to one server.
struct SentRequest {
    address: String,
    sent_at: u64,
    /// The server has neither responded nor failed.
    is_open: bool,
    is_late: bool,
}

impl Route {
    /// - `bytes`: the size of the request's body.
    pub(crate) fn new(deployment: &str, bytes: usize) -> Route {
        Route {
            deployment: deployment.to_owned(),
            bytes,
            sent: Vec::new(),
        }
    }

    /// Records that a server has responded or failed.
    pub(crate) fn close(&mut self, address: &str) {
        for sent in self.sent.iter_mut().filter(|sent| sent.address == address) {
            sent.is_open = false;
        }
    }
}

/// Statistics of the requests to one deployment, for routing.
#[derive(Default)]
pub(super) struct Traffic {
    /// Counts the choices, so that the servers are chosen in round-robin order.
    turn: usize,
    /// The duration of the slowest recent answer.
    slowest_ms: u64,
    /// When that answer arrived.
    slowest_at: u64,
    /// The size of the largest request that was answered.
    bytes_max: Option<usize>,
    /// Servers by their address, each with the time until which it is avoided.
    avoided: BTreeMap<String, u64>,
}

impl Traffic {
    /// Chooses the next server for a request, and records the choice in `route`.
    ///
    /// - `reports`: the last report of each running server.
    pub(super) fn next(
        &mut self,
        route: &mut Route,
        reports: Vec<Report>,
        now: u64,
    ) -> Option<Replica> {
        let is_reporting = |address: &str| {
            reports.iter().any(|report| {
                report.received_at + MISSED_REPORT_MS > now && report.replica.address == address
            })
        };

        // A request counts as late only while it has gone to a single server. If all servers are
        // overloaded, further copies of each request would make the overload worse.
        if let [first] = &mut route.sent[..] {
            first.is_late = self
                .late_after_ms(route.bytes)
                .is_some_and(|ms| first.sent_at + ms <= now);
        }

        let open_requests = || route.sent.iter().filter(|sent| sent.is_open);
        if open_requests().any(|sent| is_reporting(&sent.address) && !sent.is_late) {
            return None;
        }

        self.avoided.retain(|_, until| *until > now);
        let (healthy, suspect): (Vec<&Replica>, Vec<&Replica>) = reports
            .iter()
            .map(|report| &report.replica)
            .filter(|replica| {
                route
                    .sent
                    .iter()
                    .all(|sent| sent.address != replica.address)
            })
            .partition(|replica| {
                is_reporting(&replica.address) && !self.avoided.contains_key(&replica.address)
            });

        // A suspect server has missed a report or is avoided. It is only chosen as a last resort:
        // if there is no healthy server, and no other server still works on the request.
        let candidates = if healthy.is_empty() && open_requests().next().is_none() {
            suspect
        } else {
            healthy
        };
        let replica = candidates[self.turn.checked_rem(candidates.len())?].clone();
        self.turn = self.turn.wrapping_add(1);

        route.sent.push(SentRequest {
            address: replica.address.clone(),
            sent_at: now,
            is_open: true,
            is_late: false,
        });

        Some(replica)
    }

    /// The time after which a request is late. `None` if no request of about this size has been
    /// answered yet: the request may then take any time.
    fn late_after_ms(&self, bytes: usize) -> Option<u64> {
        let is_usual_size = bytes <= 2 * self.bytes_max?;
        is_usual_size.then(|| LATE_MS_MIN.max(LATE_FACTOR * self.slowest_ms))
    }

    pub(super) fn record_answer(&mut self, route: &Route, address: &str, now: u64) {
        for sent in &route.sent {
            if sent.address == address {
                let latency_ms = now.saturating_sub(sent.sent_at);
                if latency_ms >= self.slowest_ms || self.slowest_at + RECENT_MS <= now {
                    self.slowest_ms = latency_ms;
                    self.slowest_at = now;
                }
                self.bytes_max = self.bytes_max.max(Some(route.bytes));
            } else if sent.is_open && sent.is_late {
                self.avoided.insert(sent.address.clone(), now + AVOIDED_MS);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::replica;
    use super::*;

    /// The next server out of a, b and c; empty if there is none. Those in `frozen` have last
    /// reported at the time 0.
    fn next(traffic: &mut Traffic, route: &mut Route, frozen: &str, now: u64) -> String {
        let report = |name| Report {
            replica: replica(name, false),
            received_at: if frozen.contains(name) { 0 } else { now },
        };
        let chosen = traffic.next(route, ["a", "b", "c"].map(report).into(), now);
        chosen.map(|one| one.address).unwrap_or_default()
    }

    /// A deployment that has answered 100 bytes in this time, and a request that server a has got
    /// at the time 0.
    fn asked(took: u64, bytes: usize) -> (Traffic, Route) {
        let mut traffic = Traffic::default();
        let mut first = Route::new("d", 100);
        let address = next(&mut traffic, &mut first, "", 0);
        traffic.record_answer(&first, &address, took);
        traffic.turn = 0;
        let mut route = Route::new("d", bytes);
        assert_eq!(next(&mut traffic, &mut route, "", 0), "a");
        (traffic, route)
    }

    #[test]
    fn a_request_goes_on_if_its_server_hangs_but_not_if_it_is_slow() {
        for (took, bytes, frozen, now, goes_on) in [
            (10, 100, "a", 2_000, false),
            (10, 9_000, "a", 2_500, true),
            (10, 100, "abc", 4_000, false),
            (10, 100, "", 4_900, false),
            (10, 200, "", 5_000, true),
            (10, 9_000, "", 39_000, false),
            (8_000, 100, "", 31_000, false),
        ] {
            let (mut traffic, mut route) = asked(took, bytes);
            let found = next(&mut traffic, &mut route, frozen, now);
            assert_eq!(!found.is_empty(), goes_on, "{took} {bytes} {frozen} {now}");
        }
    }

    #[test]
    fn a_late_request_is_copied_once_and_its_server_is_avoided_for_a_while() {
        let (mut traffic, mut route) = asked(10, 100);
        let second = next(&mut traffic, &mut route, "", 5_000);
        assert_eq!(next(&mut traffic, &mut route, "", 20_000), "");
        traffic.record_answer(&route, &second, 20_000);
        for (frozen, now, gets_requests) in [
            ("", 29_000, false),
            ("a", 30_000, false),
            ("", 30_000, true),
        ] {
            let first = |_| next(&mut traffic, &mut Route::new("d", 100), frozen, now);
            assert_eq!((0..3).map(first).any(|name| name == "a"), gets_requests);
        }
    }
}
