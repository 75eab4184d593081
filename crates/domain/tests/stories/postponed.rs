//! Events whose blobs cannot be confirmed, and streams that break late.

use bonfire_domain::cluster::TrialState;
use bonfire_domain::model::checkpoint::Checkpoint;
use bonfire_domain::{AttemptId, Cluster};

use super::*;

const WORKER: WorkerId = WorkerId(1);

/// Two trials run on one worker.
fn started() -> (Story, AttemptId, AttemptId) {
    let mut story = Story::new();
    story.join(1, 2);
    let search = SOBOL.replace("SCHEDULER", "none");
    story.submit(&noop(&search.replace("trials: 3", "trials: 2")));
    let first = story.current(0);
    let second = story.current(1);
    (story, first, second)
}

fn saved(id: AttemptId, step: u64) -> WorkerEvent {
    let checkpoint = Box::new(Checkpoint {
        step,
        epoch: step,
        attempt: id.attempt,
        manifest: None,
        chunks: Vec::new(),
        value: None,
        written: WallMs(0),
    });
    WorkerEvent::Checkpointed { id, checkpoint }
}

fn observed(id: AttemptId) -> WorkerEvent {
    WorkerEvent::evaluation(id, 9, 9, 0.5, Default::default(), None)
}

fn ended(id: AttemptId) -> WorkerEvent {
    let end = AttemptEnd::Reached;
    WorkerEvent::Ended { id, end }
}

/// Sends events, numbered from 1, and checks which are acknowledged. `waiting`: the numbers of
/// those whose blobs cannot be confirmed.
#[track_caller]
fn check(story: &mut Story, events: &[WorkerEvent], waiting: &[u64], expected: &[u64]) {
    story.text.clear();
    for (sequence, event) in (1..).zip(events.iter().cloned()) {
        let worker = WORKER;
        story.lead(if waiting.contains(&sequence) {
            Input::EventWithUnconfirmedBlobs {
                worker,
                sequence,
                event,
            }
        } else {
            Input::Events {
                worker,
                events: vec![(sequence, event)],
            }
        });
    }
    let lines = story.text.lines();
    let numbers = lines.filter_map(|line| line.strip_prefix("  to w1: Acknowledge "));
    let acknowledged: Vec<u64> = numbers.map(|number| number.parse().unwrap()).collect();
    assert_eq!(acknowledged, expected);
    let decoded = Cluster::decode(&story.cluster.encode()).unwrap();
    assert_eq!(decoded.worker(WORKER), story.cluster.worker(WORKER));
}

#[test]
fn only_its_own_attempt_waits_for_a_checkpoint() {
    let (mut story, a, b) = started();
    let events = [
        saved(a, 1),
        observed(a),
        saved(a, 2),
        ended(a),
        observed(b),
        saved(b, 1),
        ended(b),
    ];
    let shown = |story: &Story, id: AttemptId| {
        let trial = story.cluster.trial(id.trial).unwrap();
        (trial.state, trial.last_checkpoint().map(|last| last.step))
    };
    check(&mut story, &events, &[1], &[2, 5, 6, 7]);
    assert_eq!(shown(&story, a), (TrialState::Running, None));
    assert_eq!(shown(&story, b), (TrialState::Completed, Some(1)));
    // The sixth is in the log, so it needs no store any more.
    check(&mut story, &events, &[3, 6], &[1, 2, 5, 6, 7]);
    assert_eq!(shown(&story, a), (TrialState::Running, Some(1)));
    check(&mut story, &events, &[], &[1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(shown(&story, a), (TrialState::Completed, Some(2)));
    assert!(story.cluster.worker(WORKER).unwrap().postponed.is_empty());
}

#[test]
fn the_checkpoint_of_an_outdated_attempt_waits_for_nothing() {
    let (mut story, a, _) = started();
    check(&mut story, &[ended(a), saved(a, 1)], &[2], &[1, 2]);
    assert!(story.cluster.trial(a.trial).unwrap().checkpoints.is_empty());
}

/// Its heartbeats may be behind these events.
#[test]
fn a_worker_whose_events_wait_is_not_silent() {
    let (mut story, a, _) = started();
    story.pass(70_000);
    check(&mut story, &[saved(a, 1)], &[1], &[]);
    story.pass(70_000);
    assert!(story.cluster.worker(WORKER).is_some());
}

/// A follower between them has hung for a while.
#[test]
fn a_worker_may_connect_again_after_its_stream_has_broken_late() {
    let (mut story, ..) = started();
    story.pass(4_000);
    story.lead(Input::Disconnected { worker: WORKER });
    story.pass(1_900);
    assert!(story.cluster.worker(WORKER).is_some());
    story.pass(100);
    assert!(story.cluster.worker(WORKER).is_none());
}
