//! Sweeps and trials that continue after their end with raised limits.

use bonfire_domain::cluster::{Sweep, SweepState};
use bonfire_domain::leader::suggester::{self, Suggester};
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};
use bonfire_domain::spec::Limits;
use bonfire_domain::{Cluster, LogIndex, SweepId, TrialId, WallMs};

use super::story::Story;
use super::{SOBOL, noop};

const SWEEP: SweepId = SweepId(0);

fn sweep(story: &Story) -> &Sweep {
    story.cluster.sweep(SWEEP).unwrap()
}

/// A finished search: trial i has the value i + 1/epoch, or fails if `fails` says so.
fn trained(scheduler: &str, trials: u32, fails: impl Fn(u32) -> bool) -> Story {
    let mut story = Story::new();
    story.join(1, 1);
    let search = SOBOL.replace("SCHEDULER", scheduler);
    story.submit(&noop(
        &search.replace("trials: 3", &format!("trials: {trials}")),
    ));
    train(&mut story, fails);
    story
}

/// Trains all trials that the leader starts, until nothing runs.
fn train(story: &mut Story, fails: impl Fn(u32) -> bool) {
    while let Some(number) = sweep(story).running().first().copied() {
        if fails(number) {
            let failure = Failure::NonFinite { step: 1 };
            let detail = String::new();
            story.end(1, number, AttemptEnd::Failed { failure, detail });
            continue;
        }
        let trial = sweep(story).trial(number).unwrap().into_owned();
        let from = trial.epochs() + 1;
        let target = trial.target_epoch;
        for epoch in from..=target {
            let value = f64::from(number) + 1.0 / epoch as f64;
            story.observe(1, number, epoch, value);
        }
        story.save(1, number, target, f64::from(number));
        story.end(1, number, AttemptEnd::Reached);
    }
}

fn epochs(story: &Story) -> Vec<u64> {
    sweep(story).trials().iter().map(|t| t.epochs()).collect()
}

fn states(story: &Story) -> Vec<&'static str> {
    let trials = sweep(story).trials();
    trials.iter().map(|t| t.state.name()).collect()
}

fn extend(limits: Limits) -> Command {
    let action = SweepAction::Extend { limits };
    let sweep = SWEEP;
    let at = WallMs(2_000_000);
    Command::ControlSweep { sweep, action, at }
}

fn trials(count: u32) -> Limits {
    let trials = Some(Some(count));
    Limits {
        trials,
        ..Limits::default()
    }
}

fn longer(epochs: u32, scheduler_max: Option<u64>) -> Limits {
    Limits {
        epochs: Some(epochs),
        scheduler_max,
        ..Limits::default()
    }
}

/// Checks the refusal of a command, and that it changed nothing.
#[track_caller]
fn check_refused(story: &Story, command: Command, words: &str) {
    let mut cluster = story.cluster.clone();
    let effects = cluster.apply(LogIndex(story.index + 1), command);
    let [Effect::Refused(refusal)] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert!(refusal.to_string().contains(words), "{refusal}");
    let now = |cluster: &Cluster| {
        let sweep = cluster.sweep(SWEEP).unwrap();
        (
            sweep.state.clone(),
            sweep.spec_text.clone(),
            sweep.counts().clone(),
        )
    };
    assert_eq!(now(&cluster), now(&story.cluster));
}

#[test]
fn ended_sweep_continues_with_more_trials() {
    for scheduler in ["none", "median", "plateau"] {
        let mut story = trained(scheduler, 3, |_| false);
        assert_eq!(sweep(&story).state, SweepState::Completed);
        let first = sweep(&story).trial(0).unwrap().into_owned();
        story.apply(None, vec![extend(trials(5))]);
        train(&mut story, |_| false);
        assert_eq!(sweep(&story).state, SweepState::Completed, "{}", story.text);
        assert_eq!(sweep(&story).trials().len(), 5, "{scheduler}");
        assert_eq!(
            *sweep(&story).trial(0).unwrap(),
            first,
            "old trials are unchanged"
        );
        let restored = Cluster::decode(&story.cluster.encode()).unwrap();
        assert_eq!(restored, story.cluster);
    }
}

#[test]
fn with_more_epochs_every_trial_continues() {
    let mut story = trained("none", 3, |_| false);
    assert_eq!(epochs(&story), [9, 9, 9]);
    story.apply(None, vec![extend(longer(12, None))]);
    train(&mut story, |_| false);
    assert_eq!(epochs(&story), [12, 12, 12]);
    assert_eq!(states(&story), ["completed"; 3]);
    assert_eq!(
        sweep(&story).spec.train.epochs,
        12,
        "the learning rate schedule uses the new length"
    );
}

#[test]
fn asha_promotes_the_best_to_a_new_last_rung() {
    let mut story = trained("asha", 27, |_| false);
    let count_at = |story: &Story, end: u64| epochs(story).iter().filter(|e| **e == end).count();
    assert_eq!((count_at(&story, 9), count_at(&story, 27)), (3, 0));
    let why = sweep(&story).trial(26).unwrap().why();
    assert_eq!(why.as_deref(), Some("was not promoted beyond epoch 1"));
    story.apply(None, vec![extend(longer(27, Some(27)))]);
    train(&mut story, |_| false);
    assert_eq!(
        (count_at(&story, 9), count_at(&story, 27)),
        (2, 1),
        "{:?}",
        epochs(&story)
    );
    assert_eq!(epochs(&story)[0], 27);
    assert!(sweep(&story).scheduler().unpromoted().is_empty());
}

#[test]
fn auto_trains_the_best_of_a_few_trials_to_the_end_also_after_more_epochs() {
    let mut story = trained("auto", 3, |_| false);
    assert_eq!(epochs(&story), [9, 2, 2]);
    story.apply(None, vec![extend(longer(81, Some(81)))]);
    train(&mut story, |_| false);
    assert_eq!(epochs(&story), [81, 2, 2]);
    assert_eq!(states(&story), ["completed", "pruned", "pruned"]);
}

/// Trials that waited at a rung when the sweep ended are compared with the new ones, as if all had
/// been created at the start.
#[test]
fn new_trials_can_promote_old_ones() {
    for kind in ["asha", "hyperband", "pasha"] {
        let mut story = trained(kind, 5, |_| false);
        story.apply(None, vec![extend(trials(27))]);
        train(&mut story, |_| false);
        let uninterrupted = trained(kind, 27, |_| false);
        let sorted_epochs = |story: &Story| {
            let mut epochs = epochs(story);
            epochs.sort_unstable();
            epochs
        };
        assert_eq!(
            sorted_epochs(&story),
            sorted_epochs(&uninterrupted),
            "{kind}"
        );
        assert_eq!(sweep(&story).state, SweepState::Completed);
    }
}

#[test]
fn sampler_continues_as_if_the_sweep_had_not_ended() {
    let search = SOBOL.replace("kind: sobol, seed: 1", "kind: tpe, seed: 1");
    let run = |limit: u32, more: Option<u32>| {
        let mut story = Story::new();
        story.join(1, 1);
        let search = search.replace("SCHEDULER", "none");
        story.submit(&noop(
            &search.replace("trials: 3", &format!("trials: {limit}")),
        ));
        train(&mut story, |_| false);
        if let Some(more) = more {
            story.apply(None, vec![extend(trials(more))]);
            train(&mut story, |_| false);
        }
        let trials = sweep(&story).trials();
        trials
            .iter()
            .map(|t| t.parameters.clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(run(10, Some(16)), run(16, None));
}

#[test]
fn failed_sweep_continues_and_old_failures_do_not_count() {
    let fails = |number: u32| number < 8;
    let mut story = trained("none", 12, fails);
    assert_eq!(sweep(&story).state, SweepState::Failed);
    assert_eq!(
        sweep(&story).reason.as_deref(),
        Some("8 of 8 trials failed (limit.failed_trials)")
    );
    story.apply(None, vec![extend(Limits::default())]);
    train(&mut story, |number| fails(number) || number == 9);
    assert_eq!(sweep(&story).state, SweepState::Completed, "{}", story.text);
    assert_eq!(
        states(&story)[8..],
        ["completed", "failed", "completed", "completed"]
    );
}

#[test]
fn a_third_of_failed_trials_ends_a_sweep_only_with_an_explicit_limit() {
    let fails = |number: u32| number % 3 == 1;
    let story = trained("none", 40, fails);
    assert_eq!(sweep(&story).state, SweepState::Completed);
    let mut story = Story::new();
    story.join(1, 1);
    let search = SOBOL.replace("SCHEDULER", "none");
    story.submit(&noop(
        &search.replace("trials: 3", "trials: 40, failed_trials: 5"),
    ));
    train(&mut story, fails);
    let reason = "5 trials failed (limit.failed_trials)";
    assert_eq!(sweep(&story).reason.as_deref(), Some(reason));
    let more = Limits {
        failed_trials: Some(Some(30)),
        ..Limits::default()
    };
    story.apply(None, vec![extend(more)]);
    train(&mut story, fails);
    assert_eq!(sweep(&story).trials().len(), 40);
    assert_eq!(sweep(&story).state, SweepState::Completed);
}

#[test]
fn impossible_extensions_are_refused() {
    let story = trained("none", 3, |_| false);
    check_refused(
        &story,
        extend(Limits::default()),
        "all its 3 trials have ended",
    );
    check_refused(
        &story,
        extend(trials(2)),
        "search.limit.trials is 3 and not 2",
    );
    check_refused(
        &story,
        extend(longer(3, None)),
        "train.epochs is 9 and not 3",
    );
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    check_refused(&story, extend(longer(12, None)), "pause it first");
    let refused = Refusal::NotExtended {
        problem: "x".to_owned(),
    };
    assert_eq!(refused.to_string(), "x");
}

#[test]
fn one_trial_trains_longer_than_its_sweep() {
    let mut story = trained("none", 3, |_| false);
    let longer = |epochs| Command::ControlTrial {
        trial: TrialId {
            sweep: SWEEP,
            number: 1,
        },
        action: TrialAction::TrainTo { epochs },
        at: WallMs(2_000_000),
    };
    check_refused(&story, longer(9), "it has trained 9 epochs");
    story.text.clear();
    story.apply(None, vec![longer(20)]);
    assert!(
        story.text.contains("Start 1#2 from step 9 until 20"),
        "{}",
        story.text
    );
    let trial = sweep(&story).trial(1).unwrap().into_owned();
    assert_eq!(sweep(&story).spec_of(&trial).train.epochs, 20);
    train(&mut story, |_| false);
    assert_eq!(
        (epochs(&story), states(&story)),
        (vec![9, 20, 9], vec!["completed"; 3])
    );
    assert_eq!(sweep(&story).state, SweepState::Completed);
}

#[test]
fn a_resumed_trial_may_take_longer_than_the_limit_of_its_sweep() {
    let mut story = Story::new();
    story.join(1, 1);
    let search = SOBOL.replace("SCHEDULER", "none");
    story.submit(&noop(&search.replace("trials: 3", "trials: 3, time: 10m")));
    story.observe(1, 0, 1, 0.5);
    let by_ms = -10 * 60_000;
    story.apply(None, vec![Command::ShiftTimes { by_ms }]);
    story.pass(100);
    while let Some(number) = sweep(&story).running().first().copied() {
        story.end(1, number, AttemptEnd::Stopped);
    }
    assert!(sweep(&story).state.is_terminal(), "{}", story.text);
    let trial = story.current(0).trial;
    let at = story.time().wall;
    let action = TrialAction::Resume;
    story.apply(None, vec![Command::ControlTrial { trial, action, at }]);
    story.pass(100);
    assert_eq!(sweep(&story).state, SweepState::Running, "{}", story.text);
    assert_eq!(states(&story)[0], "running");
}

/// Stops the first trial after one epoch and resumes it.
#[track_caller]
fn check_resumed(scheduler: &str, resume: TrialAction, expected: u64) {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", scheduler)));
    story.observe(1, 0, 1, 1.0);
    let trial = story.current(0).trial;
    let at = story.time().wall;
    let control = |story: &mut Story, action| {
        let action = story.cluster.action_on_trial(trial, action);
        story.apply(None, vec![Command::ControlTrial { trial, action, at }]);
    };
    control(&mut story, TrialAction::Stop);
    story.end(1, 0, AttemptEnd::Yielded);
    control(&mut story, resume);
    train(&mut story, |_| false);
    let found = (epochs(&story)[0], states(&story)[0]);
    assert_eq!(found, (expected, "completed"), "{scheduler}");
}

#[test]
fn a_trial_that_was_stopped_between_rungs_is_resumed_to_the_end() {
    let asha = "asha, min: 3, max: 9, eta: 3";
    check_resumed(asha, TrialAction::Resume, 9);
    let shorter = TrialAction::TrainTo { epochs: 5 };
    check_resumed(asha, shorter, 5);
    check_resumed("none", shorter, 5);
}

#[test]
fn a_trial_continues_although_its_worker_was_lost_when_the_sweep_stopped() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    let reason = "limit.time is over".to_owned();
    let at = story.time().wall;
    let stop = Command::ControlSweep {
        sweep: SWEEP,
        action: SweepAction::Stop { reason },
        at,
    };
    story.apply(None, vec![stop]);
    story.end(1, 0, AttemptEnd::Lost(LostCause::Killed));
    story.end(1, 1, AttemptEnd::Stopped);
    assert_eq!(states(&story), ["cancelled"; 3]);
    story.apply(None, vec![extend(trials(4))]);
    train(&mut story, |_| false);
    assert_eq!(states(&story), ["completed"; 4]);
}

#[test]
fn a_trial_can_be_resumed_while_its_sweep_stops() {
    let mut story = Story::new();
    story.join(1, 1);
    story.submit(&noop(&SOBOL.replace("SCHEDULER", "none")));
    let at = story.time().wall;
    let cancel = Command::ControlSweep {
        sweep: SWEEP,
        action: SweepAction::Cancel { save: false },
        at,
    };
    story.apply(None, vec![cancel]);
    assert_eq!(states(&story), ["running", "running", "cancelled"]);
    let trial = story.current(2).trial;
    let action = TrialAction::Resume;
    story.apply(None, vec![Command::ControlTrial { trial, action, at }]);
    for number in 0..2 {
        story.end(1, number, AttemptEnd::Stopped);
    }
    train(&mut story, |_| false);
    assert_eq!(states(&story), ["cancelled", "cancelled", "completed"]);
    assert_eq!(sweep(&story).state, SweepState::Completed);
}

/// A sampler can be rebuilt from a state with reopened trials.
#[test]
fn sampler_is_rebuilt_from_reopened_trials() {
    let mut story = trained("asha", 9, |_| false);
    story.apply(None, vec![extend(trials(18))]);
    train(&mut story, |_| false);
    let mut suggester = Suggester::new();
    suggester.rebuild(&story.cluster);
    assert!(suggester::events(sweep(&story)).len() > 18);
}

#[test]
fn shifted_clock_does_not_change_running_time() {
    let day_ms: i64 = 86_400_000;
    for by_ms in [2 * day_ms, -10 * 60_000] {
        let mut story = Story::new();
        story.join(1, 1);
        let search = SOBOL.replace("SCHEDULER", "none");
        story.submit(&noop(&search.replace("trials: 3", "trials: 3, time: 10m")));
        story.pass(60_000);
        let before = story.time().wall;
        let ran = sweep(&story).running_ms(before);
        story.apply(None, vec![Command::ShiftTimes { by_ms }]);
        let after = WallMs(before.0.saturating_add_signed(by_ms));
        assert_eq!(sweep(&story).running_ms(after), ran, "{by_ms}");
        assert_eq!(ran, 60_000);
    }
}
