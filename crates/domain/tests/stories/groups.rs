//! Attempts on several workers.

use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::order::{Listening, WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};
use bonfire_domain::{SlotId, SweepId, WorkerId, view};

use super::edit::{command, edit, refusal};
use super::story::{Story, worker_info};
use super::{SOBOL, noop};

/// One trial on two workers with one slot each.
fn pair() -> Story {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop("resources: { workers: 2 }\n"));
    story.join(2, 1);
    story
}

/// Reports the end of a member.
fn end(story: &mut Story, worker: u64, member: u16, end: AttemptEnd) {
    let id = story.current(0).of_member(member);
    let event = WorkerEvent::Ended { id, end };
    story.report(worker, "a member ended", event);
}

fn failed(detail: &str) -> AttemptEnd {
    AttemptEnd::Failed {
        failure: Failure::Command,
        detail: detail.to_owned(),
    }
}

/// Checks the state, the number of the attempt, and the number of members that have a slot.
#[track_caller]
fn check(story: &Story, state: &str, attempt: u32, members: usize) {
    let id = story.current(0);
    let trial = story.cluster.trial(id.trial).unwrap();
    let count = story.cluster.fleet().members(id).len();
    let found = (trial.state.name(), trial.attempt.0, count);
    assert_eq!(found, (state, attempt, members), "{}", story.text);
}

#[test]
fn members_start_together_and_the_last_one_ends_the_attempt() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop("resources: { workers: 2 }\n"));
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let why = story.leader.why_sweep(&story.cluster, sweep).unwrap();
    let expected =
        "waits: it needs 2 workers at once (resources.workers), and there are free slots for 1";
    assert_eq!(why, expected);
    story.join(2, 1);
    check(&story, "running", 1, 2);
    story.observe(1, 0, 9, 0.5);
    end(&mut story, 1, 0, AttemptEnd::Reached);
    check(&story, "running", 1, 1);
    end(&mut story, 2, 1, AttemptEnd::Reached);
    check(&story, "completed", 1, 0);
}

/// Workers with different processors cannot train a built-in model together.
#[test]
fn a_group_that_cannot_start_does_not_block_others() {
    let mut story = Story::new();
    for (number, numerics) in [(1, "one"), (2, "other")] {
        let mut info = worker_info(number, 1);
        info.numerics = numerics.to_owned();
        story.join_as(info, None);
    }
    story.submit(&noop("resources: { workers: 2 }\n"));
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let why = story.leader.why_sweep(&story.cluster, sweep).unwrap();
    let end = "free slots for 1; other free ones have another GPU model or numerics class";
    assert!(why.ends_with(end), "{why}");
    story.submit(&noop("").replace("name: story", "name: second"));
    let running = story.cluster.sweep(SweepId(1)).unwrap().running().len();
    assert_eq!(running, 1, "{}", story.text);
}

/// The others are told to stop at once, and keep their slots until they report their end.
#[test]
fn a_failed_member_stops_the_others() {
    let mut story = pair();
    end(&mut story, 2, 1, failed("no such file"));
    assert!(
        story.text.contains("to w1: Stop 0#1 save false"),
        "{}",
        story.text
    );
    check(&story, "pending", 1, 1);
    let id = story.current(0);
    let last = WorkerEvent::Ended {
        id,
        end: failed("connection reset by peer"),
    };
    story.report(1, "the other one ended", last);
    story.pass(1_000);
    check(&story, "running", 2, 2);
    let history = &story.cluster.trial(id.trial).unwrap().history;
    let (_, end) = history[0].ended.as_ref().unwrap();
    assert_eq!(end.to_string(), "the command failed: no such file");
}

/// Otherwise it could be deleted while the last one still has a slot.
#[test]
fn a_sweep_ends_after_all_members() {
    let mut story = pair();
    let is_over = |story: &Story| {
        let sweep = story.cluster.sweep(SweepId(0)).unwrap();
        sweep.state.is_terminal()
    };
    let unusable = AttemptEnd::Failed {
        failure: Failure::Unusable,
        detail: String::new(),
    };
    end(&mut story, 2, 1, unusable);
    check(&story, "failed", 1, 1);
    assert!(!is_over(&story), "{}", story.text);
    end(&mut story, 1, 0, AttemptEnd::Stopped);
    check(&story, "failed", 1, 0);
    assert!(is_over(&story), "{}", story.text);
}

#[test]
fn a_lost_worker_stops_the_other_members() {
    let mut story = pair();
    let worker = WorkerId(2);
    story.event("w2 disconnects", Input::Disconnected { worker });
    story.pass(5_000);
    check(&story, "pending", 1, 1);
    // The order to stop was lost. It is repeated, because the member still holds its slot.
    let before = story.text.len();
    let status = WorkerStatus::default();
    story.event(
        "w1 sends a heartbeat",
        Input::Heartbeat {
            worker: WorkerId(1),
            status,
        },
    );
    assert!(story.text[before..].contains("to w1: Stop 0#1 save false"));
    let id = story.current(0);
    let end = AttemptEnd::Stopped;
    story.report(1, "it ended", WorkerEvent::Ended { id, end });
    story.join(3, 1);
    story.pass(1_000);
    check(&story, "running", 2, 2);
    let history = &story.cluster.trial(id.trial).unwrap().history;
    let lost = AttemptEnd::Lost(LostCause::WorkerGone);
    assert_eq!(history[0].ended.as_ref().unwrap().1, lost);
}

/// A worker leaves and saves its part. The others save theirs, and all continue together later.
#[test]
fn a_worker_that_leaves_makes_all_members_yield() {
    let mut story = pair();
    end(&mut story, 2, 1, AttemptEnd::Yielded);
    assert!(
        story.text.contains("to w1: Stop 0#1 save true"),
        "{}",
        story.text
    );
    check(&story, "running", 1, 1);
    end(&mut story, 1, 0, AttemptEnd::Yielded);
    story.pass(100);
    check(&story, "running", 2, 2);
}

/// Two trials need the same slots: one gets them all, then the other.
#[test]
fn two_groups_run_one_after_the_other() {
    let mut story = pair();
    let second = noop("resources: { workers: 2 }\n").replace("name: story", "name: second");
    story.submit(&second);
    let running = |story: &Story| -> Vec<u32> {
        let workers = story.cluster.workers();
        let sweeps = workers.flat_map(|w| w.attempts().map(|(_, id)| id.trial.sweep.0));
        sweeps.collect()
    };
    assert_eq!(running(&story), [0, 0]);
    story.observe(1, 0, 9, 0.5);
    end(&mut story, 2, 1, AttemptEnd::Reached);
    assert_eq!(running(&story), [0], "one free slot is not enough");
    end(&mut story, 1, 0, AttemptEnd::Reached);
    assert_eq!(running(&story), [1, 1]);
}

/// When all are ready, each member gets the addresses of the others. If the order was lost, it is
/// repeated.
#[test]
fn members_get_all_addresses_when_all_are_ready() {
    let mut story = pair();
    let id = story.current(0);
    let mut count_meets = |worker: u64, member: u16, known_members: &[u16]| {
        let listening = Listening {
            id: id.of_member(member),
            address: format!("10.0.0.{worker}:4000"),
            known_members: known_members.to_vec(),
        };
        let status = WorkerStatus {
            attempts: vec![id.of_member(member)],
            listening: vec![listening],
            ..WorkerStatus::default()
        };
        let before = story.text.len();
        let worker = WorkerId(worker);
        story.event("a heartbeat", Input::Heartbeat { worker, status });
        story.text[before..].matches("Meet").count()
    };
    assert_eq!(count_meets(1, 0, &[]), 0);

    assert_eq!(count_meets(2, 1, &[]), 2);
    assert_eq!(count_meets(1, 0, &[0, 1]), 1);
    assert_eq!(count_meets(2, 1, &[]), 1);
    assert_eq!(count_meets(2, 1, &[0, 1]), 0);
    let slot = story.cluster.trial(id.trial).unwrap().slot;
    assert_eq!(slot.map(|slot: SlotId| slot.worker), Some(WorkerId(1)));
    let peers = r#"peers: [Peer { number: 0, address: "10.0.0.1:4000" }, Peer { number: 1, address: "10.0.0.2:4000" }]"#;
    assert!(story.text.contains(peers), "{}", story.text);
}

/// A model that trains on one to three workers. There are two with one slot each.
fn elastic() -> Story {
    let mut story = Story::new();
    story.join(1, 1);
    story.join(2, 1);
    story.submit(
        "kind: sweep\nversion: 1\nname: story\ndata: { dataset: d, label: y }\ntask: classification\n\
         model: { kind: mlp }\nresources: { workers: { min: 1, max: 3 } }\n",
    );
    story
}

/// The slot of the lost worker is free again, so another worker replaces it, and a third one joins
/// when it is there.
#[test]
fn a_built_in_model_continues_with_the_remaining_members() {
    let mut story = elastic();
    check(&story, "running", 1, 2);
    let killed = || AttemptEnd::Lost(LostCause::Sigkill);
    end(&mut story, 1, 0, killed());
    check(&story, "running", 1, 2);
    let id = story.current(0);
    let numbers = |story: &Story| -> Vec<u16> {
        let members = story.cluster.fleet().members(id);
        members
            .iter()
            .map(|(member, _)| member.attempt.member())
            .collect()
    };

    assert_eq!(
        numbers(&story),
        [1, 2],
        "numbers of members are not used again"
    );
    story.join(3, 1);
    assert_eq!(numbers(&story), [1, 2, 3]);

    let check_workers = |story: &Story, expected: &str| {
        let why = story
            .leader
            .why_trial(story.time(), &story.cluster, id.trial);
        assert_eq!(why, [format!("attempt 1 runs on {expected}")]);
        let document = view::trial(&story.cluster, id.trial).unwrap();
        assert_eq!(document.row.worker.as_deref(), Some(expected));
        assert_eq!(document.attempt_history[0].worker, expected);
    };
    check_workers(&story, "w2 and 2 more");
    let at = story.time().wall;
    for worker in [1, 2] {
        let worker = WorkerId(worker);
        story.apply(
            None,
            vec![Command::Lose {
                worker,
                cause: LostCause::WorkerGone,
                at,
            }],
        );
    }

    check(&story, "running", 1, 1);
    check_workers(&story, "w3");
    // An error that would happen on all members ends the trial.
    end(
        &mut story,
        3,
        3,
        AttemptEnd::Failed {
            failure: Failure::NonFinite { step: 3 },
            detail: String::new(),
        },
    );
    check(&story, "failed", 1, 0);
}

/// Trials on the CPU wait for slots, but cannot use a GPU.
#[test]
fn trials_that_need_other_slots_take_no_workers_away() {
    let mut story = Story::new();
    let join = |story: &mut Story, number| {
        story.join_as(
            super::gpus::worker(number, &[super::gpus::usable("A")]),
            None,
        );
    };
    join(&mut story, 1);
    story.submit(
        "kind: sweep\nversion: 1\nname: story\ndata: { dataset: d, label: y }\ntask: classification\n\
         model: { kind: mlp }\nresources: { gpu: 1, workers: { min: 1, max: 3 } }\n",
    );
    let search = SOBOL
        .replace("SCHEDULER", "none")
        .replace("trials: 3", "trials: 40");
    let urgent = noop(&format!("resources: {{ priority: 5 }}\n{search}"));
    story.submit(&urgent.replace("name: story", "name: urgent"));
    check(&story, "running", 1, 1);
    join(&mut story, 2);
    story.pass(100);
    check(&story, "running", 1, 2);
    assert!(!story.text.contains("Stop"), "{}", story.text);
}

/// It needs more workers than there are.
#[test]
fn a_trial_that_can_never_start_takes_no_workers_away() {
    let mut story = elastic();
    let urgent = noop("resources: { priority: 5, workers: 4 }\n");
    story.submit(&urgent.replace("name: story", "name: urgent"));
    check(&story, "running", 1, 2);
    story.join(3, 1);
    check(&story, "running", 1, 3);
    assert!(!story.text.contains("Stop"), "{}", story.text);
}

#[test]
fn members_that_always_fail_are_replaced_less_often() {
    let mut story = elastic();
    let failed = || AttemptEnd::Failed {
        failure: Failure::OutOfMemory,
        detail: String::new(),
    };
    for member in [1, 2] {
        end(&mut story, 2, member, failed());
        check(&story, "running", 1, 2);
    }
    end(&mut story, 2, 3, failed());
    check(&story, "running", 1, 1);
    story.pass(50);
    check(&story, "running", 1, 2);
}

#[test]
fn a_sweep_with_higher_priority_takes_workers_back() {
    let mut story = elastic();
    let urgent = noop("resources: { priority: 5 }\n").replace("name: story", "name: urgent");
    story.submit(&urgent);
    assert!(
        story.text.contains("to w2: Stop 0#1048577 save false"),
        "{}",
        story.text
    );
    end(&mut story, 2, 1, AttemptEnd::Stopped);
    check(&story, "running", 1, 1);
    let running = story.cluster.sweep(SweepId(1)).unwrap().running().len();
    assert_eq!(running, 1, "{}", story.text);
}

/// The first member may need long for the test rows and the checkpoint.
#[test]
fn no_member_is_added_after_the_last_step() {
    let mut story = elastic();
    end(&mut story, 2, 1, AttemptEnd::Reached);
    story.pass(1_000);
    check(&story, "running", 1, 1);
    story.observe(1, 0, 10, 0.5);
    story.save(1, 0, 10, 0.5);
    end(&mut story, 1, 0, AttemptEnd::Reached);
    check(&story, "completed", 1, 0);
}

#[test]
fn a_member_that_has_joined_too_late_is_stopped() {
    let mut story = elastic();
    story.join(3, 1);
    story.observe(1, 0, 10, 0.5);
    story.save(1, 0, 10, 0.5);
    end(&mut story, 2, 1, AttemptEnd::Reached);
    assert!(!story.text.contains("to w3: Stop"), "{}", story.text);
    end(&mut story, 1, 0, AttemptEnd::Reached);
    assert!(story.text.contains("to w3: Stop"), "{}", story.text);
    end(&mut story, 3, 2, AttemptEnd::Stopped);
    check(&story, "completed", 1, 0);
}

#[test]
fn a_trial_is_not_complete_if_its_first_member_is_lost_before_the_last_checkpoint() {
    let mut story = elastic();
    let worker = WorkerId(1);
    let at = story.time().wall;
    story.apply(
        None,
        vec![Command::Lose {
            worker,
            cause: LostCause::WorkerGone,
            at,
        }],
    );
    end(&mut story, 2, 1, AttemptEnd::Reached);
    story.pass(1_000);
    check(&story, "running", 2, 1);
}

#[test]
fn a_trial_continues_with_fewer_workers_after_an_edit() {
    let mut story = pair();
    let fewer = command(&story, "resources.workers=1").unwrap();
    let refused = refusal(&story, fewer).to_string();
    assert!(refused.contains("pause the sweep"), "{refused}");
    let worker = WorkerId(2);
    let at = story.time().wall;
    story.apply(
        None,
        vec![Command::Lose {
            worker,
            cause: LostCause::WorkerGone,
            at,
        }],
    );
    end(&mut story, 1, 0, AttemptEnd::Stopped);
    story.pass(1_000);
    check(&story, "pending", 1, 0);
    edit(&mut story, "resources.workers=1");
    story.pass(1_000);
    check(&story, "running", 2, 1);
}
