//! Why sweeps wait, what happens with full disks, and which workers are listed as lost.

use bonfire_domain::cluster::SweepState;
use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::order::{Unreachable, WorkerEvent, WorkerStatus};
use bonfire_domain::model::allocation::JOB_LABEL;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::{AttemptId, Leader, LeaderConfig, SweepId, WorkerId, spec, view};

use super::gpus;
use super::programs::{join, program};
use super::story::{Story, worker_info};
use super::{SOBOL, noop};

const FULL: &str = "the disk of worker w1 is full or read-only (/data: no space): free some space there or repair it, then it continues by itself";

fn submit(story: &mut Story, name: &str, resources: &str) {
    let rest = format!("resources: {{ {resources} }}\n");
    let spec = if resources.contains("slots") {
        program(&rest)
    } else {
        noop(&rest)
    };
    story.submit(&spec.replace("name: story", &format!("name: {name}")));
}

fn why(story: &Story, sweep: u32) -> String {
    let sweep = story.cluster.sweep(SweepId(sweep)).unwrap();
    let why = story.leader.why_sweep(&story.cluster, sweep);
    why.unwrap_or_default()
}

fn why_trial(story: &Story) -> Vec<String> {
    let trial = story.current(0).trial;
    story.leader.why_trial(story.time(), &story.cluster, trial)
}

/// A heartbeat of a worker that runs what it should.
fn heartbeat(story: &mut Story, worker: u64, mut status: WorkerStatus) {
    let worker = WorkerId(worker);
    let attempts = story.cluster.worker(worker).unwrap().attempts();
    status.attempts = attempts.map(|(_, id)| id).collect();
    story.event("a heartbeat", Input::Heartbeat { worker, status });
}

fn full_disk(waiting_for_disk: Vec<AttemptId>) -> WorkerStatus {
    WorkerStatus {
        disk_full: true,
        disk_error: "/data: no space".to_owned(),
        waiting_for_disk,
        ..WorkerStatus::default()
    }
}

#[test]
fn a_wait_for_disk_space_does_not_use_up_the_time_limit() {
    let mut story = Story::new();
    story.join(1, 1);
    let search = SOBOL.replace("SCHEDULER", "none");
    story.submit(&noop(&search.replace("trials: 3", "trials: 3, time: 4s")));
    let runs_after = |story: &mut Story, seconds: u64, status: &WorkerStatus| {
        heartbeat(story, 1, status.clone());
        story.pass(0);
        for _ in 0..seconds {
            heartbeat(story, 1, status.clone());
            story.pass(1_000);
        }
        story.cluster.sweep(SweepId(0)).unwrap().state == SweepState::Running
    };

    let healthy = WorkerStatus::default();
    let full = full_disk(vec![story.current(0)]);
    assert!(runs_after(&mut story, 1, &healthy));
    assert!(runs_after(&mut story, 60, &full));
    assert!(runs_after(&mut story, 2, &healthy));
    assert!(!runs_after(&mut story, 1, &healthy));
}

#[test]
fn all_sweeps_that_wait_for_busy_slots_say_so() {
    let mut story = Story::new();
    story.join(1, 1);
    for name in ["runs", "next", "last"] {
        submit(&mut story, name, "");
    }
    let busy = "waits: the only suitable slot is busy; wait, add a worker, or pause another sweep";
    assert_eq!([0, 1, 2].map(|sweep| why(&story, sweep)), ["", busy, busy]);
}

#[test]
fn a_trial_says_for_whom_the_free_slots_are_kept() {
    let mut story = Story::new();
    join(&mut story, 1, 4);
    submit(&mut story, "small", "");
    submit(&mut story, "long", "");
    submit(&mut story, "big", "slots: 4, priority: 1");
    story.end(1, 0, AttemptEnd::Yielded);
    let kept = "the free slots are kept for a larger trial of big; wait, add a worker, or let others go first with bonfire sweep pause big";
    assert_eq!(why_trial(&story), [kept]);
    assert_eq!(why(&story, 0), format!("waits: {kept}"));
    let needs = "waits: it needs 4 slots of one worker, and some are busy";
    assert!(why(&story, 2).starts_with(needs), "{}", why(&story, 2));
    story.join(2, 1);
    assert_eq!(why_trial(&story), ["attempt 2 runs on w2"]);
}

#[test]
fn nothing_starts_on_a_full_disk_until_it_has_space() {
    let mut story = Story::new();
    story.join(1, 1);
    heartbeat(&mut story, 1, full_disk(vec![]));
    submit(&mut story, "job", "");
    assert_eq!(why(&story, 0), format!("waits: {FULL}"));
    let worker = view::workers(&story.cluster, Some(&story.leader)).remove(0);
    assert_eq!(
        (&*worker.state, worker.reason.as_deref()),
        ("disk-full", Some(FULL))
    );
    heartbeat(&mut story, 1, WorkerStatus::default());
    story.pass(100);
    assert_eq!(why_trial(&story), ["attempt 1 runs on w1"]);
}

#[test]
fn a_large_trial_does_not_wait_for_the_slots_of_a_full_disk() {
    let mut story = Story::new();
    join(&mut story, 1, 2);
    join(&mut story, 2, 2);
    heartbeat(&mut story, 1, full_disk(vec![]));
    submit(&mut story, "long", "");
    submit(&mut story, "big", "slots: 2");
    submit(&mut story, "small", "");
    assert!(
        why(&story, 2).contains("kept for a larger trial of big"),
        "{}",
        story.text
    );
}

#[test]
fn a_trial_that_waits_for_a_disk_moves_when_a_slot_is_free_and_has_not_failed() {
    let mut story = Story::new();
    story.join(1, 3);
    for name in ["waits", "waits-too", "trains"] {
        submit(&mut story, name, "");
    }
    let attempts = story.cluster.worker(WorkerId(1)).unwrap().attempts();
    let waiting = attempts.map(|(_, id)| id).take(2).collect();
    heartbeat(&mut story, 1, full_disk(waiting));
    story.pass(3_000);
    assert_eq!(why_trial(&story), ["attempt 1 runs on w1", FULL]);
    let stops = |story: &Story| story.text.matches("Stop 0#1 save false").count();
    story.join(2, 1);
    story.pass(100);
    assert_eq!(stops(&story), 1, "one for each free slot: {}", story.text);
    story.end(1, 0, AttemptEnd::Stopped);
    assert_eq!(why_trial(&story), ["attempt 2 runs on w2"]);
    let trial = story.cluster.trial(story.current(0).trial).unwrap();
    assert_eq!((trial.faults, trial.lost), (0, 0));
    story.join(3, 5);
    assert_eq!(stops(&story), 2, "not the one that trains: {}", story.text);
}

#[test]
fn all_members_move_if_one_waits_for_a_disk_for_long_enough() {
    let mut story = Story::new();
    (1..=3).for_each(|number| story.join(number, 1));
    submit(&mut story, "pair", "workers: 2");
    let id = story.current(0);
    heartbeat(&mut story, 2, full_disk(vec![id.of_member(1)]));
    story.pass(2_900);
    assert!(!story.text.contains("Stop"), "{}", story.text);
    story.pass(100);
    for (worker, member) in [(2, 1), (1, 0)] {
        let id = id.of_member(member);
        let end = AttemptEnd::Stopped;
        story.report(worker, "a member ended", WorkerEvent::Ended { id, end });
    }
    let members = story.cluster.fleet().members(story.current(0));
    let workers: Vec<u64> = members.iter().map(|(_, slot)| slot.worker.0).collect();
    assert_eq!(workers, [1, 3], "{}", story.text);
}

#[test]
fn a_trial_names_the_address_that_its_worker_cannot_reach() {
    let mut story = Story::new();
    (1..=2).for_each(|number| story.join(number, 1));
    submit(&mut story, "pair", "workers: 2");
    let unreachable = vec![Unreachable {
        id: story.current(0).of_member(1),
        address: "m1:7500".to_owned(),
        error: "refused".to_owned(),
    }];
    let status = WorkerStatus {
        unreachable,
        ..WorkerStatus::default()
    };
    heartbeat(&mut story, 2, status);
    let reason = why(&story, 0);
    let cause = "worker w2 cannot reach the worker at m1:7500 (refused): allow TCP";
    assert!(reason.starts_with(cause), "{reason}");
    assert_eq!(why_trial(&story)[1], reason);
    heartbeat(&mut story, 2, WorkerStatus::default());
    assert_eq!(why(&story, 0), "");
}

#[test]
fn lost_workers_stay_listed_unless_they_come_back_or_have_left_as_planned() {
    let mut story = Story::new();
    (1..=4).for_each(|number| story.join(number, 1));
    let lost = |story: &Story| {
        let line = |w: view::WorkerDocument| {
            let reason = w.reason.unwrap();
            let cause = reason.split(':').next().unwrap();
            format!("{} {} {}: {cause}", w.worker, w.state, w.lost.unwrap())
        };
        let lost = view::lost_workers(&story.cluster, &story.leader);
        lost.into_iter().map(line).collect::<Vec<_>>()
    };
    let leaving = WorkerStatus {
        leaving: true,
        ..WorkerStatus::default()
    };
    heartbeat(&mut story, 3, leaving);
    for worker in [1, 3].map(WorkerId) {
        story.lead(Input::Disconnected { worker });
    }
    story.pass(5_000);
    story.pass(595_000);
    story.join(4, 1);
    let expected = [
        "w1 lost 1970-01-01T00:16:45.000Z: its connection ended, and it did not come back",
        "w2 lost 1970-01-01T00:26:40.000Z: it sent nothing for 600 s",
    ];
    assert_eq!(lost(&story), expected);
    story.pass(3_005_000);
    story.leader = Leader::new(story.time(), LeaderConfig::default(), &story.cluster).0;
    assert_eq!(lost(&story)[..2], expected);
}

#[test]
fn a_dead_machine_is_an_alert_until_a_worker_takes_its_place() {
    let named = |number, name: &str| WorkerInfo {
        name: name.to_owned(),
        ..worker_info(number, 1)
    };
    // The names of the dead and the new worker, the earlier worker of the new worker's data
    // directory, and whether the alert ends.
    for (dead, new, replaced, is_back) in [
        ("node", "node", None, true),
        ("node", "other", None, false),
        ("node", "other", Some(1), true),
        ("host-0001", "host-0002", None, true),
        ("host-0001", "host-0002", Some(9), false),
    ] {
        for is_new_leader in [false, true] {
            let mut story = Story::new();
            story.join_as(named(1, dead), None);
            story.lead(Input::Disconnected {
                worker: WorkerId(1),
            });
            story.pass(6_000);
            assert_eq!(view::alerts::alerts(&story.cluster, &story.leader).len(), 1);

            if is_new_leader {
                story.leader = Leader::new(story.time(), LeaderConfig::default(), &story.cluster).0;
            }
            story.join_as(named(2, new), replaced);
            let alerts = view::alerts::alerts(&story.cluster, &story.leader);
            assert_eq!(alerts.is_empty(), is_back, "{dead} {new} {replaced:?}");
        }
    }
}

#[test]
fn a_lost_worker_of_a_pool_is_listed_for_an_hour_and_is_no_alert() {
    let mut story = Story::new();
    let mut info = worker_info(1, 1);
    info.labels
        .insert(JOB_LABEL.to_owned(), "pool/1".to_owned());
    story.join_as(info, None);
    story.pass(700_000);
    assert_eq!(view::lost_workers(&story.cluster, &story.leader).len(), 1);
    assert_eq!(view::alerts::alerts(&story.cluster, &story.leader), []);
    story.pass(3_600_000);
    assert_eq!(view::lost_workers(&story.cluster, &story.leader), []);
}

#[test]
fn a_worker_that_is_started_again_is_not_listed_as_lost() {
    let lost = |story: &Story| {
        let lost = view::lost_workers(&story.cluster, &story.leader);
        lost.into_iter().map(|w| w.worker).collect::<Vec<_>>()
    };
    // At once, after it was declared lost, and while its old connection still seems to be open.
    for (is_closed, away_ms) in [(true, 0), (true, 6_000), (false, 0)] {
        let mut story = Story::new();
        story.join(1, 1);
        if is_closed {
            let worker = WorkerId(1);
            story.lead(Input::Disconnected { worker });
        }
        story.pass(away_ms);
        assert_eq!(lost(&story).is_empty(), away_ms == 0);
        story.join_replacing(2, 1, Some(1));
        assert!(lost(&story).is_empty());
        story.pass(10_000);
        assert!(story.cluster.worker(WorkerId(1)).is_none());
        story.pass(110_000);
        assert_eq!(lost(&story), ["w2"]);
    }
    // A worker that goes on is another one, whose directory was copied.
    let mut story = Story::new();
    story.join(1, 1);
    story.join_replacing(2, 1, Some(1));
    heartbeat(&mut story, 1, WorkerStatus::default());
    assert_eq!(story.cluster.workers().count(), 2);
    story.pass(600_000);
    assert_eq!(lost(&story), ["w1", "w2"]);
}

/// The others would only be queued again, each as a new attempt.
#[test]
fn only_one_queued_trial_moves_for_an_idle_slot() {
    let mut story = Story::new();
    story.join(1, 2);
    let search = SOBOL.replace("SCHEDULER", "none");
    story.submit(&noop(&search));
    let second = noop(&search.replace("trials: 3", "trials: 1"));
    story.submit(&second.replace("name: story", "name: second"));
    story.join(2, 1);
    story.pass(600);
    story.pass(100);
    assert_eq!(story.text.matches("TakeBack").count(), 1, "{}", story.text);
}

/// Four GPUs and one slot for the CPU, of which Ann may have two GPUs.
fn lab() -> Story {
    let mut story = Story::new();
    let mut info = gpus::worker(1, &["A"; 4].map(gpus::usable));
    info.labels.insert(PROGRAMS.to_owned(), "yes".to_owned());
    story.join_as(info, None);
    story.lead(Input::GpuLimits([("ann".to_owned(), 2)].into()));
    story
}

fn submit_as(story: &mut Story, who: &str, resources: &str) {
    let text = program(&format!("resources: {{ {resources} }}"));
    let command = Box::new(Command::SubmitSweep {
        request: story.index + 1,
        name: format!("{who}-{}", story.index),
        spec: spec::check(text.as_bytes(), &[]).unwrap().canonical(),
        dataset: None,
        origin: Default::default(),
        at: story.time().wall,
    });
    let who = who.to_owned();
    story.apply(None, vec![Command::By { who, command }]);
}

fn running_and_queue(story: &Story) -> (Vec<u32>, Vec<u32>) {
    let running = story.cluster.sweeps().filter(|s| !s.running().is_empty());
    let queue = story
        .leader
        .queue(&story.cluster)
        .into_iter()
        .map(|(sweep, _)| sweep.0)
        .collect();
    (running.map(|sweep| sweep.id.0).collect(), queue)
}

#[test]
fn a_limit_of_gpus_holds_back_only_its_user_whose_large_job_is_not_overtaken() {
    let mut story = lab();
    for resources in ["gpu: 1", "gpu: 2", "gpu: 1", ""] {
        submit_as(&mut story, "ann", resources);
    }
    submit_as(&mut story, "bob", "gpu: 1");
    assert_eq!(running_and_queue(&story), (vec![0, 3, 4], vec![1, 2]));
    let reason = "waits: it would exceed the limit of GPUs of ann, which is 2";
    assert!(why(&story, 1).starts_with(reason), "{}", why(&story, 1));
    let demands = story.leader.situation(&story.cluster).demands;
    let members: Vec<usize> = demands.iter().map(|demand| demand.members).collect();
    assert_eq!(members, [1], "pools are asked for no more than the limit");
    story.end(1, 0, AttemptEnd::Reached);
    assert_eq!(running_and_queue(&story), (vec![1, 3, 4], vec![2]));
}

#[test]
fn cores_take_nothing_from_a_users_share_of_gpus() {
    let mut story = lab();
    submit_as(&mut story, "eve", "gpu: 4");
    for (who, resources) in [
        ("bob", ""),
        ("bob", "gpu: 4"),
        ("bob", "gpu: 4"),
        ("cem", "gpu: 4"),
    ] {
        submit_as(&mut story, who, resources);
    }
    assert_eq!(running_and_queue(&story), (vec![0, 1], vec![2, 4, 3]));
    story.end(1, 0, AttemptEnd::Reached);
    assert_eq!(running_and_queue(&story), (vec![1, 2], vec![4, 3]));
}
