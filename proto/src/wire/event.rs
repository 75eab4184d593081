//! Converts the events that workers report.
//!
//! Several events share one message, and differ in the fields that are set. `pb::Observed` carries
//! all evaluations. `pb::Kept` carries stored artifacts, but also warnings, imported packages, seen
//! files, counted steps, and how a program counts epochs.

use bonfire_domain::AttemptId;
use bonfire_domain::cluster::{
    ARTIFACT_NAME_BYTES_MAX, ARTIFACTS_MAX, NOT_KEPT_NOTES_MAX, PACKAGES_MAX,
};
use bonfire_domain::dataset::BlobRef;
use bonfire_domain::messages::order::WorkerEvent;
use bonfire_domain::model::fault::{AttemptEnd, Failure, LostCause};

use super::{
    DETAIL_BYTES_MAX, MANIFEST_BYTES_MAX, NAME_BYTES_MAX, WireError, attempt_id, check_max, digest,
    digest_bytes, required, text, truncate,
};
use crate::pb;
use pb::attempt_end::{self, Plain, failed};
use pb::numbered_event::Event;

const SEEN_FILES_BYTES_MAX: usize = 256 << 10;
const LISTED_FILES_BYTES_MAX: usize = 1 << 20;

impl From<(u64, WorkerEvent)> for pb::NumberedEvent {
    fn from((sequence, event): (u64, WorkerEvent)) -> pb::NumberedEvent {
        let event = match event {
            WorkerEvent::Observed {
                id,
                step,
                epoch,
                value,
            } => Event::Observed(observed(id, step, epoch, value)),
            WorkerEvent::Measured {
                id,
                step,
                epoch,
                value,
                metrics,
            } => Event::Observed(pb::Observed {
                metrics,
                ..observed(id, step, epoch, value)
            }),
            WorkerEvent::Replaced {
                id,
                step,
                epoch,
                value,
                metrics,
                steps,
            } => Event::Observed(pb::Observed {
                metrics,
                replaces: Some(pb::observed::Steps {
                    first: *steps.start(),
                    last: *steps.end(),
                }),
                ..observed(id, step, epoch, value)
            }),
            WorkerEvent::Checkpointed { id, checkpoint } => Event::Checkpointed(pb::Checkpointed {
                attempt: Some(id.into()),
                checkpoint: Some((*checkpoint).into()),
            }),
            WorkerEvent::Withdrawn {
                id,
                step,
                epoch,
                value,
            } => Event::Observed(pb::Observed {
                replaces: Some(pb::observed::Steps {
                    first: step,
                    last: step,
                }),
                withdraws: true,
                ..observed(id, step, epoch, value)
            }),
            WorkerEvent::Ended { id, end } => Event::Ended(pb::Ended {
                attempt: Some(id.into()),
                end: Some(end.into()),
            }),
            WorkerEvent::Prepared { key, manifest } => Event::Prepared(pb::Prepared {
                key: digest_bytes(key),
                manifest_json: manifest,
            }),
            WorkerEvent::Kept { id, files } => kept(id, files, Vec::new(), Vec::new()),
            WorkerEvent::KeptLarge {
                id,
                files,
                large,
                not_kept,
            } => kept(id, files, large, not_kept),
            WorkerEvent::Warned { id, topic, text } => Event::Kept(pb::Kept {
                attempt: Some(id.into()),
                warning: Some(pb::kept::Warning { topic, text }),
                ..pb::Kept::default()
            }),
            WorkerEvent::CountsEpochs { id, from_zero } => Event::Kept(pb::Kept {
                attempt: Some(id.into()),
                counts_from_zero: Some(from_zero),
                ..pb::Kept::default()
            }),
            WorkerEvent::SawFiles { id, seen } => Event::Kept(pb::Kept {
                attempt: Some(id.into()),
                seen_files: serde_json::to_string(&seen).unwrap_or_default(),
                ..pb::Kept::default()
            }),
            WorkerEvent::ListedFiles { id, report } => Event::Kept(pb::Kept {
                attempt: Some(id.into()),
                listed_files: serde_json::to_string(&report).unwrap_or_default(),
                ..pb::Kept::default()
            }),
            WorkerEvent::Counted { id, count } => Event::Kept(pb::Kept {
                attempt: Some(id.into()),
                training_count: serde_json::to_string(&count).unwrap_or_default(),
                ..pb::Kept::default()
            }),
            WorkerEvent::Imported { id, packages } => Event::Kept(pb::Kept {
                attempt: Some(id.into()),
                packages,
                ..pb::Kept::default()
            }),
            WorkerEvent::ImageResolved { id, digest } => Event::ImageResolved(pb::ImageResolved {
                attempt: Some(id.into()),
                digest,
            }),
        };

        pb::NumberedEvent {
            sequence,
            event: Some(event),
        }
    }
}

impl TryFrom<pb::NumberedEvent> for (u64, WorkerEvent) {
    type Error = WireError;
    fn try_from(message: pb::NumberedEvent) -> Result<(u64, WorkerEvent), WireError> {
        let event = match required("event", message.event)? {
            Event::Observed(m) if m.withdraws => WorkerEvent::Withdrawn {
                id: attempt_id("observed.attempt", m.attempt)?,
                step: m.step,
                epoch: m.epoch,
                value: m.value,
            },
            Event::Observed(m) => {
                let id = attempt_id("observed.attempt", m.attempt)?;
                let metrics = super::check_metrics("observed.metrics", m.metrics)?;
                let replaces = m.replaces.map(|steps| steps.first..=steps.last);
                WorkerEvent::evaluation(id, m.step, m.epoch, m.value, metrics, replaces)
            }
            Event::Checkpointed(m) => {
                let id = attempt_id("checkpointed.attempt", m.attempt)?;
                let checkpoint = required("checkpointed.checkpoint", m.checkpoint)?;
                WorkerEvent::Checkpointed {
                    id,
                    checkpoint: Box::new(checkpoint.try_into()?),
                }
            }
            Event::Ended(m) => {
                let id = attempt_id("ended.attempt", m.attempt)?;
                WorkerEvent::Ended {
                    id,
                    end: required("ended.end", m.end)?.try_into()?,
                }
            }
            Event::Prepared(m) => WorkerEvent::Prepared {
                key: digest("prepared.key", &m.key)?,
                manifest: text(
                    "prepared.manifest_json",
                    m.manifest_json,
                    MANIFEST_BYTES_MAX,
                )?,
            },
            Event::Kept(pb::Kept {
                attempt,
                warning: Some(warning),
                ..
            }) => WorkerEvent::Warned {
                id: attempt_id("kept.attempt", attempt)?,
                topic: truncate(warning.topic, NAME_BYTES_MAX),
                text: truncate(warning.text, DETAIL_BYTES_MAX),
            },
            Event::Kept(pb::Kept {
                attempt,
                counts_from_zero: Some(from_zero),
                ..
            }) => WorkerEvent::CountsEpochs {
                id: attempt_id("kept.attempt", attempt)?,
                from_zero,
            },
            Event::Kept(m) if !m.seen_files.is_empty() => WorkerEvent::SawFiles {
                id: attempt_id("kept.attempt", m.attempt)?,
                // Ignore invalid JSON, because rejecting this event would block the worker's later
                // events.
                seen: serde_json::from_str(&truncate(m.seen_files, SEEN_FILES_BYTES_MAX))
                    .unwrap_or_default(),
            },
            Event::Kept(m) if !m.listed_files.is_empty() => WorkerEvent::ListedFiles {
                id: attempt_id("kept.attempt", m.attempt)?,
                report: serde_json::from_str(&truncate(m.listed_files, LISTED_FILES_BYTES_MAX))
                    .unwrap_or_default(),
            },
            Event::Kept(m) if !m.training_count.is_empty() => WorkerEvent::Counted {
                id: attempt_id("kept.attempt", m.attempt)?,
                count: serde_json::from_str(&truncate(m.training_count, DETAIL_BYTES_MAX))
                    .unwrap_or_default(),
            },
            Event::Kept(m) if !m.packages.is_empty() => WorkerEvent::Imported {
                id: attempt_id("kept.attempt", m.attempt)?,
                packages: m
                    .packages
                    .into_iter()
                    .take(PACKAGES_MAX)
                    .map(|package| truncate(package, NAME_BYTES_MAX))
                    .collect(),
            },
            Event::Kept(m) => {
                check_max("kept.files", m.files.len(), ARTIFACTS_MAX)?;
                check_max("kept.large", m.large.len(), ARTIFACTS_MAX)?;
                let files = m.files.into_iter().map(kept_file);
                let large = m
                    .large
                    .into_iter()
                    .map(|name| text("kept.large", name, ARTIFACT_NAME_BYTES_MAX));
                let notes = m.not_kept.into_iter().take(NOT_KEPT_NOTES_MAX);
                WorkerEvent::kept(
                    attempt_id("kept.attempt", m.attempt)?,
                    files.collect::<Result<_, _>>()?,
                    large.collect::<Result<_, _>>()?,
                    notes.map(|note| truncate(note, DETAIL_BYTES_MAX)).collect(),
                )
            }
            Event::ImageResolved(m) => WorkerEvent::ImageResolved {
                id: attempt_id("image_resolved.attempt", m.attempt)?,
                digest: text("image_resolved.digest", m.digest, NAME_BYTES_MAX)?,
            },
        };
        Ok((message.sequence, event))
    }
}

fn observed(id: AttemptId, step: u64, epoch: u64, value: f64) -> pb::Observed {
    pb::Observed {
        attempt: Some(id.into()),
        step,
        epoch,
        value,
        ..pb::Observed::default()
    }
}

fn kept(
    id: AttemptId,
    files: Vec<(String, BlobRef)>,
    large: Vec<String>,
    not_kept: Vec<String>,
) -> Event {
    let file = |(name, blob): (String, BlobRef)| pb::kept::File {
        name,
        blob: Some(blob.into()),
    };
    Event::Kept(pb::Kept {
        attempt: Some(id.into()),
        files: files.into_iter().map(file).collect(),
        large,
        not_kept,
        ..pb::Kept::default()
    })
}

fn kept_file(m: pb::kept::File) -> Result<(String, BlobRef), WireError> {
    let name = text("kept.name", m.name, ARTIFACT_NAME_BYTES_MAX)?;
    Ok((name, required("kept.blob", m.blob)?.try_into()?))
}

impl From<AttemptEnd> for pb::AttemptEnd {
    fn from(end: AttemptEnd) -> pb::AttemptEnd {
        use attempt_end::End;
        let end = match end {
            AttemptEnd::Reached => End::Reached(Plain {}),
            AttemptEnd::Yielded => End::Yielded(Plain {}),
            AttemptEnd::Stopped => End::Stopped(Plain {}),
            AttemptEnd::Failed { failure, detail } => End::Failed(attempt_end::Failed {
                // The detail may quote long lines of a program's output.
                detail: truncate(detail, DETAIL_BYTES_MAX),
                failure: Some(failure.into()),
            }),
            AttemptEnd::Lost(cause) => End::Lost(match cause {
                // Only the leader decides that a pool's job has ended, so no worker sends
                // `JobEnded`.
                LostCause::WorkerGone | LostCause::JobEnded => attempt_end::LostCause::WorkerGone,
                LostCause::Killed => attempt_end::LostCause::Killed,
                LostCause::NotRunning => attempt_end::LostCause::NotRunning,
                LostCause::NoResultInTime => attempt_end::LostCause::Untold,
                LostCause::Sigkill => attempt_end::LostCause::Sigkill,
            } as i32),
        };
        pb::AttemptEnd { end: Some(end) }
    }
}

impl TryFrom<pb::AttemptEnd> for AttemptEnd {
    type Error = WireError;
    fn try_from(message: pb::AttemptEnd) -> Result<AttemptEnd, WireError> {
        use attempt_end::End;
        Ok(match required("end", message.end)? {
            End::Reached(_) => AttemptEnd::Reached,
            End::Yielded(_) => AttemptEnd::Yielded,
            End::Stopped(_) => AttemptEnd::Stopped,
            End::Failed(m) => AttemptEnd::Failed {
                failure: required("end.failure", m.failure)?.into(),
                detail: text("end.detail", m.detail, DETAIL_BYTES_MAX)?,
            },
            End::Lost(cause) => AttemptEnd::Lost(match attempt_end::LostCause::try_from(cause) {
                Ok(attempt_end::LostCause::WorkerGone) => LostCause::WorkerGone,
                Ok(attempt_end::LostCause::Killed) => LostCause::Killed,
                Ok(attempt_end::LostCause::NotRunning) => LostCause::NotRunning,
                Ok(attempt_end::LostCause::Untold) => LostCause::NoResultInTime,
                Ok(attempt_end::LostCause::Sigkill) => LostCause::Sigkill,
                _ => return Err(WireError::new("end.lost", format!("unknown cause {cause}"))),
            }),
        })
    }
}

impl From<Failure> for failed::Failure {
    fn from(failure: Failure) -> failed::Failure {
        match failure {
            Failure::Unusable => failed::Failure::Unusable(Plain {}),
            Failure::NonFinite { step } => failed::Failure::NonFiniteStep(step),
            Failure::Panicked => failed::Failure::Panicked(Plain {}),
            Failure::Crashed { signal } => failed::Failure::CrashedSignal(signal),
            Failure::Exited { code } => failed::Failure::ExitedCode(code),
            Failure::OutOfMemory => failed::Failure::OutOfMemory(Plain {}),
            Failure::NoProgress => failed::Failure::NoProgress(Plain {}),
            Failure::TimeLimit => failed::Failure::TimeLimit(Plain {}),
            Failure::DamagedCheckpoint { step } => failed::Failure::DamagedCheckpointStep(step),
            // No worker reports an eviction.
            Failure::Io | Failure::Evicted => failed::Failure::Io(Plain {}),
            Failure::ReportedByClient => failed::Failure::Told(Plain {}),
            Failure::DamagedData => failed::Failure::DamagedData(Plain {}),
            Failure::Command => failed::Failure::Command(Plain {}),
            Failure::OutOfGpuMemory => failed::Failure::OutOfGpuMemory(Plain {}),
            Failure::NoObjective => failed::Failure::NoObjective(Plain {}),
            Failure::Incomparable => failed::Failure::Incomparable(Plain {}),
        }
    }
}

impl From<failed::Failure> for Failure {
    fn from(failure: failed::Failure) -> Failure {
        match failure {
            failed::Failure::Unusable(_) => Failure::Unusable,
            failed::Failure::NonFiniteStep(step) => Failure::NonFinite { step },
            failed::Failure::Panicked(_) => Failure::Panicked,
            failed::Failure::CrashedSignal(signal) => Failure::Crashed { signal },
            failed::Failure::ExitedCode(code) => Failure::Exited { code },
            failed::Failure::OutOfMemory(_) => Failure::OutOfMemory,
            failed::Failure::NoProgress(_) => Failure::NoProgress,
            failed::Failure::TimeLimit(_) => Failure::TimeLimit,
            failed::Failure::DamagedCheckpointStep(step) => Failure::DamagedCheckpoint { step },
            failed::Failure::Io(_) => Failure::Io,
            failed::Failure::Told(_) => Failure::ReportedByClient,
            failed::Failure::DamagedData(_) => Failure::DamagedData,
            failed::Failure::Command(_) => Failure::Command,
            failed::Failure::OutOfGpuMemory(_) => Failure::OutOfGpuMemory,
            failed::Failure::NoObjective(_) => Failure::NoObjective,
            failed::Failure::Incomparable(_) => Failure::Incomparable,
        }
    }
}

#[cfg(test)]
mod tests;
