use bonfire_domain::Digest;
use bonfire_domain::model::step_files::{FileReport, OutputsInPlace};

use super::*;

/// Files of the folder `/p` as `name=content`. Each name up to a slash is a root.
fn roots(files: &str) -> BTreeMap<String, Listing> {
    let mut roots = BTreeMap::<String, Listing>::new();
    for (path, content) in files.split(' ').filter_map(|file| file.split_once('=')) {
        let (root, name) = path.split_once('/').unwrap_or((path, ""));
        let stamp = Stamp {
            bytes: 1,
            modified_ns: 0,
            digest: Some(Digest::of(content.as_bytes())),
        };
        let listing = roots.entry(format!("/p/{root}")).or_default();
        listing.files.insert(name.to_owned(), stamp);
    }
    roots
}

/// The change, or else the first doubt after a question mark.
fn verdict(start: &str, end: &str, now: &str) -> String {
    let mut record = FileRecord::default();
    for (files, outputs) in [(start, None), (end, Some(OutputsInPlace::default()))] {
        let report = FileReport {
            roots: roots(files),
            listed: BTreeSet::from(["/p/src".to_owned()]),
            outputs,
        };
        record.add(0, report, true);
    }
    let disk = Disk {
        roots: roots(now),
        ..Disk::default()
    };
    let around = Surroundings {
        folder: Some("/p".to_owned()),
        own_outputs: outputs(&record),
        ..Surroundings::default()
    };
    let Verdict { change, doubts, .. } = judge(&record, &disk, &around);
    let doubt = doubts.first().map(|doubt| format!("? {doubt}"));
    change.or(doubt).unwrap_or_default()
}

#[test]
fn what_a_step_has_read_is_compared() {
    assert_eq!(verdict("raw=1", "raw=1", "raw=1"), "");
    assert_eq!(verdict("raw=1", "raw=1", "raw=2"), "raw has changed");
    assert_eq!(verdict("in/a=1", "in/a=1", "in/a=1 in/b=1"), "in/b is new");
    assert_eq!(verdict("raw=1", "raw=1", ""), "? raw is missing");
}

#[test]
fn what_a_step_has_written_is_no_change() {
    assert_eq!(verdict("", "out=1", "out=2"), "");
    assert_eq!(verdict("m.json=1", "m.json=2", "m.json=2"), "");
    let doubt = "? out/old differs, in a folder to which the step also writes";
    assert_eq!(verdict("out/old=1", "out/old=1 out/a=1", "out/a=1"), doubt);
}

#[test]
fn code_that_was_edited_during_the_run_is_a_change() {
    assert_eq!(verdict("a.py=1", "a.py=2", "a.py=2"), "a.py has changed");
    assert_eq!(verdict("a.py=1", "a.py=2", "a.py=1"), "");
    let change = "src/a.py has changed";
    assert_eq!(verdict("src/a.py=1", "src/a.py=2", "src/a.py=2"), change);
}

#[test]
fn a_folder_is_deleted_when_all_of_its_outputs_are() {
    let written = "out/a=1 out/b=1";
    assert_eq!(verdict("", written, ""), "its output out/a was deleted");
    assert_eq!(
        verdict("", written, "out/b=1"),
        "? its output out/a was deleted"
    );
}
