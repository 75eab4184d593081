//! `GET` and `POST /v1/monitoring/MODEL`: statistics of the data that a model gets in production,
//! and alerts if that data drifts too much.

use axum::extract::{Path, Query, State};
use axum::routing::get;
use axum::{Json, Router};
use bonfire_domain::spec::Notify;
use bonfire_records::{
    self as runs, Deployment, MonitorReport, RETRAIN_ALERT, Report, RetrainEffect, RunsError,
    ServingWrite, Write, WriteResult,
};
use itertools::Itertools;
use serde::Deserialize;
use serde_json::{Value, json};

use super::HttpError;
use crate::api::context::Context;
use crate::controllers::retraining::StoredDeployment;
use crate::controllers::webhooks::Webhook;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// No alert is sent if the last hour had fewer rows than this.
const ALERT_ROWS_MIN: u64 = 200;
/// Maximum number of columns that an alert lists.
const ALERT_COLUMNS_MAX: usize = 20;

pub(super) fn routes() -> Router<Context> {
    Router::new().route("/v1/monitoring/{model}", get(show).post(report))
}

#[derive(Deserialize)]
struct MonitoringQuery {
    version: Option<i64>,
    /// Milliseconds since 1970; the default is a day ago.
    since: Option<i64>,
}

async fn show(
    State(context): State<Context>,
    Path(model): Path<String>,
    Query(query): Query<MonitoringQuery>,
) -> Result<Json<MonitorReport>, HttpError> {
    let since = query
        .since
        .unwrap_or_else(|| context.milliseconds() - DAY_MS);
    let report = context
        .runs
        .read(move |db| runs::monitor_report(db, &model, query.version, since));
    Ok(Json(report.await?))
}

async fn report(
    State(context): State<Context>,
    Path(model): Path<String>,
    Json(report): Json<Report>,
) -> Result<Json<Value>, HttpError> {
    let time = context.milliseconds();
    let write = ServingWrite::Report {
        model: model.clone(),
        report,
        time,
    };
    context.runs.write(Write::Serving(write)).await?;
    // The report is already stored, so an error is only logged. The next report checks the
    // thresholds again.
    if let Err(error) = check_thresholds(&context, model, time).await {
        tracing::warn!(%error, "cannot check the thresholds of a deployment");
    }
    Ok(Json(json!({})))
}

/// The deployments that need an alert, each with the messages to send.
///
/// - `report`: the statistics of the version that a deployment serves, if there are any.
fn find_alerts(
    deployments: Vec<Deployment>,
    report: impl Fn(&Deployment) -> Option<MonitorReport>,
) -> Vec<(Deployment, Vec<Value>)> {
    let alerts = deployments.into_iter().filter_map(|deployment| {
        let messages = alert_messages(&deployment, &report(&deployment)?);
        (!messages.is_empty()).then_some((deployment, messages))
    });
    alerts.collect()
}

/// Returns one message for each threshold that was crossed.
fn alert_messages(deployment: &Deployment, report: &MonitorReport) -> Vec<Value> {
    let Some(monitor) = &deployment.spec.monitor else {
        return Vec::new();
    };

    // Take the number of rows from the predictions. A user's program has no statistics of its
    // predictions, because its training data has no known label. Its first column is used instead.
    let counted_column = report.predictions.as_ref().or(report.columns.first());
    let rows = counted_column.map_or(0, |column| column.rows);
    let common = json!({
        "deployment": deployment.name,
        "model": report.model,
        "version": report.version,
        "rows": rows,
    });

    let message = |event: &str, limit: f64, details: Value| {
        let text = format!(
            "{event} alert for the deployment {}: see bonfire model monitor {}",
            deployment.name, report.model
        );
        let mut body = json!({ "event": event, "limit": limit, "text": text });
        for part in [&common, &details] {
            for (key, value) in part.as_object().into_iter().flatten() {
                body[key] = value.clone();
            }
        }
        body
    };

    let mut messages = Vec::new();
    if let Some(limit) = monitor.drift
        && rows >= ALERT_ROWS_MIN
        && let Some((column, psi)) = report.worst().filter(|(_, psi)| *psi > limit)
    {
        let details =
            json!({ "column": column, "psi": psi, "columns": changed_columns(report, limit) });
        messages.push(message("drift", limit, details));
    }

    if let (Some(limit), Some(accuracy)) = (monitor.accuracy, report.accuracy)
        && report.labelled >= ALERT_ROWS_MIN
        && accuracy < limit
    {
        let details = json!({ "accuracy": accuracy, "labelled": report.labelled });
        messages.push(message("quality", limit, details));
    }

    messages
}

/// The input columns whose population stability index (PSI) is above a limit, each with what has
/// changed. The columns with the highest PSI come first.
fn changed_columns(report: &MonitorReport, limit: f64) -> Vec<Value> {
    report
        .columns
        .iter()
        .filter_map(|column| Some((column, column.drift?.psi)))
        .filter(|(_, psi)| *psi > limit)
        .sorted_by(|(_, a), (_, b)| b.total_cmp(a))
        .take(ALERT_COLUMNS_MAX)
        .map(|(column, psi)| {
            json!({
                "column": column.name,
                "psi": psi,
                "missing": column.missing,
                "missing_before": column.missing_before,
                "unknown": column.unknown,
                "example": column.example,
            })
        })
        .collect()
}

/// Sends an alert for each threshold that was crossed in the last hour. Also retrains the model if
/// the deployment is configured to retrain.
async fn check_thresholds(context: &Context, model: String, time: i64) -> Result<(), RunsError> {
    let alerts = context.runs.read(move |db| {
        let mut monitored = runs::deployments(db)?;
        monitored
            .retain(|deployment| deployment.model == model && deployment.spec.monitor.is_some());
        let report = |deployment: &Deployment| {
            let report = |version| runs::monitor_report(db, &model, version, time - HOUR_MS).ok();
            // The servers may run another version than the deployment's file says. Without a report
            // for that version, take the report for the version in use.
            report(deployment.version(db).ok()?).or_else(|| report(None))
        };
        Ok(find_alerts(monitored, report))
    });

    for (deployment, messages) in alerts.await? {
        let cause = messages
            .last()
            .and_then(|body| body["event"].as_str())
            .unwrap_or_default()
            .to_owned();
        for body in messages {
            let event = body["event"].as_str().unwrap_or_default();
            if record_alert(context, &deployment, event, time).await? {
                tracing::warn!(%body, "the data or the accuracy of a model has changed too much");
                send(context, &deployment, body);
            }
        }

        if deployment.retrain.is_some() && deployment.may_alert(RETRAIN_ALERT, time) {
            retrain(context, deployment, &cause, time).await?;
        }
    }

    Ok(())
}

/// Starts a retraining, unless another retraining or a rollout is in progress. Nothing is queued in
/// that case: if the drift persists, a later check starts the retraining.
async fn retrain(
    context: &Context,
    deployment: Deployment,
    cause: &str,
    time: i64,
) -> Result<(), RunsError> {
    let stored = context
        .runs
        .read(|db| StoredDeployment::read(db, deployment))
        .await?;
    if stored.rollout.iter().all(|rollout| rollout.end.is_some())
        && let Some(retraining) = stored.wanted(cause, time)
    {
        let alert = Some(RetrainEffect::Alert(time));
        stored.write(&context.runs, retraining, alert).await?;
    }
    Ok(())
}

/// Records an alert. Returns false if the previous alert of this kind was too recent.
async fn record_alert(
    context: &Context,
    deployment: &Deployment,
    kind: &str,
    time: i64,
) -> Result<bool, RunsError> {
    if !deployment.may_alert(kind, time) {
        return Ok(false);
    }
    let write = ServingWrite::Alert {
        deployment: deployment.name.clone(),
        kind: kind.to_owned(),
        time,
    };
    // The write checks the interval again, because another server's report may have caused the same
    // alert concurrently.
    Ok(context.runs.write(Write::Serving(write)).await? != WriteResult::Nothing)
}

/// Sends an alert to the URL in the deployment's file, if the file has a URL.
fn send(context: &Context, deployment: &Deployment, body: Value) {
    let Some(target) = deployment.spec.notify() else {
        return;
    };
    let notify = Notify {
        url: target.url.clone(),
        secret: target.secret.clone(),
        on: Vec::new(),
    };
    if !notify.is_off() {
        let of = format!("the deployment {}", deployment.name);
        let webhooks = context.alerts.webhooks.clone();
        let webhook = Webhook {
            notify,
            of,
            is_of_sweep: false,
        };
        tokio::spawn(async move { webhooks.send(&webhook, body).await });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn monitored(accuracy: Option<f64>) -> MonitorReport {
        MonitorReport {
            model: "m".to_owned(),
            version: 1,
            since: 0,
            columns: vec![],
            predictions: None,
            labelled: 1_000,
            accuracy,
            positive: None,
            precision: None,
            recall: None,
            f1: None,
            mae: None,
            rmse: None,
        }
    }

    /// A deployment with an alert below this accuracy.
    fn deployment(name: &str, accuracy: f64) -> Deployment {
        Deployment {
            name: name.to_owned(),
            model: "m".to_owned(),
            spec: json!({ "monitor": { "accuracy": accuracy } }).into(),
            last_alerts_ms: Default::default(),
            alert_interval_ms: DAY_MS,
            retrain: None,
            retraining: String::new(),
            retrainings: Vec::new(),
            revision: 0,
        }
    }

    #[test]
    fn all_deployments_of_a_model_are_checked() {
        let deployments = vec![deployment("lenient", 0.5), deployment("strict", 0.9)];
        let alerts = find_alerts(deployments, |_| Some(monitored(Some(0.8))));
        let names = alerts
            .iter()
            .map(|(deployment, _)| deployment.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["strict"]);
    }

    #[test]
    fn only_low_accuracy_causes_an_alert() {
        let deployment = deployment("d", 0.9);
        let events = |accuracy| {
            let messages = alert_messages(&deployment, &monitored(accuracy));
            let events = messages.iter().map(|body| body["event"].clone());
            events.collect::<Vec<_>>()
        };
        assert_eq!(events(Some(0.8)), [json!("quality")]);
        assert!(events(Some(0.95)).is_empty());
        assert!(events(None).is_empty());
    }
}
