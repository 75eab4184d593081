//! Replaces a run that has values which do not count, because MLflow cannot delete a value:
//!
//! - The trial has ended before it reached the last step of a lost attempt. MLflow shows the value
//!   at the highest step as a run's result.
//! - An attempt was overruled after the run was created. The run may have that attempt's values,
//!   and may lack values of the first copy that did not count at the time.

use std::collections::BTreeMap;

use bonfire_mlflow::{Failure, names};
use bonfire_records::Pair;
use tokio::task::spawn_blocking;

use super::progress::RunProgress;
use crate::controllers::mlflow::bodies::Batch;
use crate::controllers::mlflow::description::{RUN_KEY_TAG, RunDescription, STATE_TAG};
use crate::controllers::mlflow::known_run::KnownRun;
use crate::controllers::mlflow::run::StoredValues;
use crate::controllers::mlflow::server::Server;
use crate::tracking::tracker::Points;

const REPLACED: &str = "replaced";
/// The tag with the attempts that were already overruled when the run was created.
pub(super) const OVERRULED_TAG: &str = "bonfire.overruled";

/// Marks the run as replaced if an attempt was overruled after the run was created. `run` then has
/// no id, so that a new run is created.
pub(super) async fn replace_if_overruled(
    server: &Server,
    wanted: &RunDescription,
    run: &mut RunProgress,
) -> Result<(), Failure> {
    let Some(id) = run.id.clone() else {
        return Ok(());
    };
    let known = match run.known.take() {
        Some(known) => *known,
        None => server.run(&id).await?.into(),
    };

    let is_misleading = !known.has_tag(OVERRULED_TAG, &wanted.overruled);
    replace_if(is_misleading, server, wanted, known, run).await
}

/// Marks the run as replaced if it has steps beyond the trial's last steps. `run` then has no id,
/// so that a new run is created.
pub(super) async fn replace_if_misleading(
    server: &Server,
    wanted: &RunDescription,
    stored: &[StoredValues],
    run: &mut RunProgress,
) -> Result<(), Failure> {
    let Some(id) = run.id.clone() else {
        return Ok(());
    };
    let remote = server.run(&id).await?;
    let last_steps = last_steps(stored).await?;
    let is_misleading = remote.data.metrics.iter().any(|metric| {
        let own_step = last_steps.get(&metric.key);
        own_step.is_some_and(|own_step| metric.step() > Some(*own_step))
    });

    replace_if(is_misleading, server, wanted, remote.into(), run).await
}

async fn replace_if(
    is_misleading: bool,
    server: &Server,
    wanted: &RunDescription,
    known: KnownRun,
    run: &mut RunProgress,
) -> Result<(), Failure> {
    // The run is already marked if the answer to the last request below was lost.
    if !known.has_tag(RUN_KEY_TAG, REPLACED) {
        if !is_misleading || known.is_deleted {
            run.known.get_or_insert_with(|| Box::new(known));
            return Ok(());
        }

        server.set_status(&known.id, "KILLED", wanted.ended).await?;
        let batch = Batch {
            tags: vec![
                Pair::new("mlflow.runName", &format!("{} ({REPLACED})", wanted.name)),
                Pair::new(STATE_TAG, REPLACED),
                Pair::new(RUN_KEY_TAG, REPLACED),
            ],
            ..Batch::default()
        };
        server.log(&known.id, &batch).await?;
    }

    *run = RunProgress::default();
    Ok(())
}

/// The last step of each metric of a trial, by the metric's name on the server.
async fn last_steps(stored: &[StoredValues]) -> Result<BTreeMap<String, u64>, Failure> {
    // `Points` takes the trial itself before its ancestors.
    let chain: Vec<_> = stored
        .iter()
        .rev()
        .map(|values| (values.series.clone(), values.last_step))
        .collect();
    let reading = spawn_blocking(move || {
        let points = Points::open(chain).map_err(Failure::other)?;
        // Two metrics may have the same name here.
        let mut steps = BTreeMap::new();
        for (key, step) in points.last_steps() {
            let last = steps.entry(names::metric_name(key)).or_insert(step);
            *last = step.max(*last);
        }
        Ok(steps)
    });
    reading.await.map_err(Failure::other)?
}
