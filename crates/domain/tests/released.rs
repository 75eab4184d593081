//! Reads the files in `tests/released`, which released versions wrote.
#![allow(clippy::unwrap_used)]

use bonfire_domain::cluster::{Sweep, SweepState, TrialState};
use bonfire_domain::model::checkpoint::CheckpointManifest;
use bonfire_domain::stored::{DecodeError, convert_snapshot};
use bonfire_domain::{Attempt, Cluster, Digest, WallMs, WorkerId};

const FORMAT_6: &[u8] = include_bytes!("../../../tests/released/snapshot-6.bin");
const FORMAT_7: &[u8] = include_bytes!("../../../tests/released/snapshot-7.bin");
const FORMAT_8: &[u8] = include_bytes!("../../../tests/released/snapshot-8.bin");
const FORMAT_9: &[u8] = include_bytes!("../../../tests/released/snapshot-9.bin");
const ALL_SECTIONS: &[u8] = include_bytes!("../../../tests/released/snapshot-9-all.bin");

fn sweep<'a>(cluster: &'a Cluster, name: &str) -> &'a Sweep {
    cluster.sweep(cluster.sweep_named(name).unwrap()).unwrap()
}

#[test]
fn snapshots_have_their_sweeps_and_trials() {
    for (bytes, applied, sweeps, name, best, state) in [
        (
            FORMAT_6,
            639,
            3,
            "mlp-4i5",
            0.969_359,
            TrialState::Completed,
        ),
        (FORMAT_7, 239, 8, "flowers-nzp", 1.0, TrialState::Pruned),
        (
            FORMAT_8,
            245,
            10,
            "flowers-2rj",
            0.979_167,
            TrialState::Completed,
        ),
        (
            FORMAT_9,
            363,
            13,
            "sales-7hx",
            0.855_956,
            TrialState::Completed,
        ),
    ] {
        let cluster = Cluster::decode(bytes).unwrap();
        assert_eq!(cluster.applied().0, applied);
        assert_eq!(cluster.sweeps().count(), sweeps);
        let sweep = sweep(&cluster, name);
        assert_eq!(sweep.state, SweepState::Completed);
        let trial = sweep.trial(sweep.best.unwrap().1).unwrap();
        assert_eq!(trial.state, state);
        assert!((trial.value.unwrap() - best).abs() < 1e-6, "{trial:?}");
        assert!(!trial.checkpoints.is_empty() && !trial.history.is_empty());
        for blob in trial.checkpoints.iter().flat_map(|c| c.blobs()) {
            assert!(cluster.library().blobs().is_referenced(&blob.digest));
        }
    }
}

/// Each trial of the sweep has written 102 small files, which is two more than the usual limit.
#[test]
fn the_sections_of_format_9_have_their_values() {
    let cluster = Cluster::decode(FORMAT_9).unwrap();
    let open = sweep(&cluster, "asked-9d3").trial(2).unwrap();
    let started = open.history.last().unwrap().started;
    assert_eq!(open.limit_start().unwrap().0 - started.0, 20_185_908);
    let many = sweep(&cluster, "many-files-jy6");
    let why =
        "only the best trial keeps more than 100 files and 100 MB; name it in the spec under keep";
    let note = |names| vec![format!("not kept ({why}): {names}")];
    assert!(many.not_kept(0).is_empty());
    assert_eq!(many.not_kept(1), note("out/200.txt, out/201.txt"));
    assert_eq!(many.not_kept(2), note("out/145.txt, out/146.txt"));
    let files = |number| cluster.library().artifacts(many.id_of(number)).unwrap();
    assert_eq!([0, 1, 2].map(|number| files(number).len()), [102, 100, 100]);
    assert_eq!(files(0)["out/114.txt"].blob.digest, Digest::of(b"1\n"));
}

/// Two trials have had two GPUs for half an hour each. The third one runs, and the clock has jumped
/// by 8 s since its start.
#[test]
fn all_13_sections_have_their_values() {
    let cluster = Cluster::decode(ALL_SECTIONS).unwrap();
    assert_eq!(
        bonfire_domain::cluster::invariants::check_all(&cluster),
        Ok(())
    );
    assert_eq!(cluster.restore_mark().0, 0x1234);

    let sweep = sweep(&cluster, "sections");
    let running = sweep.trial(2).unwrap();
    let start = running.limit_start().unwrap();
    assert_eq!(start.0 - running.history[0].started.0, 8_000);
    assert!(sweep.not_kept(1)[0].ends_with("model.pt"));
    assert_eq!(sweep.warnings()[0].topic, "bar-value");
    assert_eq!(sweep.warnings()[0].trials, [0, 1, 2]);
    assert_eq!(
        [0, 1].map(|n| sweep.has_dropped_checkpoints(n)),
        [false, true]
    );
    assert!(
        cluster
            .audit_log(sweep.id)
            .iter()
            .all(|act| act.by == "team-b")
    );
    assert_eq!(sweep.owner(), Some("team-a"));
    let note = sweep.attempt_note(2, Attempt(1)).unwrap();
    assert_eq!(note.gpus[1].device, "cuda:2");
    assert_eq!(note.excuse.as_deref(), Some("its GPU has failed"));

    let worker = cluster.worker(WorkerId(0xfeed)).unwrap();
    assert_eq!(worker.postponed.keys().collect::<Vec<_>>(), [&16]);
    let slots = worker.scattered.values().flatten().map(|slot| slot.0);
    assert_eq!(
        slots.into_iter().collect::<Vec<_>>(),
        [0, 1, 2, 3, 8, 9, 10, 11]
    );
    assert_eq!(cluster.cordons().last().unwrap().reason, "a new fan");
    let used = cluster.gpus_by_user(WallMs(start.0 + 3_600_000))[&Some("team-a".to_owned())];
    assert_eq!((used.now, used.hours), (2.0, 4.0));

    assert_eq!(cluster.library().owner("owned"), Some("team-a"));
    assert_eq!(
        cluster.library().updated("owned"),
        Some(WallMs(1_798_695_352_012))
    );
}

#[test]
fn a_converted_snapshot_has_the_same_state() {
    for old in [FORMAT_6, FORMAT_7, FORMAT_8, FORMAT_9, ALL_SECTIONS] {
        let converted = convert_snapshot(old).unwrap().unwrap();
        assert_eq!(Cluster::decode(&converted), Cluster::decode(old));
        assert_eq!(convert_snapshot(&converted), Ok(None));
        assert!(converted.len() < old.len() * 3 / 2);
    }
}

#[test]
fn unknown_data_at_the_end_of_a_snapshot_is_refused() {
    let with_sections = |sections: &[u8]| [&[9, 0], &FORMAT_8[2..], sections].concat();
    let released = Cluster::decode(FORMAT_8);
    assert_eq!(Cluster::decode(&with_sections(&[0])), released);
    assert_eq!(Cluster::decode(&with_sections(&[1, 1, 1, 0])), released);
    let unknown = Cluster::decode(&with_sections(&[1, 77, 1, 0]));
    assert_eq!(
        unknown,
        Err(DecodeError::Content("section 77 is unknown".to_owned()))
    );
    // The section with names, in CBOR: `{}` and `{"new": 1}`.
    assert_eq!(Cluster::decode(&with_sections(&[1, 23, 1, 0xa0])), released);
    let unknown = Cluster::decode(&with_sections(b"\x01\x17\x06\xa1\x63new\x01"));
    assert!(unknown.is_err_and(|error| error.to_string().contains("`new`")));
    assert!(Cluster::decode(&[FORMAT_8, &[0, 0]].concat()).is_err());
}

#[test]
fn a_checkpoint_names_its_weights() {
    let json = include_bytes!("../../../tests/released/checkpoint.json");
    let weights = include_bytes!("../../../tests/released/model/model.safetensors");
    let manifest = CheckpointManifest::parse(json).unwrap();
    assert_eq!(manifest.step, manifest.epoch * 9);
    let part = manifest.parts.iter().find(|part| part.name == "weights");
    assert_eq!(part.unwrap().chunks[0].digest, Digest::of(weights));
    let cluster = Cluster::decode(FORMAT_8).unwrap();
    let trial = sweep(&cluster, "flowers-2rj").trial(3).unwrap();
    let logged = trial.checkpoints.iter().find(|c| c.step == manifest.step);
    assert_eq!(logged.unwrap().manifest.unwrap().digest, Digest::of(json));
}
