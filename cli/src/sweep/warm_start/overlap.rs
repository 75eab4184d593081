//! Finds out whether a warm start is validated or tested on rows on which its source was trained.

use bonfire_client::dataset::copies::{self, Copies, Equality, MEDIA_BYTES_MAX};
use bonfire_client::dataset::files::total_bytes;
use bonfire_client::{Client, documents};
use bonfire_data::Fingerprints;
use bonfire_domain::dataset::{DatasetManifest, Encoding, parse_version};
use bonfire_domain::glob;
use bonfire_domain::spec::{Spec, SplitBy};

use super::Source;

const CONSEQUENCE: &str =
    "better than on new rows: measure on newer rows only, with data.valid or a split by time";

/// `None` if the source has seen neither the validation rows nor the test rows of the spec.
pub(super) async fn warning(
    client: &Client,
    source: &Source,
    spec: &Spec,
    dataset: &DatasetManifest,
) -> Option<String> {
    if !spec.has_validation() {
        return None;
    }

    let name = &source.name;
    let why_unknown = match count(client, source, spec, dataset).await {
        Ok(seen) if !seen.is_empty() => {
            return Some(format!(
                "{name} was trained on {} or on equal ones, so the results will be {CONSEQUENCE}",
                seen.join(" and ")
            ));
        }
        Ok(_) if source.spec.is_warm_start() => "it has itself started from another model",
        Ok(_) => return None,
        Err(why) => why,
    };
    Some(format!(
        "it cannot be known whether {name} was trained on validation rows, because {why_unknown}. If so, the results will be {CONSEQUENCE}"
    ))
}

/// For each part with more copies of the source's training rows than chance explains, a text such
/// as `25 of the 60 validation rows`.
///
/// # Errors
/// Why the rows cannot be compared.
async fn count(
    client: &Client,
    source: &Source,
    spec: &Spec,
    dataset: &DatasetManifest,
) -> Result<Vec<String>, &'static str> {
    let (Some(old), Some(new)) = (&source.spec.data, &spec.data) else {
        return Ok(Vec::new());
    };
    // With folds, the later folds validate on the training rows of the first.
    let has_same_rows = source.dataset == Some(dataset.version) && old.valid == new.valid;
    if has_same_rows && old.split == new.split && old.missing == new.missing && new.split.folds == 0
    {
        return Ok(Vec::new());
    }

    let lacks_rows = "this fleet does not have its rows";
    let old_dataset = documents::manifest(&client.fleet, source.dataset.ok_or(lacks_rows)?).await;
    let old_dataset = old_dataset.map_err(|_| lacks_rows)?;
    if total_bytes(&old_dataset) + total_bytes(dataset) > MEDIA_BYTES_MAX {
        return Err("the datasets are too large to compare");
    }

    let training = fingerprints(client, &source.spec, &old_dataset)
        .await?
        .training;
    let comparable = with_columns_of(source, spec, dataset);
    let mut found = fingerprints(client, &comparable, dataset).await?;
    if found.validation.is_empty() {
        return Err("a text is divided by position");
    }
    if new.split.folds > 0 {
        found.validation.extend(found.training);
    }

    let seen = |(part, fingerprints): (&str, Vec<u64>)| {
        let mut copies = Copies::new(training.clone(), Equality::of(&source.spec, &old_dataset));
        copies.add(fingerprints);
        let (known, rows) = copies.found()?;
        Some(format!("{known} of the {rows} {part} rows"))
    };
    let parts = [("validation", found.validation), ("test", found.test)];
    Ok(parts.into_iter().filter_map(seen).collect())
}

/// The spec without the columns that the source does not read.
fn with_columns_of(source: &Source, spec: &Spec, dataset: &DatasetManifest) -> Spec {
    let mut spec = spec.clone();
    let known: Vec<&str> = source.table_encodings().map(Encoding::column).collect();
    if let Some(data) = &mut spec.data
        && !known.is_empty()
    {
        let names = dataset.columns.iter().map(|column| column.name.as_str());
        data.drop
            .extend(names.filter(|name| !known.contains(name)).map(glob::escape));
        data.embed.retain(|name, _| known.contains(&name.as_str()));
        if let Some(dates) = &mut data.dates {
            dates.retain(|name| known.contains(&name.as_str()));
        }
    }
    spec
}

async fn fingerprints(
    client: &Client,
    spec: &Spec,
    dataset: &DatasetManifest,
) -> Result<Fingerprints, &'static str> {
    let unreadable = "the rows cannot be read";
    let data = spec.data.as_ref().ok_or(unreadable)?;
    let valid = match data.valid.as_deref().and_then(parse_version) {
        Some(version) => match documents::manifest(&client.fleet, version).await {
            Ok(valid) => Some(valid),
            // The source was trained on these rows only if it had no validation.
            Err(_) if data.split.by != SplitBy::None => None,
            Err(_) => return Err(unreadable),
        },
        None => None,
    };

    let (folder, _lock) = client.scratch().map_err(|_| unreadable)?;
    let found = copies::fingerprints(client, spec, dataset, valid.as_ref(), folder.path());
    found.await.map_err(|_| unreadable)
}
