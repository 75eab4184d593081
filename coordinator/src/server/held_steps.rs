//! Ends the holds of steps that take the place of earlier sweeps. A step whose inputs have the
//! bytes that an earlier sweep had does not run. Any other step starts when the sweeps that it
//! replaces have ended.

use std::time::Duration;

use bonfire_domain::cluster::input_folder::InputQuery;
use bonfire_domain::cluster::{HoldEnd, Sweep, SweepState};
use bonfire_domain::messages::command::{Command, StepAction};
use bonfire_domain::model::step_settings::{changed_steering, steered};
use bonfire_domain::{Digest, SweepId};

use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::inputs::comparable_content;
use crate::app::AppError;

/// The shortest time between two looks at the held steps.
const PAUSE: Duration = Duration::from_millis(50);
/// The time after which a failure is tried again, even if the log has not grown.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn run(context: Context) {
    let mut changes = context.app.changes();
    let work = async {
        loop {
            changes.mark_unchanged();
            let ending = context.app.read_local(|view| view.cluster.ending_holds());
            let mut has_failed = false;
            match ending.await {
                Ok(steps) => {
                    for (id, end) in steps {
                        if let Err(error) = end_hold(&context, id, end).await {
                            tracing::debug!("a held step cannot go on yet: {error}");
                            has_failed = true;
                        }
                    }
                }
                Err(AppError::Busy) => has_failed = true,
                Err(_) => return,
            }

            if has_failed {
                tokio::time::sleep(RETRY_PAUSE).await;
            } else if changes.changed().await.is_err() {
                return;
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    context.stop.run_until_cancelled(work).await;
}

async fn end_hold(context: &Context, id: SweepId, end: HoldEnd) -> Result<(), CommandError> {
    let commands = match end {
        HoldEnd::Release => vec![control(context, id, StepAction::Release)],
        HoldEnd::Compare(candidates) => compare(context, id, candidates).await?,
    };
    context.app.propose_all(commands).await?;
    Ok(())
}

/// The commands that keep the first candidate with equal inputs, or that replace all candidates.
async fn compare(
    context: &Context,
    id: SweepId,
    candidates: Vec<(SweepId, Vec<String>)>,
) -> Result<Vec<Command>, CommandError> {
    for (candidate, inputs) in candidates {
        let sweeps = context.app.read_local(move |view| {
            let copy = |id| view.cluster.sweep(id).cloned();
            copy(id).zip(copy(candidate))
        });
        let Some((step, earlier)) = sweeps.await? else {
            continue;
        };
        if !has_equal_inputs(context, &step, &earlier, &inputs).await? {
            continue;
        }

        let mut commands = Vec::new();
        let keys = changed_steering(earlier.submitted_settings(), step.submitted_settings());
        let spec = steered(&earlier.spec, &step.spec, &keys);
        // For a step of version 0.5.0, it is unknown which values an operator has set.
        let has_record = !earlier.submitted_settings().is_empty();
        if has_record && earlier.state != SweepState::Completed && spec != *earlier.spec {
            let before = Digest::of(earlier.spec_text.as_bytes());
            let spec = spec.canonical();
            commands.push(control(
                context,
                candidate,
                StepAction::Steer { before, spec },
            ));
        }
        commands.push(control(context, id, StepAction::Keep { candidate }));
        return Ok(commands);
    }
    Ok(vec![control(context, id, StepAction::Replace)])
}

async fn has_equal_inputs(
    context: &Context,
    step: &Sweep,
    earlier: &Sweep,
    inputs: &[String],
) -> Result<bool, CommandError> {
    let sources = step.spec.step.sources();
    for source in sources.filter(|source| inputs.iter().any(|name| name == source.name)) {
        let offered = InputQuery::offered(source.sweep, &step.spec, source);
        let taken = InputQuery::Taken {
            step: earlier.name.clone(),
            input: source.name.to_owned(),
        };
        let offered = comparable_content(context, offered).await?;
        let taken = comparable_content(context, taken).await?;
        // The files behind a link may have changed, although the link has not.
        if offered.has_outside_links || offered.digest.is_none() || offered.digest != taken.digest {
            return Ok(false);
        }
    }
    Ok(true)
}

fn control(context: &Context, sweep: SweepId, action: StepAction) -> Command {
    let at = context.clock.wall();
    Command::ControlStep { sweep, action, at }
}
