//! `dataset delete` and `feature delete`.

use bonfire_client::api::escape;
use bonfire_client::dataset::name::derived_name;
use bonfire_client::{Conflict, Error, ErrorKind, documents, text};
use bonfire_domain::view::DatasetDocument;
use bonfire_proto::bodies::DeletedDataset;
use http::Method;

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{note, print_result};

/// Suffixes of the datasets that bonfire derives from another one.
const DERIVED: [&str; 4] = [".quarantine", ".unreadable", ".joined", "-valid"];

/// - `selector`: `NAME` or `NAME@VERSION`.
pub async fn dataset(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let deleted = delete(&link, "dataset", selector).await?;
    let left: Vec<DatasetDocument> = documents::get(&link.fleet, documents::DATASETS).await?;
    let derived = DERIVED.map(|suffix| derived_name(selector, suffix));
    for dataset in left.iter().filter(|left| derived.contains(&left.name)) {
        let name = &dataset.name;
        let flags = link.flags();
        note(&format!(
            "the dataset {name} stays; to delete it: bonfire dataset delete {name}{flags}"
        ));
    }
    print_deleted(selector, &deleted)
}

/// Deletes the datasets into which these deleted steps have imported their rows, unless other
/// sweeps use the rows. Returns the names of the deleted datasets.
pub async fn rows_of_steps(link: &Link, steps: &[String]) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for rows in steps.iter().map(|step| derived_name(step, "-rows")) {
        names.extend(DERIVED.map(|suffix| derived_name(&rows, suffix)));
        names.push(rows);
    }
    let existing: Vec<DatasetDocument> = documents::get(&link.fleet, documents::DATASETS).await?;
    names.retain(|name| existing.iter().any(|dataset| dataset.name == *name));

    let mut deleted = Vec::new();
    for name in names {
        match delete(link, "dataset", &name).await {
            Ok(_) => deleted.push(name),
            Err(failure) => note(&format!("the dataset {name} stays: {}", failure.text)),
        }
    }
    Ok(deleted)
}

pub async fn view(link: &Link, name: &str) -> Outcome {
    print_deleted(name, &delete(link, "feature", name).await?)
}

/// - `noun`: `dataset` or `feature`.
async fn delete(link: &Link, noun: &str, selector: &str) -> Result<DeletedDataset, Error> {
    let api = link.api();
    let path = format!("/v1/{noun}s/{}", escape(selector));
    let deleted = api.call(Method::DELETE, &path).await;
    deleted.map_err(|failure| match failure.kind {
        ErrorKind::NotFound => {
            failure.hint_command(format!("write the complete name: see bonfire {noun} list"))
        }
        _ if failure.conflict == Some(Conflict::InUse) => Error::failed(failure.text)
            .hint("delete these first, or delete only versions that they do not use"),
        _ => failure,
    })
}

fn print_deleted(selector: &str, deleted: &DeletedDataset) -> Outcome {
    let versions = deleted.versions.len();
    print_result(deleted, || {
        if selector.contains('@') {
            format!("{selector} is deleted")
        } else {
            let versions = text::count(versions as u64, "version");
            format!("{selector} is deleted, with {versions}")
        }
    })
}
