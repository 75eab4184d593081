//! Trials whose jobs a cluster ends.

use bonfire_domain::WorkerId;
use bonfire_domain::cluster::{Cluster, Trial, TrialState};
use bonfire_domain::leader::Input;
use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::model::allocation::{Eviction, JOB_LABEL};
use bonfire_domain::model::fault::AttemptEnd;

use super::{Story, noop, worker_info};

const FULL: &str = "its disk was full";

#[derive(Clone, Copy, PartialEq)]
enum Job {
    Evicted,
    EvictedAfterSaving,
    /// It kept to its limits, but its node was full or its time was over.
    Displaced,
    /// The worker had no time to say anything.
    Killed,
    /// An operator has deleted it, so the pool has no reason.
    Drained,
}

/// The only trial after it has run in these jobs, one after the other.
fn after(jobs: &[Job]) -> Trial {
    let mut story = Story::new();
    story.submit(&noop("retry: { attempts: 1, lost: 0 }\n"));
    for (number, job) in (1..).zip(jobs) {
        let worker = WorkerId(number);
        let name = format!("pool-{number}");
        let mut info = worker_info(number, 1);
        info.labels.insert(JOB_LABEL.to_owned(), name.clone());
        story.join_as(info, None);
        let id = story.current(0);
        assert!(story.cluster.current(id).is_some(), "{}", story.text);

        if *job == Job::EvictedAfterSaving {
            story.save(number, 0, number, 0.5);
        }

        if *job != Job::Killed {
            let status = WorkerStatus {
                first_unacknowledged: 1,
                leaving: true,
                ..WorkerStatus::default()
            };
            story.lead(Input::Heartbeat { worker, status });
            story.end(number, 0, AttemptEnd::Yielded);
        }

        story.lead(Input::Disconnected { worker });
        story.pass(11_000);
        // Each list of the pool repeats it.
        for _ in (0..2).filter(|_| *job != Job::Drained) {
            let eviction = Eviction {
                reason: FULL.to_owned(),
                is_over_limit: *job != Job::Displaced,
            };
            story.lead(Input::JobEvicted {
                job: name.clone(),
                eviction,
            });
            story.pass(100);
        }

        story.pass(45_000);
    }

    assert_eq!(
        Cluster::decode(&story.cluster.encode()).unwrap(),
        story.cluster
    );
    story
        .cluster
        .trial(story.current(0).trial)
        .unwrap()
        .into_owned()
}

#[test]
fn the_third_eviction_without_progress_fails_a_trial() {
    assert_eq!(
        after(&[Job::Evicted, Job::Killed]).state,
        TrialState::Pending
    );
    let trial = after(&[Job::Evicted, Job::Killed, Job::Drained, Job::Evicted]);
    assert_eq!(trial.state, TrialState::Failed);
    assert!(trial.why().unwrap().ends_with(FULL));
    let ends = trial
        .history
        .iter()
        .map(|record| record.ended.as_ref().unwrap().1.to_string());
    let named: Vec<bool> = ends.map(|end| end.ends_with(FULL)).collect();
    assert_eq!(named, [true, true, false, true]);
}

#[test]
fn evictions_that_others_may_have_caused_fail_a_trial_only_at_the_tenth() {
    assert_eq!(after(&[Job::Displaced; 9]).state, TrialState::Pending);
    assert_eq!(after(&[Job::Displaced; 10]).state, TrialState::Failed);
}

#[test]
fn drains_and_evictions_with_progress_never_fail_a_trial() {
    let evicted = Job::Evicted;
    let saved = Job::EvictedAfterSaving;
    for jobs in [
        &[Job::Drained; 12][..],
        &[saved; 5],
        &[evicted, evicted, Job::Drained, Job::Drained],
        &[evicted, evicted, saved, evicted, evicted],
    ] {
        assert_eq!(after(jobs).state, TrialState::Pending);
    }
}
