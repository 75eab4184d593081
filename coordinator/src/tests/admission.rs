//! Specs that clients complete themselves, and changes that consist of two steps.

use bonfire_domain::Digest;
use bonfire_domain::messages::command::{SweepAction, TrialAction};
use bonfire_domain::spec::Limits;
use bonfire_proto::client::ClientError;
use bonfire_proto::wire::{Action, AddDataset, Change, ControlSweep, ControlTrial};
use serde_json::json;

use super::*;

const VERSION: Digest = Digest([1; 32]);

/// A dataset with a number, and a label with two classes.
async fn add_dataset(fleet: &Fleet) {
    let columns = json!([
        { "name": "x", "kind": "numeric", "width": 1, "nulls": 0, "min": 0.5, "max": 3.5, "distinct": 70, "top": [] },
        { "name": "y", "kind": "categorical", "width": 1, "nulls": 0, "distinct": 2, "top": [["no", 80], ["yes", 20]] },
    ]);
    let manifest = json!({ "version": VERSION, "rows": 100, "files": [], "columns": columns, "source": "d.csv", "source_digest": VERSION });
    let name = "d".to_owned();
    let manifest = manifest.to_string();
    let added = fleet.add_dataset(AddDataset { name, manifest }).await;
    added.unwrap();
}

/// As the first releases submit it: without a positive class or a version of trees.
fn submission(request_id: u64, label: &str, model: &str) -> Submit {
    let text = format!(
        "kind: sweep\nversion: 1\nname: a\ntask: classification\ndata: {{ dataset: d, label: {label} }}\nmodel: {model}\n"
    );
    Submit {
        request_id,
        name: format!("a-{request_id}"),
        spec: spec::check(text.as_bytes(), &[]).unwrap().canonical(),
        dataset: Some(VERSION),
        ..noops("a", &[1.0])
    }
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, ClientError>, part: &str) {
    let is_expected = matches!(&result, Err(ClientError::InvalidRequest(e)) if e.contains(part));
    assert!(is_expected, "{result:?}");
}

#[tokio::test]
async fn the_spec_of_a_client_is_checked_and_stored_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let fleet = &coordinator.fleet;
    add_dataset(fleet).await;
    let trees = submission(1, "y", "{ kind: trees }");
    fleet.submit(trees.clone()).await.unwrap();
    let stored = fleet.get("/v1/sweeps/a-1/spec").await.unwrap().json;
    assert_eq!(String::from_utf8_lossy(&stored), trees.spec);

    let wrong = submission(2, "z", "{ kind: trees }");
    assert_invalid(fleet.submit(wrong).await, "data.label: the data has no");
    let without_rows = Submit {
        dataset: None,
        ..submission(3, "y", "{ kind: trees }")
    };
    assert_invalid(fleet.submit(without_rows).await, "data.dataset: ");

    // It needs 6 GiB. As long as there is no worker, a large one may come.
    let large = |request_id| submission(request_id, "y", "{ kind: mlp, hidden: [20000, 20000] }");
    assert_eq!(fleet.submit(large(4)).await.unwrap(), "a-4");
    let _worker = FakeWorker::join(fleet, 1, 1).await;
    let has_worker = |fleet: &Value| fleet["workers"][0].is_object();
    coordinator.wait_for("/v1/fleet", has_worker).await;
    assert_invalid(fleet.submit(large(5)).await, "largest worker has 1.0 GiB");
    // What was accepted stays so.
    assert_eq!(fleet.submit(large(4)).await.unwrap(), "a-4");
    for action in [SweepAction::Pause, SweepAction::Resume] {
        let sweep = "a-4".to_owned();
        let done = fleet.control_sweep(ControlSweep::new(sweep, action)).await;
        done.unwrap();
    }
    let sweeps = coordinator.json("/v1/sweeps").await;
    assert_eq!(sweeps.as_array().unwrap().len(), 2);
    coordinator.stop().await;
}

#[tokio::test]
async fn a_refused_step_leaves_the_other_one_undone() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let fleet = &coordinator.fleet;
    fleet.submit(noops("a", &[1.0])).await.unwrap();
    let mut worker = FakeWorker::join(fleet, 1, 1).await;
    let order = worker.next_start().await;
    worker.finish(&order).await;
    let has_ended = |sweep: &Value| sweep["state"] == "completed";
    let before = coordinator.wait_for("/v1/sweeps/a", has_ended).await;
    let change = |path: &str, value: &str, action: Action| Change {
        settings: vec![(path.to_owned(), value.to_owned())],
        action,
    };
    let resume = |action| {
        let trial = "a/0".to_owned();
        Action::Trial(ControlTrial { trial, action })
    };
    let longer = Action::Sweep(ControlSweep::new(
        "a",
        SweepAction::Extend {
            limits: Limits {
                epochs: Some(50),
                ..Limits::default()
            },
        },
    ));

    let refused = fleet.change(change("train.device", "cpu", resume(TrialAction::Resume)));
    let expected = ClientError::Rejected("cannot resume: it is completed".to_owned());
    assert_eq!(refused.await, Err(expected));
    let refused = fleet.change(change("search.limit.trials", "many", longer));
    assert_invalid(refused.await, "search.limit.trials");
    assert_eq!(coordinator.json("/v1/sweeps/a").await, before);

    let action = resume(TrialAction::TrainTo { epochs: 50 });
    let changed = fleet
        .change(change("train.device", "cpu", action))
        .await
        .unwrap();
    assert_eq!(changed.name, "a/0");
    assert_eq!(changed.changes, ["train.device from auto to cpu"]);
    assert_eq!(worker.next_start().await.id.trial, order.id.trial);
    coordinator.stop().await;
}
