#![allow(clippy::unwrap_used)]
use serde_json::json;

use super::*;
use crate::cluster::Cluster;
use crate::command::Command;
use crate::id::WallMs;
use crate::origin::Origin;
use crate::spec::{StoredDeploymentSpec, check};

fn spec(rest: &str) -> String {
    let text = format!("kind: sweep\nversion: 1\nname: s\n{rest}");
    check(text.as_bytes(), &[]).unwrap().canonical()
}

/// The step for a deployment that serves version 1, with these keys in `on_drift`.
fn step(retraining: &Retraining, on_drift: Value, rollout: Option<Rollout>) -> Option<Step> {
    let file = json!({ "model": "m@live", "monitor": { "on_drift": on_drift } });
    let situation = Situation {
        cluster: &Cluster::default(),
        name: "-d",
        deployment: &StoredDeploymentSpec::from(file),
        spec: Some(&spec("command: [train]\nfiles: []")),
        served: Some(1),
        rollout: rollout.as_ref(),
        origin: &Origin::default(),
        at: WallMs(5),
    };
    decide(retraining, &situation)
}

fn reason(retraining: &Retraining) -> Option<String> {
    match step(retraining, json!({ "run": "a" }), None)? {
        Step::Store(stored) => stored.reason,
        _ => None,
    }
}

fn in_state(state: State) -> Retraining {
    let wanted = Retraining::wanted(&[], "drift", Some(1), 0);
    wanted.unwrap().in_state(state)
}

fn compared(goal: Goal, served: f64, new: f64) -> Comparison {
    let metric = "x".to_owned();
    Comparison {
        metric,
        goal,
        served,
        new,
    }
}

fn next(rest: &str) -> NextSweep {
    let (spec, dataset) = (spec(rest), None);
    NextSweep { spec, dataset }
}

#[test]
fn only_a_worse_model_is_refused() {
    for (goal, new, is_refused) in [
        (Goal::Maximize, 0.4, true),
        (Goal::Maximize, 0.5, false),
        (Goal::Maximize, 0.6, false),
        (Goal::Minimize, 0.4, false),
        (Goal::Minimize, 0.6, true),
        (Goal::Minimize, f64::NAN, true),
    ] {
        let result = JobResult::Judged {
            comparison: Ok(compared(goal, 0.5, new)),
            refit: next("command: [train]\nfiles: []"),
        };
        let judged = in_state(State::Judging).accept(result, 0).unwrap();
        let expected = is_refused.then(|| "the new model has a worse x".to_owned());
        assert_eq!(reason(&judged), expected, "{goal:?} {new}");
    }
}

#[test]
fn predictions_may_differ_if_labels_show_that_the_model_is_better() {
    let differ = |new: Option<f64>, on_drift: Value| {
        let registered = Retraining {
            version: Some(2),
            comparison: new.map(|new| compared(Goal::Maximize, 0.5, new)),
            ..in_state(State::Registered)
        };
        match step(&registered, on_drift, None) {
            Some(Step::RollOut(_, settings)) => settings.differ,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(differ(Some(0.9), json!({ "run": "a" })), 100);
    assert_eq!(differ(Some(0.5), json!({ "run": "a" })), 10);
    assert_eq!(differ(None, json!({ "run": "a" })), 10);
    assert_eq!(differ(Some(0.9), json!({ "run": "a", "differ": 30 })), 30);
}

#[test]
fn a_version_that_a_user_has_chosen_meanwhile_stays() {
    let registered = Retraining {
        version: Some(3),
        ..in_state(State::Registered)
    };
    let other = Rollout {
        version: 2,
        is_promoted: false,
        end: None,
    };
    assert_eq!(step(&registered, json!({ "run": "a" }), Some(other)), None);
    for state in [State::Packaged, State::Registered] {
        let outdated = Retraining {
            served: Some(7),
            ..registered.in_state(state)
        };
        assert_eq!(
            reason(&outdated).unwrap(),
            "version 1 has taken over meanwhile"
        );
    }
}

#[test]
fn a_job_cannot_choose_a_program_or_an_address() {
    let chosen = |rest: &str| {
        let result = JobResult::Chosen {
            data: Data::default(),
            not_compared: None,
            search: next(rest),
        };
        in_state(State::Wanted).accept(result, 0).unwrap()
    };
    let other = chosen("command: [other]\nfiles: []");
    assert!(reason(&other).unwrap().contains("another program"));
    let notifies = chosen("command: [train]\nfiles: []\nnotify: { url: 'http://a' }");
    let Some(Step::Submit(Command::SubmitSweep { spec: text, .. })) =
        step(&notifies, json!({ "run": "a" }), None)
    else {
        panic!("nothing is submitted");
    };
    assert_eq!(text, spec("command: [train]\nfiles: []"));
}

#[test]
fn a_result_counts_once_and_only_for_its_job() {
    let result = || JobResult::Packaged(Package::default());
    let packaged = in_state(State::Packaging).accept(result(), 0).unwrap();
    assert_eq!(packaged.accept(result(), 0), None);
    assert_eq!(packaged.accept(JobResult::Failed(String::new()), 0), None);
    assert_eq!(in_state(State::Wanted).accept(result(), 0), None);
}

#[test]
fn one_retraining_runs_at_a_time_and_the_newest_are_kept() {
    let mut all = Vec::new();
    for _ in 0..30 {
        let wanted = Retraining::wanted(&all, "command", None, 0).unwrap();
        all = wanted.clone().after(&all);
        assert_eq!(Retraining::wanted(&all, "command", None, 0), None);
        all = wanted.end("", 0).after(&all);
    }
    let stored: Vec<Value> = all.iter().map(|one| json!(one)).collect();
    let numbers = Retraining::read_all(&stored).into_iter().map(|r| r.number);
    assert!(numbers.eq(11..=30));
}
