//! Tests of notifications.

use bonfire_domain::WallMs;
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use super::*;
use crate::Role;
use crate::access::tokens::create_token;

#[tokio::test]
async fn the_last_notification_is_delivered_before_the_coordinator_ends() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", server.local_addr().unwrap());
    let text = format!(
        "kind: sweep\nversion: 1\nname: a\nmodel: {{ kind: noop, x: 0.5 }}\nnotify: {{ url: \"{url}\" }}\n"
    );
    let checked = spec::check(text.as_bytes(), &[]).unwrap_or_else(|p| panic!("{p:?}"));
    let submit = Submit {
        spec: checked.canonical(),
        ..noops("a", &[0.5])
    };
    coordinator.fleet.submit(submit).await.unwrap();

    let (delivered, mut is_delivered) = oneshot::channel();
    tokio::spawn(async move {
        let (mut stream, _) = server.accept().await.unwrap();
        let mut request = Vec::new();
        while !String::from_utf8_lossy(&request).contains("\"event\":\"ended\"") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        }
        delivered.send(()).unwrap();
        let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(response).await.unwrap();
    });

    let token = coordinator.token();
    let cancel = coordinator.http("POST", "/v1/sweeps/a/cancel", Some(&token), b"");
    assert_eq!(cancel.await.0, 200);
    let has_ended = |sweep: &Value| sweep["state"] == "cancelled";
    coordinator.wait_for("/v1/sweeps/a", has_ended).await;
    coordinator.stop().await;
    assert!(is_delivered.try_recv().is_ok());
}

#[tokio::test]
async fn addresses_are_not_shown_and_survive_a_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    let coordinator = start(&dir).await;
    let url = "http://127.0.0.1:0/TOP";
    let text = format!(
        "kind: sweep\nversion: 1\nname: a\nmodel: {{ kind: noop, x: 0.5 }}\nnotify: {{ url: \"{url}\" }}\n"
    );

    let submit = async |request_id: u64, spec: String| {
        let sweep = Submit {
            request_id,
            spec,
            ..noops(&format!("s{request_id}"), &[0.5])
        };
        coordinator.fleet.submit(sweep).await
    };

    let canonical = spec::check(text.as_bytes(), &[]).unwrap().canonical();
    submit(1, canonical.clone()).await.unwrap();
    let mut worker = FakeWorker::join(&coordinator.fleet, 1, 1).await;
    let order = worker.next_start().await;
    let data = dir.path().join("data");
    let user = create_token(&data, "ann", Role::User, WallMs(1), None).unwrap();
    let user = Fleet::at(coordinator.fleet.address(), &user).unwrap();

    let send = async |method: Method, document: String| {
        let request = Request::builder()
            .method(method)
            .header("content-type", "application/json")
            .body(Full::<Bytes>::from(document));
        let blobs = user.blobs();
        let response = blobs.forward(request.unwrap(), "/v1/deployments/d").await;
        let body = response.unwrap().into_body().collect().await.unwrap();
        String::from_utf8(body.to_bytes().into()).unwrap()
    };

    let monitor = json!({ "monitor": { "notify": { "url": format!("{url}2") } } });
    let retrain = json!({ "spec": canonical });
    let deployment = json!({ "name": "d", "model": "m", "spec": monitor, "retrain": retrain });
    let deployment = send(Method::PUT, deployment.to_string()).await;
    let trial = coordinator.json("/v1/trials/s1/0").await.to_string();
    for shown in [&order.spec, &deployment, &trial] {
        assert!(shown.contains("***") && !shown.contains("TOP"), "{shown}");
    }

    assert_eq!(send(Method::PUT, deployment.clone()).await, deployment);
    let path = "/v1/deployments/d";
    let token = coordinator.token();
    let (_, stored) = coordinator.http("GET", path, Some(&token), b"").await;
    assert_eq!(stored.matches(url).count(), 2, "{stored}");
    let shown = coordinator.fleet.get("/v1/sweeps/s1/spec").await.unwrap();
    assert_eq!(shown.json, order.spec);
    submit(2, order.spec.clone()).await.unwrap();
    let first = coordinator.json("/v1/sweeps/s1").await;
    let second = coordinator.json("/v1/sweeps/s2").await;
    let digest = bonfire_domain::Digest::of(canonical.as_bytes()).hex();
    assert_eq!(
        [&first["spec_digest"], &second["spec_digest"]],
        [&digest; 2]
    );

    let unknown = submit(3, order.spec.replace("***/", "***/0")).await;
    assert!(unknown.unwrap_err().to_string().contains("notify.url"));
    coordinator.stop().await;
}
