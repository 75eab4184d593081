//! Turns each old command into the command of format 10 that does exactly the same.

use serde::Serialize;

use super::commands::{
    ClientReport, Command as Old, NewStep, StepOrigin, SweepAction, TrialAction, ValuesAtLoss,
};
use super::values::*;
use super::{transcode, whole};
use crate::messages::command::Command;
use crate::stored::DecodeError;

/// The commands of format 10 that differ from the old commands. Frozen like them.
#[derive(Serialize)]
enum Converted {
    By {
        who: String,
        command: Box<Converted>,
    },
    WithoutStages(Box<Converted>),
    Lose {
        worker: WorkerId,
        cause: LostCause,
        at: WallMs,
    },
    StartAttempt {
        id: AttemptId,
        members: Vec<MemberSlots>,
        at: WallMs,
    },
    ResumeAttempt {
        members: Vec<(AttemptId, Place)>,
        values: Option<ValuesAtLoss>,
        at: WallMs,
    },
    Tell {
        id: AttemptId,
        report: ClientReport,
        metrics: Metrics,
        at: WallMs,
    },
    Fork {
        request: u64,
        parent: TrialId,
        step: u64,
        parameters: Assignment,
        epochs: Option<u32>,
        at: WallMs,
    },
    EditSweep {
        sweep: SweepId,
        before: Digest,
        spec: String,
        what: String,
        reopens: bool,
        at: WallMs,
    },
    SubmitSteps {
        steps: Vec<(NewStep, StepOrigin)>,
        cancelled: Vec<SweepId>,
        at: WallMs,
    },
    #[serde(untagged)]
    Same(Old),
}

#[derive(Serialize)]
enum MemberSlots {
    From(SlotId),
    Exactly(Place),
}

/// The four formats have the same encoding.
pub(in crate::stored) fn read_entry(format: u16, body: &[u8]) -> Result<Vec<Command>, DecodeError> {
    if !(1..=4).contains(&format) {
        return Err(DecodeError::Format { found: format });
    }

    let commands: Vec<Old> = whole(body)?;
    let converted: Result<Vec<_>, _> = commands.into_iter().map(convert).collect();
    transcode(&converted?)
}

/// A table, with one row for each command that has changed.
#[rustfmt::skip]
fn convert(command: Old) -> Result<Converted, DecodeError> {
    use Converted::*;

    let without_stages = |command| WithoutStages(Box::new(command));
    let trains_longer = |action: &SweepAction| match action {
        SweepAction::Extend { limits } => limits.epochs.is_some() || limits.scheduler_max.is_some(),
        _ => false,
    };

    Ok(match command {
        Old::By { who, command } => By { who, command: Box::new(convert(*command)?) },

        Old::Lose { worker, at } => Lose { worker, cause: LostCause::WorkerGone, at },
        Old::EndJob { worker, at } => Lose { worker, cause: LostCause::JobEnded, at },

        Old::StartAttempt { id, slot, at } =>
            StartAttempt { id, members: vec![MemberSlots::From(slot)], at },
        Old::StartGroup { id, slots, at } =>
            StartAttempt { id, members: slots.into_iter().map(MemberSlots::From).collect(), at },
        Old::StartScattered { id, places, at } =>
            StartAttempt { id, members: places.into_iter().map(MemberSlots::Exactly).collect(), at },

        Old::ResumeAttempt { members, at } => ResumeAttempt { members, values: None, at },
        Old::ReinstateAttempt { members, values, at } =>
            ResumeAttempt { members, values: Some(whole(&values)?), at },

        Old::Tell { id, report, at } => Tell { id, report, metrics: Metrics::new(), at },
        Old::TellMeasured { id, report, metrics, at } => Tell { id, report, metrics, at },

        Old::EditSweep { sweep, before, spec, what, at } =>
            EditSweep { sweep, before, spec, what, reopens: false, at },
        Old::ContinueSweep { sweep, before, spec, what, at } =>
            EditSweep { sweep, before, spec, what, reopens: true, at },

        // No released version has proposed this command.
        Old::CreateSweep { request, name, spec, dataset, at } =>
            Same(Old::SubmitSweep { request, name, spec, dataset, origin: Origin::default(), at }),
        Old::SubmitSteps { steps, at } => {
            let steps = steps.into_iter().map(|step| (step, StepOrigin::default())).collect();
            SubmitSteps { steps, cancelled: Vec::new(), at }
        }
        Old::SubmitPipeline { steps, cancelled, at } => SubmitSteps { steps, cancelled, at },

        Old::Fork { request, parent, step, parameters, at } =>
            without_stages(Fork { request, parent, step, parameters, epochs: None, at }),
        Old::ForkWithStages { request, parent, step, parameters, epochs, at } =>
            Fork { request, parent, step, parameters, epochs, at },
        Old::ControlTrial { action: TrialAction::TrainTo { .. }, .. } =>
            without_stages(Same(command)),
        Old::TrainLonger { trial, epochs, at } =>
            Same(Old::ControlTrial { trial, action: TrialAction::TrainTo { epochs }, at }),
        Old::ControlSweep { ref action, .. } if trains_longer(action) =>
            without_stages(Same(command)),
        Old::LengthenSweep { sweep, limits, at } =>
            Same(Old::ControlSweep { sweep, action: SweepAction::Extend { limits }, at }),

        command => Same(command),
    })
}
