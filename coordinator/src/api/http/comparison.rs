//! `GET /v1/comparison?of=NAME&metric=METRIC`, where both keys may be repeated.

use std::collections::BTreeMap;

use axum::extract::{Query, State};
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};
use bonfire_domain::cluster::{Cluster, Sweep};
use bonfire_domain::model::metric::Point;
use bonfire_domain::view::comparison::{Compared, ComparisonDocument, Series, choose, compare};
use bonfire_domain::view::hides_program;
use bonfire_store::StoreError;
use http::StatusCode;
use tokio::task::spawn_blocking;

use super::{document_error, error_response, failed};
use crate::access::caller::submitter;
use crate::api::context::Context;
use crate::tracking::ancestors::chain;
use crate::tracking::tracker::Points;

const SWEEPS_MAX: usize = 100;
const METRICS_MAX: usize = 20;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/comparison", get(comparison))
}

async fn comparison(
    State(context): State<Context>,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<Json<ComparisonDocument>, Response> {
    let values_of = |wanted: &str| -> Vec<String> {
        query
            .iter()
            .filter(|(key, _)| key == wanted)
            .map(|(_, value)| value.clone())
            .collect()
    };
    let names = values_of("of");
    let metrics = values_of("metric");
    let too_large = || {
        let text =
            format!("a comparison has 1 to {SWEEPS_MAX} sweeps, and at most {METRICS_MAX} metrics");
        error_response(StatusCode::BAD_REQUEST, text)
    };
    if !(1..=SWEEPS_MAX).contains(&names.len()) || metrics.len() > METRICS_MAX {
        return Err(too_large());
    }

    let cluster = context.app.snapshot().await;
    let cluster = cluster.map_err(|error| document_error(error.into()))?;
    let choice = choose(&cluster, &names).map_err(|error| document_error(error.into()))?;
    if choice.sweeps.len() > SWEEPS_MAX {
        return Err(too_large());
    }

    let reader = submitter().map(|who| who.name);
    let mut sweeps = Vec::new();
    for sweep in choice.sweeps {
        sweeps.push(Compared {
            sweep,
            series: series_of(&context, &cluster, sweep).await?,
            is_hidden: hides_program(sweep, reader.as_deref()),
        });
    }
    let document = compare(&sweeps, &metrics, choice.left_out, context.clock.wall());
    document
        .map(Json)
        .map_err(|text| error_response(StatusCode::BAD_REQUEST, text))
}

/// The points of the trials that measure the winner.
async fn series_of(
    context: &Context,
    cluster: &Cluster,
    sweep: &Sweep,
) -> Result<BTreeMap<u32, Series>, Response> {
    let mut found = BTreeMap::new();
    if !sweep.state.is_terminal() {
        return Ok(found);
    }
    for (_, number) in sweep.seeds_of_winner() {
        let (trials, last_steps): (Vec<_>, Vec<_>) =
            chain(cluster, sweep.id_of(number)).into_iter().unzip();
        let overruled = trials
            .iter()
            .flat_map(|trial| sweep.overruled_attempts(trial.number))
            .collect();
        let reports = context
            .tracker
            .find(trials, overruled)
            .await
            .map_err(failed)?;
        let trial = sweep.trial(number);
        let evaluated = trial
            .iter()
            .flat_map(|trial| &trial.observations)
            .map(|one| one.step)
            .collect();
        let objective = sweep.spec.objective.metric.clone();
        let read = move || {
            read_series(
                Points::open(reports.into_iter().zip(last_steps))?,
                &objective,
                evaluated,
            )
        };
        found.insert(
            number,
            spawn_blocking(read)
                .await
                .map_err(failed)?
                .map_err(failed)?,
        );
    }
    Ok(found)
}

/// A training may log millions of points. So of each metric but the objective, this keeps only the
/// last points before and at each evaluation, and the last one of all.
fn read_series(
    mut points: Points,
    objective: &str,
    mut evaluated: Vec<u64>,
) -> Result<Series, StoreError> {
    evaluated.sort_unstable();
    let place = |point: &Point| evaluated.binary_search(&point.step);
    let mut series = Series::new();
    loop {
        let chunk = points.next_chunk()?;
        if chunk.is_empty() {
            return Ok(series);
        }
        for point in chunk.into_iter().filter(|point| point.value.is_finite()) {
            let kept = series.entry(point.key.clone()).or_default();
            kept.pop_if(|last| last.key != objective && place(last) == place(&point));
            kept.push(point);
        }
    }
}
