//! Evaluates the served and the new model on the rows that were held out, and prepares the refit on
//! all rows.

use bonfire_client::dataset::{files, manifest_of};
use bonfire_client::{Client, Error};
use bonfire_data::TableWriter;
use bonfire_domain::leader::retraining::{Comparison, JobResult, NextSweep, Retraining};
use bonfire_domain::scoring::Metric;
use bonfire_domain::search::Goal;
use bonfire_domain::spec::Objective;
use bonfire_serving::model::TrainedModel;

use crate::model::{Evaluation, evaluate_written_rows};
use crate::sweep::refit::on_all_rows;

pub(super) async fn judge(
    client: &Client,
    retraining: &Retraining,
    served: &TrainedModel,
    new: &TrainedModel,
) -> Result<JobResult, Error> {
    let data = retraining.data.clone().unwrap_or_default();
    let spec = new.spec()?;
    let comparison = match &data.held_out {
        Some(held_out) => {
            let of_new = evaluate_on(client, new, held_out).await??;
            let held_out = data.held_out_of_served.as_ref().unwrap_or(held_out);
            match evaluate_on(client, served, held_out).await? {
                Ok(of_served) => compare(&spec.objective, &of_served, &of_new),
                Err(failure) => Err(format!("the served version fails: {}", failure.text)),
            }
        }
        None => Err(retraining.not_compared.clone().unwrap_or_default()),
    };
    let all = manifest_of(client, &data.all).await?.version;
    let mut refit = on_all_rows(spec, &new.description.trial, new.description.epoch);
    if let Some(rows) = &mut refit.data {
        let name = data.all.split('@').next().unwrap_or_default();
        rows.dataset = format!("{name}@{}", all.short());
    }
    let refit = NextSweep {
        spec: refit.canonical(),
        dataset: Some(all),
    };
    Ok(JobResult::Judged { comparison, refit })
}

/// The inner error: the model cannot read the rows.
async fn evaluate_on(
    client: &Client,
    model: &TrainedModel,
    dataset: &str,
) -> Result<Result<Evaluation, Error>, Error> {
    let rows = manifest_of(client, dataset).await?;
    let (scratch, _lock) = client.scratch()?;
    let folder = scratch.path();
    let file = scratch.path().join("held-out.csv");
    files::fetch(client, &rows, folder).await?;
    files::write_rows(&rows, folder, TableWriter::create(&file)?)?;
    Ok(evaluate_written_rows(model, &file))
}

/// Compares by the objective of the search. If it does not mean the same for both models, or is
/// exactly equal, compares by the accuracy or the RMSE. For example, all models have an F1 score of
/// 0 on rows without the positive class.
fn compare(
    objective: &Objective,
    served: &Evaluation,
    new: &Evaluation,
) -> Result<Comparison, String> {
    let by = |metric: &str, goal: Goal| {
        let value = |of: &Evaluation| of.metrics.get(metric).copied().filter(|x| x.is_finite());
        let has_same_class =
            served.figures.class_of.get(metric) == new.figures.class_of.get(metric);
        // Each regression computes its loss on its own scale of the label.
        let is_scaled = metric == Metric::Loss.name() && new.figures.classes.is_empty();
        let parts = new.without_parts.iter().zip(&served.without_parts);
        let differences = parts.filter_map(|(new, old)| Some(new.get(metric)? - old.get(metric)?));
        let comparison = Comparison {
            metric: metric.to_owned(),
            goal,
            served: value(served)?,
            new: value(new)?,
            margin: 0.0,
        };
        (has_same_class && !is_scaled)
            .then(|| comparison.with_margin(&differences.into_iter().collect::<Vec<_>>()))
    };
    let key = objective.metric.as_str();
    let name = key.split_once('.').map_or(key, |(_, name)| name);
    let usual = [Metric::Accuracy, Metric::Rmse];
    let by_objective = by(name, objective.goal);
    let decisive = by_objective.clone().filter(|c| c.served != c.new);
    decisive
        .or_else(|| usual.iter().find_map(|m| by(m.name(), m.goal())))
        .or(by_objective)
        .ok_or_else(|| "the two models have no metric in common".to_owned())
}
