//! Trials that idle slots train ahead of their promotion.

use bonfire_domain::cluster::Trial;
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};
use bonfire_domain::{SweepId, TrialId, WallMs};

use super::story::Story;
use super::{noop, on_rungs};

fn trial(story: &Story, number: u32) -> Trial {
    let sweep = SweepId(0);
    let trial = story.cluster.trial(TrialId { sweep, number });
    trial.unwrap().into_owned()
}

/// Two of three trials have reached the first rung. The better one, trial 1, trains ahead of its
/// promotion while trial 2 trains.
fn with_an_early_trial() -> Story {
    let mut story = on_rungs(2);
    for (number, value) in [(0, 1.3), (1, 1.1)] {
        story.observe(1, number, 1, value);
        story.save(1, number, 1, value);
        story.end(1, number, AttemptEnd::Reached);
    }
    let early = story
        .cluster
        .sweep(SweepId(0))
        .unwrap()
        .speculative_trials()
        .clone();
    assert_eq!(early.into_iter().collect::<Vec<_>>(), [1]);
    let restored = bonfire_domain::Cluster::decode(&story.cluster.encode()).unwrap();
    assert_eq!(restored, story.cluster);
    story
}

/// Trial 2 reaches its rung with a worse value, so trial 1 is promoted. It continues after epoch
/// `from`, and the sweep ends as if no slot had been idle.
fn check_promotion(mut story: Story, from: u64) {
    story.observe(1, 2, 1, 1.2);
    story.save(1, 2, 1, 1.2);
    story.end(1, 2, AttemptEnd::Reached);
    story.pass(50);
    for epoch in from + 1..=3 {
        story.observe(1, 1, epoch, 0.5);
    }
    if from < 3 {
        story.save(1, 1, 3, 0.5);
        story.end(1, 1, AttemptEnd::Reached);
    }
    story.pass(50);
    let sweep = story.cluster.sweep(SweepId(0)).unwrap();
    let states: Vec<&str> = sweep.trials().iter().map(|t| t.state.name()).collect();
    assert_eq!(
        states, ["pruned"; 3],
        "only trial 1 is on the second rung: {}",
        story.text
    );
    assert_eq!(sweep.scheduler().target(1), None);
    assert_eq!(trial(&story, 1).epochs(), 3);
    assert!(sweep.scheduler().unpromoted().is_empty());
}

#[test]
fn early_trial_yields_to_another_sweep_and_continues_when_promoted() {
    let mut story = with_an_early_trial();
    story.submit(&noop("").replace("name: story", "name: other"));
    let is_ordered = story.text.contains("to w1: Stop 1#2 save");
    assert!(is_ordered, "{}", story.text);
    story.observe(1, 1, 2, 0.8);
    story.save(1, 1, 2, 0.8);
    story.end(1, 1, AttemptEnd::Yielded);
    let trial = trial(&story, 1);
    assert_eq!((trial.state.name(), trial.target_epoch), ("paused", 1));
    assert_eq!(story.cluster.sweep(SweepId(1)).unwrap().running().len(), 1);
    check_promotion(story, 2);
}

#[test]
fn early_trial_yields_to_a_killed_trial_and_continues() {
    let mut story = with_an_early_trial();
    story.end(1, 2, AttemptEnd::Lost(LostCause::Killed));
    let is_ordered = story.text.contains("to w1: Stop 1#2 save");
    assert!(is_ordered, "{}", story.text);
    story.save(1, 1, 1, 1.1);
    story.end(1, 1, AttemptEnd::Yielded);
    story.pass(50);
    assert_eq!(trial(&story, 2).state.name(), "running");
    assert_eq!(
        trial(&story, 1).state.name(),
        "running",
        "the slot is idle again"
    );
    check_promotion(story, 1);
}

#[test]
fn killed_early_trial_waits_for_its_promotion() {
    let mut story = with_an_early_trial();
    story.end(1, 1, AttemptEnd::Lost(LostCause::Killed));
    story.pass(50);
    let trial = trial(&story, 1);
    assert_eq!((trial.state.name(), trial.target_epoch), ("paused", 1));
    check_promotion(story, 1);
}

/// A failure only counts if it happens again after the promotion.
#[test]
fn failed_early_trial_waits_for_its_promotion() {
    let mut story = with_an_early_trial();
    let failure = Failure::NonFinite { step: 2 };
    let detail = String::new();
    story.end(1, 1, AttemptEnd::Failed { failure, detail });
    story.pass(50);
    assert_eq!(trial(&story, 1).state.name(), "paused");
    check_promotion(story, 1);
}

/// Trial 2 is better and is promoted. When it reaches its rung, only trial 1 is left.
#[test]
fn early_trial_without_a_promotion_is_pruned_with_a_reason() {
    let mut story = with_an_early_trial();
    for (epoch, value) in [(1, 0.9), (3, 0.7)] {
        story.observe(1, 2, epoch, value);
        story.save(1, 2, epoch, value);
        story.end(1, 2, AttemptEnd::Reached);
        story.pass(50);
    }
    let is_ordered = story.text.contains("to w1: Stop 1#2 save false");
    assert!(is_ordered, "{}", story.text);
    story.end(1, 1, AttemptEnd::Stopped);
    let trial = trial(&story, 1);
    let reason = trial.reason.as_deref().unwrap_or_default();
    assert_eq!(trial.state.name(), "pruned");
    assert!(reason.contains("its turn did not come"), "{reason}");
    assert!(story.cluster.sweep(SweepId(0)).unwrap().state.is_terminal());
}

#[test]
fn users_can_stop_and_resume_a_recalled_trial() {
    let recalled = || {
        let mut story = with_an_early_trial();
        story.submit(&noop("").replace("name: story", "name: other"));
        story.save(1, 1, 2, 0.8);
        story.end(1, 1, AttemptEnd::Yielded);
        story
    };
    let control = |story: &mut Story, action| {
        let trial = story.current(1).trial;
        let at = WallMs(0);
        story.apply(None, vec![Command::ControlTrial { trial, action, at }]);
    };
    let mut story = recalled();
    control(&mut story, TrialAction::Stop);
    assert_eq!(trial(&story, 1).state.name(), "cancelled");
    let mut story = recalled();
    control(&mut story, TrialAction::Resume);
    assert_eq!(
        (trial(&story, 1).state.name(), trial(&story, 1).target_epoch),
        ("pending", 9)
    );
    assert!(
        story
            .cluster
            .sweep(SweepId(0))
            .unwrap()
            .speculative_trials()
            .is_empty()
    );
}

/// It reaches its next rung before its promotion, and is compared there from the promotion on.
#[test]
fn early_trial_may_reach_its_next_rung_before_its_promotion() {
    let mut story = with_an_early_trial();
    story.observe(1, 1, 2, 0.8);
    story.observe(1, 1, 3, 0.5);
    story.save(1, 1, 3, 0.5);
    story.end(1, 1, AttemptEnd::Reached);
    let trial = trial(&story, 1);
    assert_eq!((trial.state.name(), trial.value), ("paused", Some(0.5)));
    let scheduler = |story: &Story| story.cluster.sweep(SweepId(0)).unwrap().scheduler().clone();
    assert_eq!(scheduler(&story).target(1), Some(1), "nobody was promoted");
    story.observe(1, 2, 1, 1.2);
    assert_eq!(scheduler(&story).target(1), Some(3));
    let mut other = with_an_early_trial();
    other.observe(1, 2, 1, 1.2);
    other.observe(1, 1, 2, 0.8);
    other.observe(1, 1, 3, 0.5);
    assert_eq!(
        scheduler(&other),
        scheduler(&story),
        "the result is the same as with a promotion before it trained"
    );
    check_promotion(story, 3);
}

/// When the sweep is resumed, regular trials continue, and those that trained ahead wait for their
/// promotion.
#[test]
fn early_trial_waits_after_a_pause() {
    let mut story = with_an_early_trial();
    let sweep = SweepId(0);
    let at = WallMs(0);
    let control = |action| vec![Command::ControlSweep { sweep, action, at }];
    story.apply(None, control(SweepAction::Pause));
    for number in [1, 2] {
        story.end(1, number, AttemptEnd::Yielded);
    }
    story.apply(None, control(SweepAction::Resume));
    story.pass(50);
    assert_eq!(trial(&story, 2).state.name(), "running");
    check_promotion(story, 1);
}
