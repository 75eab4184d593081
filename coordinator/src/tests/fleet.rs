//! Tests of sweeps, workers and requests of clients.

use bonfire_domain::messages::command::{SweepAction, TrialAction};
use bonfire_proto::client::ClientError;
use bonfire_proto::wire::{Admit, ControlSweep, ControlTrial, SetAdmission};

use super::*;

#[tokio::test]
async fn sweeps_run_until_all_trials_are_completed() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let name = coordinator
        .fleet
        .submit(noops("noops", &[0.1, 0.2, 0.3, 0.4, 0.5]))
        .await
        .unwrap();
    assert_eq!(name, "noops");
    let workers = [1, 2].map(|id| {
        let fleet = coordinator.fleet.clone();
        tokio::spawn(async move { FakeWorker::join(&fleet, id, 2).await.finish_all().await })
    });

    let document = coordinator
        .wait_for("/v1/sweeps/noops", |d| d["state"] == "completed")
        .await;
    let trials = document["trials"].as_array().unwrap();
    assert_eq!(trials.len(), 5);

    for (number, trial) in trials.iter().enumerate() {
        assert_eq!(trial["state"], "completed", "{trial}");
        assert_eq!(trial["value"], number as f64 + 1.0, "{trial}");
        assert_eq!(trial["attempts"], 1, "{trial}");
    }

    assert_eq!(document["best"]["trial"], "noops/0");
    let rows = coordinator.json("/v1/sweeps").await;
    assert_eq!(
        (&rows[0]["sweep"], &rows[0]["counts"]["completed"]),
        (&"noops".into(), &5.into())
    );
    let shown = coordinator.json("/v1/trials/noops/3").await;
    assert_eq!(shown["parameters"]["model.x"], 0.4);
    assert_eq!(
        coordinator.json("/v1/trials/noops/3/why").await["state"],
        "completed"
    );

    let fleet = coordinator.json("/v1/fleet").await;
    assert_eq!(
        (&fleet["leader"], fleet["workers"].as_array().unwrap().len()),
        (&1.into(), 2)
    );
    coordinator.stop().await;
    let mut started = 0;
    for worker in workers {
        started += worker.await.unwrap();
    }

    assert_eq!(started, 5, "no trial was started twice");
}

#[tokio::test]
async fn repeated_submissions_return_the_same_sweep() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let with_suffix = Submit {
        fixed_name: false,
        origin: bonfire_domain::model::origin::Origin::default(),
        ..noops("noops", &[0.1])
    };
    let name = coordinator.fleet.submit(with_suffix.clone()).await.unwrap();
    assert!(name.starts_with("noops-") && name.len() == 9, "{name}");
    assert_eq!(
        coordinator.fleet.submit(with_suffix.clone()).await.unwrap(),
        name
    );

    let other = coordinator
        .fleet
        .submit(Submit {
            request_id: 2,
            ..with_suffix
        })
        .await
        .unwrap();
    assert_ne!(other, name);
    assert_eq!(
        coordinator
            .json("/v1/sweeps")
            .await
            .as_array()
            .unwrap()
            .len(),
        2
    );
    coordinator.stop().await;
}

#[tokio::test]
async fn invalid_requests_have_different_exit_codes() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let fixed = noops("noops", &[0.1]);
    coordinator.fleet.submit(fixed.clone()).await.unwrap();
    let code = |result: Result<String, ClientError>| result.map_err(|e| e.exit_code());
    let again = Submit {
        request_id: 2,
        ..fixed.clone()
    };
    assert_eq!(
        code(coordinator.fleet.submit(again.clone()).await),
        Err(2),
        "a taken name"
    );

    let invalid_spec = Submit {
        spec: "{}".into(),
        name: "junk".into(),
        ..again.clone()
    };
    assert_eq!(
        code(coordinator.fleet.submit(invalid_spec).await),
        Err(2),
        "an unreadable spec"
    );
    let invalid_name = Submit {
        name: "a/b".into(),
        ..again.clone()
    };
    assert_eq!(
        code(coordinator.fleet.submit(invalid_name).await),
        Err(2),
        "an invalid name"
    );

    let dataset = Some(bonfire_domain::Digest::of(b"none"));
    let missing = Submit {
        name: "data".into(),
        dataset,
        ..again
    };
    assert_eq!(
        code(coordinator.fleet.submit(missing).await),
        Err(3),
        "a dataset that does not exist"
    );
    let pause = |sweep: &str| ControlSweep::new(sweep, SweepAction::Pause);
    assert_eq!(
        code(coordinator.fleet.control_sweep(pause("none")).await),
        Err(3)
    );

    assert_eq!(
        code(coordinator.fleet.control_sweep(pause("noo")).await),
        Ok("noops".into()),
        "a prefix"
    );
    let delete = ControlSweep::new("last", SweepAction::Delete);
    assert_eq!(
        code(coordinator.fleet.control_sweep(delete).await),
        Err(1),
        "a sweep that has not ended"
    );

    let stop = |trial: &str| ControlTrial {
        trial: trial.into(),
        action: TrialAction::Stop,
    };
    assert_eq!(
        code(coordinator.fleet.control_trial(stop("noops")).await),
        Err(2),
        "not a trial"
    );
    assert_eq!(
        code(coordinator.fleet.control_trial(stop("noops/77")).await),
        Err(3)
    );

    let admit = SetAdmission {
        worker: "nobody".into(),
        gpu: None,
        admit: Admit::Drain,
        reason: String::new(),
    };
    assert_eq!(code(coordinator.fleet.set_admission(admit).await), Err(3));

    for (path, expected) in [
        ("/v1/sweeps/none", 3),
        ("/v1/trials/noops/x", 2),
        ("/v1/datasets/none", 3),
    ] {
        assert_eq!(
            coordinator.fleet.get(path).await.unwrap_err().exit_code(),
            expected,
            "{path}"
        );
    }

    coordinator.stop().await;
}

#[tokio::test]
async fn cancelling_a_sweep_stops_its_trials() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1]))
        .await
        .unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let order = worker.next_start().await;
    let cancel = ControlSweep::new("noops", SweepAction::Cancel { save: false });
    coordinator.fleet.control_sweep(cancel).await.unwrap();

    loop {
        match worker.receive().await {
            Some(ToWorker::Order(Order::Stop { id, save })) => {
                assert_eq!((id, save), (order.id, false));
                break;
            }
            Some(_) => {}
            None => panic!("the stream ended"),
        }
    }

    worker
        .send_events(vec![WorkerEvent::Ended {
            id: order.id,
            end: AttemptEnd::Stopped,
        }])
        .await;
    coordinator
        .wait_for("/v1/sweeps/noops", |d| d["state"] == "cancelled")
        .await;
    let delete = ControlSweep::new("noops", SweepAction::Delete);
    coordinator.fleet.control_sweep(delete).await.unwrap();

    assert_eq!(
        coordinator
            .fleet
            .get("/v1/sweeps/noops")
            .await
            .unwrap_err()
            .exit_code(),
        3
    );
    coordinator.stop().await;
}

#[tokio::test]
async fn newer_streams_of_a_worker_replace_older_ones() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let mut older = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let mut newer = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    while older.receive().await.is_some() {}
    coordinator
        .fleet
        .submit(noops("noops", &[0.1]))
        .await
        .unwrap();
    let order = newer.next_start().await;
    newer.finish(&order).await;
    coordinator
        .wait_for("/v1/sweeps/noops", |d| d["state"] == "completed")
        .await;
    coordinator.stop().await;
}

#[tokio::test]
async fn invalid_messages_only_end_their_own_stream() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let event = |sequence| {
        let trial = bonfire_domain::TrialId {
            sweep: bonfire_domain::SweepId(0),
            number: 0,
        };
        (
            sequence,
            WorkerEvent::Ended {
                id: bonfire_domain::AttemptId {
                    trial,
                    attempt: bonfire_domain::Attempt(1),
                },
                end: AttemptEnd::Reached,
            },
        )
    };
    worker
        .sender
        .send(FromWorker::Events(vec![event(2), event(1)]))
        .await
        .unwrap();
    while worker.receive().await.is_some() {}
    assert_eq!(coordinator.json("/v1/fleet").await["leader"], 1);
    coordinator.stop().await;
}

#[tokio::test]
async fn sweeps_that_are_created_together_all_get_samplers() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let joined = FakeWorker::join(&coordinator.fleet, 1, 2).await;
    let worker = tokio::spawn(joined.finish_all());
    let submit = |request: u64| {
        let fleet = coordinator.fleet.clone();
        let name = format!("noops-{request:02}");
        let submission = Submit {
            request_id: request,
            ..noops(&name, &[0.1])
        };
        tokio::spawn(async move { fleet.submit(submission).await.unwrap() })
    };
    let submitted: Vec<_> = (0..16).map(submit).collect();
    for sweep in submitted {
        sweep.await.unwrap();
    }
    let is_over = |d: &Value| {
        let mut states = d.as_array().unwrap().iter().map(|s| &s["state"]);
        states.all(|s| s != "running")
    };
    let rows = coordinator.wait_for("/v1/sweeps", is_over).await;
    for row in rows.as_array().unwrap() {
        assert_eq!(row["state"], "completed", "{row}");
    }
    coordinator.stop().await;
    assert_eq!(worker.await.unwrap(), 16);
}

#[tokio::test]
async fn a_coordinator_on_loopback_says_so_until_it_has_a_worker() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    for (request_id, name) in [(1, "first"), (2, "second")] {
        let submit = Submit {
            request_id,
            ..noops(name, &[0.1])
        };
        coordinator.fleet.submit(submit).await.unwrap();
    }
    let reason = coordinator.json("/v1/sweeps/second").await["reason"].to_string();
    assert!(reason.contains("no worker is connected"), "{reason}");
    assert!(reason.contains("--listen 0.0.0.0"), "{reason}");
    let notice = coordinator.json("/v1/fleet").await["notices"][0].to_string();
    assert!(notice.contains("--listen 0.0.0.0"), "{notice}");
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    worker.next_start().await;
    let is_busy = |sweeps: &Value| {
        sweeps[1]["reason"]
            .to_string()
            .contains("until first/0 has ended")
    };
    let reason = coordinator.wait_for("/v1/sweeps", is_busy).await[1]["reason"].to_string();
    assert!(!reason.contains("--listen"), "{reason}");
    coordinator.stop().await;
}

#[tokio::test]
async fn metrics_have_syncs_free_space_elections_and_missing_coordinators() {
    let dir = tempfile::tempdir().unwrap();
    for elections in [1.0, 2.0] {
        let coordinator = start(&dir).await;
        let token = coordinator.token();
        let (_, text) = coordinator.http("GET", "/metrics", Some(&token), b"").await;
        let value = |name: &str| -> f64 {
            let prefix = format!("bonfire_{name} ");
            let found = text.lines().find_map(|line| line.strip_prefix(&prefix));
            found
                .unwrap_or_else(|| panic!("{name}: {text}"))
                .parse()
                .unwrap()
        };
        for name in [
            "fsync_seconds_count",
            "fsync_seconds_sum",
            "disk_free_bytes",
        ] {
            assert!(value(name) > 0.0, "{name}: {text}");
        }
        let names = ["elections_total", "coordinators", "coordinators_missing"];
        assert_eq!(names.map(value), [elections, 1.0, 0.0]);
        coordinator.stop().await;
    }
}
