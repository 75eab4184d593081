//! Workers of the previous release, whose attempts run while the coordinators are upgraded.

use bonfire_domain::cluster::TrialState;
use bonfire_domain::leader::Input;
use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::version::VERSION;
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::{SweepId, WorkerId, view};

use super::story::{Story, worker_info};

const JOB: &str = "kind: sweep\nversion: 1\nname: NAME\nmodel: { kind: noop }\n";

fn previous_version() -> String {
    let minor: u32 = env!("CARGO_PKG_VERSION_MINOR").parse().unwrap();
    format!("{}.{}.3", env!("CARGO_PKG_VERSION_MAJOR"), minor - 1)
}

fn worker(number: u64, version: &str) -> WorkerInfo {
    WorkerInfo {
        version: version.to_owned(),
        ..worker_info(number, 2)
    }
}

/// The first trial of `spec` runs on worker 1, which is of the previous release.
fn upgraded(spec: &str) -> Story {
    // Only a leader of its own release would give it a trial, so it changes its version afterwards.
    let mut story = Story::new();
    story.join_as(worker(1, VERSION), None);
    story.submit(spec);

    let state = story.cluster.worker(WorkerId(1)).unwrap();
    let status = WorkerStatus {
        first_unacknowledged: 1,
        attempts: state.attempts().map(|(_, id)| id).collect(),
        ..WorkerStatus::default()
    };
    let info = worker(1, &previous_version());
    story.lead(Input::Connected { info, status });
    story
}

fn attempts_on(story: &Story, number: u64) -> usize {
    let worker = story.cluster.worker(WorkerId(number)).unwrap();
    worker.attempts().count()
}

#[test]
fn an_outdated_worker_finishes_its_attempt_and_gets_no_other() {
    let mut story = upgraded(&JOB.replace("NAME", "before"));
    story.submit(&JOB.replace("NAME", "after"));
    story.pass(1_000);
    assert_eq!(attempts_on(&story, 1), 1);
    assert!(!story.text.contains("to w1: Stop"), "{}", story.text);

    let trial = story.current(0).trial;
    story.observe(1, 0, 1, 0.5);
    story.end(1, 0, AttemptEnd::Reached);
    assert_eq!(
        story.cluster.trial(trial).unwrap().state,
        TrialState::Completed
    );
    assert_eq!(attempts_on(&story, 1), 0);

    let waiting = story.cluster.sweep(SweepId(1)).unwrap();
    let why = story.leader.why_sweep(&story.cluster, waiting).unwrap();
    assert!(why.contains("w1 needs an upgrade"), "{why}");
    let listed = view::workers(&story.cluster, Some(&story.leader));
    assert_eq!(listed[0].state, "outdated");

    story.join_as(worker(2, VERSION), None);
    assert_eq!(attempts_on(&story, 2), 1);
}

#[test]
fn no_new_worker_joins_an_attempt_of_outdated_ones() {
    let spec = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\n\
                data: { dataset: d, label: y }\nresources: { workers: { min: 1, max: 3 } }\n";
    let mut story = upgraded(spec);
    assert_eq!(attempts_on(&story, 1), 2);
    story.join_as(worker(2, VERSION), None);
    story.pass(1_000);
    assert_eq!(attempts_on(&story, 2), 0);
}
