#![allow(clippy::unwrap_used)]

use super::LeaseAction::{Release, Take};
use super::LeaseAnswer::{Granted, Prepared, Results, Wait};
use super::*;

/// A step of one preparation.
#[derive(Default)]
struct Step {
    leases: Leases,
    demand: LeaseDemand,
    step: u32,
}

impl Step {
    /// Other steps than the whole have two parts.
    fn ask(&mut self, ms: u64, holder: u64, action: LeaseAction) -> LeaseReply {
        let request = LeaseRequest {
            key: Digest::of(b"rows"),
            dataset: Digest::of(b"dataset"),
            holder,
            step: self.step,
            parts: if self.step == WHOLE { 1 } else { 2 },
            action,
        };
        self.leases.handle(Now(ms), self.demand, request).unwrap()
    }

    #[track_caller]
    fn check(&mut self, ms: u64, holder: u64, expected: LeaseAnswer) {
        assert_eq!(self.ask(ms, holder, Take).answer, expected);
    }
}

fn renew() -> LeaseAction {
    let part = 0;
    let rows = (3, 9);
    LeaseAction::Renew { part, rows }
}

fn finish(part: u32, result: &str) -> LeaseAction {
    let result = result.to_owned();
    LeaseAction::Finish { part, result }
}

#[test]
fn others_wait_only_while_the_holder_renews_its_lease() {
    let mut step = Step::default();
    step.check(0, 1, Granted { part: 0 });
    step.check(0, 1, Granted { part: 0 });
    step.ask(9_000, 1, renew());
    let reply = step.ask(18_000, 2, Take);
    assert_eq!((reply.answer, reply.done, reply.total), (Wait, 3, 9));
    step.check(19_000, 2, Granted { part: 0 });
    // The first holder can neither take it back nor free it.
    step.ask(19_000, 1, renew());
    step.ask(19_000, 1, Release { part: 0 });
    step.check(19_000, 3, Wait);
    step.ask(19_000, 2, Release { part: 0 });
    step.check(19_000, 3, Granted { part: 0 });
    step.demand.is_prepared = true;
    step.check(19_000, 4, Prepared);
    assert!(step.leases.0.is_empty());
}

#[test]
fn a_new_leader_learns_of_a_lease_from_its_renewal() {
    let mut step = Step::default();
    step.ask(0, 1, renew());
    step.check(0, 2, Wait);
}

#[test]
fn work_is_not_divided_while_one_worker_does_all_of_it() {
    let mut step = Step::default();
    assert!(!step.ask(0, 1, Take).is_shared);
    step.demand.has_several = true;
    assert!(!step.ask(0, 2, Take).is_shared);
    assert!(step.ask(LEASE_MS, 2, Take).is_shared);
    assert!(step.ask(LEASE_MS, 3, Take).is_shared);
}

#[test]
fn the_first_result_of_each_part_counts_until_nobody_asks() {
    let mut step = Step {
        step: 1,
        ..Step::default()
    };
    step.check(0, 1, Granted { part: 0 });
    step.check(0, 2, Granted { part: 1 });
    step.ask(0, 2, finish(1, "b"));
    step.ask(0, 2, Release { part: 1 });
    step.check(0, 3, Wait);
    step.check(LEASE_MS, 3, Granted { part: 0 });
    step.ask(LEASE_MS, 1, finish(0, "a"));
    step.ask(LEASE_MS, 3, finish(0, "again"));
    step.check(LEASE_MS, 4, Results(vec!["a".into(), "b".into()]));
    step.check(LEASE_MS + IDLE_MS_MAX, 5, Granted { part: 0 });
}
