//! Tests of the tracker with a real directory: acknowledgements, restarts, incomplete and damaged
//! files.

#![allow(clippy::unwrap_used)]

use bonfire_domain::cluster::Cluster;
use bonfire_domain::messages::command::Command;
use bonfire_domain::model::metric::Point;
use bonfire_domain::{Attempt, LogIndex, WallMs, spec};
use tempfile::TempDir;

use super::*;

/// A state with one sweep.
fn cluster() -> Cluster {
    let text = b"kind: sweep\nversion: 1\nname: a\nmodel: { kind: noop, x: 0.5 }\n";
    let spec = spec::check(text, &[])
        .unwrap_or_else(|p| panic!("{p:?}"))
        .canonical();
    let mut cluster = Cluster::new();
    let create = Command::SubmitSweep {
        request: 1,
        name: "a".into(),
        spec,
        dataset: None,
        origin: Default::default(),
        at: WallMs(1),
    };
    cluster.apply(LogIndex(1), create);
    assert!(cluster.sweep(SweepId(0)).is_some());
    cluster
}

struct TestTracker {
    tracker: Tracker,
    end: TrackerEnd,
}

fn open(dir: &TempDir) -> Result<TestTracker, StoreError> {
    let blobs = LocalBlobs::open(&dir.path().join("blobs"))?;
    let path = dir.path().join("tracker");
    let (stored_segments, _) = mpsc::unbounded_channel();
    let parts = TrackerParts {
        index: Index::open(&path, &blobs, &cluster())?,
        dir: path,
        blobs,
        journal_bytes_max: 1 << 20,
        health: Health::default(),
        metrics: Arc::new(Metrics::new()),
        replicator: None,
        stored_segments,
    };
    let (tracker, end) = Tracker::start(parts).unwrap();
    Ok(TestTracker { tracker, end })
}

impl TestTracker {
    async fn close(self) {
        self.tracker.send(TrackerRequest::Stop).await.unwrap();
        self.end.await.unwrap().unwrap();
    }

    async fn steps(&self) -> Vec<u64> {
        let mut found = self.tracker.find(vec![trial()], [].into()).await.unwrap();
        let mut points = Points::open([(found.remove(0), None)]).unwrap();
        let piece = points.next_chunk().unwrap();
        piece.iter().map(|p| p.step).collect()
    }
}

fn trial() -> TrialId {
    TrialId {
        sweep: SweepId(0),
        number: 3,
    }
}

fn batch(sequence: u64) -> ReportBatch {
    let point = Point {
        key: "loss".into(),
        step: sequence,
        epoch: 0.0,
        value: 1.0,
        time: WallMs(1),
    };
    ReportBatch {
        trial: trial(),
        attempt: Attempt(1),
        from_step: 0,
        sequence,
        points: vec![point],
        logs: vec![],
    }
}

fn journal(dir: &TempDir) -> PathBuf {
    dir.path()
        .join("tracker")
        .join(bonfire_store::journal::name(1))
}

#[tokio::test]
async fn acknowledged_batches_survive_an_incomplete_write() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(&dir).unwrap();
    for sequence in [1, 2, 3] {
        let durable = first.tracker.report(batch(sequence)).await.unwrap();
        durable.await.unwrap();
    }
    first.close().await;
    // Two bytes of a write that was never acknowledged.
    let mut bytes = std::fs::read(journal(&dir)).unwrap();
    bytes.extend_from_slice(&[7, 0]);
    std::fs::write(journal(&dir), bytes).unwrap();
    let second = open(&dir).unwrap();
    assert_eq!(second.steps().await, [1, 2, 3]);
    // Sent again because the acknowledgement was lost. It is acknowledged again and stored once.
    for sequence in [3, 4] {
        let durable = second.tracker.report(batch(sequence)).await.unwrap();
        durable.await.unwrap();
    }
    second.close().await;
    let third = open(&dir).unwrap();
    assert_eq!(third.steps().await, [1, 2, 3, 4]);
    third.close().await;
}

#[tokio::test]
async fn errors_name_a_damaged_journal() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(&dir).unwrap();
    for sequence in [1, 2] {
        let durable = first.tracker.report(batch(sequence)).await.unwrap();
        durable.await.unwrap();
    }
    first.close().await;
    let mut bytes = std::fs::read(journal(&dir)).unwrap();
    bytes[30] ^= 1;
    std::fs::write(journal(&dir), bytes).unwrap();
    let error = open(&dir).map(|_| ()).unwrap_err().to_string();
    assert!(error.contains("0000000000000001.journal"), "{error}");
}

#[tokio::test]
async fn deleting_a_sweep_deletes_its_metrics() {
    let dir = tempfile::tempdir().unwrap();
    let open = open(&dir).unwrap();
    let durable = open.tracker.report(batch(1)).await.unwrap();
    durable.await.unwrap();
    open.tracker
        .send(TrackerRequest::SweepDeleted(SweepId(0)))
        .await
        .unwrap();
    assert_eq!(open.steps().await, Vec::<u64>::new());
    open.close().await;
}
