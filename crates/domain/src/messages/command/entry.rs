//! How commands are stored. An entry is a `u16` format number (little-endian) followed by a list of
//! commands in postcard.
//!
//! All formats have the same encoding. A higher format number only keeps older versions from
//! reading an entry with a [setting](crate::model::settings) that they would ignore.

use super::{Command, StepAction, SweepAction};
use crate::id::{Attempt, AttemptId, SweepId, TrialId, WallMs, WorkerId};
use crate::model::settings::{self, Release};
use crate::spec::Spec;

/// The format of most entries.
pub const COMMAND_FORMAT: u16 = 1;
const SINCE_0_3: u16 = 2;
const SINCE_0_5: u16 = 3;
const SINCE_0_6: u16 = 4;

/// Version 0.4.0 has no format number of its own, so its entries include this command instead. The
/// command changes nothing, but version 0.3.0 cannot decode it.
const UNREADABLE_BY_0_3: Command = Command::ReleaseSlot {
    worker: WorkerId(0),
    id: AttemptId {
        trial: TrialId {
            sweep: SweepId(0),
            number: 0,
        },
        attempt: Attempt::NONE,
    },
    at: WallMs(0),
};

/// Why an entry of the log cannot be decoded.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("it has {found} bytes, fewer than a format number")]
    Short { found: usize },
    #[error("it has format {found}, and this version reads up to {SINCE_0_6}")]
    Format { found: u16 },
    #[error("it cannot be decoded: {0}")]
    Postcard(String),
}

/// Encodes one entry of the log.
pub fn encode(commands: &[Command]) -> Vec<u8> {
    let (format, marker) = match commands.iter().filter_map(release_needed).max() {
        None => (COMMAND_FORMAT, None),
        Some(Release::V0_3) => (SINCE_0_3, None),
        Some(Release::V0_4) => (SINCE_0_3, Some(UNREADABLE_BY_0_3)),
        Some(Release::V0_5) => (SINCE_0_5, None),
        Some(Release::V0_6) => (SINCE_0_6, None),
    };

    let commands: Vec<&Command> = commands.iter().chain(&marker).collect();
    let mut bytes = format.to_le_bytes().to_vec();
    // Writing plain data to a vector cannot fail.
    bytes.extend(postcard::to_stdvec(&commands).unwrap_or_default());
    bytes
}

fn release_needed(command: &Command) -> Option<Release> {
    match command {
        Command::By { command, .. } => release_needed(command),
        Command::CreateSweep { spec, .. }
        | Command::SubmitSweep { spec, .. }
        | Command::EditSweep { spec, .. }
        | Command::ContinueSweep { spec, .. }
        | Command::StartServer { spec, .. }
        | Command::SetStepRows { spec, .. }
        | Command::ControlStep {
            action: StepAction::Steer { spec, .. },
            ..
        }
        | Command::ControlSweep {
            action: SweepAction::Retry { spec: Some(spec) },
            ..
        } => release_of_spec(spec),
        Command::SubmitSteps { steps, .. } => {
            let releases = steps.iter().filter_map(|step| release_of_spec(&step.spec));
            releases.max()
        }
        Command::SubmitPipeline { .. } => Some(Release::V0_6),
        _ => None,
    }
}

fn release_of_spec(canonical: &str) -> Option<Release> {
    settings::release_needed(&Spec::from_canonical(canonical).ok()?)
}

/// Decodes one entry of the log.
///
/// # Errors
/// [`DecodeError`] for a newer format or damaged bytes.
pub fn decode(bytes: &[u8]) -> Result<Vec<Command>, DecodeError> {
    let Some((format, body)) = bytes.split_first_chunk::<2>() else {
        return Err(DecodeError::Short { found: bytes.len() });
    };

    let found = u16::from_le_bytes(*format);
    if !(COMMAND_FORMAT..=SINCE_0_6).contains(&found) {
        return Err(DecodeError::Format { found });
    }

    postcard::from_bytes(body).map_err(|e| DecodeError::Postcard(e.to_string()))
}
