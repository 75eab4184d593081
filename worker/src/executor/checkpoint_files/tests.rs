//! Checkpoints are read as they were written, and damage is found.
#![allow(clippy::unwrap_used)]
use bonfire_engine::Saved;

use bonfire_runtime::protocol::frames::LocalBlob;

use super::*;

fn manifest() -> CheckpointManifest {
    CheckpointManifest {
        format: CHECKPOINT_FORMAT,
        step: 7,
        epoch: 1,
        best: Some(0.5),
        spec: Digest::of(b"spec"),
        prepared: None,
        numerics: "class".into(),
        exact: true,
        threads: Some(1),
        trained: None,
        metrics: vec![],
        parts: vec![],
    }
}

/// Writes a checkpoint, calls `damage` with its folder and chunks, and reads it.
fn write_and_read(damage: impl Fn(&Path, &[BlobRef])) -> Result<Saved, LoadError> {
    let dir = tempfile::tempdir().unwrap();
    let (manifest_blob, chunks) =
        write(dir.path(), manifest(), vec![snapshot()], &mut |_| false).unwrap();
    damage(dir.path(), &chunks);
    let json = fs::read(dir.path().join(manifest_blob.digest.hex())).unwrap();
    assert_eq!(Digest::of(&json), manifest_blob.digest);
    let files = chunks
        .iter()
        .map(|blob| LocalBlob {
            blob: *blob,
            path: dir.path().join(blob.digest.hex()),
        })
        .collect();
    let checkpoint = LocalCheckpoint {
        manifest: serde_json::from_slice(&json).unwrap(),
        files,
    };
    read(&checkpoint, 0, saved_of)
}

fn saved_of(weights: Vec<u8>, state: &mut dyn Read) -> Saved {
    let mut optimizer = Vec::new();
    state.read_to_end(&mut optimizer).unwrap();
    Saved { weights, optimizer }
}

fn saved() -> Saved {
    let weights: Vec<u8> = (0..CHUNK_BYTES + 5).map(|n| (n % 251) as u8).collect();
    Saved {
        weights,
        optimizer: vec![1, 2, 3],
    }
}

/// The same data, in pieces of other sizes than the chunks.
fn snapshot() -> Snapshot {
    Box::new(|sink| {
        let Saved { weights, optimizer } = saved();
        sink.begin(SavedPart::Weights)?;
        weights
            .chunks(100_003)
            .try_for_each(|piece| sink.write(piece))?;
        sink.begin(SavedPart::Optimizer)?;
        sink.write(&optimizer)
    })
}

#[test]
fn written_checkpoints_can_be_read() {
    assert_eq!(write_and_read(|_, _| {}).unwrap(), saved());
}

#[test]
fn each_model_has_its_own_parts() {
    let second = |sink: &mut dyn Sink| {
        sink.begin(SavedPart::Weights)?;
        sink.write(&[9])?;
        sink.begin(SavedPart::Optimizer)?;
        sink.write(&[8])
    };
    let dir = tempfile::tempdir().unwrap();
    let models: Vec<Snapshot> = vec![snapshot(), Box::new(second)];
    let (manifest_blob, chunks) = write(dir.path(), manifest(), models, &mut |_| false).unwrap();
    let json = fs::read(dir.path().join(manifest_blob.digest.hex())).unwrap();
    let local = |blob: &BlobRef| LocalBlob {
        blob: *blob,
        path: dir.path().join(blob.digest.hex()),
    };
    let checkpoint = LocalCheckpoint {
        manifest: serde_json::from_slice(&json).unwrap(),
        files: chunks.iter().map(local).collect(),
    };
    assert_eq!(read(&checkpoint, 0, saved_of).unwrap(), saved());
    let second = read(&checkpoint, 1, saved_of).unwrap();
    assert_eq!((second.weights, second.optimizer), (vec![9], vec![8]));
    assert!(
        matches!(read(&checkpoint, 2, saved_of), Err(LoadError::NoPart(name)) if name == "weights.3")
    );
}

#[test]
fn damaged_and_missing_chunks_are_errors() {
    let flipped = write_and_read(|dir, chunks| {
        let path = dir.join(chunks[0].digest.hex());
        let mut bytes = fs::read(&path).unwrap();
        bytes[0] ^= 1;
        fs::write(path, bytes).unwrap();
    });
    assert!(
        matches!(flipped, Err(LoadError::Damaged { .. })),
        "{flipped:?}"
    );
    let missing = write_and_read(|dir, chunks| {
        fs::remove_file(dir.join(chunks[1].digest.hex())).unwrap();
    });
    let is_error = matches!(missing, Err(LoadError::Read { .. }));
    assert!(is_error, "{missing:?}");
}

#[test]
fn write_errors_are_returned() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), b"").unwrap();
    assert!(
        write(
            &dir.path().join("file").join("below"),
            manifest(),
            vec![snapshot()],
            &mut |_| panic!("it is not full"),
        )
        .is_err()
    );
}

#[test]
fn writes_to_a_full_disk_are_repeated_until_the_callback_returns_false() {
    let fail = || Err(io::Error::from(io::ErrorKind::StorageFull));
    let mut tries = 0;
    let mut calls = 0;
    let mut on_full_disk = |_: &io::Error| {
        calls += 1;
        true
    };
    let written = retry_if_full(&mut on_full_disk, || {
        tries += 1;
        if tries < 3 { fail() } else { Ok(()) }
    });
    assert!(written.is_ok());
    assert_eq!((tries, calls), (3, 2));
    let given_up = retry_if_full(&mut |_| false, fail);
    assert_eq!(given_up.unwrap_err().kind(), io::ErrorKind::StorageFull);
}
