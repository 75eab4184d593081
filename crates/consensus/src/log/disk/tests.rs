#![allow(clippy::unwrap_used)]

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};

use super::*;
use crate::log::Recovered;
use crate::log::fake::FakeDisk;

pub(super) const SEGMENT: u64 = 512;

fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        data: vec![index as u8; 20].into(),
        ..Entry::default()
    }
}

pub(super) fn batch(number: u64, indices: std::ops::RangeInclusive<u64>, term: u64) -> Batch {
    let hard_state = HardState {
        term,
        vote: 1,
        commit: indices.start() - 1,
        ..HardState::default()
    };
    let entries = indices.map(|index| entry(index, term)).collect();
    Batch {
        number,
        hard_state,
        entries,
        snapshot: None,
    }
}

pub(super) fn snapshot(index: u64, term: u64) -> Snapshot {
    let mut snapshot = Snapshot {
        data: vec![7; 40].into(),
        ..Snapshot::default()
    };
    let metadata = snapshot.mut_metadata();
    metadata.index = index;
    metadata.term = term;
    metadata.set_conf_state(ConfState::from((vec![1], vec![])));
    snapshot
}

pub(super) fn open(disk: &FakeDisk) -> Result<(DiskLog, Recovered), LogError> {
    DiskLog::open_files(Box::new(disk.clone()), SEGMENT)
}

/// A disk whose log has the entries 1..=count in one record each.
pub(super) fn filled(count: u64) -> (FakeDisk, DiskLog) {
    let disk = FakeDisk::new();
    let (mut log, recovered) = open(&disk).unwrap();
    assert!(recovered.is_empty());
    for index in 1..=count {
        log.append(&[batch(index, index..=index, 1)]).unwrap();
    }
    (disk, log)
}

fn segments(disk: &FakeDisk) -> Vec<String> {
    let numbers = file_numbers(&disk.list(), ".log");
    numbers.into_iter().map(segment::name).collect()
}

/// Opens the log and checks its last index, or file and offset of the error.
#[track_caller]
fn check(disk: &FakeDisk, expected: Result<u64, (&str, u64)>) {
    let before = disk.list();
    match (open(disk), expected) {
        (Ok((_, recovered)), Ok(last)) => assert_eq!(recovered.last_index(), last),
        (Err(LogError::Damaged { path, offset, .. }), Err((name, at))) => {
            assert_eq!(
                (path.file_name().unwrap().to_str().unwrap(), offset),
                (name, at)
            );
            assert_eq!(disk.list(), before, "a refused directory was changed");
        }
        (found, expected) => panic!(
            "{:?} instead of {expected:?}",
            found.map(|(_, recovered)| recovered)
        ),
    }
}

const RECORD: u64 = 24 + 6 + 24 + 1 + 4 + 21 + 20 + 4; // a record of one entry, with padding

#[test]
fn appended_entries_are_recovered() {
    let (disk, mut log) = filled(20);
    log.append(&[batch(21, 21..=23, 1), batch(22, 22..=22, 2)])
        .unwrap();
    assert!(
        segments(&disk).len() > 3,
        "several segments: {:?}",
        disk.list()
    );
    let (_, recovered) = open(&disk).unwrap();
    let view = recovered.into_view(&[1]);
    let expected: Vec<Entry> = (1..=21)
        .map(|index| entry(index, 1))
        .chain([entry(22, 2)])
        .collect();
    assert_eq!(
        view.entries, expected,
        "a later entry replaces all from its index on"
    );
    assert_eq!(
        (
            view.hard_state.term,
            view.hard_state.vote,
            view.hard_state.commit
        ),
        (2, 1, 21)
    );
}

#[test]
fn missing_records_at_the_end_are_refused_after_a_clean_shutdown() {
    let (disk, mut log) = filled(3);
    log.close();
    drop(log);
    check(&disk, Ok(3));
    // Removes the last record and everything after it.
    let name = segments(&disk).pop().unwrap();
    let end = segment::HEADER_BYTES + 2 * RECORD;
    disk.edit(&name, |bytes| bytes.truncate(end as usize + 30));
    check(&disk, Err((&name, end)));
    // Records after the last clean shutdown may still be incomplete.
    let (disk, mut log) = filled(3);
    log.close();
    let (mut log, _) = {
        drop(log);
        open(&disk).unwrap()
    };
    log.append(&[batch(4, 4..=4, 1)]).unwrap();
    drop(log);
    let end = segment::HEADER_BYTES + 3 * RECORD;
    disk.edit(&name, |bytes| bytes.truncate(end as usize + 30));
    check(&disk, Ok(3));
    disk.edit(note::NAME, |bytes| bytes[13] ^= 1);
    check(&disk, Err((note::NAME, 0)));
}

#[test]
fn an_incomplete_record_at_the_end_is_removed() {
    for torn in 1..RECORD as usize {
        let (disk, mut log) = filled(2);
        disk.set_operations_left(Some(0));
        assert!(log.append(&[batch(3, 3..=3, 1)]).is_err());
        disk.crash(torn);
        let (mut log, recovered) = open(&disk).unwrap();
        // The last bytes of a record may be zeros, so it can be complete before all of it is
        // written.
        let is_complete = recovered.last_index() == 3;
        assert!(
            is_complete || (recovered.last_index() == 2 && recovered.cut_bytes() > 0),
            "torn={torn}"
        );
        let next = recovered.last_index() + 1;
        log.append(&[batch(1, next..=next, 1)]).unwrap();
        check(&disk, Ok(next));
    }
}

#[test]
fn damage_before_a_valid_record_is_refused() {
    let (disk, _log) = filled(3);
    let name = segment::name(1);
    for offset in 0..RECORD - 4 {
        disk.edit(&name, |bytes| {
            bytes[(segment::HEADER_BYTES + RECORD + offset) as usize] ^= 1
        });
        let is_unused = (20..24).contains(&offset);
        let refused = Err((name.as_str(), segment::HEADER_BYTES + RECORD));
        check(&disk, if is_unused { Ok(3) } else { refused });
        disk.edit(&name, |bytes| {
            bytes[(segment::HEADER_BYTES + RECORD + offset) as usize] ^= 1
        });
    }
    disk.edit(&name, |bytes| {
        bytes[segment::HEADER_BYTES as usize..][..RECORD as usize].fill(0)
    });
    check(&disk, Err((&name, segment::HEADER_BYTES)));
}

#[test]
fn damage_in_a_segment_that_is_not_the_last_is_refused() {
    let (disk, _log) = filled(10);
    let name = segment::name(1);
    let last = segment::HEADER_BYTES + RECORD * ((SEGMENT - segment::HEADER_BYTES) / RECORD - 1);
    disk.edit(&name, |bytes| bytes[last as usize + 40] ^= 1);
    check(&disk, Err((&name, last)));
    disk.edit(&name, |bytes| bytes[last as usize..].fill(0));
    check(&disk, Err((&segment::name(2), 0)));
}

#[test]
fn a_missing_segment_is_refused() {
    let (disk, _log) = filled(15);
    disk.delete(&segment::name(2));
    check(&disk, Err((&segment::name(3), 0)));
    disk.delete(&segment::name(3));
    disk.delete(&segment::name(1));
    check(&disk, Err((&segment::name(4), segment::HEADER_BYTES)));
}

#[test]
fn an_unknown_format_is_refused() {
    let (disk, _log) = filled(1);
    disk.edit(&segment::name(1), |bytes| bytes[8] = 9);
    assert!(matches!(
        open(&disk),
        Err(LogError::Format {
            found: 9,
            supported: 1,
            ..
        })
    ));
}

#[test]
fn a_damaged_snapshot_is_refused() {
    let (disk, mut log) = filled(10);
    log.store_snapshot(&SnapshotFile(snapshot(8, 1))).unwrap();
    disk.edit(&snapshot_name(8), |bytes| *bytes.last_mut().unwrap() ^= 1);
    check(&disk, Err((&snapshot_name(8), 0)));
}

#[test]
fn compaction_deletes_segments_that_a_snapshot_includes() {
    let (disk, mut log) = filled(20);
    let before = segments(&disk).len();
    log.compact(20).unwrap();
    assert_eq!(
        segments(&disk).len(),
        before,
        "nothing is deleted without a snapshot"
    );
    log.store_snapshot(&SnapshotFile(snapshot(5, 1))).unwrap();
    log.store_snapshot(&SnapshotFile(snapshot(12, 1))).unwrap();
    log.compact(12).unwrap();
    assert!(segments(&disk).len() < before - 1);
    assert!(disk.list().contains(&snapshot_name(12)) && !disk.list().contains(&snapshot_name(5)));
    let (_, recovered) = open(&disk).unwrap();
    assert_eq!(
        (recovered.snapshot_index(), recovered.last_index()),
        (12, 20)
    );
    assert_eq!(recovered.into_view(&[1]).entries.len(), 8);
}

#[test]
fn compaction_keeps_the_vote_after_a_crash_before_the_first_record_of_a_segment() {
    let (disk, mut log) = filled(3);
    log.store_snapshot(&SnapshotFile(snapshot(3, 1))).unwrap();
    log.start_segment(SEGMENT).unwrap();
    drop(log);
    for _ in 0..2 {
        let (_, recovered) = open(&disk).unwrap();
        assert_eq!(recovered.into_view(&[1]).hard_state.vote, 1);
    }
}

#[test]
fn a_compacted_log_may_start_with_overwritten_entries() {
    let (disk, mut log) = filled(6);
    for index in 3..=7 {
        log.append(&[batch(10 + index, index..=index, 2)]).unwrap();
    }
    log.store_snapshot(&SnapshotFile(snapshot(5, 2))).unwrap();
    log.compact(5).unwrap();
    assert!(!segments(&disk).contains(&segment::name(1)));
    check(&disk, Ok(7));
}

#[test]
fn a_received_snapshot_replaces_the_log() {
    let (disk, mut log) = filled(3);
    let received = Batch {
        snapshot: Some(snapshot(50, 4)),
        ..batch(4, 51..=52, 4)
    };
    log.append(&[received]).unwrap();
    check(&disk, Ok(52));
}

#[test]
fn a_received_snapshot_survives_a_crash_before_its_record() {
    let (disk, mut log) = filled(3);
    log.store_snapshot(&SnapshotFile(snapshot(50, 4))).unwrap();
    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!(
        (recovered.snapshot_index(), recovered.last_index()),
        (50, 50)
    );
    assert_eq!(recovered.into_view(&[1]).hard_state.term, 4);
    log.append(&[batch(1, 51..=51, 4)]).unwrap();
    check(&disk, Ok(51));
}

#[test]
fn a_full_disk_loses_nothing_and_appending_can_be_repeated() {
    let (disk, mut log) = filled(3);
    for bytes_max in [SEGMENT, SEGMENT + 10, 2 * SEGMENT - 1] {
        disk.set_bytes_max(Some(bytes_max));
        let error = log.append(&[batch(4, 4..=9, 1)]).unwrap_err();
        assert!(error.is_full(), "{error}");
        check(&disk, Ok(3));
    }
    disk.set_bytes_max(None);
    log.append(&[batch(4, 4..=9, 1)]).unwrap();
    check(&disk, Ok(9));
}

#[test]
fn a_partial_record_is_removed_when_space_runs_out() {
    let (disk, mut log) = filled(1);
    // Some file systems cannot reserve space.
    let end = segment::HEADER_BYTES + RECORD;
    disk.edit(&segment::name(1), |bytes| bytes.truncate(end as usize));
    disk.set_bytes_max(Some(end + 50));
    assert!(log.append(&[batch(2, 2..=2, 1)]).unwrap_err().is_full());
    disk.edit(&segment::name(1), |bytes| {
        assert_eq!(bytes.len() as u64, end)
    });
    disk.set_bytes_max(None);
    log.append(&[batch(2, 2..=2, 1)]).unwrap();
    check(&disk, Ok(2));
}

#[test]
fn the_spare_segment_can_be_used_when_the_disk_is_full() {
    let (disk, mut log) = filled(4);
    log.prepare();
    disk.set_bytes_max(Some(2 * SEGMENT));
    for index in 5..=8 {
        log.append(&[batch(index, index..=index, 1)]).unwrap();
    }
    assert!(log.append(&[batch(9, 9..=9, 1)]).unwrap_err().is_full());
    check(&disk, Ok(8));
}

#[test]
fn a_log_cannot_be_used_after_a_failed_sync() {
    let (disk, mut log) = filled(1);
    disk.set_fail_syncs(Some(io::ErrorKind::Other));
    assert!(!log.append(&[batch(2, 2..=2, 1)]).unwrap_err().is_full());
    disk.set_fail_syncs(None);
    assert!(matches!(
        log.append(&[batch(2, 2..=2, 1)]),
        Err(LogError::Broken)
    ));
}

#[test]
fn a_full_disk_that_is_only_reported_at_the_sync_loses_nothing() {
    for kind in [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded] {
        // The next append continues a segment or starts a new one.
        for count in [1, 4, 5] {
            let (disk, mut log) = filled(count);
            let next = count + 1;
            disk.set_fail_syncs(Some(kind));
            for _ in 0..3 {
                let error = log.append(&[batch(next, next..=next, 1)]).unwrap_err();
                assert!(error.is_full(), "{error}");
                let error = log.store_snapshot(&SnapshotFile(snapshot(1, 1)));
                assert!(error.unwrap_err().is_full());
            }
            disk.set_fail_syncs(None);
            check(&disk, Ok(count));
            log.append(&[batch(next, next..=next + 3, 1)]).unwrap();
            log.store_snapshot(&SnapshotFile(snapshot(1, 1))).unwrap();
            disk.crash(0);
            check(&disk, Ok(next + 3));
        }
    }
}

/// Appends entries, stores snapshots and deletes old entries until the power fails. Then returns
/// the last acknowledged entry and snapshot.
fn write_until_failure(log: &mut DiskLog) -> Result<(), (u64, u64)> {
    let mut last = 0;
    let mut stored = 0;
    for round in 0..6u64 {
        for _ in 0..4 {
            log.append(&[batch(last + 1, last + 1..=last + 1, 1)])
                .map_err(|_| (last, stored))?;
            last += 1;
        }
        log.prepare();
        if round % 2 == 1 {
            log.store_snapshot(&SnapshotFile(snapshot(last - 1, 1)))
                .map_err(|_| (last, stored))?;
            stored = last - 1;
            log.compact(stored).map_err(|_| (last, stored))?;
        }
    }
    Ok(())
}

#[test]
fn a_power_failure_at_any_operation_loses_nothing_acknowledged() {
    for torn in [0, 1, 30, 70, 1000] {
        let mut operations = 0;
        loop {
            let disk = FakeDisk::new();
            let (mut log, _) = open(&disk).unwrap();
            disk.set_operations_left(Some(operations));
            let Err((last, stored)) = write_until_failure(&mut log) else {
                break;
            };

            disk.crash(torn);
            let (mut log, recovered) =
                open(&disk).unwrap_or_else(|error| panic!("{operations} {torn}: {error}"));
            assert!(
                recovered.last_index() >= last,
                "{operations} {torn}: lost entries"
            );
            assert!(
                recovered.snapshot_index() >= stored,
                "{operations} {torn}: lost a snapshot"
            );
            let view = recovered.into_view(&[1]);
            assert!(
                view.entries
                    .iter()
                    .all(|found| *found == entry(found.index, 1))
            );

            let next = view.last() + 1;
            log.append(&[batch(1, next..=next, 1)]).unwrap();
            check(&disk, Ok(next));
            operations += 1;
        }

        assert!(
            operations > 50,
            "the power failed at only {operations} different operations"
        );
    }
}

#[test]
fn a_log_in_a_real_directory_is_recovered() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("log");
    let (mut log, _) = DiskLog::open(&path).unwrap();
    for index in 1..=5 {
        log.append(&[batch(index, index..=index, 1)]).unwrap();
    }
    log.prepare();
    log.store_snapshot(&SnapshotFile(snapshot(4, 1))).unwrap();
    log.compact(4).unwrap();
    drop(log);
    let (_, recovered) = DiskLog::open(&path).unwrap();
    assert_eq!(
        (
            recovered.snapshot_index(),
            recovered.last_index(),
            recovered.cut_bytes()
        ),
        (4, 5, 0)
    );
}
