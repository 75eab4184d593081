//! `search.limit.parallel`, and edits of running sweeps.

use bonfire_domain::cluster::{Sweep, SweepState, TrialState, plan_edit};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::{Cluster, LogIndex, SweepId};

use super::noop;
use super::story::Story;

pub fn sweep(story: &Story) -> &Sweep {
    story.cluster.sweep(SweepId(0)).unwrap()
}

fn start(slots: usize, sampler: &str, limit: &str, range: &str) -> Story {
    let mut story = Story::new();
    story.join(1, slots);
    story.submit(&noop(&format!(
        "search:\n  sampler: {{ kind: {sampler} }}\n  limit: {{ {limit} }}\n  parameters: {{ model.x: {{ {range} }} }}\n"
    )));
    story
}

pub fn command(story: &Story, set: &str) -> Result<Command, String> {
    let (path, value) = set.split_once('=').unwrap();
    let edit = plan_edit(sweep(story), &[(path.to_owned(), value.to_owned())])?;
    let what = edit.changes.join("; ");
    Ok(edit.command(SweepId(0), what, story.time().wall))
}

#[track_caller]
pub fn edit(story: &mut Story, set: &str) {
    story.apply(None, vec![command(story, set).unwrap()]);
    assert_eq!(
        Cluster::decode(&story.cluster.encode()).unwrap(),
        story.cluster
    );
}

pub fn refusal(story: &Story, command: Command) -> Refusal {
    let effects = story
        .cluster
        .clone()
        .apply(LogIndex(story.index + 1), command);
    match &effects[..] {
        [Effect::Refused(refusal)] => refusal.clone(),
        other => panic!("{other:?}"),
    }
}

fn x(story: &Story, number: u32) -> f64 {
    sweep(story).trial(number).unwrap().parameters["model.x"]
        .as_f64()
        .unwrap()
}

/// Runs the sweep to its end, and returns `model.x` of its completed trials.
fn finish(story: &mut Story) -> Vec<f64> {
    while let Some(number) = sweep(story).running().first().copied() {
        if sweep(story).trial(number).unwrap().stop_request.is_some() {
            story.end(1, number, AttemptEnd::Yielded);
            continue;
        }
        story.observe(1, number, 9, x(story, number));
        story.end(1, number, AttemptEnd::Reached);
    }
    assert_eq!(sweep(story).state.name(), "completed", "{}", story.text);
    let trials = sweep(story).trials();
    let completed = trials.iter().filter(|t| t.state == TrialState::Completed);
    completed.map(|trial| x(story, trial.number)).collect()
}

#[test]
fn a_time_limit_that_is_added_later_counts_no_waiting() {
    let mut story = Story::new();
    story.submit(&noop(
        "search:\n  sampler: { kind: random }\n  limit: { trials: 9 }\n  parameters: { model.x: { min: 0.0, max: 1.0 } }\n",
    ));
    story.pass(3_600_000);
    story.join(1, 2);
    story.pass(5_000);

    edit(&mut story, "search.limit.time=10s");
    assert_eq!(sweep(&story).running_ms(story.time().wall), 5_000);
    story.pass(4_000);
    assert_eq!(sweep(&story).state, SweepState::Running);
    story.pass(2_000);
    assert_ne!(sweep(&story).state, SweepState::Running);
}

#[test]
fn no_more_trials_run_than_the_limit_allows() {
    let mut story = start(6, "random", "trials: 9, parallel: 2", "min: 0.0, max: 1.0");
    let running = |story: &Story| sweep(story).running().iter().copied().collect::<Vec<_>>();
    assert_eq!(running(&story), [0, 1]);
    assert!(story.leader.situation(&story.cluster).demands.is_empty());
    story.end(1, 0, AttemptEnd::Reached);
    assert_eq!(running(&story), [1, 2]);
    edit(&mut story, "search.limit.parallel=3");
    assert_eq!(running(&story), [1, 2, 3]);
    edit(&mut story, "search.limit.parallel=1");
    for number in [2, 3] {
        assert!(
            story.text.contains(&format!("Stop {number}#1 save true")),
            "{}",
            story.text
        );
        story.end(1, number, AttemptEnd::Yielded);
    }
    assert_eq!(running(&story), [1]);
    let why = story
        .leader
        .why_trial(story.time(), &story.cluster, story.current(2).trial);
    assert!(why[0].contains("search.limit.parallel is 1"), "{why:?}");
    story.submit(&noop("resources: { workers: 5 }").replace("story", "other"));
    assert_eq!(story.cluster.sweep(SweepId(1)).unwrap().running().len(), 1);
}

#[test]
fn only_trials_that_had_started_lie_outside_a_narrower_range() {
    for sampler in ["random", "auto"] {
        let mut story = start(1, sampler, "trials: 14", "min: 0.0, max: 1.0");
        edit(&mut story, "search.parameters.model.x.max=0.01");
        let values = finish(&mut story);
        assert_eq!(values.len(), 14, "{sampler}");
        assert!(
            values[0] > 0.01 && values[1..].iter().all(|x| *x <= 0.01),
            "{values:?}"
        );
    }
}

#[test]
fn a_grid_tries_each_value_of_its_last_list_once() {
    let mut story = start(1, "grid", "", "values: [0.1, 0.2, 0.3]");
    edit(&mut story, "search.parameters.model.x.values=[0.1, 0.3]");
    edit(
        &mut story,
        "search.parameters.model.x.values=[0.1, 0.2, 0.3, 0.4]",
    );
    let mut values = finish(&mut story);
    values.sort_by(f64::total_cmp);
    assert_eq!(values, [0.1, 0.2, 0.3, 0.4]);
    let late = command(&story, "resources.priority=1").unwrap();
    assert_eq!(
        refusal(&story, late).to_string(),
        "cannot edit the sweep: it is completed"
    );
}

#[test]
fn a_given_point_is_tried_next_and_once() {
    let mut story = start(1, "auto", "trials: 4", "min: 0.0, max: 1.0");
    edit(&mut story, "search.start=[{ model.x: 0.25 }]");
    story.end(1, 0, AttemptEnd::Reached);
    let again = command(&story, "search.start=[{ model.x: 0.25 }]");
    assert_eq!(
        again.unwrap_err(),
        "search.start: story/1 already has these parameters"
    );
    edit(&mut story, "search.start=[{ model.x: 0.75 }]");
    let values = finish(&mut story);
    assert_eq!(values[1..3], [0.25, 0.75]);
    assert!(![0.25, 0.75].contains(&values[3]), "{values:?}");
}

#[test]
fn the_limit_of_trials_can_fall_to_those_that_have_started() {
    let mut story = start(2, "random", "trials: 20", "min: 0.0, max: 1.0");
    let refused = refusal(&story, command(&story, "search.limit.trials=1").unwrap());
    assert!(
        refused
            .to_string()
            .contains("2 trials have already started"),
        "{refused}"
    );
    edit(&mut story, "search.limit.trials=3");
    assert_eq!(finish(&mut story).len(), 3);
}

#[test]
fn what_was_prepared_before_an_edit_is_refused() {
    let mut story = start(1, "auto", "trials: 4", "min: 0.0, max: 1.0");
    let other_edit = command(&story, "resources.priority=1").unwrap();
    let suggestion = Command::CreateTrials {
        sweep: SweepId(0),
        first: 1,
        seen: sweep(&story).last_event(),
        parameters: story.suggester.suggest(SweepId(0), 1, 1).0,
        exhausted: None,
        at: story.time().wall,
    };
    edit(&mut story, "search.parameters.model.x.max=0.01");
    for command in [other_edit, suggestion] {
        assert_eq!(refusal(&story, command), Refusal::SpecChanged);
    }
}

#[test]
fn an_ended_sweep_continues_with_more_values_or_trials() {
    let mut story = start(2, "grid", "", "values: [0.1, 0.2]");
    finish(&mut story);
    edit(
        &mut story,
        "search.parameters.model.x.values=[0.1, 0.2, 0.3]",
    );
    assert_eq!(finish(&mut story).len(), 3);
    assert_eq!(x(&story, 2), 0.3);

    let mut story = start(2, "random", "trials: 2", "min: 0.0, max: 0.1");
    finish(&mut story);
    for (set, advice) in [
        (
            "search.parameters.model.x.max=1.0",
            "also set search.limit.trials to more than 2",
        ),
        ("search.limit.trials=1", "cannot be lower"),
    ] {
        let refused = refusal(&story, command(&story, set).unwrap()).to_string();
        assert!(refused.contains(advice), "{refused}");
    }
    edit(&mut story, "search.limit.trials=5");
    assert_eq!(finish(&mut story).len(), 5);
}
