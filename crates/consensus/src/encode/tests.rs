#![allow(clippy::unwrap_used)]

use super::*;

fn section() -> Section {
    let hard_state = HardState {
        term: 3,
        vote: 2,
        commit: 1,
        ..HardState::default()
    };
    let entry = |index, data: &[u8]| Entry {
        index,
        term: 3,
        data: data.to_vec().into(),
        ..Entry::default()
    };
    Section {
        hard_state,
        reset: Some((7, 2)),
        entries: vec![entry(8, b"abc"), entry(9, b"")],
    }
}

fn encoded(sections: &[Section]) -> Vec<u8> {
    let mut out = Vec::new();
    let borrowed = sections.iter().map(|section| SectionRef {
        hard_state: &section.hard_state,
        reset: section.reset,
        entries: &section.entries,
    });
    record(borrowed, &mut out);
    out
}

fn snapshot_of(voters: Vec<u64>, learners: Vec<u64>) -> Snapshot {
    let mut snapshot = Snapshot {
        data: vec![1, 2, 3].into(),
        ..Snapshot::default()
    };
    let metadata = snapshot.mut_metadata();
    metadata.index = 9;
    metadata.term = 4;
    metadata.set_conf_state(ConfState::from((voters, learners)));
    snapshot
}

#[test]
fn decoded_records_equal_the_encoded_ones() {
    for sections in [vec![], vec![section()], vec![Section::default(), section()]] {
        assert_eq!(decode_record(&encoded(&sections)).unwrap(), sections);
    }
}

#[test]
fn decoded_snapshots_equal_the_encoded_ones() {
    for file in [
        snapshot_of(vec![1], vec![]),
        snapshot_of(vec![1, 2, 3], vec![4]),
    ] {
        assert_eq!(decode_snapshot(&snapshot(&file)).unwrap(), file);
    }
}

/// Truncated data is refused. Changed data is refused or decodes to other values, without a panic.
#[test]
fn damaged_records_are_not_decoded_as_before() {
    let encoded_bytes = encoded(&[section(), section()]);
    for length in 0..encoded_bytes.len() {
        assert!(
            decode_record(&encoded_bytes[..length]).is_err(),
            "truncated to {length}"
        );
    }
    for offset in 0..encoded_bytes.len() {
        let mut changed = encoded_bytes.clone();
        changed[offset] ^= 0xff;
        assert_ne!(
            decode_record(&changed).ok(),
            decode_record(&encoded_bytes).ok(),
            "byte {offset}"
        );
    }
}

#[test]
fn damaged_snapshots_are_refused() {
    let encoded_bytes = snapshot(&snapshot_of(vec![1, 2], vec![3]));
    for length in 0..encoded_bytes.len() {
        assert!(
            decode_snapshot(&encoded_bytes[..length]).is_err(),
            "truncated to {length}"
        );
    }
    for offset in (0..encoded_bytes.len()).filter(|offset| !(10..12).contains(offset)) {
        let mut changed = encoded_bytes.clone();
        changed[offset] ^= 1;
        assert!(decode_snapshot(&changed).is_err(), "byte {offset}");
    }
}

/// Data in format 1, which must stay readable.
#[test]
fn format_1_has_not_changed() {
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>()
    };
    assert_eq!(
        hex(&encoded(&[section()])),
        "0100010000000300000000000000020000000000000001000000000000000107000000000000000200000000000000\
         02000000080000000000000003000000000000000003000000616263090000000000000003000000000000000000000000"
    );
    assert_eq!(
        decode_record(&[2, 0]).unwrap_err(),
        DecodeError::Format {
            found: 2,
            supported: 1
        }
    );
}
