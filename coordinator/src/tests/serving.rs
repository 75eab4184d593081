//! Tests of forwarding requests to the servers of a deployment.

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, post};
use bytes::Bytes;
use http::{Method, Request, StatusCode};
use http_body_util::Full;
use serde_json::json;
use tokio::net::TcpListener;

use super::*;

/// Starts a server. Returns its address.
async fn start_server(router: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move { axum::serve(listener, router).await });
    address
}

/// Sends JSON to the coordinator, and returns the status of the response.
pub(super) async fn send(
    coordinator: &TestCoordinator,
    method: Method,
    path: &str,
    body: Value,
) -> u16 {
    let request = Request::builder()
        .method(method)
        .header("content-type", "application/json")
        .body(Full::<Bytes>::from(body.to_string()))
        .unwrap();
    let blobs = coordinator.fleet.blobs();
    let response = blobs.forward(request, path).await.unwrap();
    response.status().as_u16()
}

#[tokio::test]
async fn labels_reach_the_server_that_made_the_prediction() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let deployment = json!({ "name": "d", "model": "m", "spec": {} });
    let path = "/v1/deployments/d";
    assert_eq!(send(&coordinator, Method::PUT, path, deployment).await, 200);
    for (status, expected) in [
        (StatusCode::NOT_FOUND, 404),
        (StatusCode::NOT_FOUND, 404),
        (StatusCode::OK, 200),
    ] {
        let router = Router::new().route("/v1/labels", post(move || async move { status }));
        let replica = json!({ "address": start_server(router).await, "version": "1" });
        let path = "/v1/deployments/d/replicas";
        assert_eq!(send(&coordinator, Method::POST, path, replica).await, 200);
        // Each request begins with another server.
        for _ in 0..3 {
            let path = "/serve/d/v1/labels";
            let found = send(&coordinator, Method::POST, path, json!({})).await;
            assert_eq!(found, expected);
        }
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn a_missing_token_is_an_error_in_json() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let (_, text) = coordinator.http("GET", "/serve/d/v2", None, b"").await;
    for part in ["401", "www-authenticate", "application/json", "{\"error\":"] {
        assert!(text.contains(part), "{text}");
    }
    coordinator.stop().await;
}

#[tokio::test]
async fn names_of_models_may_contain_spaces() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let deployment = json!({ "name": "d", "model": "my model", "spec": {} });
    let path = "/v1/deployments/d";
    assert_eq!(send(&coordinator, Method::PUT, path, deployment).await, 200);
    let about_model = |Path(name): Path<String>| async move {
        if name == "my model" {
            StatusCode::OK
        } else {
            StatusCode::NOT_FOUND
        }
    };
    let router = Router::new().route("/v2/models/{name}", get(about_model));
    let replica = json!({ "address": start_server(router).await, "version": "1" });
    let path = "/v1/deployments/d/replicas";
    assert_eq!(send(&coordinator, Method::POST, path, replica).await, 200);
    let path = "/serve/d/v2/models/my%20model";
    let found = send(&coordinator, Method::GET, path, json!({})).await;
    assert_eq!(found, 200);
    coordinator.stop().await;
}

#[tokio::test]
async fn responses_of_servers_cannot_act_as_pages_of_the_coordinator() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let deployment = json!({ "name": "d", "model": "m", "spec": {} });
    let path = "/v1/deployments/d";
    assert_eq!(send(&coordinator, Method::PUT, path, deployment).await, 200);

    let page = |Path(kind): Path<String>| async move {
        let others = [
            ("set-cookie", "a=b"),
            ("refresh", "0; url=/"),
            ("access-control-allow-origin", "*"),
            ("inference-header-content-length", "2"),
        ];
        ([("content-type", kind)], others, "{}")
    };
    let router = Router::new().route("/{*kind}", get(page));
    let replica = json!({ "address": start_server(router).await, "version": "1" });

    for (sent, expected) in [
        ("text/html", "application/octet-stream"),
        ("text/javascript", "application/octet-stream"),
        ("application/json", "application/json"),
    ] {
        let path = "/v1/deployments/d/replicas";
        let announced = send(&coordinator, Method::POST, path, replica.clone()).await;
        assert_eq!(announced, 200);
        let path = format!("/serve/d/{sent}");
        let token = coordinator.token();
        let (_, text) = coordinator.http("GET", &path, Some(&token), b"").await;
        for header in [
            &format!("content-type: {expected}"),
            "content-security-policy: sandbox",
            "x-content-type-options: nosniff",
            "inference-header-content-length: 2",
        ] {
            assert!(text.contains(header), "{text}");
        }
        for name in ["set-cookie", "refresh", "access-control"] {
            assert!(!text.contains(name), "{text}");
        }
    }

    coordinator.stop().await;
}
