//! Tests of restarts: what survives them, and which data prevents them.

use bonfire_consensus::{DiskLog, Host, HostConfig, Input, LogStore, Output};
use bonfire_proto::client::ClientError;

use super::*;
use crate::app::ClusterMachine;
use crate::config::error::{RunError, StartError};

#[tokio::test]
async fn acknowledged_changes_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    // Small enough for a snapshot during the test.
    let small = |c: &mut CoordinatorConfig| c.limits.snapshot_log_bytes = 1 << 10;
    let coordinator = start_with(&dir, small).await;
    let values: Vec<f64> = (0..40).map(|i| f64::from(i) / 64.0).collect();
    coordinator
        .fleet
        .submit(noops("noops", &values))
        .await
        .unwrap();
    let fleet = coordinator.fleet.clone();
    let worker =
        tokio::spawn(async move { FakeWorker::join(&fleet, 1, 2).await.finish_all().await });

    let before = coordinator
        .wait_for("/v1/sweeps/noops", |d| d["state"] == "completed")
        .await;
    let has_snapshot = || {
        let log = std::fs::read_dir(dir.path().join("data/log")).unwrap();
        log.map(|f| f.unwrap().path())
            .any(|p| p.extension().is_some_and(|e| e == "snap"))
    };
    // Another thread writes it.
    let snapshot = async {
        while !has_snapshot() {
            tokio::task::yield_now().await;
        }
    };
    let is_stored = tokio::time::timeout(TIMEOUT, snapshot).await.is_ok();
    assert!(is_stored, "the limit requires a snapshot");

    coordinator.stop().await;
    assert_eq!(worker.await.unwrap(), 40);
    let coordinator = start_with(&dir, small).await;
    assert_eq!(coordinator.json("/v1/sweeps/noops").await, before);
    assert_eq!(
        coordinator
            .fleet
            .submit(noops("noops", &values))
            .await
            .unwrap(),
        "noops",
        "repeating the request returns the same sweep"
    );
    coordinator.stop().await;
}

#[tokio::test]
async fn sweeps_continue_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = super::start(&dir).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1, 0.2, 0.3]))
        .await
        .unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let order = worker.next_start().await;
    worker.finish(&order).await;
    coordinator
        .wait_for("/v1/sweeps/noops", |d| {
            d["trials"][0]["state"] == "completed"
        })
        .await;

    coordinator.stop().await;
    let error = worker
        .sender
        .send(FromWorker::Heartbeat(RunningAttempts::default()))
        .await;
    assert!(matches!(
        error,
        Ok(()) | Err(ClientError::Unreachable { .. })
    ));

    // The same worker reconnects. It continues the numbers of its events, and gets its orders
    // again.
    let coordinator = super::start(&dir).await;
    let mut again = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    again.next = worker.next;
    let working = tokio::spawn(again.finish_all());
    let document = coordinator
        .wait_for("/v1/sweeps/noops", |d| d["state"] == "completed")
        .await;
    assert_eq!(document["trials"].as_array().unwrap().len(), 3);
    assert_eq!(document["trials"][0]["attempts"], 1);
    coordinator.stop().await;

    assert_eq!(
        working.await.unwrap(),
        2,
        "the completed trial is not started again"
    );
}

/// After a crash, the stored time may be older than the start of an attempt that is lost.
#[tokio::test]
async fn an_old_stored_time_does_not_let_an_attempt_end_before_its_start() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = super::start(&dir).await;
    let submit = noops("noops", &[0.1]);
    coordinator.fleet.submit(submit).await.unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    worker.next_start().await;
    coordinator.stop().await;
    let file = dir.path().join("data/time");
    let stored = std::fs::read_to_string(&file).unwrap();
    let stored: u64 = stored.trim().parse().unwrap();
    std::fs::write(&file, format!("{}\n", stored - 60_000)).unwrap();
    let coordinator = start_with(&dir, |config| config.workers_gone = true).await;
    let has_ended = |trial: &Value| !trial["attempt_history"][0]["ended"].is_null();
    let trial = coordinator.wait_for("/v1/trials/noops/0", has_ended).await;
    let attempt = &trial["attempt_history"][0];
    assert!(
        attempt["ended"].as_str() >= attempt["started"].as_str(),
        "{attempt}"
    );
    coordinator.stop().await;
}

/// Adds an entry to a log, as another version of bonfire could have written it.
fn write_entry(dir: &std::path::Path, entry: Vec<u8>) {
    let (mut log, recovered) = DiskLog::open(dir).unwrap();
    let (mut host, mut outputs) = Host::open(
        HostConfig::new(1, vec![1], 1),
        recovered,
        ClusterMachine::default(),
    )
    .unwrap();
    let mut proposed = false;

    while !outputs.is_empty() {
        let mut inputs = Vec::new();
        for output in outputs {
            match output {
                Output::Persist(batch) => {
                    log.append(std::slice::from_ref(&batch)).unwrap();
                    inputs.push(Input::Persisted {
                        batch: batch.number(),
                    });
                }
                Output::Role(bonfire_consensus::Role::Leader { .. }) if !proposed => {
                    proposed = true;
                    inputs.push(Input::Propose {
                        tag: 1,
                        data: entry.clone(),
                    });
                }
                _ => {}
            }
        }
        outputs = host.step_many(inputs);
    }

    assert!(proposed);
}

#[tokio::test]
async fn unreadable_log_entries_prevent_the_start() {
    let dir = tempfile::tempdir().unwrap();
    super::start(&dir).await.stop().await;
    write_entry(&dir.path().join("data/log"), vec![0xff, 0xff, 1, 2, 3]);
    let mut config = CoordinatorConfig::new(dir.path().join("data"));
    config.listen.set_port(0);
    let result = crate::start(config, CancellationToken::new()).await;
    let Err(StartError::Run(RunError::Entry { index, error })) = result else {
        panic!("{result:?}");
    };
    assert!(
        index > 0 && error.contains("format 65535"),
        "{index} {error}"
    );
}
