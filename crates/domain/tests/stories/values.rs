//! Which values of trials count, which files they keep, and trials that get no further.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bonfire_domain::dataset::BlobRef;
use bonfire_domain::leader::Input;
use bonfire_domain::leader::suggester;
use bonfire_domain::messages::command::{Command, SweepAction, TrialAction};
use bonfire_domain::messages::order::{WorkerEvent, WorkerStatus};
use bonfire_domain::model::allocation::JobTime;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::search::Event;
use bonfire_domain::view::{self, selector};
use bonfire_domain::{Cluster, Digest, SweepId, WorkerId};

use super::edit::{edit, sweep};
use super::programs::{join, program};
use super::story::Story;

/// A search of a program. `objective` and `search` have further settings.
fn start(trials: u32, objective: &str, search: &str) -> Story {
    let mut story = Story::new();
    join(&mut story, 1, 1);
    story.submit(&program(&format!(
        "search:\n  objective: {{ metric: loss{objective} }}\n  sampler: {{ kind: random }}\n  limit: {{ trials: {trials} }}\n  \
         parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}\n  {search}\n"
    )));
    story
}

fn document(story: &Story) -> view::SweepDocument {
    assert_eq!(
        Cluster::decode(&story.cluster.encode()).unwrap(),
        story.cluster
    );
    view::sweep(&story.cluster, SweepId(0), story.time().wall).unwrap()
}

#[track_caller]
fn check_best(story: &Story, state: &str, expected: Option<(&str, f64)>) {
    let document = document(story);
    let best = document
        .best
        .as_ref()
        .map(|best| (&*best.trial, best.value));
    assert_eq!(
        (document.state.name(), best),
        (state, expected),
        "{}",
        story.text
    );
}

fn observe(story: &mut Story, number: u32, values: &[f64]) {
    for (epoch, value) in (1..).zip(values) {
        story.observe(1, number, epoch, *value);
    }
}

fn complete(story: &mut Story, number: u32, values: &[f64]) {
    observe(story, number, values);
    story.end(1, number, AttemptEnd::Reached);
}

fn crash(story: &mut Story, number: u32) {
    story.end(1, number, failed(Failure::Command, "bug"));
}

fn replace(story: &mut Story, number: u32, step: u64, value: f64, steps: RangeInclusive<u64>) {
    let id = story.current(number);
    let event = WorkerEvent::evaluation(id, step, step, value, BTreeMap::new(), Some(steps));
    story.report(1, "replaces values", event);
}

/// The values that the sampler learns.
fn learnt(story: &Story) -> Vec<f64> {
    let value = |(_, event)| match event {
        Event::Observed { value, .. } => Some(value),
        _ => None,
    };
    suggester::events(sweep(story))
        .into_iter()
        .filter_map(value)
        .collect()
}

#[test]
fn a_failed_trial_has_the_value_of_its_best_checkpoint() {
    for (saved, expected) in [(false, ("story/1", 0.5)), (true, ("story/0", 0.3))] {
        let mut story = start(2, "", "");
        observe(&mut story, 0, &[0.3, 0.1]);
        if saved {
            story.save(1, 0, 1, 0.3);
        }
        crash(&mut story, 0);
        complete(&mut story, 1, &[0.5]);
        check_best(&story, "completed", Some(expected));
        assert_eq!(document(&story).trials[0].value, saved.then_some(0.3));
    }
}

#[test]
fn a_sweep_whose_only_trial_fails_has_failed() {
    let mut story = start(1, "", "");
    observe(&mut story, 0, &[0.3]);
    story.save(1, 0, 1, 0.3);
    crash(&mut story, 0);
    check_best(&story, "failed", Some(("story/0", 0.3)));
    assert_eq!(document(&story).reason.unwrap(), "its only trial failed");
}

#[test]
fn the_spec_chooses_the_best_last_or_mean_value() {
    for (value, winner, step, sampler) in [
        (
            "best",
            ("story/0", 1.0),
            1,
            &[1.0, 9.0, 7.0, 2.0, 3.0, 4.0][..],
        ),
        ("last", ("story/1", 2.0), 2, &[9.0, 2.0, 4.0]),
        ("mean", ("story/2", 3.5), 2, &[5.0, 4.5, 3.5]),
    ] {
        let mut story = start(3, &format!(", value: {value}"), "");
        observe(&mut story, 0, &[1.0, 9.0]);
        story.save(1, 0, 1, 1.0);
        story.save(1, 0, 2, 9.0);
        story.end(1, 0, AttemptEnd::Reached);
        complete(&mut story, 1, &[7.0, 2.0]);
        complete(&mut story, 2, &[3.0, 4.0]);
        check_best(&story, "completed", Some(winner));
        let checkpoint = selector::checkpoint(&story.cluster, "story/0", true);
        assert_eq!(
            (checkpoint.unwrap().1, &learnt(&story)[..]),
            (step, sampler)
        );
    }
}

#[test]
fn values_after_the_checkpoint_of_a_restart_are_discarded() {
    let mut story = start(2, "", "");
    complete(&mut story, 0, &[0.3]);
    observe(&mut story, 1, &[0.6, 0.2, 0.1]);
    story.save(1, 1, 1, 0.6);
    story.end(1, 1, AttemptEnd::Yielded);
    replace(&mut story, 1, 2, 0.05, 2..=u64::MAX);
    check_best(&story, "running", Some(("story/1", 0.05)));
    replace(&mut story, 1, 3, 0.7, 2..=2);
    story.end(1, 1, AttemptEnd::Reached);
    check_best(&story, "completed", Some(("story/0", 0.3)));
    assert_eq!(document(&story).trials[1].value, Some(0.6));
    assert_eq!(learnt(&story), [0.3, 0.6, 0.7]);
}

#[test]
fn a_discarded_evaluation_no_longer_meets_a_requirement() {
    let mut story = start(1, "", "require: [metrics.mb < 5]");
    for (mb, replaces) in [(1.0, None), (9.0, Some(0..=u64::MAX))] {
        let metrics = BTreeMap::from([("mb".to_owned(), mb)]);
        let event = WorkerEvent::evaluation(story.current(0), 1, 1, 0.5, metrics, replaces);
        story.report(1, "a value", event);
    }
    check_best(&story, "running", None);
    assert_eq!(document(&story).trials[0].feasible, Some(false));
}

/// Completes a trial that has written a small file, and a large one if `is_large`.
fn complete_with_files(story: &mut Story, number: u32, value: f64, is_large: bool) {
    let file = |name: &str| {
        let digest = Digest::of(format!("{name} {number}").as_bytes());
        (name.to_owned(), BlobRef { digest, bytes: 1 })
    };
    let large: Vec<_> = is_large.then(|| "model".to_owned()).into_iter().collect();
    let files = large.iter().map(|name| file(name)).chain([file("log")]);
    observe(story, number, &[value]);
    let event = WorkerEvent::kept(story.current(number), files.collect(), large, Vec::new());
    story.report(1, "files", event);
    story.end(1, number, AttemptEnd::Reached);
}

fn with_model(story: &Story) -> Vec<u32> {
    let has_model = |number: &u32| {
        let artifacts = story
            .cluster
            .library()
            .artifacts(sweep(story).id_of(*number));
        artifacts.is_some_and(|artifacts| artifacts.contains_key("model"))
    };
    (0..sweep(story).next).filter(has_model).collect()
}

#[test]
fn only_the_best_trial_keeps_its_large_files() {
    let mut story = start(4, "", "");
    let trials = [
        (0.5, true, 0),
        (0.7, true, 0),
        (0.3, true, 2),
        (0.1, false, 2),
    ];
    for (number, (value, is_large, holder)) in (0..).zip(trials) {
        complete_with_files(&mut story, number, value, is_large);
        assert_eq!(with_model(&story), [holder]);
    }
    assert!(document(&story).trials[0].not_kept[0].ends_with("keep): model"));
    assert_eq!(story.cluster.library().blobs().referenced().count(), 5);
}

#[test]
fn a_winner_that_is_confirmed_afterwards_has_a_model() {
    let mut story = start(2, "", "");
    complete_with_files(&mut story, 0, 0.5, true);
    complete_with_files(&mut story, 1, 0.4, true);
    edit(&mut story, "search.confirm.seeds=2");
    while let Some(&number) = sweep(&story).running().first() {
        let of = sweep(&story).repeat(number).unwrap().of;
        complete_with_files(&mut story, number, [0.5, 0.9][of as usize], true);
    }
    let model = with_model(&story)[..]
        .try_into()
        .map(|[n]: [u32; 1]| n)
        .unwrap();
    assert_eq!(sweep(&story).repeat(model).unwrap().of, 0);
    check_best(&story, "completed", Some((&format!("story/{model}"), 0.5)));
}

#[test]
fn a_retried_trial_competes_with_the_confirmed_winner() {
    let mut story = start(3, "", "confirm: { trials: 2, seeds: 2 }");
    let finish = |story: &mut Story| {
        while let Some(&number) = sweep(story).running().first() {
            let of = sweep(story)
                .repeat(number)
                .map_or(number, |repeat| repeat.of);
            complete(story, number, &[f64::from(of + 1)]);
        }
    };
    crash(&mut story, 0);
    finish(&mut story);
    check_best(&story, "completed", Some(("story/1", 2.0)));
    let action = SweepAction::Retry { spec: None };
    let at = story.time().wall;
    story.apply(
        None,
        vec![Command::ControlSweep {
            sweep: SweepId(0),
            action,
            at,
        }],
    );
    finish(&mut story);
    check_best(&story, "completed", Some(("story/0", 1.0)));
}

/// Runs the only trial in jobs of two seconds until it fails, or in ten. `saves`: whether it saves
/// in a job. Returns the number of jobs.
fn count_jobs(ran_ms: u64, saves: fn(u64) -> bool) -> u64 {
    let mut story = start(1, "", "");
    for job in 1..=10 {
        story.now += ran_ms;
        if saves(job) {
            story.save(job, 0, job, 0.5);
        }
        let status = WorkerStatus {
            attempts: vec![story.current(0)],
            leaving: true,
            job_time: Some(JobTime {
                left_ms: 0,
                total_ms: 2_000,
            }),
            ..WorkerStatus::default()
        };
        let worker = WorkerId(job);
        story.event("the time is over", Input::Heartbeat { worker, status });
        story.end(job, 0, AttemptEnd::Yielded);
        if let Some(reason) = &document(&story).trials[0].reason {
            assert!(reason.contains("ask for longer jobs"), "{reason}");
            return job;
        }
        join(&mut story, job + 1, 1);
    }
    10
}

#[test]
fn a_trial_fails_if_jobs_are_too_short_for_its_next_checkpoint() {
    assert_eq!(count_jobs(2_000, |job| job == 1), 4);
    assert_eq!(count_jobs(2_000, |job| job % 3 == 1), 10);
    assert_eq!(count_jobs(500, |job| job == 1), 10);
}

#[test]
fn the_mean_of_a_trial_that_was_cut_short_does_not_win() {
    let mut story = start(2, ", value: mean", "");
    complete(&mut story, 0, &[1.0, 5.0]);
    observe(&mut story, 1, &[2.0]);
    let trial = story.current(1).trial;
    let at = story.time().wall;
    let action = TrialAction::Stop;
    story.apply(None, vec![Command::ControlTrial { trial, action, at }]);
    story.end(1, 1, AttemptEnd::Stopped);
    check_best(&story, "completed", Some(("story/0", 3.0)));
}
