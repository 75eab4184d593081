//! Hides the environment variables (`env`) in the files of another user's registered model from a
//! caller with the role `submitter`.

use axum::response::{IntoResponse, Response};
use bonfire_domain::Digest;
use bonfire_domain::view::hide_env_of_model;
use bonfire_records::{self as runs, Code, Refusal, RunsError};
use serde_json::Value;

use super::Failure;
use super::artifacts::unavailable;
use crate::access::caller::submitter;
use crate::api::context::Context;
use crate::tracking::owners::check_file;

/// The files that `bonfire model register` writes: the model's description, and the archive of the
/// program's files.
const DESCRIPTION: &str = "model.json";
const PROGRAM_ARCHIVE: &str = "files.tar.zst";

/// The response that the caller gets in place of a file. `None` if the caller may read the original
/// file.
pub(in crate::api::http) async fn replacement(
    context: &Context,
    path: &str,
) -> Result<Option<Response>, Failure> {
    let (folder, name) = path.rsplit_once('/').unwrap_or_default();
    let may_have_env =
        folder.starts_with("registered/") && [DESCRIPTION, PROGRAM_ARCHIVE].contains(&name);
    if !may_have_env {
        return Ok(None);
    }
    let Some(submitter) = submitter() else {
        return Ok(None);
    };

    let description_path = format!("{folder}/{DESCRIPTION}");
    let read = context.runs.read(move |db| {
        let is_own = check_file(db, &submitter, None, &description_path).is_ok();
        let (digest, _) = runs::file(db, &description_path)?;
        Ok((is_own, digest))
    });
    let (is_own, digest) = read.await?;
    if is_own {
        return Ok(None);
    }

    let digest = Digest::parse(&digest).ok_or_else(|| unavailable("its digest is damaged"))?;
    let json = context
        .blobs
        .read_run_file(digest)
        .await
        .map_err(unavailable)?;
    let mut description: Value = serde_json::from_slice(&json).unwrap_or_default();
    if !hide_env_of_model(&mut description) {
        return Ok(None);
    }

    if name == DESCRIPTION {
        return Ok(Some(axum::Json(description).into_response()));
    }
    let message = "this model needs the env of a colleague, which the role submitter may not read: ask a deployment of it instead".to_owned();
    let code = Code::Forbidden;
    Err(RunsError::from(Refusal { code, message }).into())
}
