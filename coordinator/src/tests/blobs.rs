//! Tests of blobs, with the client and with raw requests.

use std::time::SystemTime;

use bonfire_domain::Digest;
use bonfire_domain::WallMs;
use bonfire_domain::dataset::{BlobRef, DatasetFile, DatasetManifest};
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_proto::client::ClientError;
use bonfire_proto::wire::{AddArtifact, AddDataset};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};

use super::*;

#[tokio::test]
async fn downloaded_blobs_equal_uploaded_ones() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let blobs = coordinator.fleet.blobs();
    for bytes in [
        Bytes::new(),
        Bytes::from_static(b"small"),
        Bytes::from(vec![7; 3_000_000]),
    ] {
        let digest = blobs.put(bytes.clone()).await.unwrap();
        assert_eq!(digest, Digest::of(&bytes));
        assert_eq!(
            blobs.put(bytes.clone()).await.unwrap(),
            digest,
            "a second time"
        );
        assert_eq!(blobs.size(digest).await.unwrap(), Some(bytes.len() as u64));
        assert_eq!(blobs.get(digest, 4_000_000).await.unwrap(), bytes);
        let path = dir.path().join("copy");
        blobs.get_file(digest, &path).await.unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), bytes);
        blobs.put_file(digest, &path).await.unwrap();
    }

    let large = Digest::of(&[7; 3_000_000]);
    let part = http::Request::builder().header("range", "bytes=10-14");
    let part = part.body(Full::<Bytes>::default()).unwrap();
    let path = format!("/v1/blobs/{}", large.hex());
    let part = blobs.forward(part, &path).await.unwrap();
    assert_eq!(part.status(), 206);
    let part = part.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(part, Bytes::from_static(&[7; 5]));
    assert!(matches!(
        blobs.get(large, 1_000).await,
        Err(ClientError::InvalidRequest(_))
    ));

    let missing = blobs.get(Digest::of(b"missing"), 10).await.unwrap_err();
    assert_eq!(missing.exit_code(), 3, "{missing}");
    coordinator.stop().await;
}

#[tokio::test]
async fn blobs_with_a_wrong_digest_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let token = coordinator.token();
    let digest = Digest::of(b"right");
    let path = format!("/v1/blobs/{}", digest.hex());
    let (status, answer) = coordinator.http("PUT", &path, Some(&token), b"wrong").await;
    assert_eq!(status, 422, "{answer}");
    assert_eq!(coordinator.fleet.blobs().size(digest).await.unwrap(), None);
    assert_eq!(
        std::fs::read_dir(dir.path().join("data/blobs"))
            .unwrap()
            .count(),
        0
    );
    assert_eq!(coordinator.http("PUT", &path, None, b"right").await.0, 401);
    assert_eq!(
        coordinator
            .http("PUT", &path, Some(&token), b"right")
            .await
            .0,
        201
    );
    coordinator.stop().await;
}

#[tokio::test]
async fn interrupted_transfers_continue() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let bytes: Vec<u8> = (0..2_000_000u32).map(|i| (i % 251) as u8).collect();
    let digest = Digest::of(&bytes);
    let part = dir
        .path()
        .join("data/blobs")
        .join(format!("{}.part", digest.hex()));
    std::fs::write(&part, &bytes[..1_500_000]).unwrap();
    let path = dir.path().join("whole");
    std::fs::write(&path, &bytes).unwrap();
    coordinator
        .fleet
        .blobs()
        .put_file(digest, &path)
        .await
        .unwrap();

    let text = coordinator
        .http("GET", "/metrics", Some(&coordinator.token()), b"")
        .await
        .1;
    assert!(
        text.contains("bonfire_blob_received_bytes_total 500000"),
        "only the rest was sent: {text}"
    );

    // An interrupted download continues. If its first part is damaged, it starts again.
    let copy = dir.path().join("copy");
    std::fs::write(copy.with_extension("part"), &bytes[..700_000]).unwrap();
    coordinator
        .fleet
        .blobs()
        .get_file(digest, &copy)
        .await
        .unwrap();
    assert_eq!(std::fs::read(&copy).unwrap(), bytes);
    let other = dir.path().join("other");
    std::fs::write(other.with_extension("part"), vec![0; 700_000]).unwrap();

    coordinator
        .fleet
        .blobs()
        .get_file(digest, &other)
        .await
        .unwrap();
    assert_eq!(std::fs::read(&other).unwrap(), bytes);
    assert!(!other.with_extension("part").exists());

    // If the blob itself is damaged, the file is deleted.
    let stored = dir.path().join("data/blobs").join(digest.hex());
    let mut damaged = bytes.clone();
    damaged[1_000_000] ^= 1;
    std::fs::write(&stored, damaged).unwrap();
    let bad = dir.path().join("bad");
    let got = coordinator.fleet.blobs().get_file(digest, &bad).await;
    assert!(got.is_err());
    assert!(!bad.exists() && !bad.with_extension("part").exists());
    coordinator.stop().await;
}

#[tokio::test]
async fn asking_for_a_blob_resets_its_age() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let blobs = coordinator.fleet.blobs();
    let digest = blobs.put(Bytes::from_static(b"rows")).await.unwrap();
    let path = dir.path().join("data/blobs").join(digest.hex());
    let file = std::fs::File::options().append(true).open(path).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert_eq!(blobs.size(digest).await.unwrap(), Some(4));
    let modified = file.metadata().unwrap().modified().unwrap();
    assert_ne!(modified, SystemTime::UNIX_EPOCH);
    coordinator.stop().await;
}

#[tokio::test]
async fn too_large_blobs_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start_with(&dir, |c| c.limits.blob_bytes_max = 1 << 20).await;
    let error = coordinator
        .fleet
        .blobs()
        .put(Bytes::from(vec![1; (1 << 20) + 1]))
        .await
        .unwrap_err();
    assert!(
        matches!(&error, ClientError::InvalidRequest(text) if text.contains("blob_bytes_max")),
        "{error:?}"
    );
    coordinator.stop().await;
}

#[tokio::test]
async fn checkpoints_with_missing_blobs_are_not_published() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1]))
        .await
        .unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let order = worker.next_start().await;
    let bytes = Bytes::from_static(b"weights");
    let chunk = BlobRef {
        digest: Digest::of(&bytes),
        bytes: bytes.len() as u64,
    };

    let checkpoint = Checkpoint {
        step: 1,
        epoch: 1,
        attempt: order.id.attempt,
        manifest: None,
        chunks: vec![chunk],
        value: None,
        written: WallMs(1),
    };

    let event = WorkerEvent::Checkpointed {
        id: order.id,
        checkpoint: Box::new(checkpoint),
    };
    let later = WorkerEvent::evaluation(order.id, 2, 2, 0.5, Default::default(), None);
    worker
        .sender
        .send(FromWorker::Events(vec![(1, event.clone()), (2, later)]))
        .await
        .unwrap();
    let mut missing = None;
    let mut acknowledged = None;
    while missing.is_none() || acknowledged.is_none() {
        match worker.receive().await {
            Some(ToWorker::Order(Order::UploadAgain { chunks, .. })) => missing = Some(chunks),
            Some(ToWorker::Order(Order::Acknowledge { sequence })) => acknowledged = Some(sequence),
            _ => {}
        }
    }

    assert_eq!((missing, acknowledged), (Some(vec![chunk.digest]), Some(2)));
    assert_eq!(
        coordinator
            .json("/v1/trials/noops/0/checkpoints")
            .await
            .as_array()
            .unwrap()
            .len(),
        0
    );
    coordinator.fleet.blobs().put(bytes).await.unwrap();
    worker.send_events(vec![event]).await;

    let shown = coordinator
        .wait_for("/v1/trials/noops/0", |d| {
            d["checkpoints"].as_array().is_some_and(|c| c.len() == 1)
        })
        .await;
    assert_eq!(shown["checkpoints"][0]["chunks"][0], chunk.digest.hex());
    coordinator.stop().await;
}

#[tokio::test]
async fn a_claimed_blob_outlives_its_last_reference_until_its_attempt_ends() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    coordinator
        .fleet
        .submit(noops("noops", &[0.1]))
        .await
        .unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let id = worker.next_start().await.id;
    let blobs = coordinator.fleet.blobs();
    let wait_for_deletion = async |content: &str| {
        while blobs
            .size(Digest::of(content.as_bytes()))
            .await
            .unwrap()
            .is_some()
        {
            tokio::task::yield_now().await;
        }
    };

    // Each artifact replaces the one before, whose blob becomes garbage.
    for (content, claimant) in [("frozen", Some(id)), ("unclaimed", None), ("last", None)] {
        let digest = blobs
            .clone()
            .claiming_for(claimant)
            .put(content.into())
            .await
            .unwrap();
        let add = AddArtifact {
            trial: "noops/0".into(),
            name: "weights".into(),
            blob: BlobRef {
                digest,
                bytes: content.len() as u64,
            },
        };
        coordinator.fleet.add_artifact(add).await.unwrap();
    }

    wait_for_deletion("unclaimed").await;
    assert_eq!(
        blobs.get(Digest::of(b"frozen"), 10).await.unwrap(),
        "frozen"
    );
    let end = bonfire_domain::model::fault::AttemptEnd::Reached;
    worker
        .send_events(vec![WorkerEvent::Ended { id, end }])
        .await;
    wait_for_deletion("frozen").await;
    coordinator.stop().await;
}

#[tokio::test]
async fn artifacts_of_a_trial_include_the_files_that_it_has_logged() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let submit = noops("noops", &[0.1]);
    coordinator.fleet.submit(submit).await.unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    worker.next_start().await;
    let token = coordinator.token();
    let get_run = "/api/2.0/mlflow/runs/get?run_id=noops-0";
    let (_, run) = coordinator.http("GET", get_run, Some(&token), b"").await;
    let (_, folder) = run.split_once("mlflow-artifacts:/").unwrap();
    let (folder, _) = folder.split_once('"').unwrap();

    for name in ["x.json", "y.json"] {
        let path = format!("/api/2.0/mlflow-artifacts/artifacts/{folder}/{name}");
        let logged = coordinator.http("PUT", &path, Some(&token), b"logged");
        assert_eq!(logged.await.0, 200);
    }

    let blobs = coordinator.fleet.blobs();
    let logged = Digest::of(b"logged");
    assert_eq!(blobs.get(logged, 10).await.unwrap(), "logged");
    assert_eq!(blobs.size(logged).await.unwrap(), None);
    let bytes = Bytes::from_static(b"attached");
    let blob = BlobRef {
        digest: blobs.put(bytes.clone()).await.unwrap(),
        bytes: bytes.len() as u64,
    };
    let add = AddArtifact {
        trial: "noops/0".into(),
        name: "y.json".into(),
        blob,
    };
    coordinator.fleet.add_artifact(add).await.unwrap();

    let trial = coordinator.json("/v1/trials/noops/0").await;
    let artifacts = trial["artifacts"].as_array().unwrap();
    assert_eq!(artifacts.len(), 2, "{trial}");
    assert_eq!(artifacts[0]["digest"], logged.hex());
    assert_eq!(artifacts[1]["digest"], blob.digest.hex());
    coordinator.stop().await;
}

#[tokio::test]
async fn datasets_need_their_files() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let bytes = Bytes::from_static(b"rows");
    let blob = BlobRef {
        digest: Digest::of(&bytes),
        bytes: bytes.len() as u64,
    };

    let manifest = DatasetManifest {
        version: Digest::of(b"version"),
        rows: 1,
        files: vec![DatasetFile { blob, rows: 1 }],
        columns: vec![],
        source: "test".into(),
        source_digest: Digest::of(b"source"),
        day_first: false,
        decimal: None,
        tree: None,
    };

    let add = AddDataset {
        name: "rows".into(),
        manifest: serde_json::to_string(&manifest).unwrap(),
    };
    let error = coordinator
        .fleet
        .add_dataset(add.clone())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("upload them first"), "{error}");
    coordinator.fleet.blobs().put(bytes).await.unwrap();
    assert_eq!(
        coordinator.fleet.add_dataset(add.clone()).await.unwrap(),
        (manifest.version, true)
    );

    assert_eq!(
        coordinator.fleet.add_dataset(add.clone()).await.unwrap(),
        (manifest.version, false)
    );
    assert_eq!(
        coordinator
            .fleet
            .fetch_dataset(manifest.version)
            .await
            .unwrap(),
        add.manifest
    );

    assert_eq!(
        coordinator.json("/v1/datasets/rows").await["version"],
        manifest.version.hex()
    );
    assert_eq!(
        coordinator.json("/v1/datasets/rows/manifest").await["source"],
        "test"
    );
    assert_eq!(
        coordinator
            .fleet
            .fetch_prepared(Digest::of(b"nobody"))
            .await
            .unwrap(),
        None
    );
    coordinator.stop().await;
}
