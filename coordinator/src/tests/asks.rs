//! Tests of external trials over HTTP and gRPC.

use bonfire_domain::Attempt;
use bonfire_domain::messages::command::{ClientReport, SweepAction};
use bonfire_proto::client::ClientError;
use bonfire_proto::wire::{Ask, ControlSweep, Tell};
use serde_json::json;

use super::*;

fn external(trials: u32) -> Submit {
    let text = format!(
        "kind: sweep\nversion: 1\nname: ext\ntrials: external\nsearch:\n  objective: {{ metric: loss, goal: minimize }}\n  \
         limit: {{ trials: {trials} }}\n  parameters: {{ x: {{ min: 0.0, max: 1.0 }} }}\n"
    );
    let checked = spec::check(text.as_bytes(), &[]).unwrap_or_else(|p| panic!("{p:?}"));
    Submit {
        request_id: 1,
        name: "ext".to_owned(),
        spec: checked.canonical(),
        dataset: None,
        fixed_name: true,
        origin: bonfire_domain::model::origin::Origin::default(),
    }
}

fn ask(request_id: u64) -> Ask {
    let sweep = "ext".to_owned();
    let request_id = Some(request_id);
    Ask { request_id, sweep }
}

fn tell(number: u32, value: f64) -> Tell {
    Tell {
        trial: format!("ext/{number}"),
        attempt: Attempt(1),
        report: ClientReport::Value { value },
        metrics: [].into(),
    }
}

#[tokio::test]
async fn requests_for_external_trials_get_the_right_status() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    coordinator.fleet.submit(external(2)).await.unwrap();
    coordinator
        .fleet
        .submit(Submit {
            request_id: 2,
            ..noops("own", &[0.1])
        })
        .await
        .unwrap();
    let token = coordinator.token();
    let (status, text) = coordinator
        .http("POST", "/v1/sweeps/ext/ask", Some(&token), b"")
        .await;

    assert_eq!(status, 200, "{text}");
    assert!(text.contains(r#""trial":"ext/0""#), "{text}");
    let big = vec![b' '; 65 << 10];
    let cases: [(&str, &[u8], u16); 17] = [
        ("/v1/sweeps/nobody/ask", b"{}", 404),
        ("/v1/sweeps/own/ask", b"{}", 400),
        ("/v1/sweeps/ext/ask", b"{", 400),
        ("/v1/sweeps/ext/ask", br#"{"reqest": 1}"#, 400),
        ("/v1/sweeps/ext/ask", &big, 413),
        ("/v1/sweeps/ext", b"{}", 404),
        (
            "/v1/trials/ext/9/tell",
            br#"{"attempt": 1, "value": 1}"#,
            404,
        ),
        (
            "/v1/trials/ext/x/tell",
            br#"{"attempt": 1, "value": 1}"#,
            400,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 0, "value": 1}"#,
            400,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 2, "value": 1}"#,
            409,
        ),
        ("/v1/trials/ext/0/tell", br#"{"attempt": 1}"#, 400),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 1, "value": NaN}"#,
            400,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 1, "value": 1e999}"#,
            400,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 1, "value": 1, "metrics": {"ms": 2}}"#,
            400,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 1, "value": 1, "at": 3}"#,
            200,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 1, "failed": true}"#,
            200,
        ),
        (
            "/v1/trials/ext/0/tell",
            br#"{"attempt": 1, "value": 1}"#,
            409,
        ),
    ];
    for (path, body, expected) in cases {
        let (status, text) = coordinator.http("POST", path, Some(&token), body).await;
        let shown = String::from_utf8_lossy(&body[..body.len().min(80)]);
        assert_eq!(status, expected, "{path} {shown}: {text}");
        let (status, _) = coordinator.http("POST", path, None, body).await;
        assert_eq!(status, 401, "{path} without a token");
    }

    let (status, _) = coordinator
        .http("PUT", "/v1/sweeps/ext/ask", Some(&token), b"")
        .await;
    assert_eq!(status, 405);
    coordinator.stop().await;
}

#[tokio::test]
async fn only_repeated_requests_get_the_same_trial() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    coordinator.fleet.submit(external(64)).await.unwrap();
    let mut requests = tokio::task::JoinSet::new();

    // Each request is sent twice, as after a lost connection.
    for request in (1..=64).chain(1..=64) {
        let fleet = coordinator.fleet.clone();
        requests.spawn(async move { (request, fleet.ask(ask(request)).await) });
    }

    let mut numbers = BTreeMap::new();
    while let Some(result) = requests.join_next().await {
        // If two clients wait with the same request id, only the later one gets a trial.
        let (request, Ok(document)) = result.unwrap() else {
            continue;
        };
        let document: Value = serde_json::from_slice(&document.json).unwrap();
        let number = document["number"].as_u64().unwrap();
        assert_eq!(*numbers.entry(number).or_insert(request), request);
    }

    assert_eq!(numbers.len(), 64);
    let answer = coordinator.fleet.ask(ask(1_000)).await.unwrap();
    let answer: Value = serde_json::from_slice(&answer.json).unwrap();
    assert_eq!(answer["trial"], Value::Null);
    for number in 0..64 {
        let answer = coordinator
            .fleet
            .tell(tell(number, f64::from(number)))
            .await
            .unwrap();
        let answer: Value = serde_json::from_slice(&answer.json).unwrap();
        assert_eq!(answer["state"], json!("completed"));
    }

    let row = coordinator
        .wait_for("/v1/sweeps/ext/summary", |row| row["state"] == "completed")
        .await;
    assert_eq!(row["best"]["value"], json!(0.0));
    coordinator.stop().await;
}

#[tokio::test]
async fn clients_keep_their_trials_after_a_restart_or_pause() {
    let dir = tempfile::tempdir().unwrap();
    let first_start = start(&dir).await;
    first_start.fleet.submit(external(2)).await.unwrap();
    let first = first_start.fleet.ask(ask(5)).await.unwrap();
    first_start.stop().await;
    // Any other coordinator moves the deadline if the restart is slow enough to count as an outage.
    let coordinator = start_with(&dir, |config| config.for_command = true).await;
    assert_eq!(
        coordinator.fleet.ask(ask(5)).await.unwrap().json,
        first.json
    );
    let control = ControlSweep::new("ext", SweepAction::Pause);
    coordinator.fleet.control_sweep(control).await.unwrap();
    let answer = coordinator.fleet.ask(ask(6)).await.unwrap();
    let answer: Value = serde_json::from_slice(&answer.json).unwrap();
    assert_eq!(answer["state"], json!("paused"));
    coordinator.fleet.tell(tell(0, 0.5)).await.unwrap();
    let refused = coordinator.fleet.tell(tell(0, 0.6)).await.unwrap_err();
    assert!(matches!(refused, ClientError::Rejected(_)), "{refused:?}");
    coordinator.stop().await;
}
