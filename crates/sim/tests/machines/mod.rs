//! Machines and GPUs that break, and their repairs.
#![allow(clippy::unwrap_used)]

mod room;
mod week;

use bonfire_domain::cluster::{SweepState, TrialState};
use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::{Command, SweepAction};
use bonfire_domain::model::fault::{AttemptEnd, Failure};
use bonfire_domain::{SweepId, WorkerId, view};

use room::{Room, STEP_S};

const GPU: &str = "resources: { gpu: 1 }";
const HOUR: u64 = 3_600;

/// A job array of this many trials with a GPU each.
fn array(trials: u32) -> String {
    let values: Vec<_> = (0..trials).collect();
    format!(
        "{GPU}\nsearch: {{ sampler: {{ kind: grid }}, parameters: {{ x: {{ values: {values:?} }} }} }}"
    )
}

/// The state of a sweep, and the attempts of its first trial.
fn outcome(room: &Room, id: SweepId) -> (&'static str, u32) {
    let sweep = room.sweep(id);
    (sweep.state.name(), sweep.trial(0).unwrap().attempt.0)
}

fn attempts(room: &Room, id: SweepId) -> Vec<view::AttemptDocument> {
    let trial = view::trial(&room.coordinator.cluster, room.sweep(id).id_of(0));
    trial.unwrap().attempt_history
}

fn why(room: &Room, id: SweepId) -> String {
    let why = room
        .coordinator
        .leader
        .why_sweep(&room.coordinator.cluster, room.sweep(id));
    why.unwrap_or_default()
}

#[test]
fn a_job_that_fails_on_one_machine_completes_on_another() {
    for rest in [GPU, "resources: { gpu: 1, workers: 2 }"] {
        let mut room = Room::new(2, 2);
        room.break_machine(0);
        let job = room.submit("ann", Some(60), rest);
        room.pass(200);
        assert_eq!(outcome(&room, job), ("completed", 2), "{rest}");
        let attempts = attempts(&room, job);
        assert!(attempts[0].not_counted.is_some() && attempts[1].not_counted.is_none());
        assert_eq!(attempts[1].gpus[0].worker, "m1-0101");
        assert_eq!(room.set_aside(), [""; 0], "one failure is not enough");
        room.check();
    }
}

#[test]
fn a_failure_does_not_count_if_the_worker_of_a_peer_turns_out_to_be_lost() {
    // An early failure, and one after the time in which machines are suspected.
    for (lost, after_s) in [(0, 60), (1, 60), (0, HOUR), (1, HOUR)] {
        let mut room = Room::new(2, 1);
        let job = room.submit("ann", Some(2 * HOUR), "resources: { gpu: 1, workers: 2 }");
        room.pass(after_s);
        room.kill(lost);
        room.fail_programs(1 - lost);
        room.pass_without(60, Some(lost));
        room.restart(lost, false);
        room.pass(3 * HOUR);
        assert_eq!(outcome(&room, job), ("completed", 2), "{lost} {after_s}");
        let reason = attempts(&room, job).remove(0).not_counted.unwrap();
        assert!(reason.ends_with("was lost"), "{reason}");
        room.check();
    }
}

#[test]
fn a_lost_peer_does_not_take_away_the_retries_of_a_failure() {
    let mut room = Room::new(2, 1);
    let rest = "resources: { gpu: 1, workers: 2 }\nretry: { attempts: 2, lost: 0 }";
    let job = room.submit("ann", Some(2 * HOUR), rest);
    room.pass(HOUR);
    room.kill(1);
    room.fail_programs(0);
    room.pass_without(60, Some(1));
    room.restart(1, false);
    room.pass(3 * HOUR);
    assert_eq!(outcome(&room, job), ("completed", 2));
}

#[test]
fn a_job_that_fails_on_one_gpu_of_the_only_machine_completes_on_another() {
    for busy_s in [0, 200] {
        let mut room = Room::new(1, 2);
        room.submit("ann", Some(STEP_S), GPU);
        room.submit("ann", Some(STEP_S + busy_s), GPU);
        room.pass(2 * STEP_S);
        room.machines[0].failing = vec!["cuda:0".to_owned()];
        let job = room.submit("bob", Some(60), GPU);
        room.pass(400);
        assert_eq!(outcome(&room, job), ("completed", 2), "{busy_s}");
    }
}

#[test]
fn a_job_that_hangs_or_reports_nothing_on_one_machine_completes_on_another() {
    for failure in [Failure::NoProgress, Failure::NoObjective] {
        let mut room = Room::new(2, 1);
        room.break_machine(0);
        room.machines[0].failure = failure;
        let job = room.submit("ann", Some(60), GPU);
        room.pass(200);
        assert_eq!(outcome(&room, job), ("completed", 2));
    }
}

#[test]
fn a_job_that_a_drain_moves_to_a_bad_machine_waits_for_the_repair() {
    let mut room = Room::new(2, 1);
    room.break_machine(1);
    let job = room.submit("ann", Some(HOUR), GPU);
    room.save(job);
    room.close(0, None, true);
    room.pass(2 * HOUR);
    assert_eq!(outcome(&room, job), ("running", 2));
    assert!(
        why(&room, job).contains("m0-0001 is draining"),
        "{}",
        why(&room, job)
    );
    room.resume(0, None);
    room.pass(2 * HOUR);
    assert_eq!(outcome(&room, job), ("completed", 3));
}

#[test]
fn a_job_that_fails_after_a_checkpoint_on_one_machine_completes_on_another() {
    let mut room = Room::new(2, 1);
    room.break_machine(0);
    let job = room.submit("ann", Some(60), GPU);
    room.save(job);
    room.pass(200);
    assert_eq!(outcome(&room, job), ("completed", 2));
}

#[test]
fn a_grid_with_bad_points_goes_on_while_the_other_machine_is_busy() {
    let mut room = Room::new(2, 4);
    room.submit("bob", Some(100 * HOUR), "resources: { gpu: 4 }");
    room.bad_trials = 4..16;
    let sweep = room.submit("ann", Some(STEP_S), &array(40));
    room.pass(300);
    let completed = room.sweep(sweep).count(TrialState::Completed);
    assert!(completed > 4, "{}", why(&room, sweep));
    room.pass(1_200);
    let trials = room.sweep(sweep).trials();
    assert!(trials.iter().all(|trial| trial.attempt.0 <= 2));
    assert!(room.sweep(sweep).count(TrialState::Failed) > 0);
}

#[test]
fn a_program_that_fails_everywhere_closes_nothing() {
    for (machines, rest, attempts) in [
        (1, GPU.to_owned(), 2),
        (1, "resources: { gpu: 4 }".to_owned(), 1),
        (4, GPU.to_owned(), 2),
        (4, format!("{GPU}\nretry: {{ attempts: 3 }}"), 3),
        (4, format!("{GPU}\nretry: {{ lost: 0 }}"), 1),
        (1, array(40), 1),
        (4, array(40), 2),
    ] {
        let mut room = Room::new(machines, 4);
        let job = room.submit("ann", None, &rest);
        for _ in 0..30 {
            room.pass(STEP_S);
            assert_eq!(room.set_aside(), [""; 0]);
        }
        assert_eq!(room.sweep(job).state, SweepState::Failed, "{rest}");
        let trials = room.sweep(job).trials();
        let most = trials.iter().map(|trial| trial.attempt.0).max();
        assert_eq!(most, Some(attempts), "{machines} machines: {rest}");
    }
}

#[test]
fn a_failed_job_says_that_it_waits_for_another_machine_but_not_for_long() {
    let mut room = Room::new(2, 1);
    room.submit("ann", Some(60), GPU);
    room.submit("ann", Some(100 * HOUR), GPU);
    room.pass(100);
    let job = room.submit("bob", None, GPU);
    room.pass(200);
    let expected = "job-2/0 failed on m0-0001 (the command failed: exit code 1), and is tried on another machine";
    assert!(why(&room, job).contains(expected), "{}", why(&room, job));
    // It does not hold up those behind it.
    let next = room.submit("bob", Some(STEP_S), GPU);
    room.pass(200);
    assert_eq!(outcome(&room, next), ("completed", 1));
    assert_eq!(outcome(&room, job), ("failed", 2));
}

#[test]
fn one_sweep_keeps_only_itself_away() {
    let mut room = Room::new(2, 2);
    room.break_machine(0);
    let sweep = room.submit("ann", Some(60), &array(30));
    room.pass(400);
    assert_eq!(room.set_aside(), ["m0 avoided"]);
    room.machines[0].failing.clear();
    let other = room.submit("ann", Some(60), GPU);
    room.pass(HOUR);
    assert_eq!(attempts(&room, other)[0].worker, "m0-0001");
    assert_eq!(room.sweep(sweep).count(TrialState::Completed), 30);
}

#[test]
fn several_sweeps_quarantine_a_machine_for_longer_each_time() {
    let mut room = Room::new(2, 4);
    room.break_machine(0);
    for minutes in [10, 20, 40] {
        for _ in 0..3 {
            room.submit("ann", Some(STEP_S), GPU);
        }
        room.pass(minutes * 60);
        assert_eq!(room.set_aside(), ["m0 quarantined"], "{minutes}");
        room.pass(100);
        assert_eq!(room.set_aside(), [""; 0], "{minutes}");
    }
    assert!(
        room.coordinator
            .cluster
            .sweeps()
            .all(|s| s.state == SweepState::Completed)
    );
}

#[test]
fn a_quarantine_gives_way_if_no_other_machine_is_left_and_ends_on_resume() {
    let mut room = Room::new(2, 4);
    room.break_machine(0);
    for _ in 0..3 {
        room.submit("ann", Some(STEP_S), GPU);
    }
    room.pass(100);
    room.close(1, None, false);
    let job = room.submit("ann", Some(STEP_S), GPU);
    room.pass(300);
    assert_eq!(outcome(&room, job), ("running", 1), "that does not count");
    assert_eq!(room.set_aside(), ["m0 quarantined", "m1 closed"]);
    room.machines[0].failing.clear();
    room.resume(0, None);
    assert_eq!(room.set_aside(), ["m1 closed"]);
    room.pass(100);
    assert_eq!(outcome(&room, job), ("completed", 2));
}

#[test]
fn a_quarantined_machine_fails_no_sweep_while_the_good_one_is_closed_or_silent() {
    for silent in [None, Some(1)] {
        let mut room = Room::new(2, 4);
        room.break_machine(0);
        for _ in 0..3 {
            room.submit("ann", Some(STEP_S), GPU);
        }
        room.pass(100);
        match silent {
            None => room.close(1, None, false),
            Some(_) => room.pass_without(100, silent),
        }
        let sweep = room.submit("bob", Some(60), &array(20));
        room.pass_without(HOUR, silent);
        room.resume(1, None);
        room.pass(HOUR);
        assert_eq!(room.sweep(sweep).count(TrialState::Completed), 20);
    }
}

#[test]
fn a_bad_gpu_is_set_aside_alone_and_on_the_only_machine_costs_one_trial() {
    for (machines, failed) in [(2, 0), (1, 1)] {
        let mut room = Room::new(machines, 4);
        room.machines[0].failing = vec!["cuda:0".to_owned()];
        let sweep = room.submit("ann", Some(200), &array(40));
        let mut seen = std::collections::BTreeSet::new();
        while !room.sweep(sweep).state.is_terminal() {
            assert!(room.now_s < 10 * HOUR, "{}", why(&room, sweep));
            room.pass(STEP_S);
            seen.extend(room.set_aside());
        }
        assert_eq!(room.sweep(sweep).count(TrialState::Failed), failed);
        assert_eq!(
            seen.into_iter().collect::<Vec<_>>(),
            ["m0 cuda:0 avoided"],
            "{machines}"
        );
    }
}

#[test]
fn retries_that_a_bad_machine_has_used_up_are_given_back() {
    let mut room = Room::new(2, 1);
    room.break_machine(0);
    let job = room.submit(
        "ann",
        Some(HOUR),
        &format!("{GPU}\nretry: {{ attempts: 2 }}"),
    );
    room.pass(100);
    assert_eq!(room.sweep(job).trial(0).unwrap().faults, 1);
    room.pass(700);
    assert_eq!(room.sweep(job).trial(0).unwrap().faults, 0);
}

#[test]
fn a_lost_gpu_costs_nothing_and_a_job_says_that_it_waits_for_it() {
    let mut room = Room::new(1, 2);
    let job = room.submit("ann", Some(2 * HOUR), "resources: { gpu: 2 }");
    room.pass(HOUR);
    room.lose_gpu(0, Some("cuda:1"));
    room.pass(100);
    let expected =
        "waits: what it needs is set aside: cuda:1 of m0-0001 is unhealthy: the GPU is lost";
    assert_eq!(why(&room, job), expected);
    let small = room.submit("bob", Some(60), GPU);
    room.pass(100);
    assert_eq!(outcome(&room, small), ("completed", 1));
    room.lose_gpu(0, None);
    room.pass(3 * HOUR);
    assert_eq!(outcome(&room, job), ("completed", 2));
}

#[test]
fn closures_let_trials_finish_and_last_through_restarts() {
    let mut room = Room::new(1, 2);
    let jobs = [(); 3].map(|()| room.submit("ann", Some(60), GPU));
    room.close(0, Some("cuda:0"), false);
    room.close(0, None, false);
    room.pass(100);
    assert_eq!(outcome(&room, jobs[1]), ("completed", 1));
    room.restart(0, true);
    room.change_leader();
    room.restart(0, false);
    room.pass(100);
    assert_eq!(room.starts.len(), 2);
    let why = why(&room, jobs[2]);
    assert!(why.contains("m0-0003 is closed: repair"), "{why}");
    room.resume(0, None);
    assert_eq!(room.starts[2..], [(0, "cuda:1".to_owned())]);
    assert_eq!(room.set_aside(), ["m0 cuda:0 closed"]);
    room.check();
}

#[test]
fn draining_a_gpu_moves_only_its_trial() {
    let mut room = Room::new(1, 3);
    let jobs = [(); 2].map(|()| room.submit("ann", Some(60), GPU));
    room.close(0, Some("cuda:1"), true);
    room.pass(100);
    let expected = [("completed", 1), ("completed", 2)];
    assert_eq!(jobs.map(|job| outcome(&room, job)), expected);
    assert_eq!(attempts(&room, jobs[1])[1].gpus[0].device, "cuda:2");
}

#[test]
fn a_worker_that_returns_keeps_the_trials_that_have_not_started_elsewhere() {
    for reconnects in [false, true] {
        let mut room = Room::new(2, 3);
        let moved = room.submit("ann", Some(HOUR), GPU);
        let kept = room.submit("ann", Some(HOUR), "resources: { gpu: 1, workers: 2 }");
        room.submit("ann", Some(HOUR), "resources: { gpu: 2 }");
        room.pass_without(200, Some(0));
        assert_eq!(room.sweep(kept).count(TrialState::Pending), 1);
        if reconnects {
            room.connect(0);
        }
        room.pass(100);
        room.check();
        room.pass(HOUR);
        assert_eq!(outcome(&room, kept), ("completed", 1));
        assert_eq!(outcome(&room, moved), ("completed", 2));
    }
}

#[test]
fn an_attempt_that_returns_but_may_not_go_on_still_saves() {
    for is_leaving in [false, true] {
        let mut room = Room::new(1, 1);
        let job = room.submit("ann", Some(HOUR), GPU);
        room.pass_without(200, Some(0));
        room.machines[0].is_leaving = is_leaving;
        if !is_leaving {
            let action = SweepAction::Pause;
            let at = room.time().wall;
            room.command(Command::ControlSweep {
                sweep: job,
                action,
                at,
            });
        }
        room.pass(100);
        let trial = room.sweep(job).trial(0).unwrap();
        let (_, end) = trial.history[0].ended.clone().unwrap();
        assert_eq!((end, trial.lost), (AttemptEnd::Yielded, 0));
        room.check();
    }
}

#[test]
fn a_worker_gets_an_attempt_back_whose_sweep_was_paused_before_the_loss() {
    let mut room = Room::new(1, 1);
    let sweep = room.submit("ann", Some(HOUR), GPU);
    let action = SweepAction::Pause;
    let time = room.time();
    let at = time.wall;
    let pause = Command::ControlSweep { sweep, action, at };
    room.coordinator.apply(None, vec![pause]);
    // The order to stop does not arrive.
    while room.coordinator.next_order(time).is_some() {}
    room.pass_without(200, Some(0));
    assert_eq!(room.sweep(sweep).trial(0).unwrap().lost, 1);
    room.pass(100);
    let trial = room.sweep(sweep).trial(0).unwrap();
    let (_, end) = trial.history[0].ended.clone().unwrap();
    assert_eq!((end, trial.lost), (AttemptEnd::Yielded, 0));
    room.check();
}

/// It would reach the log behind the return of its worker, and count although its blobs may be
/// missing.
#[test]
fn an_unconfirmed_checkpoint_of_a_lost_worker_is_not_proposed() {
    let mut room = Room::new(1, 1);
    let job = room.submit("ann", Some(HOUR), GPU);
    room.pass_without(200, Some(0));
    let sweep = room.sweep(job);
    let time = room.time();
    let id = sweep.attempt_of(&sweep.trial(0).unwrap());
    let input = Input::EventWithUnconfirmedBlobs {
        worker: WorkerId(1),
        sequence: 1,
        event: room.checkpointed(id),
    };
    let coordinator = &mut room.coordinator;
    let actions = coordinator.leader.step(time, &coordinator.cluster, input);
    assert!(actions.is_empty());
}
