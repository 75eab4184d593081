//! Which changes of runs and models a submitter may make. A submitter is a user whose role only
//! allows changing their own work. Each write of a submitter is checked here, and a write without a
//! rule is refused.

use bonfire_domain::view::run_id;
use bonfire_records::{
    Code, LoggedWrite, ModelWrite, NewRun, OWNER_TAG, Owned, Pair, Refusal, RunsError, Write,
    model_names,
};
use rusqlite::Connection;

use crate::access::caller::Submitter;

/// Checks a write, and tags whatever the write creates as owned by the submitter.
///
/// - `own_run`: the run of the trial that makes the request. The database may not have that run
///   yet.
pub(super) fn admit(
    db: &Connection,
    submitter: &Submitter,
    own_run: Option<&str>,
    mut write: Write,
) -> Result<Write, RunsError> {
    let target = match &mut write {
        Write::CreateExperiment { tags, .. }
        | Write::CreateRun(NewRun { tags, .. })
        | Write::CreateLoggedModel { tags, .. }
        | Write::Model(ModelWrite::Create { tags, .. }) => {
            tags.retain(|tag| tag.key != OWNER_TAG);
            tags.push(Pair::new(OWNER_TAG, &submitter.name));
            None
        }
        Write::TagExperiment { id, .. } => Some(Owned::Experiment(*id)),
        Write::UpdateRun { id: run, .. }
        | Write::StageRun { id: run, .. }
        | Write::Log { run, .. }
        | Write::RemoveTag { run, .. }
        | Write::ReplaceTag { run, .. }
        | Write::Link { run, .. }
        | Write::Logged(LoggedWrite::Record { run, .. }) => Some(Owned::Run(run.clone())),
        Write::UpdateLoggedModel { id, .. }
        | Write::Logged(LoggedWrite::Delete { id, .. } | LoggedWrite::RemoveTag { id, .. }) => {
            Some(Owned::LoggedModel(id.clone()))
        }
        Write::Model(
            ModelWrite::Rename { name, .. }
            | ModelWrite::Describe { name, .. }
            | ModelWrite::Delete { name }
            | ModelWrite::Tag { name, .. }
            | ModelWrite::Alias { name, .. }
            | ModelWrite::CreateVersion { name, .. }
            | ModelWrite::DescribeVersion { name, .. }
            | ModelWrite::StageVersion { name, .. }
            | ModelWrite::DeleteVersion { name, .. },
        ) => Some(Owned::Model(name.clone())),
        Write::File { path, .. } => {
            check_file(db, submitter, own_run, path)?;
            None
        }
        // `Trials`: the coordinator itself copies trials before it answers anybody's search.
        // `Data`: the owners of datasets are not in this database, so the request handlers check
        // them.
        Write::Trials { .. } | Write::Data(_) => None,
        _ => {
            return Err(forbidden(
                "the role submitter does not allow this change".to_owned(),
            ));
        }
    };

    if let Some(target) = target {
        // If the changed object does not exist, the write itself reports that.
        check_owner(db, submitter, &target)?;
    }

    Ok(write)
}

/// Checks that a file or folder belongs to a run or model that the submitter owns.
pub(crate) fn check_file(
    db: &Connection,
    submitter: &Submitter,
    own_run: Option<&str>,
    path: &str,
) -> Result<(), RunsError> {
    let parts: Vec<&str> = path.split('/').collect();
    let artifacts_position = parts.iter().position(|part| *part == "artifacts");
    let parents = match (&parts[..], artifacts_position) {
        // `bonfire model register` writes these paths. Several model names may map to the same
        // folder.
        (["registered", folder, ..], _) => model_names(db)?
            .into_iter()
            .filter(|name| run_id(name) == *folder)
            .map(Owned::Model)
            .collect(),
        (_, Some(end)) => match parts[..end] {
            [.., "models", id] => vec![Owned::LoggedModel(id.to_owned())],
            [.., run] if own_run == Some(run) => return Ok(()),
            [.., run] => vec![Owned::Run(run.to_owned())],
            [] => vec![],
        },
        (_, None) => vec![],
    };

    let mut exists = false;
    for parent in &parents {
        exists |= check_owner(db, submitter, parent)?;
    }
    if !exists && let Some(refusal) = submitter.refusal(path, None) {
        return Err(forbidden(refusal));
    }
    Ok(())
}

/// Refuses a change to an object that belongs to somebody else. Returns whether the object exists.
fn check_owner(db: &Connection, submitter: &Submitter, target: &Owned) -> Result<bool, RunsError> {
    let Some(ownership) = target.ownership(db)? else {
        return Ok(false);
    };
    match submitter.refusal(&target.describe(), ownership.owner.as_deref()) {
        Some(refusal) => Err(forbidden(refusal)),
        None => Ok(true),
    }
}

fn forbidden(message: String) -> RunsError {
    let code = Code::Forbidden;
    Refusal { code, message }.into()
}
