//! Converts errors to gRPC statuses. Clients derive their exit code from the status.

use bonfire_domain::messages::effect::Refusal;
use tonic::Status;

use crate::api::commands::CommandError;
use crate::api::documents::DocumentError;
use crate::app::AppError;

/// The maximum length of the text that lists a spec's problems. A status is sent in a header, whose
/// size is limited, and percent-encoding may turn each byte into three.
const PROBLEMS_BYTES_MAX: usize = 2_500;

impl From<AppError> for Status {
    fn from(error: AppError) -> Status {
        let text = error.to_string();
        match error {
            AppError::Refused(refusal) => match refusal {
                Refusal::NoSuchSweep
                | Refusal::NoSuchTrial
                | Refusal::NoSuchWorker
                | Refusal::NoSuchCheckpoint { .. }
                | Refusal::NoSuchDataset { .. } => Status::not_found(text),
                Refusal::NameTaken { .. } => Status::already_exists(text),
                Refusal::SpecUnreadable { .. }
                | Refusal::ManifestUnreadable { .. }
                | Refusal::InvalidArtifactName { .. }
                | Refusal::NotExternal
                | Refusal::NoFork { .. }
                | Refusal::NoSuchMetric { .. }
                | Refusal::NoSuchSource { .. }
                | Refusal::NoSource { .. }
                | Refusal::MetricMissing { .. }
                | Refusal::NotFinite => Status::invalid_argument(text),
                Refusal::BeingDeleted { .. } => Status::resource_exhausted(text),
                _ => Status::failed_precondition(text),
            },
            AppError::Busy | AppError::DiskFull | AppError::SamplerBusy => {
                Status::resource_exhausted(text)
            }
            // The command may still be applied, so use a status after which clients do not retry.
            AppError::Queued => Status::internal(text),
            AppError::TooLarge(_) => Status::invalid_argument(text),
            AppError::NotLeader | AppError::Stopping => Status::unavailable(text),
        }
    }
}

impl From<CommandError> for Status {
    fn from(error: CommandError) -> Status {
        let text = error.to_string();
        match error {
            CommandError::App(error) => error.into(),
            CommandError::Select(error) if !error.is_wrong_request() => Status::not_found(text),
            CommandError::Problems(problems) if text.len() > PROBLEMS_BYTES_MAX => {
                let start = &text[..text.floor_char_boundary(PROBLEMS_BYTES_MAX)];
                Status::invalid_argument(format!("{start}... ({} problems)", problems.len()))
            }
            CommandError::Select(_)
            | CommandError::InvalidRequest(_)
            | CommandError::Problems(_)
            | CommandError::EditRefused(_) => Status::invalid_argument(text),
            CommandError::Forbidden(_) => Status::permission_denied(text),
            CommandError::MissingBlobs { .. } | CommandError::OutdatedPlan(_) => {
                Status::failed_precondition(text)
            }
            CommandError::Store(_) => Status::resource_exhausted(text),
        }
    }
}

impl From<DocumentError> for Status {
    fn from(error: DocumentError) -> Status {
        match error {
            DocumentError::NotFound(text) => Status::not_found(text),
            DocumentError::InvalidRequest(text) => Status::invalid_argument(text),
            DocumentError::Failed(text) => Status::internal(text),
            DocumentError::App(error) => error.into(),
        }
    }
}
