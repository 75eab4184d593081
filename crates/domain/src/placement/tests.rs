//! Tests of the slots that attempts take.
#![allow(clippy::unwrap_used)]
use super::*;
use crate::id::Slot;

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

/// `free`: number of free slots of each worker. `expected`: the slots of the group as `worker.slot`, in the order of its members.
#[track_caller]
fn check_group(free: &[u16], wanted: usize, expected: &str) {
    let slots = (0..).zip(free).flat_map(|(worker, count)| {
        let id = move |slot| Place {
            worker: WorkerId(worker),
            slots: vec![Slot(slot)],
        };
        (0..*count).map(id)
    });
    let mut slots: Vec<Place> = slots.collect();
    let group = take_group(&mut slots, wanted).unwrap_or_default();
    let shown = group
        .iter()
        .map(|p| format!("{}.{}", p.worker.0, p.slots[0].0));
    assert_eq!(shown.collect::<Vec<_>>().join(" "), expected, "{free:?}");
    assert_eq!(
        slots.len() + group.len(),
        usize::from(free.iter().sum::<u16>())
    );
}

#[test]
fn a_group_takes_equal_numbers_of_slots_on_few_machines() {
    check_group(&[1, 4, 2], 2, "2.0 2.1");
    check_group(&[1, 2, 3], 4, "1.0 1.1 2.0 2.1");
    check_group(&[1, 1, 1], 3, "0.0 1.0 2.0");
    check_group(&[1, 2], 3, "1.0 1.1 0.0");
    check_group(&[1, 1], 3, "");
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
