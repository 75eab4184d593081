//! Tests of three coordinators with a common log.

use std::net::TcpListener;

use bonfire_proto::Token;
use bonfire_proto::client::ClientError;

use super::*;

const SPEC: &str = "kind: sweep\nversion: 1\nname: NAME\nmodel: { kind: noop, x: 0.5 }\n";

struct ThreeCoordinators {
    dir: TempDir,
    addresses: Vec<String>,
    running: Vec<Option<(RunningCoordinator, CancellationToken)>>,
    token: Token,
}

/// Three free ports. The port after each of them is free, too.
///
/// Outgoing connections use the ports from 32768 on. One of them could take the port of a
/// coordinator that is not running.
fn ports() -> Vec<u16> {
    let mut listeners = Vec::new();
    let mut ports = Vec::new();
    while ports.len() < 3 {
        let port = 10_000 + 2 * (getrandom::u64().unwrap() % 11_000) as u16;
        let both = [port, port + 1].map(|port| TcpListener::bind(("127.0.0.1", port)));
        if let [Ok(first), Ok(second)] = both {
            ports.push(port);
            listeners.extend([first, second]);
        }
    }
    ports
}

impl ThreeCoordinators {
    async fn start() -> ThreeCoordinators {
        let ports = ports();
        let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}"));
        let mut coordinators = ThreeCoordinators {
            dir: tempfile::tempdir().unwrap(),
            addresses: addresses.collect(),
            running: vec![None, None, None],
            token: Token::parse(&"ab".repeat(32)).unwrap(),
        };
        for at in 0..3 {
            coordinators.open(at).await;
        }
        coordinators
    }

    async fn open(&mut self, at: usize) {
        let mut config = CoordinatorConfig::new(self.dir.path().join(at.to_string()));
        config.listen = self.addresses[at].parse().unwrap();
        config.join.clone_from(&self.addresses);
        config.token = Some(self.token.clone());
        let shutdown = CancellationToken::new();
        let running = crate::start(config, shutdown.clone()).await.unwrap();
        self.running[at] = Some((running, shutdown));
    }

    async fn close(&mut self, at: usize) {
        let (running, shutdown) = self.running[at].take().unwrap();
        shutdown.cancel();
        let ended = tokio::time::timeout(TIMEOUT, running.join()).await;
        ended.unwrap().unwrap();
    }

    /// Connects to the leader. Waits until there is one.
    async fn client(&self) -> Fleet {
        let connected = async {
            loop {
                match client::connect(&self.addresses, &self.token).await {
                    Ok(fleet) => return fleet,
                    Err(ClientError::Unreachable { .. }) => {}
                    Err(error) => panic!("{error}"),
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, connected).await.unwrap()
    }

    async fn submit(&self, name: &str) {
        let spec = SPEC.replace("NAME", name);
        let spec = spec::check(spec.as_bytes(), &[]).unwrap();
        let submit = Submit {
            request_id: u64::from(name.as_bytes()[0]),
            name: name.to_owned(),
            spec: spec.canonical(),
            dataset: None,
            fixed_name: true,
            origin: bonfire_domain::model::origin::Origin::default(),
        };
        // Repeating a request returns the same sweep.
        let submitted = async {
            while self.client().await.submit(submit.clone()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, submitted).await.unwrap();
    }

    /// The document at a path. Asks again if the lead changes at the same time.
    async fn json(&self, path: &str) -> Value {
        let fleet = self.client().await.retry_for(TIMEOUT);
        serde_json::from_slice(&fleet.get(path).await.unwrap().json).unwrap()
    }

    async fn names(&self) -> Vec<String> {
        let rows = self.json("/v1/sweeps").await;
        let mut names: Vec<String> = rows
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row["sweep"].as_str().unwrap().to_owned())
            .collect();
        names.sort();
        names
    }

    async fn leader(&self) -> usize {
        let fleet = self.json("/v1/fleet").await;
        let nodes = fleet["nodes"].as_array().unwrap();
        assert_eq!(nodes.len(), 3);
        let leads = |node: &&Value| node["role"] == "leader";
        let address = nodes.iter().find(leads).unwrap()["address"].clone();
        self.addresses.iter().position(|a| address == **a).unwrap()
    }
}

#[tokio::test]
async fn acknowledged_changes_survive_the_loss_of_any_coordinator() {
    let mut coordinators = ThreeCoordinators::start().await;
    let mut expected = Vec::new();
    for round in ["a", "b", "c", "d"] {
        coordinators.submit(round).await;
        expected.push(round.to_owned());
        let leader = coordinators.leader().await;
        coordinators.close(leader).await;
        assert_eq!(coordinators.names().await, expected);
        coordinators.open(leader).await;
    }
}
