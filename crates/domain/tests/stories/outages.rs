//! Silent workers, and jobs in place that are interrupted.

mod copies;
mod in_place;

use bonfire_domain::cluster::{Trial, TrialState};
use bonfire_domain::leader::Input;
use bonfire_domain::messages::order::{WorkerEvent, WorkerStatus};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::model::worker_timeouts::WorkerTimeouts;
use bonfire_domain::spec::DEPLOYMENT_TAG;
use bonfire_domain::{AttemptId, Leader, LeaderConfig, SweepId, WorkerId, view};

use super::noop;
use super::programs::{join, program};
use super::story::Story;

fn heartbeat(story: &mut Story, number: u64, attempts: Vec<AttemptId>) {
    let status = WorkerStatus {
        attempts,
        ..WorkerStatus::default()
    };
    story.lead(Input::Heartbeat {
        worker: WorkerId(number),
        status,
    });
}

/// Lets time pass in which only these workers send heartbeats.
fn pass(story: &mut Story, seconds: u64, heard: &[u64]) {
    for _ in 0..seconds {
        for &number in heard {
            let attempts = story
                .cluster
                .worker(WorkerId(number))
                .unwrap()
                .attempts()
                .map(|(_, id)| id)
                .collect();
            heartbeat(story, number, attempts);
        }
        story.pass(1_000);
    }
}

fn seconds_until_first_is_lost(story: &mut Story, heard: &[u64]) -> Option<u64> {
    (1..1_000).find(|_| {
        pass(story, 1, heard);
        story.cluster.worker(WorkerId(1)).is_none()
    })
}

fn trial(story: &Story, sweep: u32) -> Trial {
    story
        .cluster
        .sweep(SweepId(sweep))
        .unwrap()
        .trial(0)
        .unwrap()
        .into_owned()
}

fn why(story: &Story) -> String {
    story
        .leader
        .why_trial(story.time(), &story.cluster, story.current(0).trial)
        .join("\n")
}

/// Four workers with two slots each. The first worker runs a program.
fn four_workers(timeouts: WorkerTimeouts, rest: &str) -> Story {
    let mut story = Story::new();
    let config = LeaderConfig {
        timeouts,
        ..LeaderConfig::default()
    };
    story.leader = Leader::new(story.time(), config, &story.cluster).0;
    join(&mut story, 1, 2);
    story.submit(&program(rest));
    (2..=4).for_each(|number| join(&mut story, number, 2));
    story
}

fn server_tag() -> String {
    format!("tracking: {{ tags: {{ '{DEPLOYMENT_TAG}': a }} }}\n")
}

#[test]
fn the_wait_depends_on_the_fault() {
    let usual = WorkerTimeouts::DEFAULT;
    let own = WorkerTimeouts::fixed(60_000);
    for (timeouts, rest, closes_after, heard, expected) in [
        (usual, "", Some(0), &[2, 3, 4][..], 5),
        (usual, "", Some(0), &[], 5),
        (usual, "", Some(9), &[2, 3, 4], 120),
        (usual, "", None, &[2, 3, 4], 120),
        (usual, "", None, &[3, 4], 600),
        (usual, &server_tag(), None, &[3, 4], 10),
        (own, "", Some(0), &[2, 3, 4], 55),
        (own, "", None, &[], 60),
        (own, &server_tag(), None, &[], 60),
    ] {
        let mut story = four_workers(timeouts, rest);
        if let Some(seconds) = closes_after {
            pass(&mut story, seconds, heard);
            story.lead(Input::Disconnected {
                worker: WorkerId(1),
            });
        }
        let seconds =
            seconds_until_first_is_lost(&mut story, heard).unwrap() + closes_after.unwrap_or(0);
        assert_eq!(seconds, expected, "{rest} {closes_after:?} {heard:?}");
    }
}

#[test]
fn the_last_worker_of_an_outage_gets_time_to_return() {
    let mut story = four_workers(WorkerTimeouts::DEFAULT, "");
    pass(&mut story, 300, &[]);
    assert_eq!(
        seconds_until_first_is_lost(&mut story, &[2, 3, 4]),
        Some(10)
    );
}

#[test]
fn nothing_starts_on_a_silent_worker() {
    let mut story = Story::new();
    join(&mut story, 1, 1);
    pass(&mut story, 5, &[]);
    story.submit(&program(""));
    assert!(!story.text.contains("StartAttempt"));
    pass(&mut story, 1, &[1]);
    assert_eq!(trial(&story, 0).state, TrialState::Running);
}

#[test]
fn the_wait_is_shown_and_can_be_ended() {
    let mut story = four_workers(WorkerTimeouts::DEFAULT, "");
    let give_up = Input::StopWaitingForWorker {
        worker: WorkerId(1),
    };
    story.lead(give_up.clone()); // the worker is not silent yet
    pass(&mut story, 20, &[2, 3, 4]);
    let listed = view::workers(&story.cluster, Some(&story.leader)).remove(0);
    let reason = listed.reason.unwrap();
    assert_eq!(listed.state, "unreachable");
    assert!(reason.contains("120 s") && reason.ends_with("bonfire fleet drain w1"));
    assert!(why(&story).contains(&reason));
    story.lead(give_up);
    assert_eq!(seconds_until_first_is_lost(&mut story, &[2, 3, 4]), Some(1));
}

#[test]
fn a_server_moves_while_the_job_beside_it_waits() {
    let mut story = Story::new();
    join(&mut story, 1, 2);
    story.submit(&program(""));
    story.submit(&program(&server_tag()).replace("story", "server"));
    join(&mut story, 2, 2);
    pass(&mut story, 12, &[2]);
    let workers = [0, 1].map(|sweep| trial(&story, sweep).slot.unwrap().worker.0);
    assert_eq!(workers, [1, 2]);
}

#[test]
fn an_elastic_trial_waits_only_for_workers_that_it_needs() {
    for (min, heard, expected) in [(2, &[2, 3][..], 10), (2, &[3], 600), (3, &[2, 3], 120)] {
        let mut story = Story::new();
        (1..=3).for_each(|number| join(&mut story, number, 1));
        story.submit(&program(&format!(
            "resources: {{ workers: {{ min: {min}, max: 3 }} }}\n"
        )));
        assert_eq!(
            seconds_until_first_is_lost(&mut story, heard),
            Some(expected)
        );
    }
}

#[test]
fn a_program_that_fails_while_its_peer_is_silent_is_not_blamed() {
    for (heard, expected) in [
        (&[1][..], TrialState::Pending),
        (&[1, 2], TrialState::Failed),
    ] {
        let mut story = Story::new();
        (1..=2).for_each(|number| join(&mut story, number, 1));
        story.submit(&program("resources: { workers: 2 }\n"));
        pass(&mut story, 30, heard);
        let id = story.current(0).of_member(1);
        story.end(1, 0, failed(Failure::Command, "timed out"));
        story.report(
            2,
            "stops",
            WorkerEvent::Ended {
                id,
                end: AttemptEnd::Stopped,
            },
        );
        assert_eq!(trial(&story, 0).state, expected);
    }
}

#[test]
fn one_failure_within_twelve_minutes_of_a_cut_is_not_blamed() {
    let fail = |story: &mut Story| {
        let id = story.current(0).of_member(1);
        story.end(1, 0, failed(Failure::Command, "timed out"));
        let end = AttemptEnd::Stopped;
        story.report(2, "stops", WorkerEvent::Ended { id, end });
    };

    for (seconds, is_excused) in [(60, true), (715, true), (725, false)] {
        let mut story = Story::new();
        (1..=2).for_each(|number| join(&mut story, number, 1));
        story.submit(&program("resources: { workers: 2 }\n"));
        pass(&mut story, 40, &[1]);
        pass(&mut story, seconds, &[1, 2]);
        fail(&mut story);
        if is_excused {
            pass(&mut story, 30, &[1, 2]);
            assert_eq!(trial(&story, 0).state, TrialState::Running, "{seconds}");
            fail(&mut story);
        }
        assert_eq!(trial(&story, 0).state, TrialState::Failed, "{seconds}");
    }
}

#[test]
fn the_trial_of_a_lost_worker_runs_elsewhere() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    story.observe(1, 0, 1, 1.04);
    story.event(
        "w1 disconnects",
        Input::Disconnected {
            worker: WorkerId(1),
        },
    );
    story.pass(5_000);
    story.join(2, 1);
    story.pass(100);
    story.observe(2, 0, 9, 0.15);
    story.end(2, 0, AttemptEnd::Reached);
    story.check_golden("lost_worker.txt");
}

#[test]
fn a_restarted_worker_replaces_the_old_one_at_once() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(""));
    story.observe(1, 0, 1, 1.04);
    // A connected worker is alive, so it is not replaced.
    story.join_replacing(2, 1, Some(1));
    let worker = WorkerId(1);
    story.event("w1 disconnects", Input::Disconnected { worker });
    story.join_replacing(3, 1, Some(1));
    story.check_golden("started_again.txt");
}
