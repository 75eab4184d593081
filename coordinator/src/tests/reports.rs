//! Tests of metrics and logs. They are acknowledged when they are stored, survive a restart, and
//! are ignored if they come from old attempts.

use bonfire_domain::model::metric::{LogLine, Point, ReportBatch};
use bonfire_domain::{Attempt, TrialId, WallMs};
use bonfire_proto::client::{ReportReceiver, ReportSender};

use super::*;

fn batch(trial: TrialId, attempt: u32, from_step: u64, sequence: u64, step: u64) -> ReportBatch {
    let value = f64::from(attempt) * 100.0 + step as f64;
    ReportBatch {
        trial,
        attempt: Attempt(attempt),
        from_step,
        sequence,
        points: vec![Point {
            key: "train.loss".into(),
            step,
            epoch: 0.5,
            value,
            time: WallMs(1_000),
        }],
        logs: vec![LogLine {
            time: WallMs(1_000),
            text: format!("step {step}"),
        }],
    }
}

struct Reports {
    sender: ReportSender,
    receiver: ReportReceiver,
}

impl Reports {
    async fn open(coordinator: &TestCoordinator) -> Reports {
        let (sender, receiver) = coordinator.fleet.report_stream().await.unwrap();
        Reports { sender, receiver }
    }

    /// Sends a batch and waits for its acknowledgement.
    async fn store(&mut self, batch: ReportBatch) {
        let attempt = batch.attempt;
        let sequence = batch.sequence;
        self.sender.send(batch).await.unwrap();
        let ack = tokio::time::timeout(TIMEOUT, self.receiver.next())
            .await
            .unwrap()
            .unwrap()
            .unwrap();
        assert_eq!((ack.attempt, ack.sequence), (attempt, sequence));
    }
}

async fn values(coordinator: &TestCoordinator) -> Vec<(u64, f64)> {
    let points = coordinator.json("/v1/trials/noops/0/metrics").await;
    let pair = |p: &Value| (p["step"].as_u64().unwrap(), p["value"].as_f64().unwrap());
    points.as_array().unwrap().iter().map(pair).collect()
}

#[tokio::test]
async fn metrics_are_stored_once_and_those_of_old_attempts_are_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = super::start(&dir).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1]))
        .await
        .unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let order = worker.next_start().await;
    let trial = order.id.trial;
    let mut reports = Reports::open(&coordinator).await;
    reports.store(batch(trial, 1, 0, 1, 10)).await;

    reports.store(batch(trial, 1, 0, 2, 20)).await;
    reports.store(batch(trial, 1, 0, 2, 99)).await; // a repeated sequence number: ignored
    assert_eq!(values(&coordinator).await, [(10, 110.0), (20, 120.0)]);
    // The executor is killed. The next attempt continues from step 10.
    let end = AttemptEnd::Lost(bonfire_domain::model::fault::LostCause::Killed);
    worker
        .send_events(vec![WorkerEvent::Ended { id: order.id, end }])
        .await;
    assert_eq!(worker.next_start().await.id.attempt, Attempt(2));
    reports.store(batch(trial, 2, 10, 1, 20)).await;

    // From an old attempt: acknowledged, but ignored.
    reports.store(batch(trial, 1, 0, 3, 30)).await;
    reports.store(batch(trial, 7, 0, 1, 40)).await; // from an attempt that never started: ignored
    let expected = [(10, 110.0), (20, 220.0)];
    assert_eq!(values(&coordinator).await, expected);
    let logs = coordinator.json("/v1/trials/noops/0/logs").await;
    let lines: Vec<(u64, &str)> = logs
        .as_array()
        .unwrap()
        .iter()
        .map(|l| (l["attempt"].as_u64().unwrap(), l["text"].as_str().unwrap()))
        .collect();
    assert_eq!(lines, [(1, "step 10"), (1, "step 20"), (2, "step 20")]);

    let text = coordinator
        .http("GET", "/metrics", Some(&coordinator.token()), b"")
        .await
        .1;
    assert!(
        text.contains("bonfire_report_batches_fenced_total 2"),
        "{text}"
    );
    coordinator.stop().await;
    let coordinator = super::start(&dir).await;
    assert_eq!(values(&coordinator).await, expected);
    coordinator.stop().await;
}

#[tokio::test]
async fn segments_contain_the_same_metrics_as_their_journals() {
    let dir = tempfile::tempdir().unwrap();
    let small = |c: &mut CoordinatorConfig| c.limits.journal_bytes_max = 4 << 10;
    let coordinator = start_with(&dir, small).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1]))
        .await
        .unwrap();
    let trial = FakeWorker::join(&coordinator.fleet, 1, 1)
        .await
        .next_start()
        .await
        .id
        .trial;

    let mut reports = Reports::open(&coordinator).await;
    let mut expected = Vec::new();
    let journals = || {
        let mut names: Vec<String> = std::fs::read_dir(dir.path().join("data/tracker"))
            .unwrap()
            .map(|f| f.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    };

    let mut sequence = 0;
    // Until the first journal has become a segment and is deleted.
    while sequence < 100
        || journals()
            .first()
            .is_none_or(|first| first.starts_with("0000000000000001"))
    {
        sequence += 1;
        assert!(sequence < 100_000, "no journal became a segment");
        reports.store(batch(trial, 1, 0, sequence, sequence)).await;
        expected.push((sequence, 100.0 + sequence as f64));
    }

    assert_eq!(values(&coordinator).await, expected);
    coordinator.stop().await;
    let coordinator = start_with(&dir, small).await;
    assert_eq!(values(&coordinator).await, expected);

    // At its start, a coordinator only checks segments that are in the log, where the newest one
    // may still be missing.
    let app = coordinator.running.app.as_ref().unwrap();
    let cluster = app.snapshot().await.unwrap();
    let segment = cluster.library().segments()[&1].digest.hex();
    coordinator.stop().await;

    // The error names a missing or damaged segment.
    let path = dir.path().join("data/blobs").join(&segment);
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 3]).unwrap();
    let mut config = CoordinatorConfig::new(dir.path().join("data"));
    config.listen.set_port(0);
    let error = crate::start(config, CancellationToken::new())
        .await
        .map(|_| ())
        .unwrap_err()
        .to_string();
    assert!(error.contains(&segment), "{error}");
}

/// The entries of a list, and the number of pieces in which they arrive.
async fn read(coordinator: &TestCoordinator, path: &str) -> (Vec<Value>, usize) {
    let mut entries = Vec::new();
    let mut pieces = 0;
    let mut stream = coordinator.fleet.read(path).await.unwrap();
    while let Some(piece) = stream.next().await.unwrap() {
        assert!(piece.json.len() < 2 << 20, "{} bytes", piece.json.len());
        entries.extend(serde_json::from_slice::<Vec<Value>>(&piece.json).unwrap());
        pieces += 1;
    }
    (entries, pieces)
}

#[tokio::test]
async fn long_lists_can_be_read_in_pieces_or_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let small = |c: &mut CoordinatorConfig| c.limits.journal_bytes_max = 256 << 10;
    let coordinator = start_with(&dir, small).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1, 0.2]))
        .await
        .unwrap();
    let trial = FakeWorker::join(&coordinator.fleet, 1, 1)
        .await
        .next_start()
        .await
        .id
        .trial;

    let mut reports = Reports::open(&coordinator).await;
    for sequence in 1..=10 {
        let first = batch(trial, 1, 0, sequence, 0);
        let steps = (sequence - 1) * 2_500..sequence * 2_500;
        let points = steps
            .flat_map(|step| {
                ["train.loss", "valid.loss"].map(|key| Point {
                    key: key.into(),
                    step,
                    value: step as f64,
                    ..first.points[0].clone()
                })
            })
            .collect();
        reports.store(ReportBatch { points, ..first }).await;
    }

    const PATH: &str = "/v1/trials/noops/0/metrics";
    let (entries, pieces) = read(&coordinator, PATH).await;
    assert_eq!((entries.len(), pieces), (50_000, 5));
    assert!(entries.is_sorted_by_key(|p| (p["key"].to_string(), p["step"].as_u64())));
    assert_eq!(coordinator.json(PATH).await, Value::from(entries.clone()));
    let (status, answer) = coordinator
        .http("GET", PATH, Some(&coordinator.token()), b"")
        .await;
    assert_eq!(status, 200);
    assert!(
        answer.contains("transfer-encoding: chunked"),
        "{answer:.300}"
    );

    assert_eq!(answer.matches("\"step\":").count(), 50_000);
    let (one, _) = read(&coordinator, &format!("{PATH}?key=valid%2Eloss")).await;
    assert_eq!(one, entries[25_000..]);
    let mut unknown = coordinator
        .fleet
        .read(&format!("{PATH}?key=x"))
        .await
        .unwrap();
    let error = unknown.next().await.err().unwrap();
    assert_eq!(error.exit_code(), 2);
    assert!(
        error.to_string().contains("it has train.loss, valid.loss"),
        "{error}"
    );

    let (last, _) = read(&coordinator, "/v1/sweeps/noops/metrics").await;
    let metrics = serde_json::json!({ "train.loss": 24_999.0, "valid.loss": 24_999.0 });
    assert_eq!(
        last[0],
        serde_json::json!({ "trial": "noops/0", "metrics": metrics })
    );
    assert_eq!(last[1]["metrics"], serde_json::json!({}));
    coordinator.stop().await;
}
