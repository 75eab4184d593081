//! Tests of the table of permissions against all routes and calls, and of the permissions of
//! attempts.

use std::collections::BTreeSet;

use bonfire_domain::WallMs;
use bonfire_proto::forwarded_for;
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use serde_json::json;

use super::*;
use crate::Role;
use crate::access::permissions::{Group, Principal, group};
use crate::access::tokens::create_token;

const MLFLOW: &str = "/api/2.0/mlflow";
const METHODS: [&str; 5] = ["GET", "POST", "PUT", "PATCH", "DELETE"];

/// The texts in quotes.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.split('"').skip(1).step_by(2)
}

/// The texts in those lines of a source file that begin with `start`, which are the arms of a
/// `match`.
fn words_in_arms<'a>(source: &'a str, start: &str) -> BTreeSet<&'a str> {
    let arms = source.lines().filter(|line| line.trim().starts_with(start));
    let patterns = arms.filter_map(|line| line.split("=>").next());
    patterns.flat_map(quoted).collect()
}

/// Paths for all routes of the router. Two handlers take many paths; their words are read from the
/// source.
fn paths() -> BTreeSet<String> {
    let router = format!("{:?}", crate::api::http::routes(None));
    let routes = quoted(&router)
        .filter(|route| route.starts_with('/'))
        .filter(|route| *route != "/v1/{*path}" && !route.contains("fallback"));
    let mut paths: BTreeSet<String> = routes.map(|r| r.replace(['{', '}', '*'], "")).collect();
    assert!(paths.contains("/v1/sources/dataset"), "{router}");
    let documents = include_str!("../api/documents/request.rs")
        .lines()
        .filter(|line| line.trim().starts_with("[\""));
    paths.extend(documents.flat_map(|line| quoted(line).next().map(|word| format!("/v1/{word}"))));
    assert!(paths.contains("/v1/queue"), "the arms have moved");
    paths.extend(["/v1/fleet/machines", "/v1/queue/hours"].map(str::to_owned));
    let calls = [
        include_str!("../api/http/mlflow/mod.rs"),
        include_str!("../api/http/mlflow/calls.rs"),
        include_str!("../api/http/mlflow/models.rs"),
    ];
    let mut words = BTreeSet::new();
    words.extend(calls.iter().flat_map(|source| words_in_arms(source, "(\"")));
    let mut areas = words_in_arms(calls[0], "(method, [");
    areas.extend(words_in_arms(calls[0], "(\""));
    for area in areas.iter().filter(|area| !METHODS.contains(area)) {
        paths.insert(format!("{MLFLOW}/{area}"));
        for word in words.iter().filter(|word| !METHODS.contains(word)) {
            paths.insert(format!("{MLFLOW}/{area}/{word}"));
        }
    }
    paths
}

/// All requests that reach a handler, as method and path.
async fn requests(coordinator: &TestCoordinator) -> Vec<(&'static str, String)> {
    let mut found = Vec::new();
    for path in paths() {
        for method in METHODS {
            let token = coordinator.token();
            let (status, text) = coordinator.http(method, &path, Some(&token), b"").await;
            let is_unknown = ["ENDPOINT_NOT_FOUND", "POST is not supported"];
            if status != 405 && !is_unknown.iter().any(|words| text.contains(words)) {
                found.push((method, path.clone()));
            }
        }
    }
    let others = [
        "/v1/sweeps/a/ask",
        "/v1/sweeps/a/cancel",
        "/v1/trials/a/0/tell",
        "/api/2.0/mlflow/logged-models/a/params",
    ];
    found.extend(others.map(|path| ("POST", path.to_owned())));
    let mut service = "";
    for line in include_str!("../../../proto/proto/bonfire.proto").lines() {
        match line.trim().split([' ', '(']).collect::<Vec<_>>()[..] {
            ["service", name, ..] => service = name,
            ["rpc", call, ..] => found.push(("POST", format!("/bonfire.v1.{service}/{call}"))),
            _ => {}
        }
    }
    found
}

#[tokio::test]
async fn every_route_has_a_row_and_follows_it() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let tokens = [Role::Worker, Role::User, Role::Read, Role::Submitter].map(|role| {
        let data = dir.path().join("data");
        let name = format!("{role:?}");
        let token = create_token(&data, &name, role, WallMs(1), None).unwrap();
        (role, token.expose().to_owned())
    });

    let requests = requests(&coordinator).await;
    assert!(requests.contains(&("DELETE", format!("{MLFLOW}/registered-models/alias"))));
    assert!(requests.contains(&("POST", "/bonfire.v1.Control/Admit".to_owned())));
    for (method, path) in requests {
        let group = group(&method.parse().unwrap(), &path)
            .unwrap_or_else(|| panic!("{method} {path} needs a row in ROUTES"));
        let (status, _) = coordinator.http(method, &path, None, b"").await;
        assert_eq!(status != 401, group == Group::Public, "{method} {path}");
        for (role, token) in &tokens {
            let (status, _) = coordinator.http(method, &path, Some(token), b"").await;
            let is_allowed = status != 403;
            // This file is in no folder of the submitter.
            let is_foreign =
                *role == Role::Submitter && path.ends_with("/artifacts/path") && method != "GET";
            let expected = Principal::Token(*role).may(group) && !is_foreign;
            assert_eq!(is_allowed, expected, "{role:?} {method} {path}");
            if *role == Role::Worker && group != Group::Public {
                let needed = [
                    "/bonfire.v1.Worker/",
                    "/bonfire.v1.Control/Hello",
                    "/v1/blobs/",
                    "/v1/outputs",
                    "/v1/inputs",
                    "/v1/ranges/",
                ];
                let is_needed = needed.iter().any(|start| path.starts_with(start))
                    && path != "/v1/blobs/bundle";
                assert_eq!(is_allowed, is_needed, "a worker: {method} {path}");
            }
        }
    }

    // MLflow's client tries newer calls, and relies on this error.
    let path = format!("{MLFLOW}/runs/newer-call");
    let (status, text) = coordinator
        .http("POST", &path, Some(&tokens[1].1), b"")
        .await;
    assert!(
        status == 404 && text.contains("ENDPOINT_NOT_FOUND"),
        "{text}"
    );
    coordinator.stop().await;
}

/// All requests with which a submitter can change something. Before you add one, make its handler
/// check the owner, and try that in `tests/python/fleet/test_owners.py`. `~` stands for the path of
/// MLflow's API.
const OPEN_TO_SUBMITTERS: &str = "
    PUT /v1/blobs/: digest
    POST /bonfire.v1.Control/: Submit ControlSweep ControlTrial Fork Change Ask Tell AddDataset AddArtifact DeleteCheckpoint Attach
    POST /v1/: steps steps/resume steps/runs sweeps sweeps/a/ask sweeps/a/cancel trials/a/0/tell trials/sweep/number/repeat
    GET /v1/sources/: dataset dataset/consent
    PUT /v1/: sources/dataset features/view
    DELETE /v1/: datasets/name features/view
    POST ~/experiments/: create set-experiment-tag
    POST ~/runs/: create update delete restore set-tag delete-tag outputs log-batch log-metric log-parameter log-inputs log-model
    POST ~/: logged-models logged-models/a/params
    POST ~/registered-models/: create rename set-tag alias
    POST ~/model-versions/: create set-tag transition-stage
    PATCH ~/: registered-models/update model-versions/update logged-models/a
    DELETE ~/registered-models/: delete delete-tag alias
    DELETE ~/: model-versions/delete model-versions/delete-tag logged-models/a
    PUT ~-artifacts/artifacts/: path
    DELETE ~-artifacts/artifacts/: path";

#[tokio::test]
async fn a_submitter_can_only_make_the_listed_changes() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let mut listed = BTreeSet::new();
    for line in OPEN_TO_SUBMITTERS.trim().lines() {
        let (start, ends) = line.trim().split_once(": ").unwrap();
        listed.extend(ends.split(' ').map(|end| format!("{start}{end}")));
    }
    let mut found = BTreeSet::new();
    for (method, path) in requests(&coordinator).await {
        let group = group(&method.parse().unwrap(), &path).unwrap();
        if Principal::Token(Role::Submitter).may(group) && !Principal::Token(Role::Read).may(group)
        {
            let path = path.replace(MLFLOW, "~");
            // Each word is a possible id of a logged model.
            let path = match path.strip_prefix("~/logged-models/") {
                Some(id) if !id.contains('/') => "~/logged-models/a".to_owned(),
                _ => path,
            };
            found.insert(format!("{method} {path}"));
        }
    }
    let different: Vec<_> = found.symmetric_difference(&listed).collect();
    assert!(different.is_empty(), "{different:?}");
    coordinator.stop().await;
}

/// A worker with a token of the role `worker`, which runs an attempt of a program.
struct Forwarder {
    fleet: Fleet,
    worker: FakeWorker,
    order: StartOrder,
}

impl Forwarder {
    async fn start(coordinator: &TestCoordinator, dir: &TempDir, program: &str) -> Forwarder {
        let token = create_token(&dir.path().join("data"), "w", Role::Worker, WallMs(1), None);
        let fleet = Fleet::at(coordinator.fleet.address(), &token.unwrap()).unwrap();
        let mut worker = FakeWorker::join(&fleet, 1, 1).await;
        let text = format!("kind: sweep\nversion: 1\nname: a\nfiles: []\n{program}");
        let checked = spec::check(text.as_bytes(), &[]).unwrap_or_else(|p| panic!("{p:?}"));
        let submit = Submit {
            spec: checked.canonical(),
            ..noops("a", &[0.5])
        };
        coordinator.fleet.submit(submit).await.unwrap();
        let order = worker.next_start().await;
        Forwarder {
            fleet,
            worker,
            order,
        }
    }

    /// Sends a request for the attempt, as the worker with this id. Returns the status.
    async fn send(&self, worker: u64, method: Method, path: &str, body: Value) -> u16 {
        let request = Request::builder()
            .method(method)
            .header("content-type", "application/json")
            .header(
                forwarded_for::HEADER,
                forwarded_for::write(WorkerId(worker), self.order.id),
            )
            .body(Full::<Bytes>::from(body.to_string()));
        let blobs = self.fleet.blobs();
        let response = blobs.forward(request.unwrap(), path).await.unwrap();
        response.status().as_u16()
    }

    async fn post(&self, path: &str, body: Value) -> u16 {
        self.send(1, Method::POST, path, body).await
    }
}

#[tokio::test]
async fn a_trial_may_log_until_its_attempt_ends() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let mut trial = Forwarder::start(&coordinator, &dir, "command: [train]").await;
    let call = |name: &str| format!("{MLFLOW}/{name}");
    let model = json!({ "name": "m" });
    assert_eq!(
        trial.post(&call("registered-models/create"), model).await,
        200
    );
    let file = |folder: &str| format!("{MLFLOW}-artifacts/artifacts/{folder}/weights");
    // Once they are registered, only the files in the trial's own run can still be replaced.
    for (folder, expected) in [("0/other/artifacts", 403), ("0/a-0/artifacts", 200)] {
        let upload = async || trial.send(1, Method::PUT, &file(folder), json!(1)).await;
        assert_eq!(upload().await, 200);
        let version = json!({ "name": "m", "source": format!("mlflow-artifacts:/{folder}") });
        assert_eq!(
            trial.post(&call("model-versions/create"), version).await,
            200
        );
        assert_eq!(upload().await, expected, "{folder}");
    }

    let alias = json!({ "name": "m", "alias": "production", "version": "1" });
    assert_eq!(
        trial.post(&call("registered-models/alias"), alias).await,
        403
    );
    assert_eq!(trial.post("/v1/monitoring/m", json!({})).await, 403);
    let create = call("runs/create");
    assert_eq!(trial.post(&create, json!({})).await, 200);
    let as_another_worker = trial.send(2, Method::POST, &create, json!({})).await;
    assert_eq!(as_another_worker, 403);
    trial.worker.finish(&trial.order).await;
    let has_ended = |sweep: &Value| sweep["state"] != "running";
    coordinator.wait_for("/v1/sweeps/a", has_ended).await;

    assert_eq!(trial.post(&create, json!({})).await, 403);
    coordinator.stop().await;
}

#[tokio::test]
async fn a_server_reports_but_does_not_control_rollouts() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    // The leader leaves the servers of a deployment alone if it cannot read its file.
    let deployment = json!({ "name": "d", "model": "m", "spec": {} });
    super::serving::send(&coordinator, Method::PUT, "/v1/deployments/d", deployment).await;
    let program = "command: [bonfire, serve, m@production, --deployment, d]\ntracking: { tags: { bonfire.deployment: d } }";
    let server = Forwarder::start(&coordinator, &dir, program).await;
    let replica = json!({ "address": "127.0.0.1:0", "version": "1" });
    for (deployment, expected) in [("d", 200), ("other", 403)] {
        let path = format!("/v1/deployments/{deployment}/replicas");
        assert_eq!(server.post(&path, replica.clone()).await, expected);
    }
    let start = json!({ "alias": "production", "version": 1, "steps": [100], "differ": 0.1 });
    let count = json!({ "version": 1, "counts": bonfire_proto::bodies::Counts::default() });
    for (change, is_refused) in [
        (json!({ "start": start }), true),
        (json!({ "act": "promote" }), true),
        (json!({ "count": count }), false),
        (json!({ "fail": { "version": 1, "error": "" } }), false),
    ] {
        let status = server.post("/v1/rollouts/m", change.clone()).await;
        assert_eq!(status == 403, is_refused, "{change}");
    }
    coordinator.stop().await;
}
