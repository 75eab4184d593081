//! Finds all sweeps of a pipeline, from one of its steps or from its file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bonfire_domain::Digest;
use bonfire_domain::view::SweepRow;
use bonfire_proto::client::Fleet;

use super::own;
use crate::{Error, documents};

/// The steps that were submitted with the sweep `selector`, the steps of the same file and owner
/// that are linked to these, and their hand-over jobs. Oldest first.
///
/// # Errors
/// There is no such sweep.
pub async fn of_step(fleet: &Fleet, selector: &str) -> Result<Vec<SweepRow>, Error> {
    let mut start = own::find_sweep(fleet, selector).await?;
    let mut step = documents::spec(fleet, &start.sweep).await?.step;
    if let Some(name) = step.inputs_of.clone()
        && step.hands_over
    {
        start = documents::find_sweep(fleet, &name).await?;
        step = documents::spec(fleet, &name).await?.step;
    }

    let mut rows = documents::sweeps(fleet).await?;
    rows.retain(|row| row.owner == start.owner);
    let by_name: BTreeMap<&str, &SweepRow> = rows.iter().map(|row| (&*row.sweep, row)).collect();
    let mut members = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut open = vec![start.sweep.as_str()];
    while let Some(name) = open.pop() {
        let Some(row) = by_name.get(name).filter(|row| visited.insert(&row.sweep)) else {
            continue;
        };
        let found = documents::spec(fleet, name).await?.step;
        if found.hands_over || found.file != step.file {
            continue;
        }

        members.insert(name.to_owned());
        let links = row
            .step
            .iter()
            .flat_map(|step| step.predecessors.iter().chain(&step.followers));
        open.extend(links.map(|linked| linked.sweep.as_str()));
        // Steps that do not wait for each other are only linked by the suffix of their submission.
        if step.file.is_some() {
            open.extend(by_name.keys().filter(|other| suffix(other) == suffix(name)));
        }
    }
    Ok(with_hand_over_jobs(rows, &members))
}

/// All of the caller's sweeps that come from this file, and their hand-over jobs. Oldest first.
///
/// # Errors
/// There is none.
pub async fn of_file(fleet: &Fleet, path: &Path) -> Result<Vec<SweepRow>, Error> {
    // Version 0.5.0 has identified a file by its path as it was written.
    let as_written = std::path::absolute(path).unwrap_or_default();
    let resolved = super::pipeline::place_of(path);
    let digests =
        [as_written, resolved].map(|path| Digest::of(path.as_os_str().as_encoded_bytes()));

    let rows = own::sweeps(fleet).await?;
    let mut members = BTreeSet::new();
    for row in &rows {
        let file = documents::spec(fleet, &row.sweep).await?.step.file;
        if file.is_some_and(|file| digests.contains(&file)) {
            members.insert(row.sweep.clone());
        }
    }
    if members.is_empty() {
        let failure = Error::not_found(format!(
            "none of your sweeps is a step of {}",
            path.display()
        ));
        return Err(failure.hint_command("see bonfire sweep list"));
    }
    Ok(with_hand_over_jobs(
        documents::sweeps(fleet).await?,
        &members,
    ))
}

fn suffix(sweep: &str) -> Option<&str> {
    Some(sweep.rsplit_once('-')?.1)
}

fn with_hand_over_jobs(mut rows: Vec<SweepRow>, steps: &BTreeSet<String>) -> Vec<SweepRow> {
    rows.retain(|row| {
        let mut followers = row.step.iter().flat_map(|step| &step.followers);
        let is_job = followers.any(|step| {
            steps.contains(&step.sweep) && row.sweep.strip_prefix("inputs-of-") == Some(&step.sweep)
        });
        is_job || steps.contains(&row.sweep)
    });
    rows
}
