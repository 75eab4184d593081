//! Which worker gets a trial, and the reason if there is none.

mod evictions;

use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::{Admission, Command};
use bonfire_domain::messages::order::{WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::{AttemptId, SweepId, TrialId, WorkerId};

use super::story::{Story, worker_info};
use super::{SOBOL, noop};

fn id(number: u32) -> TrialId {
    let sweep = SweepId(0);
    TrialId { sweep, number }
}

/// Why no trial of the sweep runs.
fn why_waiting(story: &Story) -> String {
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let why = story.leader.why_sweep(&story.cluster, sweep);
    why.unwrap_or_default()
}

/// Checks what the only trial waits for, or that it is `running`. `rest`: the rest of the spec, or
/// `device NAME` for a trial on that GPU.
#[track_caller]
fn check(workers: &[WorkerInfo], rest: &str, expected: &str) {
    let mut story = Story::new();
    for info in workers {
        story.join_as(info.clone(), None);
    }
    let text = match rest.strip_prefix("device ") {
        Some(device) => noop("resources: { gpu: 1 }\n")
            .replace("epochs: 9", &format!("epochs: 9, device: \"{device}\"")),
        None => noop(rest),
    };
    story.submit(&text);
    let is_running = !story
        .cluster
        .sweep(SweepId(0))
        .unwrap()
        .running()
        .is_empty();
    let why = why_waiting(&story);
    let why = if is_running { "running" } else { &why };
    assert!(why.contains(expected), "{rest}: {why}");
}

fn gpu(number: u64) -> WorkerInfo {
    let mut info = worker_info(number, 1);
    info.slots[0].device = "cuda:1".to_owned();
    info
}

fn labelled(number: u64, zone: &str) -> WorkerInfo {
    let mut info = worker_info(number, 1);
    info.labels = [("zone".to_owned(), zone.to_owned())].into();
    info
}

#[test]
fn a_trial_runs_on_a_suitable_worker_or_has_a_reason_to_wait() {
    let cpu = || worker_info(1, 1);
    check(&[], "", "no worker is connected");
    check(&[cpu()], "", "running");
    let memory = |size: &str| format!("resources: {{ memory: {size} }}\n");
    check(&[cpu()], &memory("1GiB"), "running");
    let lacks = "no worker has 2147483648 bytes of memory";
    check(&[cpu()], &memory("2GiB"), lacks);
    let zone = "resources: { labels: { zone: a } }\n";
    check(&[labelled(1, "a")], zone, "running");
    check(
        &[cpu(), labelled(2, "b"), labelled(3, "a")],
        zone,
        "running",
    );

    check(
        &[cpu(), labelled(2, "b")],
        zone,
        "no worker has label zone: a",
    );
    let both = [cpu(), gpu(2)];
    let on = |device: &str| format!("device {device}");
    check(&both, &on("cuda:1"), "running");
    check(&both, &on("cuda:0"), "no worker has cuda:0");
    let share = "resources: { gpu: 1 }\n";
    check(&both, share, "running");
    check(&both, "", "running");

    check(&[cpu()], share, "no worker has a GPU");
    check(
        &[labelled(1, "a"), gpu(2)],
        "resources: { gpu: 1, labels: { zone: a } }\n",
        "no worker has all of these: a GPU; label zone: a",
    );
}

#[test]
fn the_sweep_with_the_highest_priority_gets_the_slot() {
    let mut story = Story::new();
    for (name, priority) in [("first", 0), ("second", 5), ("third", -5)] {
        let rest = format!("resources: {{ priority: {priority} }}\n");
        story.submit(&noop(&rest).replace("name: story", &format!("name: {name}")));
    }
    story.join(1, 1);
    let is_running = |story: &Story, id| {
        !story
            .cluster
            .sweep(SweepId(id))
            .unwrap()
            .running()
            .is_empty()
    };
    assert_eq!(
        [0, 1, 2].map(|id| is_running(&story, id)),
        [false, true, false]
    );
}

/// A sweep of small trials, which are not queued in advance.
const SMALL: &str = "search:\n  sampler: { kind: tpe }\n  limit: { trials: 40 }\n  parameters: { model.x: { min: 0.0, max: 1.0 } }\n";

fn running(story: &Story, sweep: u32) -> Vec<u32> {
    let sweep = story.cluster.sweep(SweepId(sweep)).unwrap();
    sweep.running().iter().copied().collect()
}

/// Ends trials of the first sweep, which run on worker 1.
fn end_first(story: &mut Story, trials: usize) {
    for _ in 0..trials {
        let number = running(story, 0)[0];
        story.observe(1, number, 9, 1.0);
        story.end(1, number, AttemptEnd::Reached);
    }
}

/// Running trials continue. A slot or GPU that becomes free goes to the sweep with less than its
/// share.
#[test]
fn sweeps_of_equal_priority_share_the_slots() {
    let mut gpus = worker_info(1, 16);
    for (i, slot) in gpus.slots.iter_mut().enumerate() {
        slot.device = format!("cuda:{}", i / 4);
    }
    for (info, resources) in [(worker_info(1, 4), ""), (gpus, "resources: { gpu: 1 }\n")] {
        let mut story = Story::new();
        let spec = noop(&format!("{resources}{SMALL}"));
        story.submit(&spec);
        story.join_as(info, None);
        story.submit(&spec.replace("name: story", "name: second"));
        let counts = |story: &Story| [0, 1].map(|id| running(story, id).len());
        assert_eq!(counts(&story), [4, 0]);
        end_first(&mut story, 2);
        assert_eq!(counts(&story), [2, 2], "{resources}");
    }
}

/// Trials are queued in advance only if no other sweep needs slots.
#[test]
fn a_random_search_leaves_slots_to_other_sweeps() {
    let urgent = format!("resources: {{ priority: 1 }}\n{SMALL}");
    for (second, expected) in [("", 1), (urgent.as_str(), 2)] {
        let mut story = Story::new();
        story.join(1, 2);
        story.submit(&noop(&SMALL.replace("kind: tpe", "kind: random")));
        story.submit(&noop(second).replace("name: story", "name: second"));
        end_first(&mut story, 4);
        assert_eq!(running(&story, 1).len(), expected, "{}", story.text);
    }
}

/// Trials of other sweeps neither wait behind a server nor get its slot while it restarts.
#[test]
fn a_server_that_dies_gets_its_slot_back() {
    for sampler in ["tpe", "random"] {
        let mut story = Story::new();
        let mut worker = worker_info(1, 2);
        worker.labels = [("programs".to_owned(), "yes".to_owned())].into();
        story.join_as(worker, None);
        story.submit(
            "kind: sweep\nversion: 1\nname: serve\ncommand: [a]\nretry: { attempts: 9 }\n\
             tracking: { tags: { bonfire.deployment: d } }\n",
        );
        let search = SMALL.replace("kind: tpe", &format!("kind: {sampler}"));
        story.submit(&noop(&search));
        for _ in 0..3 {
            story.end(1, 0, AttemptEnd::Lost(LostCause::Sigkill));
            assert!(running(&story, 0).is_empty());
            story.pass(1_000);
            assert_eq!(running(&story, 0), [0], "{}", story.text);
        }
        assert!(!running(&story, 1).is_empty());
    }
}

/// Small trials of another sweep do not take each slot that becomes free.
#[test]
fn a_trial_on_several_slots_does_not_starve() {
    for large in [
        "command: [a]\nresources: { slots: 2 }\n",
        "command: [a]\nresources: { slots: 2, priority: 1 }\n",
        "data: { dataset: d, label: y }\ntask: classification\nmodel: { kind: mlp }\n\
         resources: { workers: { min: 2, max: 8 }, priority: 1 }\n",
    ] {
        let mut story = Story::new();
        let mut both = worker_info(1, 2);
        both.labels = [("programs".to_owned(), "yes".to_owned())].into();
        story.join_as(both, None);
        let search = "search:\n  sampler: { kind: random }\n  limit: { trials: 20 }\n  parameters: { model.x: { min: 0.0, max: 1.0 } }\n";
        story.submit(&noop(search));
        story.submit(&format!("kind: sweep\nversion: 1\nname: large\n{large}"));
        let mut ended = 0;
        while running(&story, 1).is_empty() {
            assert!(ended < 6, "it waits for ever:\n{}", story.text);
            story.observe(1, ended, 10, 1.0);
            story.end(1, ended, AttemptEnd::Reached);
            ended += 1;
        }
        assert!(
            running(&story, 0).is_empty(),
            "the large trial uses both slots"
        );
        let workers = bonfire_domain::view::workers(&story.cluster, Some(&story.leader));
        assert_eq!((workers[0].used, workers[0].slots), (2, 2));
    }
}

/// It needs both slots, and small trials of another sweep do not take each slot that becomes free.
#[test]
fn a_promoted_trial_on_several_slots_does_not_starve() {
    let mut story = Story::new();
    story.join(1, 2);
    story.submit(&noop(SMALL));
    let asha = SOBOL.replace("SCHEDULER", "asha, min: 1, max: 9, eta: 3");
    let large = noop(&format!("resources: {{ workers: 2 }}\n{asha}"));
    story.submit(&large.replace("name: story", "name: large"));
    for _ in 0..12 {
        let worker = story.cluster.worker(WorkerId(1)).unwrap();
        let attempts: Vec<AttemptId> = worker.attempts().map(|(_, id)| id).collect();
        for id in attempts {
            let epoch = story.cluster.trial(id.trial).unwrap().target_epoch;
            let step = epoch;
            let value = f64::from(id.trial.number);
            let observed = WorkerEvent::Observed {
                id,
                step,
                epoch,
                value,
            };
            story.report(1, "an evaluation", observed);
            let end = AttemptEnd::Reached;
            story.report(1, "its end", WorkerEvent::Ended { id, end });
        }
    }
    let large = story.cluster.sweep(SweepId(1)).unwrap();
    let is_promoted = large.trials().iter().any(|trial| trial.target_epoch > 1);
    assert!(is_promoted, "it waits for ever:\n{}", story.text);
}

#[test]
fn a_drained_worker_gets_no_new_trials() {
    let mut story = Story::new();
    story.join(1, 1);
    let worker = WorkerId(1);
    let at = story.time().wall;
    let admit = |admission| {
        vec![Command::Admit {
            worker,
            admission,
            at,
        }]
    };
    story.apply(None, admit(Admission::Draining));
    story.submit(&noop(""));
    assert_eq!(
        why_waiting(&story),
        "waits: every suitable worker is draining"
    );
    story.apply(None, admit(Admission::Open));
    story.pass(50);
    assert_eq!(story.cluster.sweep(SweepId(0)).unwrap().running().len(), 1);
}

/// The first heartbeat was sent before the worker learnt that its first event is stored.
#[test]
fn events_are_accepted_after_a_worker_joined_with_an_old_heartbeat() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    story.observe(1, 0, 1, 1.0);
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
    for first_unacknowledged in [1, 2] {
        let status = WorkerStatus {
            first_unacknowledged,
            ..WorkerStatus::default()
        };
        story.lead(Input::Heartbeat { worker, status });
        let next = story.cluster.worker(worker).unwrap().next_event;
        assert_eq!(next, first_unacknowledged);
    }
}

/// A trial that continues in the numerics class of its checkpoint stays bit-exact. In another class
/// it continues as well, but is not exact.
#[test]
fn a_trial_continues_in_its_numerics_class_if_possible() {
    let started = || {
        let mut story = Story::new();
        story.join(1, 1);
        story.submit(&noop(""));
        story.observe(1, 0, 1, 1.0);
        story.save(1, 0, 1, 1.0);
        let mut other = worker_info(2, 1);
        other.numerics = "other".to_owned();
        (story, other)
    };

    let trial = |story: &Story| story.cluster.trial(id(0)).unwrap().into_owned();
    let failed = || AttemptEnd::Failed {
        failure: Failure::Crashed { signal: 11 },
        detail: "segfault".to_owned(),
    };

    // Of two free slots, the one in the numerics class of the checkpoint is used.
    let (mut story, other) = started();
    story.join_as(other.clone(), None);
    story.join(3, 1);
    story.end(1, 0, failed());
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
    story.pass(1_000);
    let slot = trial(&story).slot.unwrap();
    assert_eq!((slot.worker, trial(&story).exact), (WorkerId(3), true));

    // If there is none, another class is used.
    let (mut story, other) = started();
    story.join_as(other, None);
    let at = story.time().wall;
    story.apply(
        None,
        vec![Command::Lose {
            worker,
            cause: LostCause::WorkerGone,
            at,
        }],
    );
    story.pass(1_000);
    let slot = trial(&story).slot.unwrap();
    assert_eq!((slot.worker, trial(&story).exact), (WorkerId(2), false));
    let classes: Vec<String> = trial(&story)
        .history
        .iter()
        .map(|a| a.numerics.clone())
        .collect();
    assert_eq!(classes, ["same", "other"]);
}

/// Lets the first trial fail with a disk error, and returns the worker of its next attempt.
fn fail_to_store(story: &mut Story) -> u64 {
    let worker = |story: &Story| story.cluster.trial(id(0)).unwrap().slot.unwrap().worker.0;
    let failure = Failure::Io;
    let detail = String::new();
    story.end(worker(story), 0, AttemptEnd::Failed { failure, detail });
    story.pass(1_000);
    worker(story)
}

#[test]
fn a_failed_trial_starts_again_on_another_worker() {
    let mut story = Story::new();
    for worker in 1..=3 {
        story.join(worker, 1);
    }
    story.submit(&noop(""));
    assert_eq!([(); 3].map(|()| fail_to_store(&mut story)), [2, 3, 1]);
    // Two sweeps share the slots, and the first one may use only one of the two that are free.
    let mut story = Story::new();
    for worker in 1..=4 {
        story.join(worker, 1);
    }
    let search = SOBOL.replace("SCHEDULER", "none");
    story.submit(&noop(&search.replace("trials: 3", "trials: 2")));
    story.submit(&noop("").replace("name: story", "name: second"));
    assert_eq!(fail_to_store(&mut story), 4, "{}", story.text);
}

/// Executors of three different trials must crash on it. A single trial that crashes three times is
/// probably the cause itself.
#[test]
fn a_sweep_avoids_a_worker_after_three_trials_have_crashed_unless_it_is_the_last() {
    const MANY: &str = "retry: { attempts: 9 }\nsearch:\n  sampler: { kind: sobol, seed: 1 }\n  limit: { trials: 3 }\n  \
        parameters:\n    model.x: { min: 0.0, max: 1.0 }\n";
    let crashed = || AttemptEnd::Failed {
        failure: Failure::Crashed { signal: 6 },
        detail: "abort".to_owned(),
    };

    let holds = |story: &Story| {
        let workers = bonfire_domain::view::workers(&story.cluster, Some(&story.leader));
        workers[0]
            .set_aside
            .iter()
            .map(|hold| hold.line("w1"))
            .collect::<Vec<_>>()
    };

    let mut story = Story::new();
    story.join(1, 3);
    story.submit(&noop(MANY));
    for _ in 0..3 {
        story.end(1, 0, crashed());
        story.pass(1_000);
        assert_eq!(story.cluster.trial(id(0)).unwrap().state.name(), "running");
    }

    story.end(1, 1, crashed());
    story.end(1, 2, crashed());
    assert!(holds(&story).is_empty(), "it is the last one");
    story.pass(1_000);
    story.join(2, 1);
    story.end(1, 2, crashed());
    let expected = "w1 is avoided by story until 00:26 UTC: executors of 3 different trials crashed on it within 10 minutes";
    assert_eq!(holds(&story), [expected], "{}", story.text);
    story.pass(1_000);
    let slot = story.cluster.trial(id(2)).unwrap().slot;
    assert_eq!(slot.map(|slot| slot.worker), Some(WorkerId(2)));
}

/// A single SIGKILL does not end a trial. A trial that needs too much memory is killed every time.
#[test]
fn a_trial_that_is_killed_each_time_fails_for_lack_of_memory() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop("retry: { attempts: 3 }\n"));
    let trial = |story: &Story| {
        let id = story.current(0).trial;
        story.cluster.trial(id).unwrap().into_owned()
    };
    let kill = |story: &mut Story| {
        story.end(1, 0, AttemptEnd::Lost(LostCause::Sigkill));
        story.pass(2_000);
    };
    kill(&mut story);

    kill(&mut story);
    story.save(1, 0, 1, 0.5);
    for _ in 0..3 {
        kill(&mut story);
        assert_eq!(trial(&story).state.name(), "running", "{}", story.text);
    }

    kill(&mut story);
    let failed = trial(&story);
    assert_eq!(failed.state.name(), "failed");
    let reason = failed.reason.unwrap();
    assert!(
        reason.contains("killed 3 times") && reason.contains("memory"),
        "{reason}"
    );
    assert_eq!(
        story.cluster.workers().next().unwrap().admission,
        Admission::Open
    );
}
