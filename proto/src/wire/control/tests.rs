//! Requests arrive as they were sent, and invalid ones are refused.
#![allow(clippy::unwrap_used)]
use super::*;
use bonfire_domain::search::Value;

#[track_caller]
fn check_round_trip<T, P>(request: T)
where
    T: Clone + std::fmt::Debug + PartialEq + TryFrom<P, Error = WireError>,
    P: From<T>,
{
    assert_eq!(T::try_from(P::from(request.clone())), Ok(request));
}

#[test]
fn requests_round_trip() {
    let dataset = Some(Digest([4; 32]));
    check_round_trip::<Submit, pb::SubmitRequest>(Submit {
        request_id: 7,
        name: "digits".into(),
        spec: "{}".into(),
        dataset,
        fixed_name: true,
        origin: Origin {
            git: Some(GitRevision {
                commit: "1f3c09b".into(),
                branch: None,
                dirty: true,
            }),
            version: "0.1.0".into(),
            system: "linux x86_64".into(),
        },
    });

    for action in [
        SweepAction::Pause,
        SweepAction::Resume,
        SweepAction::Cancel { save: true },
        SweepAction::Delete,
        SweepAction::SetAside,
        SweepAction::Retry { spec: None },
        SweepAction::Retry {
            spec: Some("{}".into()),
        },
    ] {
        check_round_trip::<ControlSweep, pb::ControlSweepRequest>(ControlSweep {
            sweep: "last".into(),
            force: action == SweepAction::Delete,
            action,
        });
    }

    let train_longer = TrialAction::TrainTo { epochs: 40 };
    for action in [TrialAction::Stop, TrialAction::Resume, train_longer] {
        check_round_trip::<ControlTrial, pb::ControlTrialRequest>(ControlTrial {
            trial: "a/1".into(),
            action,
        });
    }

    let parameters = [("optimizer.lr".to_owned(), Value::Real(1e-4))].into();
    check_round_trip::<Fork, pb::ForkRequest>(Fork {
        request_id: 1,
        trial: "a/1".into(),
        step: Some(0),
        parameters,
        epochs: Some(12),
    });

    check_round_trip::<AddArtifact, pb::AddArtifactRequest>(AddArtifact {
        trial: "digits-k2f/3".into(),
        name: "plots/a.png".into(),
        blob: BlobRef {
            digest: Digest([3; 32]),
            bytes: 12,
        },
    });

    check_round_trip::<AddDataset, pb::AddDatasetRequest>(AddDataset {
        name: "digits".into(),
        manifest: "{}".into(),
    });
    check_round_trip::<DeleteCheckpoint, pb::DeleteCheckpointRequest>(DeleteCheckpoint {
        trial: "a/1".into(),
        step: 3,
    });

    for admit in [
        Admit::Open,
        Admit::Close,
        Admit::Drain,
        Admit::Quarantine,
        Admit::Remove,
    ] {
        check_round_trip::<SetAdmission, pb::AdmitRequest>(SetAdmission {
            worker: "host".into(),
            gpu: (admit == Admit::Close).then(|| "1".into()),
            admit,
            reason: "three crashes".into(),
        });
    }
}

#[test]
fn empty_and_oversized_requests_are_rejected() {
    let submit = |name: String, spec: String| pb::SubmitRequest {
        name,
        spec_json: spec,
        ..Default::default()
    };
    assert_eq!(
        Submit::try_from(submit(String::new(), String::new()))
            .unwrap_err()
            .field,
        "spec_json"
    );
    let large = "x".repeat(SPEC_BYTES_MAX + 1);
    assert_eq!(
        Submit::try_from(submit("a".into(), large))
            .unwrap_err()
            .field,
        "spec_json"
    );
    let fork = pb::ForkRequest {
        trial: "a/1".into(),
        parameters: [("lr".to_owned(), pb::Value::default())].into(),
        ..Default::default()
    };
    assert_eq!(Fork::try_from(fork).unwrap_err().field, "value.kind");
}
