//! Keeps the rows on which the source of a warm start was trained out of its validation and test.

use bonfire_client::dataset::copies::{self, Copies, Equality, MEDIA_BYTES_MAX};
use bonfire_client::sweep::submit::Submission;
use bonfire_client::{Client, Error, documents};
use bonfire_data::Fingerprints;
use bonfire_domain::dataset::{
    DatasetManifest, Encoding, ModelLayout, SeenRows, parse_version, total_bytes,
};
use bonfire_domain::glob;
use bonfire_domain::spec::{Separate, Spec, SplitBy};

use super::{Source, add_blob};

const CONSEQUENCE: &str =
    "better than on new rows: measure on newer rows only, with data.valid or a split by time";

/// The least number of rows that a random split needs for each of its parts, among those that the
/// source has not seen.
const UNSEEN_ROWS_MIN: u64 = 10;

/// The rows of a dataset on which a source was trained.
#[derive(Default)]
struct Overlap {
    /// For each part with more such rows than chance explains, a text such as `25 of the 60
    /// validation rows`.
    parts: Vec<String>,
    /// For each row, whether the source has seen it. `None` for a row that is not usable.
    is_seen: Vec<Option<bool>>,
}

/// Changes a random split, and warns of one that the user has fixed.
///
/// # Errors
/// Too few rows are left for the validation, or the fleet's refusal.
pub(super) async fn keep_out(
    client: &Client,
    source: &Source,
    submission: &mut Submission,
    dataset: &DatasetManifest,
) -> Result<(), Error> {
    let spec = &mut submission.spec;
    if !spec.has_validation() {
        return Ok(());
    }

    let name = &source.name;
    let warnings = &mut submission.notices.warnings;
    let found = count(client, source, spec, dataset).await;
    let why_unknown = match &found {
        Ok(_) if source.spec.is_warm_start() => {
            Some("it has itself started from another model, whose rows are not compared")
        }
        Ok(_) => None,
        Err(why) => Some(*why),
    };
    warnings.extend(why_unknown.map(|why| format!(
        "it cannot be known whether {name} was trained on validation rows, because {why}. If so, the results will be {CONSEQUENCE}"
    )));
    let Some(overlap) = found.ok().filter(|overlap| !overlap.parts.is_empty()) else {
        return Ok(());
    };

    let trained_on = format!(
        "{name} was trained on {} or on equal ones",
        overlap.parts.join(" and ")
    );
    if !spec.has_random_split() {
        warnings.push(format!(
            "{trained_on}, so the results will be {CONSEQUENCE}"
        ));
        return Ok(());
    }

    let unseen = overlap
        .is_seen
        .iter()
        .filter(|row| **row == Some(false))
        .count() as u64;
    let parts = spec.data.as_ref().map_or(1, |data| data.split.parts());
    if unseen < UNSEEN_ROWS_MIN * parts {
        let text = format!(
            "{trained_on}, and only {unseen} rows are new to it, which is too few to validate on"
        );
        return Err(Error::invalid(text)
            .hint("add new rows, name other rows with data.valid, or set data.split.by: none"));
    }

    let is_seen = overlap.is_seen.iter().map(|row| *row == Some(true));
    let layout = ModelLayout {
        seen: Some(SeenRows::new(dataset.version, is_seen)),
        ..source.layout.clone()
    };
    if let Some(stored) = &mut spec.continuation.source {
        let mut blobs = Vec::new();
        stored.layout = add_blob(&mut blobs, serde_json::to_vec(&layout).unwrap_or_default());
        client.fleet.blobs().put(blobs.remove(0)).await?;
    }
    submission.notices.notes.push(format!(
        "the rows on which {name} was trained are all for training, and only the other {unseen} are split"
    ));
    Ok(())
}

/// # Errors
/// Why the rows cannot be compared.
async fn count(
    client: &Client,
    source: &Source,
    spec: &Spec,
    dataset: &DatasetManifest,
) -> Result<Overlap, &'static str> {
    let (Some(old), Some(new)) = (&source.spec.data, &spec.data) else {
        return Ok(Overlap::default());
    };
    // With folds, the later folds validate on the training rows of the first.
    let has_same_rows = source.dataset == Some(dataset.version)
        && old.separate() == new.separate()
        && !source.spec.is_warm_start();
    if has_same_rows && old.split == new.split && old.missing == new.missing && new.split.folds == 0
    {
        return Ok(Overlap::default());
    }

    let lacks_rows = "this fleet does not have its rows";
    let old_dataset = documents::manifest(&client.fleet, source.dataset.ok_or(lacks_rows)?).await;
    let old_dataset = old_dataset.map_err(|_| lacks_rows)?;
    if total_bytes(&old_dataset.files) + total_bytes(&dataset.files) > MEDIA_BYTES_MAX {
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

    let known = Copies::new(training, Equality::of(&source.spec, &old_dataset));
    let seen = |(part, fingerprints): (&str, Vec<u64>)| {
        let mut copies = known.clone();
        copies.add(fingerprints);
        let (known, rows) = copies.found()?;
        Some(format!("{known} of the {rows} {part} rows"))
    };
    let parts = [("validation", found.validation), ("test", found.test)];
    let is_seen = found
        .by_row
        .iter()
        .map(|row| row.map(|row| known.is_known(row)));
    Ok(Overlap {
        parts: parts.into_iter().filter_map(seen).collect(),
        is_seen: is_seen.collect(),
    })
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

    let test = match data.test.as_deref().and_then(parse_version) {
        Some(version) => documents::manifest(&client.fleet, version).await.ok(),
        None => None,
    };
    let separate = Separate { valid, test };

    let (folder, _lock) = client.scratch().map_err(|_| unreadable)?;
    let found = copies::fingerprints(client, spec, dataset, separate.as_ref(), folder.path());
    found.await.map_err(|_| unreadable)
}
