//! Tests of the whole coordinator in this process, with real connections and a real data directory.
//! The tests act as workers.

#![allow(clippy::unwrap_used)]

mod admission;
mod asks;
mod blobs;
mod edge;
mod fleet;
mod notifications;
mod peers;
mod permissions;
mod reports;
mod restart;
mod serving;

use std::collections::BTreeMap;
use std::time::Duration;

use bonfire_domain::messages::order::{
    Order, StartOrder, WorkerEvent, WorkerStatus as RunningAttempts,
};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::placement::PROGRAMS;
use bonfire_domain::{WorkerId, spec};
use bonfire_proto::client::{self, Fleet, SessionReceiver, SessionSender};
use bonfire_proto::wire::Submit;
use bonfire_proto::{FromWorker, ToWorker};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use crate::config::CoordinatorConfig;
use crate::server::running::RunningCoordinator;

/// A test fails if a step takes longer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A running coordinator, and a client for it.
struct TestCoordinator {
    fleet: Fleet,
    running: RunningCoordinator,
    shutdown: CancellationToken,
}

async fn start(dir: &TempDir) -> TestCoordinator {
    start_with(dir, |_| {}).await
}

async fn start_with(dir: &TempDir, change: impl FnOnce(&mut CoordinatorConfig)) -> TestCoordinator {
    let mut config = CoordinatorConfig::new(dir.path().join("data"));
    config.listen.set_port(0);
    change(&mut config);
    let shutdown = CancellationToken::new();
    let running = crate::start(config, shutdown.clone()).await.unwrap();
    let fleet = client::connect(&[running.address.to_string()], &running.token)
        .await
        .unwrap();
    TestCoordinator {
        fleet,
        running,
        shutdown,
    }
}

impl TestCoordinator {
    async fn stop(self) {
        self.shutdown.cancel();
        tokio::time::timeout(TIMEOUT, self.running.join())
            .await
            .unwrap()
            .unwrap();
    }

    async fn json(&self, path: &str) -> Value {
        serde_json::from_slice(&self.fleet.get(path).await.unwrap().json).unwrap()
    }

    /// Watches a document until it meets a condition, and returns it.
    async fn wait_for(&self, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let mut last = Value::Null;
        let watch = async {
            let mut watch = self.fleet.watch(path).await.unwrap();
            while let Some(document) = watch.next().await.unwrap() {
                last = serde_json::from_slice(&document.json).unwrap();
                if condition(&last) {
                    return true;
                }
            }
            false
        };
        let is_met = tokio::time::timeout(TIMEOUT, watch).await == Ok(true);
        assert!(is_met, "{path} does not meet the condition: {last}");
        last
    }

    /// Sends an HTTP/1.1 request. Returns the status, and the complete response as text.
    async fn http(
        &self,
        method: &str,
        path: &str,
        token: Option<&str>,
        body: &[u8],
    ) -> (u16, String) {
        let mut stream = tokio::net::TcpStream::connect(self.running.address)
            .await
            .unwrap();
        let authorization = token
            .map(|t| format!("authorization: Bearer {t}\r\n"))
            .unwrap_or_default();
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n{authorization}content-length: {length}\r\n\r\n"
        );
        stream
            .write_all(&[head.as_bytes(), body].concat())
            .await
            .unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let answer = String::from_utf8_lossy(&answer).into_owned();
        let status = answer
            .split(' ')
            .nth(1)
            .and_then(|s| s.parse().ok())
            .unwrap_or(0);
        (status, answer)
    }

    fn token(&self) -> String {
        self.running.token.expose().to_owned()
    }
}

/// A sweep with one no-op trial for each value.
fn noops(name: &str, values: &[f64]) -> Submit {
    let text = format!(
        "kind: sweep\nversion: 1\nname: {name}\nmodel: {{ kind: noop, x: 0.5 }}\nsearch:\n  sampler: {{ kind: grid }}\n  \
         limit: {{ trials: {} }}\n  parameters:\n    model.x: {{ values: {values:?} }}\n",
        values.len()
    );
    let checked = spec::check(text.as_bytes(), &[]).unwrap_or_else(|p| panic!("{p:?}"));
    Submit {
        request_id: 1,
        name: name.to_owned(),
        spec: checked.canonical(),
        dataset: None,
        fixed_name: true,
        origin: bonfire_domain::model::origin::Origin::default(),
    }
}

fn worker_facts(worker: u64, slots: usize) -> WorkerInfo {
    WorkerInfo {
        worker: WorkerId(worker),
        name: format!("worker-{worker}"),
        slots: vec![
            SlotInfo {
                device: "cpu".into()
            };
            slots
        ],
        labels: BTreeMap::from([(PROGRAMS.to_owned(), "yes".to_owned())]),
        memory: 1 << 30,
        version: bonfire_domain::model::version::VERSION.into(),
        numerics: "test".into(),
    }
}

/// A connection like that of a worker. The test decides what it sends.
struct FakeWorker {
    sender: SessionSender,
    receiver: SessionReceiver,
    /// The sequence number of the next event.
    next: u64,
}

impl FakeWorker {
    async fn join(fleet: &Fleet, worker: u64, slots: usize) -> FakeWorker {
        let facts = worker_facts(worker, slots);
        let running = RunningAttempts {
            first_unacknowledged: 1,
            ..RunningAttempts::default()
        };
        let (sender, mut receiver) = fleet.worker_session(facts, running).await.unwrap();
        let first = receiver.next().await.unwrap();
        assert!(matches!(first, Some(ToWorker::Welcome(_))), "{first:?}");
        FakeWorker {
            sender,
            receiver,
            next: 1,
        }
    }

    /// The next message from the coordinator; `None` at the end of the stream.
    async fn receive(&mut self) -> Option<ToWorker> {
        tokio::time::timeout(TIMEOUT, self.receiver.next())
            .await
            .unwrap()
            .unwrap()
    }

    /// The next order to start an attempt.
    async fn next_start(&mut self) -> StartOrder {
        loop {
            match self.receive().await {
                Some(ToWorker::Order(Order::Start(order))) => return *order,
                Some(_) => {}
                None => panic!("the stream ended"),
            }
        }
    }

    async fn send_events(&mut self, events: Vec<WorkerEvent>) {
        let first = self.next;
        self.next += events.len() as u64;
        let events = (first..).zip(events).collect();
        self.sender.send(FromWorker::Events(events)).await.unwrap();
    }

    /// Reports a value and the end of an attempt, like a no-op trial.
    async fn finish(&mut self, order: &StartOrder) {
        let id = order.id;
        let value = f64::from(id.trial.number) + 1.0;
        let observed = WorkerEvent::Observed {
            id,
            step: 1,
            epoch: 1,
            value,
        };
        self.send_events(vec![
            observed,
            WorkerEvent::Ended {
                id,
                end: AttemptEnd::Reached,
            },
        ])
        .await;
    }

    /// Finishes all attempts until the coordinator ends the stream. Returns their number.
    async fn finish_all(mut self) -> u32 {
        let mut started = 0;
        while let Ok(Some(message)) = self.receiver.next().await {
            match message {
                ToWorker::Order(Order::Start(order)) => {
                    started += 1;
                    self.finish(&order).await;
                }
                ToWorker::Farewell { .. } => break,
                _ => {}
            }
        }
        started
    }
}
