//! Starts and ends of executor processes, with no-op trials.

use std::io::Read;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Stdio};
use std::time::Duration;

use bonfire_runtime::protocol::frames::{Decoder, ExecutorMessage};
use bonfire_worker::{Limits, SlotOrder};

use crate::rig::{Rig, is_running, published, start_order};

const SHORT: &str = "name: t\nmodel: { kind: noop, x: 0.5 }\ntrain: { epochs: 4 }\n";
/// Runs until it is stopped.
const LONG: &str = "name: t\nmodel: { kind: noop, x: 0.5, sleep: 1h }\ntrain: { epochs: 4 }\n";

pub fn noop_trial_reports_its_values() {
    let mut rig = Rig::new();
    rig.begin(start_order(1, SHORT, 4, None));
    rig.wait_ready();
    let events = rig.finish(1);
    let expected = [1, 2, 3, 4].map(|e| (e, 0.2 * 0.2 + 1.0 / e as f64));
    for (found, expected) in events.evaluations.iter().zip(expected) {
        assert_eq!(found.0, expected.0);
        assert!(
            (found.1 - expected.1).abs() < 1e-12,
            "{found:?} {expected:?}"
        );
    }
    assert_eq!(events.evaluations.len(), 4);
    let points: Vec<(&str, u64)> = events
        .points
        .iter()
        .map(|p| (p.key.as_str(), p.step))
        .collect();
    assert_eq!(points, [1, 2, 3, 4].map(|step| ("valid.loss", step)));
    assert_eq!(events.end_text(), "reached its target");
}

pub fn process_is_reused_for_the_next_attempt() {
    let mut rig = Rig::new();
    rig.wait_ready();
    for number in 0..50 {
        rig.begin(start_order(number, SHORT, 2, None));
        // An unexpected `ready` event would fail the test.
        let events = rig.finish(number);
        assert_eq!(
            (events.end_text().as_str(), events.evaluations.len()),
            ("reached its target", 2)
        );
    }
}

pub fn noop_trial_continues_from_its_checkpoint() {
    let mut rig = Rig::new();
    rig.wait_ready();
    rig.begin(start_order(1, SHORT, 2, None));
    let events = rig.finish(1);
    assert_eq!(events.checkpoints.len(), 1, "it saves at the rung");
    let written = &events.checkpoints[0];
    assert_eq!(
        (written.step, written.epoch, written.manifest),
        (2, 2, None)
    );
    assert_eq!(written.value, Some(events.evaluations[1].1));
    rig.begin(start_order(1, SHORT, 4, Some(published(written))));
    let events = rig.finish(1);
    let epochs: Vec<u64> = events.evaluations.iter().map(|o| o.0).collect();
    assert_eq!(epochs, [3, 4]);
    assert!(
        events.checkpoints.is_empty(),
        "the end of the training is no rung"
    );
}

pub fn checkpoints_are_written_as_often_as_the_spec_says() {
    let mut rig = Rig::new();
    rig.wait_ready();
    let spec = format!("{SHORT}checkpoint: {{ every: 1 epochs }}\n");
    rig.begin(start_order(1, &spec, 3, None));
    let steps: Vec<u64> = rig.finish(1).checkpoints.iter().map(|w| w.step).collect();
    assert_eq!(steps, [1, 2, 3]);
}

pub fn attempt_ends_at_once_when_told_to() {
    let mut rig = Rig::new();
    rig.wait_ready();
    for (number, save, ending) in [
        (1, false, "stopped on order"),
        (2, true, "saved and yielded its slot"),
    ] {
        rig.begin(start_order(number, LONG, 4, None));
        rig.wait_started();
        rig.end(save);
        assert_eq!(rig.finish(number).end_text(), ending);
    }
    // Orders for one attempt do not affect the next one.
    rig.end(false);
    rig.begin(start_order(3, SHORT, 4, None));
    assert_eq!(rig.finish(3).end_text(), "reached its target");
}

pub fn order_to_end_counts_before_the_process_is_ready() {
    let mut rig = Rig::new();
    rig.begin(start_order(1, LONG, 4, None));
    rig.end(false);
    rig.wait_ready();
    assert_eq!(rig.finish(1).end_text(), "stopped on order");
}

pub fn process_is_replaced_after_a_failure() {
    let mut rig = Rig::new();
    let first = rig.wait_ready();
    let mut order = start_order(1, SHORT, 4, None);
    order.spec = "{}".into();
    rig.begin(order);
    let events = rig.finish(1);
    assert!(
        events.end_text().starts_with("cannot be trained: spec: "),
        "{}",
        events.end_text()
    );
    assert!(!events.died);
    assert_ne!(rig.wait_ready(), first);
    rig.begin(start_order(2, SHORT, 4, None));
    assert_eq!(rig.finish(2).end_text(), "reached its target");
}

pub fn process_is_replaced_after_its_last_attempt() {
    let mut rig = Rig::with("executor", 2);
    let first = rig.wait_ready();
    for number in 0..2 {
        rig.begin(start_order(number, SHORT, 4, None));
        rig.finish(number);
    }
    assert_ne!(rig.wait_ready(), first);
}

pub fn process_with_too_much_memory_is_replaced() {
    // It takes long enough for its memory to be measured.
    const SLOW: &str =
        "name: t\nmodel: { kind: noop, x: 0.5, sleep: 500ms }\ntrain: { epochs: 4 }\n";
    let mut rig = Rig::configured("executor", |config| config.idle_memory_max = 1);
    let first = rig.wait_ready();
    rig.begin(start_order(1, SLOW, 4, None));
    assert_eq!(rig.finish(1).end_text(), "reached its target");
    assert_ne!(rig.wait_ready(), first);
}

pub fn executor_has_a_higher_niceness_than_the_worker() {
    let niceness = |pid: u32| -> i32 {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let (_, rest) = stat.rsplit_once(") ").unwrap();
        // See proc(5): this is field 19, and the state after the name is field 3.
        rest.split(' ').nth(16).unwrap().parse().unwrap()
    };
    let mut rig = Rig::configured("executor", |config| config.nice = 7);
    let pid = rig.wait_ready();
    rig.begin(start_order(1, SHORT, 4, None));
    rig.finish(1);
    assert_eq!(niceness(pid), niceness(std::process::id()) + 7);
}

pub fn attempt_of_a_killed_process_is_lost() {
    let mut rig = Rig::new();
    let pid = rig.wait_ready();
    rig.begin(start_order(1, LONG, 4, None));
    rig.wait_started();
    kill(pid, nix::sys::signal::SIGKILL);
    let events = rig.finish(1);
    assert_eq!(
        (events.end_text().as_str(), events.died),
        (
            "lost: executor killed (SIGKILL) by a user or for lack of memory",
            true
        )
    );
    let pid = rig.wait_ready();
    rig.begin(start_order(2, LONG, 4, None));
    rig.wait_started();
    kill(pid, nix::sys::signal::SIGABRT);
    assert_eq!(rig.finish(2).end_text(), "executor died by signal 6");
}

fn kill(pid: u32, signal: nix::sys::signal::Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid.try_into().unwrap()), signal).unwrap();
}

pub fn limits_end_an_attempt() {
    let mut rig = Rig::new();
    let short = Some(Duration::from_millis(1));
    for (number, limits, ending) in [
        (
            1,
            Limits {
                time: short,
                ..Limits::default()
            },
            "ran past limits.time",
        ),
        (
            2,
            Limits {
                no_progress: short,
                ..Limits::default()
            },
            "no progress within limits.no_progress",
        ),
        (
            3,
            Limits {
                memory: Some(1),
                ..Limits::default()
            },
            "out of memory",
        ),
    ] {
        rig.wait_ready();
        let order = rig.begin_order(start_order(number, LONG, 4, None), limits);
        rig.order(order);
        let events = rig.finish(number);
        assert!(
            events.end_text().starts_with(ending) && events.died,
            "{}",
            events.end_text()
        );
    }

    // An attempt that does not end in time is killed, and still counts as stopped.
    rig.wait_ready();
    rig.begin(start_order(4, LONG, 4, None));
    rig.wait_started();
    rig.order(SlotOrder::Kill);
    assert_eq!(rig.finish(4).end_text(), "stopped on order");
}

pub fn closed_pipe_ends_the_process_group() {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .arg("executor")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .process_group(0)
        .spawn()
        .unwrap();
    let group = i32::try_from(child.id()).unwrap();
    // Another process in the group of the executor.
    let mut other = Command::new("sleep")
        .arg("3600")
        .process_group(group)
        .spawn()
        .unwrap();

    let mut output = child.stdout.take().unwrap();
    let mut decoder = Decoder::default();
    let mut bytes = [0; 256];
    loop {
        let count = output.read(&mut bytes).unwrap();
        assert!(count > 0, "the executor ended early");
        decoder.push(&bytes[..count]);
        if let Some(ExecutorMessage::Ready { pid }) = decoder.next_message().unwrap() {
            assert_eq!(pid, child.id());
            break;
        }
    }

    assert!(is_running(child.id()));
    drop(child.stdin.take());
    assert_eq!(child.wait().unwrap().signal(), Some(9));
    assert_eq!(other.wait().unwrap().signal(), Some(9));
}

pub fn invalid_message_ends_the_attempt() {
    let mut rig = Rig::with("invalid", 1_000);
    rig.begin(start_order(1, SHORT, 4, None));
    let events = rig.finish(1);
    assert_eq!(
        events.end_text(),
        "executor panicked: it sent an invalid message"
    );
}
