//! Measures how fast metrics are stored, with a load generator that reports as a worker does.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bonfire_domain::WallMs;
use bonfire_domain::messages::order::{Order, StartOrder, WorkerStatus};
use bonfire_domain::model::metric::{Point, ReportBatch};
use bonfire_proto::client::{Fleet, SessionReceiver};
use bonfire_proto::wire::ToWorker;

use crate::baseline::Script;
use crate::figure::Settings;
use crate::heartbeats::{send_heartbeats, worker_info};
use crate::pairs::measure;
use crate::row::Row;
use crate::testbed::{HELD_TRIAL, TestBed};

/// The batch size of the script that measures MLflow.
const POINTS: usize = 1_000;
const BATCHES: u64 = 500;
/// If the coordinator does not answer for this long, the benchmark fails.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// M1: points per second, from sending 500 batches of 1,000 points of one trial until the last one
/// is acknowledged, which means synced to disk. Compared with 100 such batches to an MLflow server
/// with SQLite and one process.
///
/// Limited by encoding the points. One sync covers all waiting batches.
pub fn points_per_second(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let bed = TestBed::start(&["coordinator", "--port", "0"])?;
    let mut worker = 0;
    let ours = || {
        worker += 1;
        Ok([run_load(&bed, worker)?])
    };
    let mlflow = Script::of_peer("mlflow", "mlflow_batches.py");
    let name = "M1 metric points per second, durable";
    let rows = [(name, "1/s", "MLflow server, log_batch")];
    measure(settings, rows, ours, mlflow, |mlflow| {
        Ok([mlflow.run(&["100"])?])
    })
}

/// Takes a trial as a new worker and reports for it. Checks that all points are there afterwards.
fn run_load(bed: &TestBed, worker: u64) -> anyhow::Result<f64> {
    let sweep = bed.submit(HELD_TRIAL)?;
    let seconds = bed.runtime.block_on(report(&bed.fleet, worker))?;
    // Otherwise the trial would start again on the worker of the next run.
    bed.cancel(&sweep)?;
    let points: Vec<serde_json::Value> = bed.get(&format!("/v1/trials/{sweep}/0/metrics"))?;
    let expected = POINTS * BATCHES as usize;
    ensure!(
        points.len() == expected,
        "{} points of {expected} came back",
        points.len()
    );
    Ok(expected as f64 / seconds)
}

/// Returns the seconds until all points are acknowledged.
async fn report(fleet: &Fleet, worker: u64) -> anyhow::Result<f64> {
    let session = fleet.worker_session(worker_info(worker), WorkerStatus::default());
    let (sender, mut receiver) = session.await?;
    let order = tokio::time::timeout(ANSWER_MAX, first_start(&mut receiver))
        .await
        .context("no trial was started")??;
    let running = WorkerStatus {
        attempts: vec![order.id],
        ..WorkerStatus::default()
    };
    let beating = tokio::spawn(send_heartbeats(sender, receiver, running));
    let seconds = send_batches(fleet, &order).await;
    // The stream ends with the task, so the coordinator considers the worker lost.
    beating.abort();
    seconds
}

async fn first_start(receiver: &mut SessionReceiver) -> anyhow::Result<StartOrder> {
    loop {
        match receiver
            .next()
            .await?
            .context("the coordinator ended the stream")?
        {
            ToWorker::Order(Order::Start(order)) => return Ok(*order),
            ToWorker::Farewell { reason } => bail!("the coordinator goes away: {reason}"),
            _ => {}
        }
    }
}

/// Sends all batches and waits for the last acknowledgement. Returns the seconds that this took.
async fn send_batches(fleet: &Fleet, order: &StartOrder) -> anyhow::Result<f64> {
    let (sender, mut receiver) = fleet.report_stream().await?;
    let batches: Vec<ReportBatch> = (1..=BATCHES)
        .map(|sequence| batch(order, sequence))
        .collect();
    let began = Instant::now();
    let sending = tokio::spawn(async move {
        for batch in batches {
            sender.send(batch).await?;
        }
        // Returned, so that it is dropped only after the last acknowledgement: dropping it ends the
        // stream.
        Ok::<_, bonfire_proto::client::ClientError>(sender)
    });
    loop {
        let ack = tokio::time::timeout(ANSWER_MAX, receiver.next())
            .await
            .context("no acknowledgement came")??
            .context("the coordinator ended the report stream")?;
        ensure!(
            ack.trial == order.id.trial && ack.attempt == order.id.attempt,
            "{ack:?} is of another attempt"
        );
        if ack.sequence >= BATCHES {
            break;
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    drop(sending.await??);
    Ok(seconds)
}

/// Ten metrics of a hundred steps each, as in the script that measures MLflow.
fn batch(order: &StartOrder, sequence: u64) -> ReportBatch {
    let first = (sequence - 1) * 100;
    let points = (0..POINTS as u64).map(|at| {
        let key = at / 100;
        let step = first + at % 100;
        Point {
            key: format!("m{key}"),
            step,
            epoch: 0.0,
            value: key as f64 * 0.5 + sequence as f64,
            time: WallMs(1_700_000_000_000 + step),
        }
    });
    ReportBatch {
        trial: order.id.trial,
        attempt: order.id.attempt,
        from_step: 0,
        sequence,
        points: points.collect(),
        logs: Vec::new(),
    }
}
