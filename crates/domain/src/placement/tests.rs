//! Tests of the slots that attempts take.
#![allow(clippy::unwrap_used)]
use super::*;

/// `expected`: for each slot, how many an attempt needs that starts there, or `-` if it cannot.
#[track_caller]
fn check(resources: &str, devices: &str, expected: &str) {
    let text =
        format!("kind: sweep\nversion: 1\nname: a\ncommand: [a]\nresources: {{ {resources} }}\n");
    let spec = crate::spec::check(text.as_bytes(), &[]).unwrap();
    let devices: Vec<String> = devices
        .split(' ')
        .map(|name| {
            if name == "c" {
                "cpu".to_owned()
            } else {
                format!("cuda:{name}")
            }
        })
        .collect();
    let found = (0..devices.len()).map(|first| match slots_needed(&spec, &devices, first) {
        Some(count) => count.to_string(),
        None => "-".to_owned(),
    });
    assert_eq!(found.collect::<Vec<_>>().join(" "), expected, "{resources}");
}

#[test]
fn a_first_slot_stands_for_adjacent_ones() {
    let devices = "c c c 0 0 0 0 1 1 1 1";
    check("slots: 1", devices, "1 1 1 - - - - - - - -");
    check("slots: 2", devices, "2 2 - - - - - - - - -");
    check("slots: 4", devices, "- - - - - - - - - - -");
    check("gpu: 1", devices, "- - - 4 - - - 4 - - -");
    check("gpu: 2", devices, "- - - 8 - - - - - - -");
    check("gpu: 3", devices, "- - - - - - - - - - -");
    check("gpu: 0.5", devices, "- - - 2 2 2 - 2 2 2 -");
    check("gpu: 0.3", devices, "- - - 1 1 1 1 1 1 1 1");
    check("gpu: 0.1", devices, "- - - 1 1 1 1 1 1 1 1");
}

#[test]
fn a_process_gets_at_most_one_mig_slice() {
    let devices = "0 0 MIG-a MIG-b 2 2 3 3";
    check("gpu: 1", devices, "2 - 1 1 2 - 2 -");
    check("gpu: 2", devices, "- - - - 4 - - -");
}
