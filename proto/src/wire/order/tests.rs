//! Tests of the conversions of orders.

#![allow(clippy::unwrap_used)]
use super::*;
use bonfire_domain::search::Value;
use bonfire_domain::{Attempt, AttemptId, Digest, SweepId, TrialId};

use crate::wire::ToWorker;

const ID: AttemptId = AttemptId {
    trial: TrialId {
        sweep: SweepId(3),
        number: 17,
    },
    attempt: Attempt(4),
};

#[track_caller]
fn check_round_trip(order: Order) {
    let message = pb::ToWorker::from(ToWorker::Order(order.clone()));
    assert_eq!(ToWorker::try_from(message).unwrap(), ToWorker::Order(order));
}

#[test]
fn orders_round_trip() {
    check_round_trip(Order::Stop { id: ID, save: true });
    check_round_trip(Order::StopAfterFailure { id: ID });
    check_round_trip(Order::Acknowledge { sequence: 88 });
    check_round_trip(Order::UploadAgain {
        id: ID,
        chunks: vec![Digest([2; 32])],
    });
    check_round_trip(Order::Leave);
    check_round_trip(Order::Stay);
    check_round_trip(Order::Discard { id: ID });
    let limits = AttemptLimits {
        is_from_fleet: false,
        time: Some(Millis(7)),
        no_progress: None,
    };
    check_round_trip(Order::RaiseLimits { id: ID, limits });

    check_round_trip(Order::TakeBack { id: ID });
    check_round_trip(Order::Attach { id: ID, request: 9 });
    check_round_trip(Order::Stacks { id: ID, request: 9 });
    let parameters = [
        ("optimizer.lr".to_owned(), Value::Real(0.1)),
        ("a".to_owned(), Value::Int(-3)),
        ("b".to_owned(), Value::Bool(true)),
        ("c".to_owned(), Value::Text("sgd".into())),
        ("d".to_owned(), Value::Null),
        (
            "e".to_owned(),
            Value::List(vec![Value::Int(64), Value::Int(32)]),
        ),
    ];

    check_round_trip(Order::Start(Box::new(StartOrder {
        id: ID,
        label: "digits-k2f/17".into(),
        slot: Slot(2),
        scattered: vec![vec![Slot(2), Slot(9)]],
        spec: "{}".into(),
        parameters: parameters.into_iter().collect(),
        target_epoch: 9,
        large_files_from: Some(f64::INFINITY),
        first_epoch: FirstEpoch::Unknown,
        changed_parameters: vec!["a".into()],
        lacks_value: true,
        user: Some("ann".to_owned()),
        until_step: Some(40),
        from: None,
        dataset: Some(Digest([3; 32])),
        members: vec![Member {
            number: 1,
            slot: SlotId {
                worker: WorkerId(u64::MAX),
                slot: Slot(7),
            },
        }],
    })));

    check_round_trip(Order::Meet {
        id: ID.of_member(3),
        peers: vec![Peer {
            number: 5,
            address: "10.0.0.1:4000 ab".into(),
        }],
    });
}

#[test]
fn workers_with_too_many_slots_or_long_names_are_rejected() {
    let slots = vec![pb::SlotInfo::default(); SLOTS_MAX + 1];
    let error = WorkerInfo::try_from(pb::WorkerInfo {
        slots,
        ..Default::default()
    })
    .unwrap_err();
    assert_eq!(error.field, "worker.slots");
    let name = "x".repeat(NAME_BYTES_MAX + 1);
    let error = WorkerInfo::try_from(pb::WorkerInfo {
        name,
        ..Default::default()
    })
    .unwrap_err();
    assert_eq!(error.field, "worker.name");
}
