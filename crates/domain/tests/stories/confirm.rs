//! `search.confirm`: the best trials are repeated with other seeds.

use bonfire_domain::leader::suggester;
use bonfire_domain::messages::command::{Command, SweepAction};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::spec::Limits;
use bonfire_domain::{Cluster, SweepId, view};

use super::edit::sweep;
use super::noop;
use super::story::Story;

/// What the first trials report in the search, and their means with other seeds. Trial 0 was lucky.
const RESULTS: [(f64, f64); 5] = [(1.0, 2.1), (1.5, 2.0), (1.8, 9.0), (3.0, 0.0), (4.0, 0.0)];

fn start(search: &str) -> Story {
    let mut story = Story::new();
    story.join(1, 2);
    story.submit(&noop(&format!(
        "search:\n  {search}\n  confirm: {{ trials: 3, seeds: 4 }}\n  parameters: {{ model.x: {{ min: 0.0, max: 1.0 }} }}\n"
    )));
    story
}

/// Lets the oldest running trial reach its target. False if none runs.
fn step(story: &mut Story) -> bool {
    let sweep = sweep(story);
    let Some(trial) = sweep
        .running()
        .first()
        .map(|n| sweep.trial(*n).unwrap().into_owned())
    else {
        return false;
    };
    let value = match sweep.repeat(trial.number) {
        None => RESULTS
            .get(trial.number as usize)
            .map_or(5.0, |result| result.0),
        Some(repeat) => {
            assert_eq!(trial.parameters, sweep.trial(repeat.of).unwrap().parameters);
            assert_eq!(
                (sweep.spec_of(&trial).train.seed, trial.target_epoch),
                (repeat.seed, 9)
            );
            RESULTS[repeat.of as usize].1 + [-0.25, 0.25][repeat.seed as usize % 2]
        }
    };
    story.observe(1, trial.number, trial.target_epoch, value);
    story.save(1, trial.number, trial.target_epoch, value);
    story.end(1, trial.number, AttemptEnd::Reached);
    assert_eq!(
        Cluster::decode(&story.cluster.encode()).unwrap(),
        story.cluster
    );
    true
}

fn finish(story: &mut Story) -> view::SweepDocument {
    while step(story) {}
    let document = view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap();
    assert_eq!(document.state.name(), "completed", "{}", story.text);
    document
}

#[test]
fn the_best_mean_wins_and_a_clear_loser_gets_two_seeds() {
    for scheduler in ["none", "asha", "hyperband", "median", "auto"] {
        let mut story = start(&format!(
            "limit: {{ trials: 5 }}\n  scheduler: {{ kind: {scheduler} }}"
        ));
        let document = finish(&mut story);
        let best = document.best.unwrap();
        let confirmation = document.confirmation.unwrap();
        let model = document
            .trials
            .iter()
            .find(|t| t.trial == best.trial)
            .unwrap();
        let winner = model.repeats.as_ref().unwrap_or(&model.trial);
        assert_eq!(
            (&**winner, best.value, model.epochs),
            ("story/1", 2.0, 9),
            "{scheduler}"
        );

        let seeds = confirmation
            .candidates
            .iter()
            .map(|c| (&*c.trial, c.values.len(), c.dropped));
        let expected = [
            ("story/1", 4, false),
            ("story/0", 4, false),
            ("story/2", 2, true),
        ];
        assert_eq!(
            seeds.into_iter().collect::<Vec<_>>(),
            expected,
            "{scheduler}"
        );

        assert!(confirmation.complete && confirmation.tie);
        let events = suggester::events(sweep(&story)).into_iter();
        let created =
            events.filter(|(_, e)| matches!(e, bonfire_domain::search::Event::Created { .. }));
        assert_eq!((document.trials.len(), created.count()), (15, 5));
    }
}

#[test]
fn repeats_run_after_the_time_is_over() {
    let mut story = start("limit: { time: 2s }");
    (0..3).for_each(|_| assert!(step(&mut story)));
    story.pass(2_000);
    for number in sweep(&story).running().clone() {
        story.end(1, number, AttemptEnd::Stopped);
    }
    story.pass(1_000);
    let document = finish(&mut story);
    assert_eq!(document.reason.unwrap(), "limit.time of 2 s is over");
    assert_eq!(document.best.unwrap().trial, "story/1");
}

#[test]
fn a_search_that_continues_keeps_the_repeats_of_its_candidates() {
    let mut story = start("limit: { trials: 5 }");
    let before = finish(&mut story);
    let limits = Limits {
        trials: Some(Some(6)),
        ..Limits::default()
    };
    let sweep = SweepId(0);
    let action = SweepAction::Extend { limits };
    let at = story.time().wall;
    story.apply(None, vec![Command::ControlSweep { sweep, action, at }]);
    let after = finish(&mut story);
    assert_eq!(after.trials.len(), before.trials.len() + 1);
    assert_eq!(after.confirmation, before.confirmation);
}
