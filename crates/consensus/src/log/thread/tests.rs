#![allow(clippy::unwrap_used)]

use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};

use raft::eraftpb::{HardState, Snapshot};

use super::*;

/// A store that reports its calls to the test, and returns results that the test has sent.
struct Scripted {
    appends: Sender<Vec<u64>>,
    results: Receiver<Result<(), LogError>>,
}

impl LogStore for Scripted {
    fn append(&mut self, batches: &[Batch]) -> Result<(), LogError> {
        self.appends
            .send(batches.iter().map(Batch::number).collect())
            .unwrap();
        self.results.recv().unwrap()
    }

    fn store_snapshot(&mut self, snapshot: &SnapshotFile) -> Result<(), LogError> {
        self.appends.send(vec![1000 + snapshot.index()]).unwrap();
        Ok(())
    }

    fn compact(&mut self, upto: u64) -> Result<(), LogError> {
        self.appends.send(vec![2000 + upto]).unwrap();
        Ok(())
    }
}

struct Setup {
    thread: LogThread,
    appends: Receiver<Vec<u64>>,
    results: Sender<Result<(), LogError>>,
    reports: Receiver<LogDone>,
}

fn start() -> Setup {
    let (appends_in, appends) = channel();
    let (results, results_out) = channel();
    let (reports_in, reports) = channel();
    let store = Scripted {
        appends: appends_in,
        results: results_out,
    };
    let thread = LogThread::start(
        Box::new(store),
        Box::new(move |report| reports_in.send(report).unwrap()),
    );
    Setup {
        thread,
        appends,
        results,
        reports,
    }
}

fn batch(number: u64) -> Batch {
    Batch {
        number,
        hard_state: HardState::default(),
        entries: vec![],
        snapshot: None,
    }
}

fn error(kind: io::ErrorKind) -> LogError {
    LogError::io("write", PathBuf::from("log"), io::Error::from(kind))
}

#[test]
fn waiting_batches_are_written_in_one_append() {
    let setup = start();
    setup.thread.persist(batch(1));
    assert_eq!(setup.appends.recv().unwrap(), [1]);
    (2..=5).for_each(|number| setup.thread.persist(batch(number)));
    (0..2).for_each(|_| setup.results.send(Ok(())).unwrap());
    assert_eq!(setup.appends.recv().unwrap(), [2, 3, 4, 5]);
    assert!(matches!(
        setup.reports.recv().unwrap(),
        LogDone::Persisted(1)
    ));
    assert!(matches!(
        setup.reports.recv().unwrap(),
        LogDone::Persisted(5)
    ));
    setup.thread.stop();
    assert!(setup.reports.recv().is_err());
}

#[test]
fn a_full_disk_is_reported_once_and_retried() {
    let setup = start();
    setup.thread.persist(batch(1));
    (0..2).for_each(|_| {
        setup
            .results
            .send(Err(error(io::ErrorKind::StorageFull)))
            .unwrap()
    });
    setup.results.send(Ok(())).unwrap();
    assert!(matches!(setup.reports.recv().unwrap(), LogDone::Full(_)));
    setup.thread.persist(batch(2));
    assert!(matches!(
        setup.reports.recv().unwrap(),
        LogDone::Persisted(1 | 2)
    ));
    setup.results.send(Ok(())).unwrap();
    setup.thread.stop();
    let appends: Vec<Vec<u64>> = setup.appends.iter().collect();
    assert!(
        appends.len() >= 3 && appends.iter().take(3).all(|numbers| numbers[0] == 1),
        "{appends:?}"
    );
    assert_eq!(appends.last().unwrap().last(), Some(&2));
}

#[test]
fn any_other_error_ends_the_thread() {
    let setup = start();
    setup.thread.persist(batch(1));
    setup
        .results
        .send(Err(error(io::ErrorKind::Other)))
        .unwrap();
    assert!(matches!(
        setup.reports.recv().unwrap(),
        LogDone::Failed(LogError::Io { .. })
    ));
    setup.thread.persist(batch(2));
    assert!(setup.reports.recv().is_err(), "the thread continued");
    setup.thread.stop();
}

#[test]
fn stopping_writes_all_queued_jobs() {
    let setup = start();
    setup.thread.persist(batch(1));
    let mut snapshot = Snapshot::default();
    snapshot.mut_metadata().index = 7;
    setup.thread.store_snapshot(SnapshotFile(snapshot));
    setup.thread.persist(batch(2));
    (0..2).for_each(|_| setup.results.send(Ok(())).unwrap());
    setup.thread.stop();
    let reports: Vec<LogDone> = setup.reports.iter().collect();
    assert!(
        matches!(
            reports[..],
            [
                LogDone::Persisted(1),
                LogDone::SnapshotStored(7),
                LogDone::Persisted(2)
            ]
        ),
        "{reports:?}"
    );
    assert_eq!(
        setup.appends.iter().collect::<Vec<_>>(),
        [vec![1], vec![1007], vec![2007], vec![2]]
    );
}
