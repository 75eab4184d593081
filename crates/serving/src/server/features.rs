//! Looks up features that are missing in requests, in the views that the model was trained with.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_client::Error;
use bonfire_client::api::Api;
use bonfire_client::dataset::feature::{self, View};
use bonfire_domain::description::ModelDescription;
use bonfire_domain::spec::DataSpec;
use bonfire_proto::bodies::FeatureQuery;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::sync::watch;

use super::Problem;
use super::batches::{ModelMetadata, Rows};
use crate::model::TrainedModel;

/// The definitions of views are read again after this time.
const VIEWS_AGE_MAX: Duration = Duration::from_secs(1);

/// Adds missing features to rows that name their entity, such as a customer. Existing values are
/// kept. Unknown entities get missing values, as in training.
///
/// - `fleet`: has the features. `None`: the rows stay as they are.
///
/// # Errors
/// The features cannot be looked up.
pub async fn fill(
    fleet: Option<&watch::Receiver<Api>>,
    model: &ModelMetadata,
    rows: &mut Rows,
) -> Result<(), Problem> {
    let (Some(fleet), Some(joined)) = (fleet, &model.joined) else {
        return Ok(());
    };
    let columns: Vec<&str> = model.columns.columns().iter().map(|c| c.0).collect();
    let is_incomplete = |row: &usize| columns.iter().any(|name| !rows[*row].contains_key(*name));
    let incomplete: Vec<usize> = (0..rows.len()).filter(is_incomplete).collect();
    if incomplete.is_empty() {
        return Ok(());
    }
    let api = fleet.borrow().clone();
    let filled = joined.fill(&api, &columns, rows, &incomplete).await;
    filled.map_err(|failure| {
        let status = http::StatusCode::SERVICE_UNAVAILABLE;
        Problem::new(
            status,
            format!("features cannot be looked up: {}", failure.text),
        )
    })
}

/// The views with which the training rows were joined.
pub struct JoinedViews {
    data: DataSpec,
    /// The name of the model.
    model: String,
    description: ModelDescription,
    /// The definitions of the views, in the order of `data.join`. With the time at which they were
    /// read.
    views: Mutex<Option<(Instant, Arc<[View]>)>>,
}

impl JoinedViews {
    /// `None`: the rows were not joined with views.
    pub fn of(trained: &TrainedModel, data: DataSpec) -> Option<JoinedViews> {
        (!data.join.is_empty()).then(|| JoinedViews {
            data,
            model: trained.label(),
            description: trained.description.clone(),
            views: Mutex::default(),
        })
    }

    /// The definitions of the views, if they are those of the training. Those of a version without
    /// an alias or a deployment may change.
    async fn views(&self, api: &Api) -> Result<Arc<[View]>, Error> {
        let lock = || self.views.lock();
        let known = lock().clone();
        if let Some((read, views)) = known
            && read.elapsed() < VIEWS_AGE_MAX
        {
            return Ok(views);
        }
        let views: Arc<[View]> =
            feature::unchanged_definitions(api, &self.model, &self.description)
                .await?
                .into();
        *lock() = Some((Instant::now(), views.clone()));
        Ok(views)
    }

    /// - `columns`: those that the model needs.
    /// - `incomplete`: the rows that lack some of them.
    async fn fill(
        &self,
        api: &Api,
        columns: &[&str],
        rows: &mut Rows,
        incomplete: &[usize],
    ) -> Result<(), Error> {
        let views = &*self.views(api).await?;
        let entity = |view: &View| feature::entity_column(&self.data, &view.entity).to_owned();
        let mut by_entity: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for view in views {
            by_entity
                .entry(entity(view))
                .or_default()
                .push(view.name.clone());
        }

        // For each entity column, the rows that have it, each with its features by view.
        let mut found: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (column, views) in by_entity {
            let named = incomplete
                .iter()
                .filter_map(|row| Some((*row, rows[*row].get(&column)?.clone())));
            let (named, entities): (Vec<usize>, Vec<Value>) = named.unzip();
            if !named.is_empty() {
                let query = FeatureQuery { views, entities };
                let features = feature::lookup(api, &query).await?;
                found.insert(column, named.into_iter().zip(features).collect());
            }
        }

        for view in views {
            for (row, features) in found.get(&entity(view)).into_iter().flatten() {
                if let Some(features) = features.get(&view.name) {
                    self.add(view, features, columns, &mut rows[*row]);
                }
            }
        }

        Ok(())
    }

    /// Adds the features of a view that a row lacks.
    fn add(&self, view: &View, features: &Value, columns: &[&str], row: &mut Map<String, Value>) {
        let features = features.as_object().into_iter().flatten();
        for (name, value) in features.filter(|(name, _)| view.is_feature(name)) {
            // If the rows or an earlier view have a column with the same name, that of the feature
            // is VIEW.FEATURE.
            let long = format!("{}.{name}", view.name);
            let is_renamed = columns.contains(&long.as_str()) || self.data.drop.contains(&long);
            let name = if is_renamed { &long } else { name };
            if columns.contains(&name.as_str()) && !row.contains_key(name) {
                row.insert(name.clone(), value.clone());
            }
        }
    }
}
