//! `checkpoint.keep.trials`: examples, and random histories in which no weights may be lost that
//! anybody can still need.

#![allow(clippy::print_stdout)] // a test that fails shows its seed

use std::collections::{BTreeMap, BTreeSet};

use bonfire_domain::cluster::{Sweep, SweepState, Trial, TrialState};
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause, failed};
use bonfire_domain::spec::{Limits, TrialValue};
use bonfire_domain::view::{self, selector};
use bonfire_domain::{Cluster, Digest, LogIndex, SweepId, WallMs};

use super::edit::sweep;
use super::programs::{join, program};
use super::story::Story;

const LOSS: &str = "objective: { metric: loss, goal: minimize }";
const TWO_OBJECTIVES: &str = "objectives: [ { metric: loss }, { metric: mb, goal: minimize } ]";
const LAST: &str = "objective: { metric: loss, goal: maximize, value: last }";
const REQUIRE: &str = "require: [ metrics.mb < 0.6 ]";
const CONFIRM: &str = "confirm: { trials: 2, seeds: 2 }";
const ASHA: &str = "scheduler: { kind: asha }";

/// A search of a program with `search` as further lines, or of a built-in model if they have no
/// objective.
fn text(keep: &str, trials: u32, search: &[&str]) -> String {
    let is_program = search.iter().any(|line| line.starts_with("objective"));
    let name = if is_program { "x" } else { "model.x" };
    let rest = format!(
        "checkpoint: {{ keep: {{ trials: {keep} }} }}\nsearch:\n  sampler: {{ kind: random, seed: 1 }}\n  limit: {{ trials: {trials} }}\n  \
         parameters: {{ {name}: {{ min: 0.0, max: 1.0 }} }}\n  {}\n",
        search.join("\n  ")
    );
    if is_program {
        program(&rest)
    } else {
        super::noop(&rest)
    }
}

fn start(text: &str, slots: usize) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, slots);
    story.submit(text);
    story
}

fn holders(sweep: &Sweep) -> Vec<u32> {
    let trials = sweep.trials();
    let holders = trials.iter().filter(|trial| !trial.checkpoints.is_empty());
    holders.map(|trial| trial.number).collect()
}

/// Runs a trial for each row: the value that it saves, a later one that it does not save, and
/// whether it then fails.
#[track_caller]
fn check(keep: &str, rows: &[(Option<f64>, f64, bool)], expected: &[u32]) -> Story {
    let text = text(keep, rows.len() as u32, &[LOSS]) + "retry: { attempts: 1 }\n";
    let mut story = start(&text, 1);
    for (number, &(saved, later, fails)) in (0..).zip(rows) {
        if let Some(saved) = saved {
            story.observe(1, number, 1, saved);
            story.save(1, number, 1, saved);
        }
        story.observe(1, number, 2, later);
        let end = fails.then(|| failed(Failure::Command, "bug"));
        story.end(1, number, end.unwrap_or(AttemptEnd::Reached));
    }
    assert_eq!(sweep(&story).state, SweepState::Completed);
    assert_eq!(holders(sweep(&story)), expected, "{}", story.text);
    story
}

fn saved(value: f64) -> (Option<f64>, f64, bool) {
    (Some(value), 9.0, false)
}

#[test]
fn the_best_trials_keep_their_checkpoints() {
    let rows = [0.5, 0.2, 0.7, 0.1, 0.2].map(saved);
    check("all", &rows, &[0, 1, 2, 3, 4]);
    check("2", &rows, &[1, 3]);
    check("1", &rows, &[3]);
    // The winner has no weights, or only worse ones than the second.
    check("1", &[saved(0.5), (None, 0.1, false), saved(0.6)], &[0]);
    let stale = (Some(0.8), 0.1, false);
    check("1", &[saved(0.5), stale, saved(0.6)], &[0, 1]);
    // Failed trials can be retried, which may change their values.
    let failing = |value| (Some(value), 9.0, true);
    let rows = [saved(0.5), failing(0.9), failing(0.1), saved(0.6)];
    check("1", &rows, &[0, 1, 2]);
}

#[test]
fn commands_say_why_checkpoints_are_gone() {
    let mut story = check("1", &[saved(0.5), saved(0.1)], &[1]);
    let document = view::sweep(&story.cluster, SweepId(0), WallMs(0)).unwrap();
    let dropped: Vec<_> = document
        .trials
        .iter()
        .map(|t| t.checkpoints_dropped)
        .collect();
    assert_eq!(dropped, [true, false]);
    let space = document.space.unwrap();
    assert_eq!((space.bytes, space.trials), (1, 1));
    let error = selector::checkpoint(&story.cluster, "story/0", true).unwrap_err();
    assert!(error.to_string().contains("checkpoint.keep.trials"));
    let trial = sweep(&story).id_of(0);
    let at = WallMs(0);
    let actions = [TrialAction::Resume, TrialAction::TrainTo { epochs: 9 }];
    let resumes = actions.map(|action| Command::ControlTrial { trial, action, at });
    for command in resumes.into_iter().chain([fork(&story, 0, 1)]) {
        let effects = story.cluster.apply(LogIndex(story.index), command);
        assert!(format!("{effects:?}").contains("checkpoint.keep.trials"));
    }
}

fn fork(story: &Story, number: u32, step: u64) -> Command {
    let sweep = sweep(story);
    Command::Fork {
        request: story.index,
        parent: sweep.id_of(number),
        step,
        parameters: sweep.trial(number).unwrap().parameters.clone(),
        epochs: None,
        at: story.time().wall,
    }
}

/// Random numbers from a seed.
struct Dice(Digest);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = Digest::of(&self.0.0);
        usize::from(u16::from_le_bytes([self.0.0[0], self.0.0[1]])) % limit
    }

    /// Few different ones, so that there are ties.
    fn value(&mut self) -> f64 {
        self.below(12) as f64 / 12.0
    }
}

/// A running trial does one thing: it evaluates, saves, fails, is lost, or ends.
fn step_trial(story: &mut Story, dice: &mut Dice) {
    let running: Vec<_> = sweep(story).running().iter().copied().collect();
    let Some(&number) = running.get(dice.below(running.len().max(1))) else {
        return story.pass(200);
    };

    let trial = sweep(story).trial(number).unwrap().into_owned();
    let start = trial.parent.map_or(0, |(_, step)| step);
    let epoch = trial.epochs().max(start);
    let is_program = sweep(story).spec.program.is_some();
    let target = if is_program { 3 } else { trial.target_epoch };

    let end = match dice.below(30) {
        0 => failed(Failure::Unusable, "bug"),
        1 => AttemptEnd::Lost(LostCause::Killed),
        _ if trial.stop_request.is_some() => AttemptEnd::Stopped,
        _ if epoch >= target => AttemptEnd::Reached,
        _ => {
            let id = story.current(number);
            let epoch = target.min(epoch + 2);
            let value = [dice.value(), f64::NAN][usize::from(dice.below(25) == 0)];
            let metrics = BTreeMap::from([("mb".to_owned(), dice.value())]);
            let event = WorkerEvent::evaluation(id, epoch, epoch, value, metrics, None);
            story.report(1, "an evaluation", event);
            // The upload may be lost, and a checkpoint may have no value.
            match dice.below(8) {
                0 => {}
                1 => story.save_with(1, number, epoch, None),
                _ => story.save(1, number, epoch, value),
            }
            return;
        }
    };
    story.end(1, number, end);
}

/// A user does something that may be refused.
fn step_user(story: &mut Story, dice: &mut Dice) {
    let sweep = sweep(story);
    let at = story.time().wall;
    let number = dice.below(sweep.next as usize) as u32;
    let trial = sweep.id_of(number);
    let on_trial = |action| Command::ControlTrial { trial, action, at };
    let on_sweep = |action| Command::ControlSweep {
        sweep: trial.sweep,
        action,
        at,
    };

    let more = |trials, epochs| {
        let limits = Limits {
            trials,
            epochs,
            ..Limits::default()
        };
        on_sweep(SweepAction::Extend { limits })
    };

    let last = sweep
        .trial(number)
        .unwrap()
        .last_checkpoint()
        .map(|c| c.step);

    let command = match dice.below(9) {
        0 => on_trial(TrialAction::Stop),
        1 => on_trial(TrialAction::Resume),
        2 => on_trial(TrialAction::TrainTo { epochs: 11 }),
        3 => fork(story, number, last.unwrap_or(0)),
        4 => on_sweep(SweepAction::Retry { spec: None }),
        5 => more(Some(Some(sweep.sampled + 3)), None),
        6 => more(None, Some(12)),
        7 => on_sweep(SweepAction::Cancel { save: false }),
        _ => on_sweep(SweepAction::Stop {
            reason: "a limit".to_owned(),
        }),
    };
    story.apply(None, vec![command]);
}

/// The best value of a checkpoint that a trial of the search has evaluated itself.
fn best_saved(sweep: &Sweep) -> Option<f64> {
    let trials = sweep.trials();
    let searched = trials.iter().filter(|t| sweep.repeat(t.number).is_none());
    let values = searched.flat_map(|trial| {
        let own = trial
            .checkpoints
            .iter()
            .filter(|c| trial.parent.is_none_or(|(_, start)| start != c.step));
        own.filter_map(|c| c.value).filter(|value| !value.is_nan())
    });
    values.min_by(|a, b| sweep.spec.objective.goal.order(*a, *b))
}

/// What must hold after each step, whatever users do.
fn check_step(before: &Sweep, after: &Sweep, count: usize) {
    let is_ended =
        |trial: &Trial| matches!(trial.state, TrialState::Completed | TrialState::Pruned);
    let trials = after.trials();
    let ended = trials.iter().filter(|trial| is_ended(trial));
    let with_weights = ended.filter(|trial| !trial.checkpoints.is_empty()).count();
    let had_weights = holders(before);
    for trial in &trials {
        let number = trial.number;
        let is_empty = trial.checkpoints.is_empty();
        let is_dropped = after.has_dropped_checkpoints(number);
        assert!(is_dropped || !is_empty || !had_weights.contains(&number));
        assert!(!is_dropped || (is_empty && is_ended(trial)), "{number}");
        if is_dropped && !before.has_dropped_checkpoints(number) && after.repeat(number).is_none() {
            assert!(with_weights >= count, "{number}");
        }
    }
    let search = after.spec.search.as_ref().unwrap();
    if after.spec.objective.trial_value() == TrialValue::Best && search.require.metrics().is_empty()
    {
        let [before, after_] = [before, after].map(|sweep| best_saved(sweep).unwrap_or(f64::NAN));
        let order = after.spec.objective.goal.order(after_, before);
        assert!(order.is_le(), "the best model is lost");
    }
}

/// Runs a sweep to its end. With `users`, they interfere, also after the end.
fn history(text: &str, seed: u32, users: bool) -> Sweep {
    let mut dice = Dice(Digest::of(&seed.to_le_bytes()));
    let mut story = start(text, 1 + dice.below(3));
    let mut actions = if users { 6 } else { 0 };
    for _ in 0..2_000 {
        let before = sweep(&story).clone();
        if actions > 0 && (before.state.is_terminal() || dice.below(25) == 0) {
            actions -= 1;
            step_user(&mut story, &mut dice);
        } else if before.state.is_terminal() {
            let restored = Cluster::decode(&story.cluster.encode()).unwrap();
            let restored = restored.sweep(SweepId(0)).unwrap();
            let dropped = |sweep: &Sweep| {
                (0..sweep.next)
                    .map(|n| sweep.has_dropped_checkpoints(n))
                    .collect::<Vec<_>>()
            };
            assert_eq!(dropped(restored), dropped(&before));
            return before;
        } else {
            step_trial(&mut story, &mut dice);
        }
        let count = before.spec.checkpoint.keep_trials.unwrap_or(0);
        check_step(&before, sweep(&story), count as usize);
    }
    panic!("it does not end:\n{}", story.text);
}

const SEARCHES: [&[&str]; 10] = [
    &[LOSS],
    &[LAST],
    &[LOSS, REQUIRE],
    &[TWO_OBJECTIVES],
    &[TWO_OBJECTIVES, REQUIRE],
    &[LOSS, CONFIRM],
    &[ASHA],
    &[ASHA, CONFIRM],
    &["scheduler: { kind: median }"],
    &["scheduler: { kind: pbt, population: 4, interval: 3, quantile: 0.34 }"],
];

fn seeds() -> std::ops::Range<u32> {
    let seeds = std::env::var("BONFIRE_KEEP_SEEDS").ok();
    0..seeds.map_or(4, |seeds| seeds.parse().unwrap())
}

/// The judge is the same history in a sweep that keeps everything.
#[test]
fn the_setting_changes_no_result_and_takes_no_weights_from_winners() {
    for search in SEARCHES {
        let mut freed = 0;
        for seed in seeds() {
            println!("{search:?}, seed {seed}");
            let count = 1 + seed as usize % 2;
            let run = |keep: &str| history(&text(keep, 10, search), seed, false);
            let all = run("all");
            let few = run(&count.to_string());
            let results = |sweep: &Sweep| {
                let trials = sweep.trials();
                let results = trials
                    .iter()
                    .map(|t| (t.state, t.parent, sweep.value_of(t)));
                (results.into_iter().collect::<Vec<_>>(), sweep.best_trial())
            };
            assert_eq!(results(&few), results(&all));

            let mut rows = view::trial_rows(&all);
            rows.retain(|row| {
                row.place.is_some() && row.value.is_some_and(|value| !value.is_nan())
            });
            rows.sort_by_key(|row| row.place);
            let mut needed: BTreeSet<_> = rows.iter().take(count).map(|row| row.number).collect();
            needed.extend(all.best_trial().map(|(_, number)| number));
            needed.extend(all.pareto_front().unwrap_or_default());
            let candidates = all.comparison().map(|found| found.candidates);
            needed.extend(candidates.iter().flatten().map(|one| one.number));
            for number in needed {
                let steps = |sweep: &Sweep| {
                    sweep
                        .trial(number)
                        .unwrap()
                        .checkpoints
                        .iter()
                        .map(|c| c.step)
                        .collect::<Vec<_>>()
                };
                assert_eq!(steps(&few), steps(&all), "trial {number}");
            }
            freed += holders(&all).len() - holders(&few).len();
        }
        assert!(freed >= seeds().len(), "{search:?}: only {freed}");
    }
}

#[test]
fn whatever_users_do_only_beaten_trials_lose_their_checkpoints() {
    for search in SEARCHES {
        for seed in seeds() {
            println!("{search:?}, seed {seed}");
            history(&text(&(1 + seed % 2).to_string(), 10, search), seed, true);
        }
    }
}
