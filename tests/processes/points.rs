//! A trial with a million points is read, exported and printed in limited memory.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use bonfire_domain::messages::order::{Order, StartOrder, WorkerStatus};
use bonfire_domain::model::metric::{Point, REPORT_POINTS_MAX, ReportBatch};
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::{WallMs, WorkerId};
use bonfire_proto::client::{Fleet as Client, connect};
use bonfire_proto::{ToWorker, Token};
use cluster_tests::Fleet;
use cluster_tests::fleet::spec_file;
use cluster_tests::procs::memory_peak;

const KEYS: [&str; 2] = ["train.learning_rate", "train.loss"];
const STEPS: u64 = 500_000;
/// Most memory that reading may add to the coordinator. A million points take 130 MB as text and
/// several times as much as objects.
const COORDINATOR_MB_MAX: u64 = 100;
/// Most anonymous memory that a command may use. The mapped pages of the binary do not count,
/// because their number depends on the page cache.
const COMMAND_MB_MAX: u64 = 36;

/// Takes the sweep's only trial as a worker would, and reports all its points.
async fn report(client: &Client) {
    let facts = WorkerInfo {
        worker: WorkerId(1),
        name: "worker".into(),
        slots: vec![SlotInfo {
            device: "cpu".into(),
        }],
        labels: [].into(),
        memory: 1 << 30,
        version: bonfire_domain::model::version::VERSION.into(),
        numerics: "test".into(),
    };
    let nothing = WorkerStatus {
        first_unacknowledged: 1,
        ..WorkerStatus::default()
    };
    let (_orders, mut session) = client.worker_session(facts, nothing).await.unwrap();
    let order = loop {
        if let ToWorker::Order(Order::Start(order)) = session.next().await.unwrap().unwrap() {
            break order;
        }
    };
    let (sender, mut acks) = client.report_stream().await.unwrap();
    let steps_a_batch = REPORT_POINTS_MAX as u64 / KEYS.len() as u64;
    for (sequence, from) in (1..).zip((0..STEPS).step_by(steps_a_batch as usize)) {
        let steps = from..STEPS.min(from + steps_a_batch);
        sender.send(batch(&order, sequence, steps)).await.unwrap();
        assert_eq!(acks.next().await.unwrap().unwrap().sequence, sequence);
    }
}

fn batch(order: &StartOrder, sequence: u64, steps: std::ops::Range<u64>) -> ReportBatch {
    let points = steps.flat_map(|step| {
        KEYS.map(|key| Point {
            key: key.into(),
            step,
            epoch: 0.5,
            value: step as f64 / 8.0,
            time: WallMs(1_700_000_000_000 + step),
        })
    });
    ReportBatch {
        trial: order.id.trial,
        attempt: order.id.attempt,
        from_step: 0,
        sequence,
        points: points.collect(),
        logs: vec![],
    }
}

/// The anonymous memory of a process in MB. `None` once the process has ended.
fn anonymous_mb(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let (_, rest) = status.split_once("RssAnon:")?;
    let kilobytes: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kilobytes >> 10)
}

/// Counts the lines of a command's output that contain a text, without keeping the output. Checks
/// the command's memory meanwhile.
fn lines_with(fleet: &Fleet, arguments: &[&str], text: &str) -> u64 {
    let mut command = fleet.command(arguments);
    command.env("MALLOC_ARENA_MAX", "1"); // as for the coordinator
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let pid = child.id();
    let peak = std::thread::spawn(move || {
        let samples = std::iter::from_fn(|| anonymous_mb(pid));
        let pause = |_: &u64| std::thread::sleep(Duration::from_millis(2));
        samples.inspect(pause).max()
    });

    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let found = lines
        .filter(|line| line.as_ref().unwrap().contains(text))
        .count() as u64;
    let peak = peak.join().unwrap().unwrap();
    assert!(child.wait().unwrap().success());
    assert!(peak < COMMAND_MB_MAX, "{arguments:?}: {peak} MB");
    found
}

#[test]
fn a_million_points_are_read_in_bounded_memory() {
    let mut fleet = Fleet::new();
    // glibc keeps freed memory for each thread, so the peak would depend on which threads happen to
    // get the requests.
    fleet.start_coordinator_with("MALLOC_ARENA_MAX", "1");
    let text = "kind: sweep\nversion: 1\nname: long\nmodel: { kind: noop, x: 0.5 }\n";
    let path = spec_file(fleet.dir.path(), "long.yaml", text);
    fleet
        .run(["sweep", "submit", path.to_str().unwrap()])
        .exits(0);
    let token = Token::read(&fleet.data().join("token")).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let client = connect(&[fleet.address()], &token).await.unwrap();
        report(&client).await;
    });

    let before = memory_peak(fleet.coordinator()) >> 20;
    let json = ["trial", "metrics", "last/0", "-o", "json"];
    assert_eq!(lines_with(&fleet, &json, "\"step\": "), 2 * STEPS);
    let one = ["trial", "metrics", "last/0", "--key", "train.loss"];
    assert_eq!(lines_with(&fleet, &one, "train.loss"), STEPS);
    lines_with(&fleet, &["sweep", "export", "last", "all.csv"], "");
    let table = std::fs::read_to_string(fleet.dir.path().join("all.csv")).unwrap();
    let last = ((STEPS - 1) as f64 / 8.0).to_string();
    assert_eq!(table.matches(&last).count(), 2, "{table}");

    let after = memory_peak(fleet.coordinator()) >> 20;
    let peaks = format!("coordinator: {before} MB, then {after} MB");
    assert!(after - before < COORDINATOR_MB_MAX, "{peaks}");
    fleet.stop();
}
