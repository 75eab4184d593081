//! Which changes of runs and models a submitter may make. Each write of a submitter is checked
//! here, and a write without a rule is refused.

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
    who: &Submitter,
    own_run: Option<&str>,
    mut write: Write,
) -> Result<Write, RunsError> {
    let changed = match &mut write {
        Write::CreateExperiment { tags, .. }
        | Write::CreateRun(NewRun { tags, .. })
        | Write::CreateLoggedModel { tags, .. }
        | Write::Model(ModelWrite::Create { tags, .. }) => {
            let key = OWNER_TAG.to_owned();
            let value = who.name.clone();
            tags.retain(|tag| tag.key != key);
            tags.push(Pair { key, value });
            None
        }
        Write::TagExperiment { id, .. } => Some(Owned::Experiment(*id)),
        Write::UpdateRun { id: run, .. }
        | Write::StageRun { id: run, .. }
        | Write::Log { run, .. }
        | Write::RemoveTag { run, .. }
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
            check_file(db, who, own_run, path)?;
            None
        }
        // The coordinator copies trials before it answers a search. The owners of datasets are in
        // the log, so the request handlers for datasets check the owner.
        Write::Trials { .. } | Write::Data(_) => None,
        _ => {
            return Err(forbidden(
                "the role submitter does not allow this change".to_owned(),
            ));
        }
    };

    if let Some(changed) = changed {
        // If the changed object does not exist, the write itself reports that.
        check(db, who, &changed)?;
    }

    Ok(write)
}

/// Checks that a file or folder is inside the files of something that the submitter owns.
pub(crate) fn check_file(
    db: &Connection,
    who: &Submitter,
    own_run: Option<&str>,
    path: &str,
) -> Result<(), RunsError> {
    let parts: Vec<&str> = path.split('/').collect();
    let holders = match (
        &parts[..],
        parts.iter().position(|part| *part == "artifacts"),
    ) {
        // `bonfire model register` writes these paths. Several model names may map to the same
        // folder.
        (["registered", folder, ..], _) => {
            let names = model_names(db)?
                .into_iter()
                .filter(|name| run_id(name) == *folder);
            names.map(Owned::Model).collect()
        }
        (_, Some(end)) => match parts[..end] {
            [.., "models", id] => vec![Owned::LoggedModel(id.to_owned())],
            [.., run] if own_run == Some(run) => return Ok(()),
            [.., run] => vec![Owned::Run(run.to_owned())],
            [] => vec![],
        },
        (_, None) => vec![],
    };

    let mut exists = false;
    for holder in &holders {
        exists |= check(db, who, holder)?;
    }
    match who.refusal(path, None).filter(|_| !exists) {
        Some(refusal) => Err(forbidden(refusal)),
        None => Ok(()),
    }
}

/// Refuses a change to an object that belongs to somebody else. Returns whether the object exists.
fn check(db: &Connection, who: &Submitter, changed: &Owned) -> Result<bool, RunsError> {
    let Some(found) = changed.ownership(db)? else {
        return Ok(false);
    };
    match who.refusal(&changed.describe(), found.owner.as_deref()) {
        Some(refusal) => Err(forbidden(refusal)),
        None => Ok(true),
    }
}

fn forbidden(message: String) -> RunsError {
    let code = Code::Forbidden;
    Refusal { code, message }.into()
}
