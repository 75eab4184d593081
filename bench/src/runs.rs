//! Measures logging runs through MLflow's REST API, compared with MLflow's own server.

use std::process::Command;

use serde::Deserialize;

use crate::baseline::{Script, result};
use crate::figure::Settings;
use crate::pairs::measure;
use crate::row::Row;
use crate::testbed::TestBed;

const SCRIPT: &str = "mlflow_log.py";

/// Milliseconds per request.
#[derive(Deserialize)]
struct Times {
    single: f64,
    batch: f64,
}

/// M2: milliseconds to log one metric, and to log a batch of 1,000, until the answer confirms that
/// they are on disk.
///
/// Limited by syncing to the disk for each request.
pub fn logging(settings: &Settings) -> anyhow::Result<Vec<Row>> {
    let bed = TestBed::start(&["coordinator", "--port", "0"])?;
    let (address, token) = bed.address_and_token()?;
    let mlflow = Script::of_peer("mlflow", SCRIPT);
    let client = mlflow
        .clone()
        .unwrap_or_else(|| Script::new("python3", SCRIPT));
    let ours = || {
        let mut command = client.command();
        command.env("MLFLOW_TRACKING_TOKEN", &token);
        times(command.arg(format!("http://{address}")))
    };
    let rows = [
        ("M2 log a metric", "ms", "MLflow server"),
        ("M2 log a batch of 1,000 metrics", "ms", "MLflow server"),
    ];
    // Without an address, the script starts MLflow's server.
    measure(settings, rows, ours, mlflow, |mlflow| {
        times(&mut mlflow.command())
    })
}

fn times(command: &mut Command) -> anyhow::Result<[f64; 2]> {
    let times: Times = result(command)?;
    Ok([times.single, times.batch])
}
