//! When a job in place starts again (I24).

use bonfire_domain::cluster::TrialState::{Paused, Running};
use bonfire_domain::cluster::plan_edit;
use bonfire_domain::leader::Input;
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::messages::restore_mark::RestoreMark;
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause, failed};
use bonfire_domain::model::reason::awaits_owner;
use bonfire_domain::placement::{PROGRAMS, SHARED};
use bonfire_domain::{Cluster, Leader, LeaderConfig, SweepId, WorkerId, spec};

use super::{heartbeat, pass, program, trial, why};
use crate::stories::story::{Story, worker_info};

fn join(story: &mut Story, number: u64, replaces: Option<u64>) {
    let mut info = worker_info(number, 1);
    info.labels.insert(PROGRAMS.to_owned(), "yes".to_owned());
    info.labels.insert(SHARED.to_owned(), "/".to_owned());
    story.join_as(info, replaces);
}

/// A job that runs on the first of two workers.
fn start(rest: &str, has_checkpoint: bool) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, None);
    let mut spec = spec::check(program(&format!("workdir: here\n{rest}")).as_bytes(), &[]).unwrap();
    spec.program.as_mut().unwrap().here.as_mut().unwrap().folder = "/project".to_owned();
    let create = Command::SubmitSweep {
        request: 1,
        name: spec.name.clone(),
        spec: spec.canonical(),
        dataset: None,
        origin: Default::default(),
        at: story.time().wall,
    };
    story.apply(None, vec![create]);
    join(&mut story, 2, None);
    if has_checkpoint {
        story.save_with(1, 0, 1, None);
    }
    story
}

fn resume_trial(story: &mut Story) {
    let resume = Command::ControlTrial {
        trial: story.current(0).trial,
        action: TrialAction::Resume,
        at: story.time().wall,
    };
    story.apply(None, vec![resume]);
    pass(story, 1, &[2]);
}

fn control(story: &mut Story, action: SweepAction) {
    story.apply(
        None,
        vec![Command::ControlSweep {
            sweep: SweepId(0),
            action,
            at: story.time().wall,
        }],
    );
}

/// A further line of the spec, whether the job has a checkpoint, and whether it starts again once
/// its old copy has ended.
const CASES: [(&str, bool, bool); 6] = [
    ("", false, false),
    ("", true, true),
    ("retry: { attempts: 3 }", false, false),
    ("retry: { lost: 3 }", false, true),
    ("retry: { lost: 100 }", false, true),
    ("resources: { preemptible: true }", false, true),
];

#[track_caller]
fn check_restart(mut story: Story, restarts: bool) {
    pass(&mut story, 3, &[2]);
    if !restarts {
        assert_eq!(trial(&story, 0).state, Paused, "{}", story.text);
        assert!(why(&story).ends_with("bonfire trial resume story/0"));
        let sweep = story.cluster.sweep(SweepId(0)).unwrap();
        assert!(awaits_owner(
            story.leader.why_sweep(&story.cluster, sweep).as_deref()
        ));
        resume_trial(&mut story);
    }
    let found = trial(&story, 0);
    assert_eq!(
        (found.state, found.attempt.0),
        (Running, 2),
        "{}",
        story.text
    );
}

#[test]
fn after_a_reported_end_a_job_needs_a_checkpoint_or_consent() {
    for (rest, has_checkpoint, restarts) in CASES {
        for end in [
            AttemptEnd::Yielded,
            AttemptEnd::Lost(LostCause::Sigkill),
            failed(Failure::Io, "disk"),
        ] {
            let mut story = start(rest, has_checkpoint);
            story.end(1, 0, end);
            check_restart(story, restarts);
        }
    }
}

#[test]
fn after_a_loss_a_job_waits_for_its_old_copy_also_under_a_new_leader() {
    for (rest, has_checkpoint, restarts) in CASES {
        for (worker, replaces) in [(1, None), (3, Some(1))] {
            let mut story = start(rest, has_checkpoint);
            pass(&mut story, 130, &[2]);
            story.cluster = Cluster::decode(&story.cluster.encode()).unwrap();
            story.leader = Leader::new(story.time(), LeaderConfig::default(), &story.cluster).0;
            join(&mut story, 2, None);
            control(&mut story, SweepAction::Pause);
            control(&mut story, SweepAction::Resume);
            assert!(why(&story).contains("may still run on the lost worker w1"));
            join(&mut story, worker, replaces);
            pass(&mut story, 1, &[worker]);
            check_restart(story, restarts);
        }
    }
}

#[test]
fn a_paused_job_goes_on_when_its_worker_returns_with_it() {
    let mut story = start("", false);
    let id = story.current(0);
    pass(&mut story, 130, &[2]);
    assert_eq!(trial(&story, 0).state, Paused);
    heartbeat(&mut story, 1, vec![id]);
    assert!(story.cluster.current(id).is_some());
}

#[test]
fn a_paused_job_also_goes_on_under_a_new_leader_unless_its_resources_have_changed() {
    for (key, value, goes_on) in [
        ("resources.priority", "1", true),
        ("resources.workers", "2", false),
    ] {
        let mut story = start("", false);
        let id = story.current(0);
        let info = story.cluster.worker(WorkerId(1)).unwrap().info.clone();
        pass(&mut story, 130, &[2]);
        let edit = plan_edit(
            story.cluster.sweep(SweepId(0)).unwrap(),
            &[(key.to_owned(), value.to_owned())],
        )
        .unwrap();
        story.apply(
            None,
            vec![edit.command(SweepId(0), String::new(), story.time().wall)],
        );
        story.cluster = Cluster::decode(&story.cluster.encode()).unwrap();
        story.leader = Leader::new(story.time(), LeaderConfig::default(), &story.cluster).0;
        story.pass(48 * 3_600_000);
        let status = WorkerStatus {
            attempts: vec![id],
            ..WorkerStatus::default()
        };
        story.lead(Input::Connected { info, status });
        assert_eq!(story.cluster.current(id).is_some(), goes_on, "{key}");
        assert_eq!(story.text.contains("Stop 0#1"), !goes_on, "{key}");
    }
}

#[test]
fn the_same_job_is_refused_until_a_cancelled_copy_has_ended() {
    let mut story = start("", false);
    pass(&mut story, 130, &[2]);
    control(&mut story, SweepAction::Cancel { save: false });
    let is_refused = |story: &Story, command: &str| {
        let sweep = story.cluster.sweep(SweepId(0)).unwrap();
        let mut new = sweep.spec.program.clone().unwrap();
        new.command = vec![command.to_owned()];
        sweep.why_still_writing(&new).is_some()
    };
    assert!(is_refused(&story, "train") && !is_refused(&story, "evaluate"));
    story.lead(Input::WorkerEnded {
        worker: WorkerId(1),
    });
    assert!(!is_refused(&story, "train"));
}

#[test]
fn a_job_that_fails_early_gets_no_extra_attempt_on_another_machine() {
    for (rest, attempts) in [("", 1), ("retry: { lost: 3 }", 2)] {
        let mut story = start(rest, true);
        story.end(1, 0, failed(Failure::Command, "exit code 1"));
        pass(&mut story, 3, &[1, 2]);
        assert_eq!(trial(&story, 0).attempt.0, attempts);
    }
}

#[test]
fn a_job_that_has_not_begun_moves() {
    let mut story = start("", false);
    let attempts = vec![story.current(0)];
    let status = WorkerStatus {
        unstarted: attempts.clone(),
        attempts,
        ..WorkerStatus::default()
    };
    story.lead(Input::Heartbeat {
        worker: WorkerId(1),
        status,
    });
    story.end(1, 0, AttemptEnd::Yielded);
    check_restart(story, true);
}

#[test]
fn a_retry_of_a_failed_job_first_warns_of_the_old_copy() {
    let mut story = start("retry: { lost: 0 }", false);
    pass(&mut story, 130, &[2]);
    control(&mut story, SweepAction::Retry { spec: None });
    assert!(why(&story).contains("may still run"));
    resume_trial(&mut story);
    check_restart(story, true);
}

#[test]
fn a_users_own_pause_needs_no_further_consent() {
    let mut story = start("", false);
    control(&mut story, SweepAction::Pause);
    story.end(1, 0, AttemptEnd::Yielded);
    control(&mut story, SweepAction::Resume);
    check_restart(story, true);
}

#[test]
fn a_restore_pauses_the_sweep() {
    let mut story = start("", true);
    story.cluster.restore(RestoreMark(7), story.time().wall);
    pass(&mut story, 3, &[2]);
    assert_eq!(trial(&story, 0).state, Paused);
    assert!(why(&story).ends_with("bonfire sweep resume story"));
    control(&mut story, SweepAction::Resume);
    check_restart(story, true);
}
