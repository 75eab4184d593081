//! Measures the heartbeats of many workers.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bonfire_domain::WorkerId;
use bonfire_domain::messages::order::WorkerStatus;
use bonfire_domain::model::worker::{SlotInfo, WorkerInfo};
use bonfire_domain::view::FleetDocument;
use bonfire_proto::client::{Fleet, SessionReceiver, SessionSender};
use bonfire_proto::{FromWorker, Token};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

use crate::figure::Settings;
use crate::footprint::resident_bytes;
use crate::row::Row;
use crate::testbed::TestBed;

const WORKERS: u64 = 10_000;
/// The interval between heartbeats; real workers have the same by default.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// Workers that connect at the same time.
const CONNECTING: usize = 64;
const CONNECTED_MAX: Duration = Duration::from_secs(240);
/// How long the CPU time is measured.
const MEASURED: Duration = Duration::from_secs(20);

/// R3: cores and memory that a coordinator needs for 10,000 idle workers.
///
/// Limited by the system calls that read 5,000 heartbeats per second from 10,000 connections.
pub fn heartbeats(_: &Settings) -> anyhow::Result<Vec<Row>> {
    let mut config = tempfile::NamedTempFile::new()?;
    writeln!(config, "[limits]\nconnections_max = {}", WORKERS + 100)?;
    let path = config.path().to_str().context("the path is not text")?;
    let bed = TestBed::start(&["coordinator", "--port", "0", "--config", path])?;
    let (address, token) = bed.address_and_token()?;
    let token = Token::parse(&token)?;
    let connecting = Arc::new(Semaphore::new(CONNECTING));
    let _guard = bed.runtime.enter();

    for number in 1..=WORKERS {
        let fleet = Fleet::at(&address, &token)?;
        tokio::spawn(idle_worker(fleet, number, connecting.clone()));
    }

    let began = Instant::now();
    while bed.get::<FleetDocument>("/v1/fleet")?.workers.len() < WORKERS as usize {
        ensure!(began.elapsed() < CONNECTED_MAX, "workers are missing");
        std::thread::sleep(HEARTBEAT);
    }

    eprintln!("  connected after {:.0} s", began.elapsed().as_secs_f64());
    // All workers have sent heartbeats then, so connecting them is not measured.
    std::thread::sleep(2 * HEARTBEAT);
    let used_before = cpu_seconds(bed.pid())?;
    let began = Instant::now();
    std::thread::sleep(MEASURED);
    let cores = (cpu_seconds(bed.pid())? - used_before) / began.elapsed().as_secs_f64();
    let megabytes = resident_bytes(bed.pid())? / 1e6;
    let fleet: FleetDocument = bed.get("/v1/fleet")?;
    ensure!(fleet.workers.len() == WORKERS as usize, "workers were lost");
    let name = |what: &str| format!("R3 {what} of a coordinator with 10,000 workers");
    Ok(vec![
        Row::median(name("cores"), "cores", &[cores]),
        Row::median(name("memory"), "MB", &[megabytes]),
    ])
}

/// How a worker with one slot describes itself, if the benchmark takes the place of the worker.
pub fn worker_info(number: u64) -> WorkerInfo {
    WorkerInfo {
        worker: WorkerId(number),
        name: format!("worker-{number}"),
        slots: vec![SlotInfo {
            device: "cpu".to_owned(),
        }],
        labels: BTreeMap::new(),
        memory: 1 << 30,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        numerics: "none".to_owned(),
    }
}

/// Runs a worker until the coordinator ends the session.
async fn idle_worker(fleet: Fleet, number: u64, connecting: Arc<Semaphore>) -> Option<()> {
    let info = worker_info(number);
    let running = WorkerStatus::default();
    let (sender, receiver) = loop {
        let _turn = connecting.acquire().await.ok()?;
        if let Ok(session) = fleet.worker_session(info.clone(), running.clone()).await {
            break session;
        }
    };
    send_heartbeats(sender, receiver, running).await
}

/// Reports what is running until the coordinator ends the session.
pub async fn send_heartbeats(
    sender: SessionSender,
    mut receiver: SessionReceiver,
    running: WorkerStatus,
) -> Option<()> {
    let mut beats = tokio::time::interval(HEARTBEAT);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = beats.tick() => sender.send(FromWorker::Heartbeat(running.clone())).await.ok()?,
            order = receiver.next() => drop(order.ok()??),
        }
    }
}

/// CPU time of a process in seconds.
pub fn cpu_seconds(pid: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The name in parentheses may contain spaces.
    let fields = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace();
    let ticks: Option<Vec<f64>> = fields.skip(11).take(2).map(|f| f.parse().ok()).collect();
    let ticks = ticks.context("the process has no times")?;
    Ok(ticks.iter().sum::<f64>() / 100.0)
}

#[test]
fn our_own_time_is_read() {
    let began = Instant::now();
    let used = || cpu_seconds(std::process::id()).unwrap_or(f64::NAN);
    // The system counts in hundredths of a second, and other processes may run first.
    while used() < 0.05 {}
    let threads = std::thread::available_parallelism().map_or(1.0, |n| n.get() as f64);
    assert!(used() <= began.elapsed().as_secs_f64() * threads + 1.0);
}
