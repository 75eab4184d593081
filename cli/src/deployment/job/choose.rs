//! Chooses the rows and the columns with which a retraining searches.

use bonfire_client::dataset::feature;
use bonfire_client::dataset::name::derived_name;
use bonfire_client::{Client, Error, documents};
use bonfire_domain::dataset::{Column, DatasetManifest};
use bonfire_domain::glob;
use bonfire_domain::leader::retraining::{Data, JobResult, NextSweep};
use bonfire_domain::spec::{DataSpec, Spec, SplitBy};
use bonfire_domain::validate::{Rows, complete, feature_columns, validate};
use bonfire_proto::bodies::{Deployment, Retrain};
use bonfire_serving::model::TrainedModel;

use super::held_out;

/// The share of validation rows that takes the place of folds.
const VALID_MAX: f64 = 0.2;

pub(super) async fn choose(
    client: &Client,
    deployment: &Deployment,
    served: &TrainedModel,
) -> Result<JobResult, Error> {
    let retrain = Retrain::read(deployment.retrain.as_ref());
    let (Some(spec), Some(name)) = (&retrain.spec, &retrain.dataset) else {
        return Err(Error::invalid(
            "the deployment no longer has monitor.on_drift",
        ));
    };

    let mut spec = Spec::from_canonical(spec)
        .map_err(|_| Error::failed("the spec for retraining is from a later version"))?;
    let newest = documents::version_manifest(&client.fleet, name, None).await?;
    let mut joined_name = name.clone();
    let mut all = newest.clone();
    let is_program = spec.program.is_some() || served.is_program();

    if let Some(data) = &mut spec.data {
        if data.split.by == SplitBy::Time {
            // The requests for a model of an earlier version need not have the time.
            data.dates.get_or_insert_default();
        }
        if !is_program && all.columns.iter().any(|column| column.has_digit_dates()) {
            // Unless the deployment has version 2, its models take these for plain numbers.
            data.dates_version.get_or_insert(1);
        }
        // A retraining is judged on new rows instead.
        data.test = None;
        if let Some(name) = retrain.valid.as_ref().and_then(|one| one.split('@').next()) {
            let newest = documents::version_manifest(&client.fleet, name, None).await?;
            data.valid = Some(format!("{name}@{}", newest.version.hex()));
        }
        if !data.join.is_empty() {
            (joined_name, all) = feature::join(client, name, &newest, data).await?;
        }
    }

    let given_up: Vec<String> = spec
        .data
        .iter()
        .flat_map(|data| data.drop.clone())
        .collect();
    let mut spec = complete(&spec, &all.columns, all.rows);

    if let Some(data) = spec.data.as_mut().filter(|_| !is_program) {
        keep_columns_of(served, data, &given_up, &newest, &all)?;
        // A column that is not used may be gone.
        let names = all.columns.iter().map(|column| column.name.as_str());
        for gone in glob::unmatched(&data.drop, names).into_iter().rev() {
            data.drop.remove(gone);
        }
    }

    // Other problems need not stop the trials.
    let mut problems = validate(&spec, &all.columns, Rows::All(all.rows))
        .err()
        .into_iter()
        .flatten();
    if let Some(problem) = problems.find(|problem| problem.path == "data.positive") {
        let text = format!("the spec does not fit the newest rows: {problem}");
        return Err(Error::invalid(text));
    }

    let split = match spec.data.as_ref().filter(|_| !is_program) {
        Some(data) => {
            let of_served = with_features_of(client, served, name, &newest, data).await?;
            let of_served = of_served.as_ref().unwrap_or(&all);
            refuse_hidden_features(client, served, &newest, of_served).await?;
            held_out::split(client, name, [&all, of_served], data, served).await?
        }
        None => Err("bonfire cannot evaluate the model of a program".to_owned()),
    };

    let (training, version) = match &split {
        Ok(split) => (&split.training.0, split.training.1.version),
        Err(_) => (&joined_name, all.version),
    };
    if let Some(data) = &mut spec.data {
        data.dataset = format!("{training}@{}", version.short());
        if let Some(share) = split.as_ref().ok().and_then(|split| split.validation_share) {
            limit_validation(data, share);
        }
    }

    let held_out = split.as_ref().ok().map(|split| &split.held_out);
    let of_served = split
        .as_ref()
        .ok()
        .and_then(|split| split.held_out_of_served.as_ref());
    let label = |(name, rows): &(String, DatasetManifest)| format!("{name}@{}", rows.version.hex());

    Ok(JobResult::Chosen {
        data: Data {
            dataset: format!("{name}@{}", newest.version.hex()),
            rows: newest.rows,
            all: format!("{joined_name}@{}", all.version.hex()),
            held_out: held_out.map(label),
            held_out_of_served: of_served.map(label),
            held_out_rows: held_out.map_or(0, |(_, rows)| rows.rows),
            served_is_refitted: !is_program
                && spec.has_validation()
                && served.spec().is_ok_and(|spec| !spec.has_validation()),
        },
        search: NextSweep {
            spec: spec.canonical(),
            dataset: Some(version),
        },
        not_compared: split.err(),
    })
}

/// The newest rows with the views of the served model, unless the new one has the same. Two views
/// may give different features one name.
async fn with_features_of(
    client: &Client,
    served: &TrainedModel,
    name: &str,
    newest: &DatasetManifest,
    new: &DataSpec,
) -> Result<Option<DatasetManifest>, Error> {
    let is_other = |own: &DataSpec| {
        let is_same = (&own.join, &own.entity, &own.time) == (&new.join, &new.entity, &new.time);
        !own.join.is_empty() && !is_same
    };
    let Some(mut own) = served.spec()?.data.filter(is_other) else {
        return Ok(None);
    };
    own.valid = None;
    own.test = None;
    let name = derived_name(name, ".served");
    let joined = feature::join(client, &name, newest, &mut own).await?;
    Ok(Some(joined.1))
}

/// Refuses a new column that has the name of a view's feature. The join then calls that feature
/// `VIEW.NAME`, so both models would read the new column in its place.
///
/// - `newest`, `joined`: the rows without and with the features of the served model's views.
async fn refuse_hidden_features(
    client: &Client,
    served: &TrainedModel,
    newest: &DatasetManifest,
    joined: &DatasetManifest,
) -> Result<(), Error> {
    let Some(trained) = held_out::training_versions(client, served).await? else {
        return Ok(());
    };
    let is_new_feature = |name: &&str| {
        !has(&newest.columns, name) && !trained.iter().any(|rows| has(&rows.columns, name))
    };
    let names = joined.columns.iter().map(|column| column.name.as_str());
    let new_features: Vec<&str> = names.filter(is_new_feature).collect();
    for (name, _) in served.columns()?.columns() {
        let suffix = format!(".{name}");
        let mut views = new_features.iter().filter_map(|f| f.strip_suffix(&suffix));
        if let Some(view) = views.next().filter(|_| has(&newest.columns, name)) {
            let text = format!(
                "the newest rows have a column {name:?}, but the served version reads {name:?} from the view {view}"
            );
            return Err(Error::invalid(text).hint("rename or remove this column of the dataset"));
        }
    }
    Ok(())
}

fn has(columns: &[Column], name: &str) -> bool {
    columns.iter().any(|column| column.name == name)
}

/// Makes a split by time keep at most this share of the rows from training. The held-out rows take
/// the place of its test rows.
fn limit_validation(data: &mut DataSpec, share: f64) {
    let split = &mut data.split;
    if data.valid.is_none() && (split.folds > 0 || split.valid + split.test > share) {
        let valid = if split.valid > 0.0 {
            split.valid.min(share)
        } else {
            share.min(VALID_MAX)
        };
        split.train = 1.0 - valid;
        split.valid = valid;
        split.test = 0.0;
        split.folds = 0;
        split.stratify = None;
    }
}

/// Makes the new model read the columns of the served one, so that it answers the same requests.
/// Others count only if the spec lists them: by name in `data.features` or `data.embed`, or as a
/// further view in `data.join`.
///
/// - `given_up`: `data.drop` as it was applied, without the columns that have become unusable
///   since.
/// - `newest`, `all`: the rows without and with the features of views.
fn keep_columns_of(
    served: &TrainedModel,
    data: &mut DataSpec,
    given_up: &[String],
    newest: &DatasetManifest,
    all: &DatasetManifest,
) -> Result<(), Error> {
    if data.image.is_some() || data.text.is_some() {
        return Ok(()); // the spec names the only column
    }

    let columns = served.columns()?;
    let views = served.description.joined_views();
    let reads: Vec<&str> = columns.columns().iter().map(|(name, _)| *name).collect();
    let is_given_up = |name: &str| given_up.contains(&glob::escape(name));
    let is_missing = |name: &&&str| !has(&all.columns, name) && !is_given_up(name);
    let has_same_views = views.iter().all(|view| data.join.contains(view));
    if let Some(missing) = reads.iter().find(is_missing)
        && data.features.is_empty()
        && has_same_views
    {
        let text =
            format!("the newest rows have no column {missing:?}, which the served version reads");
        let shared = data.join.iter().filter(|view| views.contains(view));
        let hint = if shared.eq(&views) {
            "add it again, or list the columns in data.features and apply the deployment".to_owned()
        } else {
            format!(
                "the order of data.join decides the names of features: list its views as before ({}), and apply the deployment",
                views.join(", ")
            )
        };
        return Err(Error::invalid(text).hint(hint));
    }

    let mut empty = all.columns.iter().filter(|column| column.nulls == all.rows);
    if let Some(Column { name, .. }) =
        empty.find(|column| reads.contains(&column.name.as_str()) && !is_given_up(&column.name))
        && data.features.is_empty()
    {
        let text = format!("{name:?}, which the served version reads, is empty in all newest rows");
        let hint = "update its dataset or view, or put it in data.drop and apply the deployment";
        return Err(Error::invalid(text).hint(hint));
    }

    let has_new_view = data.join.iter().any(|view| !views.contains(view));
    let listed = data.features.clone();
    let embedded = data.embed.clone();
    let is_kept = |name: &str| {
        reads.contains(&name)
            || embedded.contains_key(name)
            || listed
                .iter()
                .any(|entry| entry == name || *entry == glob::escape(name))
            || (has_new_view && !has(&newest.columns, name))
    };

    if let Some(dates) = &mut data.dates {
        dates.retain(|name| is_kept(name));
    }

    let features = feature_columns(data, &all.columns).into_iter();
    let others: Vec<String> = features
        .filter(|column| !is_kept(&column.name))
        .map(|column| glob::escape(&column.name))
        .collect();
    data.drop.extend(others);
    Ok(())
}
