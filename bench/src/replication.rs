//! Measures three coordinators on this machine: changes per second, and the time without a leader
//! after one is lost.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::view::FleetDocument;
use bonfire_proto::Token;
use bonfire_proto::client::{ClientError, Fleet, connect};
use bonfire_proto::wire::ControlSweep;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::baseline::{Script, install, install_peer, result};
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;
use crate::testbed::{ONE_NOOP, bonfire, output, runtime, submission};

const TOKEN: &str = "abababababababababababababababababababababababababababababababab";
const CLIENTS: usize = 256;
const SECONDS: u64 = 8;
/// There must be a new leader within this time.
const ELECTION_MAX: Duration = Duration::from_secs(30);
/// Between two requests while coordinators start or elect a leader. It limits how exactly the time
/// is measured.
const PAUSE: Duration = Duration::from_millis(5);

/// Three coordinators that keep one log.
struct Coordinators {
    folder: TempDir,
    addresses: Vec<String>,
    children: Vec<Child>,
    token: Token,
    runtime: Runtime,
    /// Changes pause this sweep again and again.
    sweep: String,
}

/// A free port. The port after it is also free, since coordinators use it among themselves.
fn free_port() -> anyhow::Result<u16> {
    loop {
        let one = TcpListener::bind("127.0.0.1:0")?;
        let port = one.local_addr()?.port();
        if TcpListener::bind(("127.0.0.1", port.saturating_add(1))).is_ok() {
            return Ok(port);
        }
    }
}

impl Coordinators {
    fn start() -> anyhow::Result<Coordinators> {
        let addresses = (0..3).map(|_| Ok(format!("127.0.0.1:{}", free_port()?)));
        let mut coordinators = Coordinators {
            folder: tempfile::tempdir()?,
            addresses: addresses.collect::<anyhow::Result<_>>()?,
            children: Vec::new(),
            token: Token::parse(TOKEN)?,
            runtime: runtime()?,
            sweep: String::new(),
        };
        for at in 0..3 {
            let child = coordinators.spawn(at)?;
            coordinators.children.push(child);
        }
        let fleet = coordinators.fleet()?;
        let submitted = fleet.submit(submission(ONE_NOOP, &[])?);
        coordinators.sweep = coordinators.runtime.block_on(submitted)?;
        Ok(coordinators)
    }

    fn spawn(&self, at: usize) -> anyhow::Result<Child> {
        let address = &self.addresses[at];
        let port = address.rsplit(':').next().unwrap_or_default();
        let child = bonfire(&["coordinator", "--port", port, "--token", TOKEN])?
            .args(["--join", &self.addresses.join(",")])
            .arg("--data")
            .arg(self.folder.path().join(port))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(child)
    }

    /// A client of the leader. Waits until there is one.
    fn fleet(&self) -> anyhow::Result<Fleet> {
        let began = Instant::now();
        loop {
            match self.runtime.block_on(connect(&self.addresses, &self.token)) {
                Ok(fleet) => return Ok(fleet),
                Err(error) if began.elapsed() > ELECTION_MAX => return Err(error.into()),
                Err(_) => std::thread::sleep(PAUSE),
            }
        }
    }

    /// The state of the fleet, and the last index of the log.
    fn status(&self) -> anyhow::Result<(FleetDocument, u64)> {
        let found = self.runtime.block_on(self.fleet()?.get("/v1/fleet"))?;
        Ok((serde_json::from_slice(&found.json)?, found.revision))
    }

    /// The index of the leader.
    fn leader(&self) -> anyhow::Result<usize> {
        let (fleet, _) = self.status()?;
        let leader = fleet.nodes.iter().find(|node| node.role == "leader");
        let address = &leader.context("there is no leader")?.address;
        let at = self.addresses.iter().position(|a| a == address);
        at.with_context(|| format!("the leader has an unknown address: {address}"))
    }

    /// Kills the leader and returns the seconds until a change is confirmed again. Then restarts
    /// it.
    fn kill_leader(&mut self) -> anyhow::Result<f64> {
        let at = self.leader()?;
        self.children[at].kill()?;
        let began = Instant::now();
        loop {
            let fleet = self.fleet()?;
            if self.runtime.block_on(change(&fleet, &self.sweep)) {
                break;
            }
            ensure!(
                began.elapsed() < ELECTION_MAX,
                "no change was confirmed within {ELECTION_MAX:?} after the loss of the leader"
            );
        }
        let seconds = began.elapsed().as_secs_f64();
        self.children[at].wait()?;
        self.children[at] = self.spawn(at)?;
        while self.status()?.0.nodes.iter().any(|n| n.role == "away") {
            ensure!(
                began.elapsed() < ELECTION_MAX,
                "the killed coordinator did not come back within {ELECTION_MAX:?}"
            );
            std::thread::sleep(PAUSE);
        }
        Ok(seconds)
    }

    /// Confirmed changes per second, with one connection per client.
    fn changes(&self, h2load: &Path) -> anyhow::Result<f64> {
        let leader = &self.addresses[self.leader()?];
        let body = self.folder.path().join("body");
        std::fs::write(&body, pause(&self.sweep)?)?;
        let (_, before) = self.status()?;
        let options = format!(
            "--clients={CLIENTS} --max-concurrent-streams=1 --threads=1 --duration={SECONDS} --warm-up-time=1"
        );
        let authorization = format!("authorization: Bearer {TOKEN}");
        let headers = [
            "content-type: application/grpc",
            "te: trailers",
            &authorization,
        ];
        let mut h2load = Command::new(h2load);
        h2load
            .args(options.split(' '))
            .args(headers.map(|header| format!("--header={header}")))
            .arg("--data")
            .arg(&body)
            .arg(format!("http://{leader}/bonfire.v1.Control/ControlSweep"));
        let text = output(&mut h2load)?;
        let confirmed = succeeded(&text).with_context(|| format!("h2load printed {text:?}"))?;
        let entries = self.status()?.1 - before;
        ensure!(
            entries >= confirmed,
            "{confirmed} changes were confirmed, but the log has only {entries} new entries"
        );
        Ok(confirmed as f64 / SECONDS as f64)
    }
}

/// The encoded `ControlSweep` request that pauses a sweep. If the sweep is already paused, the
/// answer still comes from the log.
fn pause(sweep: &str) -> anyhow::Result<Vec<u8>> {
    let length = u8::try_from(sweep.len())?;
    let message = [&[0x0a, length], sweep.as_bytes(), &[0x12, 0]].concat();
    let size = u32::try_from(message.len())?.to_be_bytes();
    Ok([&[0], size.as_slice(), &message].concat())
}

/// The number of successful requests that h2load reports.
fn succeeded(text: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.starts_with("requests:"))?;
    let part = line.split(", ").find(|part| part.ends_with(" succeeded"))?;
    part.trim_end_matches(" succeeded").parse().ok()
}

impl Drop for Coordinators {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Adds a small command to the log: it pauses a paused sweep. The refusal comes from the log, too.
async fn change(fleet: &Fleet, sweep: &str) -> bool {
    let control = ControlSweep::new(sweep, SweepAction::Pause);
    let answer = fleet.control_sweep(control).await;
    matches!(answer, Ok(_) | Err(ClientError::Rejected(_)))
}

/// R1: changes per second with 256 clients and three coordinators. Compared with etcd with as many
/// nodes and the same load generator.
pub fn changes_per_second(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let name = "R1 changes per second, 3 coordinators, 256 clients";
    let h2load = install("h2load")?;
    let ours = || Ok([Coordinators::start()?.changes(&h2load)?]);
    let etcd = install_peer("etcd");
    measure(settings, [(name, "1/s", "etcd")], ours, etcd, |etcd| {
        let mut command = Script::new("python3", "etcd_put.py").command();
        command.args([etcd, &h2load]);
        command.args([CLIENTS.to_string(), SECONDS.to_string()]);
        Ok([result(&mut command)?])
    })
}

/// R2: seconds from the loss of the leader until the next change is confirmed.
///
/// Limited by the one to two seconds that the others wait before they elect a new leader.
pub fn takeover(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let mut coordinators = Coordinators::start()?;
    let seconds: Vec<f64> = (0..10 * settings.pairs)
        .map(|_| coordinators.kill_leader())
        .collect::<anyhow::Result<_>>()?;
    let name = "R2 loss of the leader to the next change";
    Ok(vec![
        Row::quantile(format!("{name}, p50"), "s", &seconds, 0.5),
        Row::quantile(format!("{name}, p99"), "s", &seconds, 0.99),
    ])
}

#[test]
fn successful_requests_are_read_from_the_output_of_h2load() {
    let text = "finished in 9.01s, 14389.50 req/s, 202.48KB/s\nrequests: 12 total, 12 started, 12 done, 11 succeeded, 1 failed";
    assert_eq!(succeeded(text), Some(11));
    assert_eq!(succeeded("nothing"), None);
}
