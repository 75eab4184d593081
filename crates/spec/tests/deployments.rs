//! The spec of a deployment: its errors, and the JSON that is stored.
#![allow(clippy::unwrap_used)]

use bonfire_spec::spec::{DeploymentSpec, FileKind, Problem, StoredDeploymentSpec, check_file};
use serde_json::json;

const HEAD: &str = "kind: deployment\nname: d\nmodel: m@live\n";

fn read(text: &str) -> Result<DeploymentSpec, Vec<Problem>> {
    check_file(
        FileKind::Deployment,
        text.as_bytes(),
        DeploymentSpec::broken_rules,
    )
}

/// `expected`: the beginning of each problem.
#[track_caller]
fn check(text: &str, expected: &[&str]) {
    let found: Vec<String> = read(text)
        .unwrap_err()
        .iter()
        .map(Problem::to_string)
        .collect();
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (found, expected) in found.iter().zip(expected) {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn all_problems_are_reported_with_their_positions() {
    check(
        "kind: deployment
version: 2
name: my model
model: m@2
replica: 2
resources: { slot: 1, gpu: -1 }
env: { BONFIRE_STOP: a }
monitor:
  drift: -1
  notify: { url: a }
  on_drift: { at_most: 2 per day, run: a.yaml }
",
        &[
            "2:10: version: expected 1, found 2",
            "3:7: name: \"my model\" must consist of 1 to 40 letters",
            "5:1: replica: unknown key; did you mean replicas?",
            "6:14: resources.slot: unknown key; did you mean resources.slots?",
            "6:28: resources.gpu: expected a number at least 0",
            "7:22: env.BONFIRE_STOP: is set by bonfire",
            "9:10: monitor.drift: expected a number above 0, found -1",
            "10:18: monitor.notify.url: this is not an http address",
            "11:3: monitor.on_drift: m@2 always stays the same version; set model to NAME@ALIAS",
            "11:24: monitor.on_drift.at_most: expected one of 1 per hour, 1 per day, 1 per week",
        ],
    );

    check(
        "kind: deployment\n",
        &["1:1: name: is required", "1:1: model: is required"],
    );
}

#[test]
fn each_mistake_is_one_problem() {
    for (rest, expected) in [
        (
            "replicas: 1001",
            "4:11: replicas: expected a whole number from 0 to 1000, found 1001",
        ),
        ("replicas: ~", "4:11: replicas: expected a whole number"),
        (
            "resources: 2",
            "4:12: resources: expected a map of slots, workers,",
        ),
        (
            "resources: { slots: '2' }",
            "4:21: resources.slots: expected a whole number",
        ),
        ("env: [A]", "4:6: env: expected a map"),
        (
            "monitor: { notify: { url: 'http://a' } }",
            "4:1: monitor: needs drift or accuracy",
        ),
        (
            "monitor: { drift: 0.2 }",
            "4:1: monitor: needs notify or on_drift",
        ),
        (
            "monitor: { accuracy: 90, on_drift: { run: a } }",
            "4:22: monitor.accuracy: expected a number at least 0 and at most 1",
        ),
        (
            "monitor: { drift: 0.2, notify: { secret: A } }",
            "4:32: monitor.notify.url: is required",
        ),
        (
            "monitor: { drift: 0.2, on_drift: { run: a, canary: [50, 5] } }",
            "4:44: monitor.on_drift.canary: must be in ascending order",
        ),
        (
            "monitor: { drift: 0.2, on_drift: { run: a, step_time: 400d } }",
            "4:55: monitor.on_drift.step_time: must be at most 365d",
        ),
        (
            "monitor: { drift: 0.2, on_drift: a.yaml }",
            "4:34: monitor.on_drift: expected a map of run, at_most, canary, differ, shadow, step_time",
        ),
    ] {
        check(&format!("{HEAD}{rest}\n"), &[expected]);
    }
}

/// The expected texts are those that released versions store.
#[test]
fn the_stored_json_stays_the_same() {
    for (rest, expected) in [
        ("", r#"1}"#),
        ("env: {}\nresources:\nmonitor:\nreplicas: '0'", r#"0}"#),
        ("resources: {}\nreplicas: 1_0", r#"10,"resources":{}}"#),
        (
            "env: { B: 1.10, A: yes, C: '' }\nresources: { memory: 500 MB, gpu: 0, preempt: no, labels: { z: 1.10, a: on, q: '1' } }",
            r#"1,"resources":{"memory":"500 MB","gpu":0,"preempt":false,"labels":{"z":1.1,"a":true,"q":"1"}},"env":{"A":"yes","B":"1.10","C":""}}"#,
        ),
        (
            "resources: { <<: { slots: 2, gpu: 1 }, gpu: 0.5 }",
            r#"1,"resources":{"gpu":0.5,"slots":2}}"#,
        ),
        (
            "monitor: { on_drift: { at_most: 1 per day, run: ./a.yaml }, notify: { secret: '', url: 'http://a' }, accuracy: 1, drift: }",
            r#"1,"monitor":{"accuracy":1.0,"notify":{"url":"http://a"},"on_drift":{"run":"./a.yaml","at_most":"1 per day"}}}"#,
        ),
    ] {
        let stored = StoredDeploymentSpec::from(read(&format!("{HEAD}{rest}")).unwrap());
        let head = r#"{"kind":"deployment","version":1,"name":"d","model":"m@live","replicas":"#;
        assert_eq!(
            serde_json::to_string(&stored).unwrap(),
            [head, expected].concat()
        );
        stored.servers("d").unwrap();
    }
}

#[test]
fn a_stored_spec_keeps_what_this_version_does_not_know() {
    let text = r#"{"replicas":3,"later":[1],"model":"m@2","monitor":{"drift":1}}"#;
    let stored: StoredDeploymentSpec = serde_json::from_str(text).unwrap();
    assert_eq!((stored.replicas, stored.selector()), (3, Some("2")));
    assert_eq!(serde_json::to_string(&stored).unwrap(), text);
}

#[test]
fn an_unreadable_spec_has_no_servers_and_its_address_can_be_hidden() {
    let with =
        |url| json!({ "model": "m", "replicas": "many", "monitor": { "notify": { "url": url } } });
    let mut stored = StoredDeploymentSpec::from(with("http://a"));
    assert!(stored.servers("d").unwrap_err().contains("cannot be read"));
    stored.replace_notify_address(|_| "hidden".to_owned());
    assert_eq!(json!(stored), with("hidden"));
}
