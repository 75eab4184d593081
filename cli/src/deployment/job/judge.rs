//! Evaluates the served and the new model on the rows that were held out, and prepares the refit on all rows.

use bonfire_data::TableWriter;
use bonfire_domain::retraining::{Comparison, JobResult, NextSweep, Retraining};
use bonfire_domain::scoring::Metric;
use bonfire_domain::search::Goal;
use bonfire_domain::spec::Objective;

use crate::connect::Link;
use crate::dataset::{files, manifest_of};
use crate::model::{Evaluation, TrainedModel, evaluate_written_rows};
use crate::output::errors::Failure;
use crate::sweep::refit::on_all_rows;

pub(super) async fn judge(
    link: &Link,
    retraining: &Retraining,
    served: &TrainedModel,
    new: &TrainedModel,
) -> Result<JobResult, Failure> {
    let data = retraining.data.clone().unwrap_or_default();
    let spec = new.spec()?;
    let comparison = match &data.held_out {
        Some(held_out) => compare_on(link, held_out, &spec.objective, served, new).await?,
        None => Err(retraining.not_compared.clone().unwrap_or_default()),
    };
    let all = manifest_of(link, &data.all).await?.version;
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

/// The inner error says why the models cannot be compared.
async fn compare_on(
    link: &Link,
    held_out: &str,
    objective: &Objective,
    served: &TrainedModel,
    new: &TrainedModel,
) -> Result<Result<Comparison, String>, Failure> {
    let held_out = manifest_of(link, held_out).await?;
    let (scratch, _lock) = link.scratch()?;
    let (folder, file) = (scratch.path(), scratch.path().join("held-out.csv"));
    files::fetch(link, &held_out, folder).await?;
    files::write_rows(&held_out, folder, TableWriter::create(&file)?)?;
    let of_new = evaluate_written_rows(new, &file)?;
    Ok(match evaluate_written_rows(served, &file) {
        Ok(of_served) => compare(objective, &of_served, &of_new),
        Err(failure) => Err(format!("the served version fails: {}", failure.text)),
    })
}

/// Compares by the objective of the search. If it does not mean the same for both models, compares by the accuracy or the RMSE.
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
        let (served, new) = (value(served)?, value(new)?);
        (has_same_class && !is_scaled).then(|| Comparison {
            metric: metric.to_owned(),
            goal,
            served,
            new,
        })
    };
    let key = objective.metric.as_str();
    let name = key.split_once('.').map_or(key, |(_, name)| name);
    let usual = [Metric::Accuracy, Metric::Rmse];
    by(name, objective.goal)
        .or_else(|| usual.iter().find_map(|m| by(m.name(), m.goal())))
        .ok_or_else(|| "the two models have no metric in common".to_owned())
}
