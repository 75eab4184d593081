#![allow(clippy::unwrap_used)]
use serde_json::json;

use super::*;
use crate::cluster::Cluster;
use crate::id::WallMs;
use crate::messages::command::Command;
use crate::model::origin::Origin;
use crate::spec::{StoredDeploymentSpec, check};

fn spec(rest: &str) -> String {
    let text = format!("kind: sweep\nversion: 1\nname: s\n{rest}");
    check(text.as_bytes(), &[]).unwrap().canonical()
}

/// The step for a deployment that serves version 1, with these keys in `on_drift`.
fn step(
    retraining: &Retraining,
    on_drift: Value,
    rollout: Option<Rollout>,
) -> Option<RetrainingStep> {
    let file = json!({ "model": "m@live", "monitor": { "on_drift": on_drift } });
    step_for(file, retraining, rollout)
}

fn step_for(
    file: Value,
    retraining: &Retraining,
    rollout: Option<Rollout>,
) -> Option<RetrainingStep> {
    let deployment = StoredDeploymentSpec::from(file);
    let situation = DeploymentSituation {
        cluster: &Cluster::default(),
        name: "-d",
        deployment: &deployment,
        is_newest_served: deployment.selector().is_none(),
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
        RetrainingStep::Store(stored) => stored.reason,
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
        margin: 0.05,
    }
}

fn next(rest: &str) -> NextSweep {
    let spec = spec(rest);
    let dataset = None;
    NextSweep { spec, dataset }
}

#[test]
fn only_a_clearly_better_model_is_refitted() {
    let worse = Some("the new model has a worse x");
    let alike = Some(
        "the held-out rows cannot tell the two models apart by their x, so the served one stays",
    );
    for (goal, new, expected) in [
        (Goal::Maximize, 0.49, worse),
        (Goal::Maximize, 0.5, alike),
        (Goal::Maximize, 0.54, alike),
        (Goal::Maximize, 0.6, None),
        (Goal::Minimize, 0.4, None),
        (Goal::Minimize, 0.46, alike),
        (Goal::Minimize, 0.6, worse),
        (Goal::Minimize, f64::NAN, worse),
    ] {
        let result = JobResult::Judged {
            comparison: Ok(compared(goal, 0.5, new)),
            refit: next("command: [train]\nfiles: []"),
        };
        let judged = in_state(State::Judging).accept(result, 0).unwrap();
        assert_eq!(reason(&judged).as_deref(), expected, "{goal:?} {new}");
    }
}

#[test]
fn a_metric_that_rests_on_one_part_of_the_rows_shows_nothing() {
    let is_better = |differences: &[f64]| {
        let found = compared(Goal::Maximize, 0.5, 0.9);
        found.with_margin(differences).is_better()
    };
    let mut differences = [0.4; Comparison::PARTS];
    assert!(is_better(&differences) && is_better(&[]));
    assert!(!is_better(&differences[1..]));
    for without_it in [0.0, f64::NAN] {
        differences[0] = without_it;
        assert!(!is_better(&differences));
    }
}

#[test]
fn a_model_in_doubt_waits_for_a_user() {
    let better = Some(compared(Goal::Maximize, 0.5, 0.9));
    for (comparison, other_classes, model, state, expected) in [
        (None, None, "m", State::Packaging, "model register s m"),
        (None, None, "m", State::Packaged, "model register s m"),
        (None, None, "m@a", State::Registered, "deploy m@2 --alias a"),
        (
            better.clone(),
            Some("x"),
            "m",
            State::Packaged,
            "model register s m",
        ),
        (
            better,
            Some("x"),
            "m@a",
            State::Registered,
            "model alias m@2 a",
        ),
    ] {
        let retraining = Retraining {
            comparison,
            other_classes: other_classes.map(str::to_owned),
            sweep: Some("s".to_owned()),
            version: Some(2),
            ..in_state(state)
        };
        let file = json!({ "model": model, "monitor": { "on_drift": { "run": "a" } } });
        let Some(RetrainingStep::Store(ended)) = step_for(file, &retraining, None) else {
            panic!("{retraining:?} goes on");
        };
        assert!(ended.has_ended() && !ended.replaced);
        assert!(ended.reason.unwrap().ends_with(expected), "{expected}");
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
            Some(RetrainingStep::RollOut(_, settings)) => settings.differ,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(differ(Some(0.9), json!({ "run": "a" })), 100);
    assert_eq!(differ(None, json!({ "run": "a", "shadow": true })), 10);
    assert_eq!(differ(Some(0.9), json!({ "run": "a", "differ": 30 })), 30);
}

#[test]
fn a_version_that_a_user_has_chosen_meanwhile_stays() {
    let registered = Retraining {
        version: Some(3),
        comparison: Some(compared(Goal::Maximize, 0.5, 0.9)),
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
    let Some(RetrainingStep::Submit(Command::SubmitSweep { spec: text, .. })) =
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
