//! `checkpoint.resume: false`: each attempt begins from nothing.

use bonfire_domain::messages::command::{Command, TrialAction};
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause, failed};
use bonfire_domain::view::{self, selector};
use bonfire_domain::{Cluster, SweepId};

use super::edit::sweep;
use super::programs::{join, program};
use super::story::Story;

fn start(rest: &str) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, 1);
    story.submit(&program(&format!(
        "checkpoint: {{ resume: false }}\nsearch:\n  objective: {{ metric: loss }}\n  sampler: {{ kind: random }}\n  \
         limit: {{ trials: 1 }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}\n{rest}"
    )));
    story
}

fn train(story: &mut Story, values: &[f64]) {
    for (epoch, value) in (1..).zip(values) {
        story.observe(1, 0, epoch, *value);
        story.save(1, 0, epoch, *value);
    }
}

/// Ends the attempt, and waits for the next attempt.
fn interrupt(story: &mut Story, end: AttemptEnd) {
    story.end(1, 0, end);
    story.pass(2_000);
}

fn trial(story: &Story) -> view::TrialDocument {
    let cluster = &story.cluster;
    assert_eq!(&Cluster::decode(&cluster.encode()).unwrap(), cluster);
    view::trial(cluster, sweep(story).id_of(0)).unwrap()
}

fn earlier_value(story: &Story, best: bool) -> Option<f64> {
    view::earlier_checkpoint(sweep(story), 0, best)?.value
}

#[test]
fn an_earlier_attempt_does_not_rank_and_keeps_its_weights_until_it_is_replaced() {
    let mut story = start("");
    train(&mut story, &[0.5, 0.1, 0.2]);
    interrupt(&mut story, AttemptEnd::Lost(LostCause::Killed));
    let restarted = trial(&story);
    assert_eq!(restarted.attempt_history[1].from_step, 0);
    assert_eq!(restarted.row.value, None);
    assert_eq!(restarted.checkpoints, []);

    // A shorter attempt does not take the place of the first one.
    train(&mut story, &[0.9]);
    interrupt(&mut story, AttemptEnd::Yielded);
    train(&mut story, &[0.8, 0.7]);
    assert_eq!(earlier_value(&story, true), Some(0.1));
    assert_eq!(earlier_value(&story, false), Some(0.2));

    story.end(1, 0, AttemptEnd::Reached);
    let document = view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap();
    assert_eq!(document.best.unwrap().value, 0.7);
    let best = selector::checkpoint(&story.cluster, "story/0", true);
    assert_eq!(best.unwrap().1, 2);
    assert_eq!(trial(&story).earlier_checkpoint, None);
}

#[test]
fn checkpoints_do_not_renew_the_retries() {
    for end in [
        failed(Failure::Command, "bug"),
        AttemptEnd::Lost(LostCause::Sigkill),
    ] {
        let mut story = start("retry: { attempts: 2 }");
        for _ in 0..2 {
            train(&mut story, &[0.5]);
            interrupt(&mut story, end.clone());
        }
        assert_eq!(trial(&story).row.state.name(), "failed", "{}", story.text);
    }
}

#[test]
fn a_completed_trial_is_not_trained_longer() {
    let mut story = start("");
    train(&mut story, &[0.5]);
    let running = story.cluster.trial(sweep(&story).id_of(0)).unwrap();
    assert!(!sweep(&story).can_continue(&running));
    story.end(1, 0, AttemptEnd::Reached);

    let completed = trial(&story);
    let command = Command::ControlTrial {
        trial: sweep(&story).id_of(0),
        action: TrialAction::TrainTo { epochs: 5 },
        at: story.time().wall,
    };
    story.apply(None, vec![command]);
    assert_eq!(trial(&story), completed);
}
