//! `POST /v1/sweeps`: submits a spec as a user has written it. The body is the spec, or a tar
//! archive with the spec and the files of its program. gRPC's `Submit` takes such a spec, too.

mod archive;
mod raw_spec;
mod select;

use std::fs::File;
use std::io;

use axum::Json;
use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Extension, FromRef, Path, Query, State};
use axum::response::{IntoResponse, Response};
use bonfire_domain::Digest;
use bonfire_domain::admission::{Admitted, Notices, Stage, fit};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::model::origin::Origin;
use bonfire_domain::model::secrets::written_secrets;
use bonfire_domain::spec::{Problem, Spec, SpecText, TEXT_BYTES_MAX, check, place};
use bonfire_proto::bodies::Submitted;
use bonfire_proto::wire::Submit;
use bonfire_store::credentials::Filter;
use http::{HeaderMap, StatusCode, header};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio_util::io::ReaderStream;

use self::archive::Archive;
use super::blobs::{self, BlobState, UploadOutcome, UploadQuery, next_chunk};
use super::{error_response, stored_blobs};
use crate::api::commands::{self, CommandError};
use crate::api::context::Context;
use crate::api::documents::fleet_document;
use crate::api::repeats::{if_set, stored_number};
use crate::app::AppError;
use crate::controllers::admission::admit;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Options {
    /// The path of the spec in the body, if that is an archive.
    spec: Option<String>,
    /// An idempotency key, which can be any text. Repeating a request with the same key, spec and
    /// files returns the same sweep.
    request: Option<String>,
}

/// The fields of [`Submit`] that only a gRPC call has.
#[derive(Default)]
struct CallOptions {
    dataset: Option<Digest>,
    fixed_name: bool,
    origin: Origin,
}

/// A spec that has passed the checks that need no fleet state, and the files sent with it.
struct Submission {
    text: Vec<u8>,
    spec: Spec,
    /// The packed files of the spec's program. `spec` already refers to this blob.
    files: Option<(BlobRef, File)>,
    /// What the spec needs but the request does not provide.
    problems: Vec<Problem>,
    notices: Notices,
}

/// Why a submission is refused.
enum SubmitError {
    Command(CommandError),
    Request(StatusCode, String),
}

impl SubmitError {
    fn for_call(self) -> CommandError {
        match self {
            SubmitError::Command(error) => error,
            SubmitError::Request(_, text) => CommandError::InvalidRequest(text),
        }
    }
}

impl<E: Into<CommandError>> From<E> for SubmitError {
    fn from(error: E) -> SubmitError {
        SubmitError::Command(error.into())
    }
}

pub(super) async fn post(
    State(context): State<Context>,
    options: Result<Query<Options>, QueryRejection>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let own_token = crate::api::auth::bearer_secret(&headers).unwrap_or_default();
    let filter = Filter::default().with_token(&String::from_utf8_lossy(own_token));
    let submitted = match options {
        Ok(Query(options)) => submit(&context, options, body, filter).await,
        Err(rejection) => Err(invalid(rejection.body_text())),
    };
    match submitted {
        Ok((status, submitted)) => {
            let location = [(header::LOCATION, format!("/v1/sweeps/{}", submitted.sweep))];
            (status, location, Json(submitted)).into_response()
        }
        Err(SubmitError::Command(error)) => error.into_response(),
        Err(SubmitError::Request(status, text)) => error_response(status, text),
    }
}

async fn submit(
    context: &Context,
    options: Options,
    body: Body,
    filter: Filter,
) -> Result<(StatusCode, Submitted), SubmitError> {
    // An empty key, such as an unset shell variable, would make all such requests look like
    // repeats.
    if options.request.as_deref() == Some("") {
        return Err(invalid(
            "request is empty: give it a text that identifies this request, or leave it out",
        ));
    }

    let submission = receive(context, options.spec, body, filter).await?;
    let request_id = stored_number(options.request.as_deref(), &submission.spec.canonical())?;
    create(context, submission, request_id, CallOptions::default()).await
}

/// Submits the spec of a gRPC call, as a user has written it.
pub(crate) async fn submit_written(
    context: &Context,
    call: Submit,
) -> Result<Submitted, CommandError> {
    let text = call.spec.into_bytes();
    let parsed = spawn_blocking(move || parse(text, None)).await;
    let mut submission = parsed
        .map_err(|_| AppError::Stopping)?
        .map_err(SubmitError::for_call)?;
    if !call.name.is_empty() {
        submission.spec.name = call.name;
    }

    let key = if_set(call.request_id).map(|number| number.to_string());
    let request_id = stored_number(key.as_deref(), &submission.spec.canonical())?;
    let options = CallOptions {
        dataset: call.dataset,
        fixed_name: call.fixed_name,
        origin: call.origin,
    };
    let created = create(context, submission, request_id, options).await;
    let (_, submitted) = created.map_err(SubmitError::for_call)?;
    Ok(submitted)
}

/// Creates the sweep, or finds it if the request is a repeat. Nothing is stored before the spec is
/// admitted.
async fn create(
    context: &Context,
    mut submission: Submission,
    request_id: u64,
    options: CallOptions,
) -> Result<(StatusCode, Submitted), SubmitError> {
    if let Some(sweep) = commands::requested_sweep(context, request_id).await? {
        let notices = Notices::default();
        return Ok((StatusCode::OK, Submitted { sweep, notices }));
    }

    let (Admitted { spec, mut notices }, dataset) =
        admit_submission(context, &mut submission).await?;
    if options.dataset.is_some() && options.dataset != dataset {
        return Err(invalid(
            "dataset is not the version that the spec names: leave it out, and write NAME@VERSION in data.dataset",
        ));
    }

    notices.warnings.extend(submission.notices.warnings);
    notices.notes.splice(..0, submission.notices.notes);
    let submit = Submit {
        request_id,
        name: spec.name.clone(),
        spec: spec.canonical(),
        dataset,
        fixed_name: options.fixed_name,
        origin: options.origin,
    };

    let mut blobs = Vec::new();
    if let Some((blob, file)) = submission.files {
        commands::try_sweep(context, &submit).await?;
        store(context, blob, file).await?;
        blobs.push(blob);
    }

    let _check_guard = context.blobs.checks.begin().await;
    commands::check_blobs_exist(context, blobs).await?;
    let sweep = commands::create_sweep(context, submit).await?;
    Ok((StatusCode::CREATED, Submitted { sweep, notices }))
}

/// - `path`: the path of the spec within the body, if the body is an archive.
async fn receive(
    context: &Context,
    path: Option<String>,
    body: Body,
    filter: Filter,
) -> Result<Submission, SubmitError> {
    let Some(path) = path else {
        let text = read_text(body).await?;
        let parsed = spawn_blocking(move || parse(text, None)).await;
        return parsed.map_err(|_| AppError::Stopping)?;
    };

    let data = context.data.clone();
    let parsed = spawn_blocking(move || {
        let mut archive = Archive::receive(body, &data).map_err(archive_error)?;
        let text = archive.take_spec(&path).map_err(archive_error)?;
        parse(text, Some((archive, filter)))
    });
    parsed.await.map_err(|_| AppError::Stopping)?
}

/// Reads a body that is a spec.
async fn read_text(mut body: Body) -> Result<Vec<u8>, SubmitError> {
    let mut text = Vec::new();
    while text.len() <= TEXT_BYTES_MAX {
        match next_chunk(&mut body).await {
            Ok(chunk) => text.extend_from_slice(&chunk),
            Err(UploadOutcome::Complete) => break,
            Err(_) => return Err(invalid("the request body is incomplete")),
        }
    }

    let text = bonfire_domain::text::to_utf8(text);
    if text.contains(&0) {
        return Err(invalid(
            "the body is not text; if it is a tar archive, name the spec in it, as in /v1/sweeps?spec=sweep.yaml",
        ));
    }
    if text.len() > TEXT_BYTES_MAX {
        let text = format!("a spec may have at most {TEXT_BYTES_MAX} bytes");
        return Err(SubmitError::Request(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    Ok(text)
}

/// Checks the text of a spec, and packs the files of its program.
fn parse(text: Vec<u8>, archive: Option<(Archive, Filter)>) -> Result<Submission, SubmitError> {
    let mut spec = check(&text, &[]).map_err(|mut problems| {
        let is_json = text.trim_ascii_start().starts_with(b"{");
        if archive.is_none() && !is_json && !text.contains(&b'\n') {
            let message = "the spec has no line breaks; curl keeps them with --data-binary @FILE, but not with -d";
            problems.push(Problem::at_path("", message));
        }
        CommandError::Problems(problems)
    })?;
    let mut problems = raw_spec::client_only_problems(&spec);
    problems.extend(written_secrets(&spec, &Default::default()));
    let mut notices = Notices::default();
    let mut files = None;

    match (&mut spec.program, archive) {
        (Some(program), Some((mut archive, filter))) => {
            let filter = filter.with_webhook(&spec.tracking.notify.url);
            let selection =
                select::select(&mut archive, program, &filter).map_err(archive_error)?;
            problems.extend(selection.problems);
            notices = selection.notices;
            files = archive.pack().map_err(archive_error)?;
            program.archive = files.as_ref().map(|(blob, _)| *blob);
        }
        (Some(program), None) if !program.files.is_empty() => {
            let message = "the request has no files: send a tar archive with them and the spec to /v1/sweeps?spec=PATH, or write files: [] if the command needs none";
            problems.push(Problem::at_path("files", message));
        }
        _ => {}
    }

    if let Some(written) = SpecText::of(&text, &[]) {
        let keys = written.keys_without_effect(&spec);
        notices.warnings.extend(keys.iter().map(Problem::to_string));
    }

    Ok(Submission {
        text,
        spec,
        files,
        problems,
        notices,
    })
}

/// Resolves the datasets that a spec names, and admits the spec. Also returns the dataset version
/// of the training rows.
async fn admit_submission(
    context: &Context,
    submission: &mut Submission,
) -> Result<(Admitted, Option<Digest>), CommandError> {
    let mut spec = submission.spec.clone();
    if let Some(program) = &mut spec.program {
        program.account = crate::api::personal_sweeps::account(context);
    }
    let read = context.app.read(move |view| {
        let dataset = raw_spec::pin_versions(&mut spec, view.cluster.library());
        (spec, dataset)
    });
    let (spec, dataset) = read.await?;

    let mut problems = std::mem::take(&mut submission.problems);
    match dataset {
        Err(missing) => problems.extend(missing),
        // Skip admission. The spec may lack the pretrained networks or joined features that only
        // the command line can add, so admission would report false problems about the model.
        Ok(_) if !problems.is_empty() => {}
        Ok(dataset) => {
            match admit(&context.app, &context.pools, spec, Stage::Written, dataset).await? {
                Ok(admitted) => match capacity_problem(context, &admitted.spec).await? {
                    None => return Ok((admitted, dataset)),
                    Some(problem) => problems.push(problem),
                },
                Err(admission_problems) => problems = admission_problems,
            }
        }
    }

    // Adds to each problem its position in the spec's text.
    place(&mut problems, &submission.text);
    Err(CommandError::Problems(problems))
}

/// The problem to report if no worker can run the spec. The CLI refuses such a spec too.
async fn capacity_problem(context: &Context, spec: &Spec) -> Result<Option<Problem>, AppError> {
    if !fit::needs_special_worker(spec) {
        return Ok(None);
    }
    let (fleet, _) = fleet_document(context).await?;
    if let Some(lack) = fit::capacity_on_workers(spec, &fleet).and_then(fit::lack)
        && !fit::fits_any_known_worker(spec, &fleet)
    {
        return Ok(Some(Problem::at_path(
            "resources",
            format!("no worker here can run it: {lack}"),
        )));
    }
    Ok(None)
}

/// Stores the files of a program in the same way as a blob that a client uploads.
async fn store(context: &Context, blob: BlobRef, file: File) -> Result<(), SubmitError> {
    let body = Body::from_stream(ReaderStream::new(tokio::fs::File::from_std(file)));
    let headers = HeaderMap::from_iter([(header::CONTENT_LENGTH, blob.bytes.into())]);
    let digest = Path(blob.digest.hex());
    let query = Query(UploadQuery { offset: 0 });
    let response = match context.blobs.store.clone() {
        Some(store) => {
            let state = State(context.clone());
            let store = Extension(store);
            let stored = stored_blobs::upload(state, store, digest, query, headers, body);
            stored.await.into_response()
        }
        None => {
            let state = State(BlobState::from_ref(context));
            blobs::upload_blob(state, digest, query, headers, body).await
        }
    };

    let status = response.status();
    if status.is_success() {
        return Ok(());
    }

    let text = axum::body::to_bytes(response.into_body(), TEXT_BYTES_MAX).await;
    let text = String::from_utf8_lossy(&text.unwrap_or_default()).into_owned();
    let text = format!("cannot store the files: {}", text.trim_end());
    Err(SubmitError::Request(status, text))
}

fn invalid(text: impl Into<String>) -> SubmitError {
    SubmitError::Request(StatusCode::BAD_REQUEST, text.into())
}

fn archive_error(error: io::Error) -> SubmitError {
    let status = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            return AppError::DiskFull.into();
        }
        io::ErrorKind::FileTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        // An OS error code means that the coordinator's temporary files failed, not the request.
        _ if error.raw_os_error().is_some() => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    };
    SubmitError::Request(status, format!("cannot read the archive: {error}"))
}
