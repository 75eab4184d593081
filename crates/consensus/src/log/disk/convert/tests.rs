#![allow(clippy::unwrap_used)]

use raft::eraftpb::{Entry, HardState, Snapshot};

use super::super::tests::{SEGMENT, batch, filled, open, snapshot};
use super::*;
use crate::event::SnapshotFile;
use crate::log::LogStore;
use crate::log::fake::FakeDisk;

const MARK: &[u8] = b"in the new format: ";
const CONVERTER: Converter = Converter {
    entry: add_mark,
    snapshot: add_mark,
};

fn add_mark(bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
    Ok((!bytes.starts_with(MARK)).then(|| [MARK, bytes].concat()))
}

/// A log with a snapshot, several segments, an overwritten entry and uncommitted entries.
fn old_log() -> FakeDisk {
    let (disk, mut log) = filled(12);
    log.store_snapshot(&SnapshotFile(snapshot(5, 1))).unwrap();
    log.append(&[batch(13, 13..=15, 1), batch(14, 14..=17, 2)])
        .unwrap();
    log.close();
    disk
}

/// What Raft gets from a log, without the marks.
#[derive(Debug, PartialEq)]
struct Content(HardState, Snapshot, Vec<Entry>);

/// Also returns the share of the snapshot and the entries that is converted.
fn content(disk: &FakeDisk) -> (Content, f64) {
    let mut view = open(disk).unwrap().1.into_view(&[1]);
    let all = view.entries.len() + 1;
    let entries = view.entries.iter_mut().map(|entry| &mut entry.data);
    let mut converted = 0;
    for data in entries.chain([&mut view.snapshot.data]) {
        if data.starts_with(MARK) {
            *data = data.slice(MARK.len()..);
            converted += 1;
        }
    }
    let content = Content(view.hard_state, view.snapshot, view.entries);
    (content, f64::from(converted) / all as f64)
}

fn stage(disk: &FakeDisk) -> Result<StagedLog, LogError> {
    StagedLog::write(Box::new(disk.clone()), SEGMENT, CONVERTER)
}

fn has_copies(disk: &FakeDisk) -> bool {
    disk.list().iter().any(|name| name.ends_with(STAGED))
}

/// Converts the log without a fault, and appends to it.
#[track_caller]
fn check_finishes(disk: &FakeDisk) {
    stage(disk).unwrap().commit().unwrap();
    disk.crash(0);
    assert_eq!(content(disk), (content(&old_log()).0, 1.0));
    assert!(!has_copies(disk));

    let (mut log, _) = open(disk).unwrap();
    log.append(&[batch(15, 18..=18, 2)]).unwrap();
    assert_eq!(open(disk).unwrap().1.last_index(), 18);
}

#[test]
fn a_conversion_survives_a_kill_or_a_power_failure_at_each_write() {
    let (old, _) = content(&old_log());
    let mut has_seen_both_formats = false;
    // `None` is a kill, after which the page cache is intact.
    for torn in [None, Some(0), Some(40), Some(usize::MAX / 2)] {
        for operations in 0.. {
            let disk = old_log();
            disk.set_operations_left(Some(operations));
            let staged = stage(&disk);
            let is_staged = staged.is_ok();
            let is_finished = staged.and_then(StagedLog::commit).is_ok();
            match torn {
                Some(torn) => disk.crash(torn),
                None => disk.set_operations_left(None),
            }

            let (found, converted) = content(&disk);
            assert_eq!(found, old, "after {operations} operations");
            assert!(is_staged || converted == 0.0);
            assert!(!is_finished || converted == 1.0);
            has_seen_both_formats |= converted > 0.0 && converted < 1.0;
            check_finishes(&disk);
            if is_finished {
                break;
            }
        }
    }
    assert!(has_seen_both_formats);
}

#[test]
fn a_full_disk_leaves_the_old_log_and_no_copies() {
    let (old, _) = content(&old_log());
    for bytes_max in (0..).step_by(50) {
        let disk = old_log();
        disk.set_bytes_max(Some(bytes_max));
        let Err(error) = stage(&disk) else {
            assert!(bytes_max > 4 * SEGMENT);
            break;
        };

        assert!(error.is_full(), "{error}");
        assert!(!has_copies(&disk));
        let (found, converted) = content(&disk);
        assert_eq!((&found, converted), (&old, 0.0));
        disk.set_bytes_max(None);
        check_finishes(&disk);
    }
}

#[test]
fn an_unreadable_entry_leaves_the_old_log() {
    let disk = old_log();
    let converter = Converter {
        entry: |bytes| match bytes[0] {
            16 => Err("it is odd".to_owned()),
            _ => add_mark(bytes),
        },
        ..CONVERTER
    };
    let staged = StagedLog::write(Box::new(disk.clone()), SEGMENT, converter);
    let error = staged.err().unwrap().to_string();
    assert!(
        error.contains("entry 16") && error.contains("it is odd"),
        "{error}"
    );
    assert!(!has_copies(&disk));
    assert_eq!(content(&disk), content(&old_log()));
}
