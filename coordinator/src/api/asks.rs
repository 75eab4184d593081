//! Handles external trials, which a client runs by itself. The client *asks* for a trial's
//! parameters, and *tells* the results. Both requests arrive over gRPC and HTTP.

use std::time::Duration;

use bonfire_domain::AttemptId;
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::view::{AskDocument, TellDocument};
use bonfire_proto::wire::{Ask, Tell};

use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::api::owners::{find_sweep, find_trial};
use crate::api::repeats::request_number;
use crate::app::AppError;

/// How long a request waits for a slow sampler. This is shorter than the timeout of bonfire's own
/// clients.
const ASK_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a trial, or the reason why no trial is available now.
pub(crate) async fn ask(context: &Context, request: Ask) -> Result<AskDocument, CommandError> {
    // Confirm that this coordinator is still the leader, which `read_local` would not do. If the
    // sweep has no trials left, nothing is written to the log, so nothing else would confirm it.
    context.app.read(|_| ()).await?;

    let sweep = find_sweep(context, request.sweep).await?;
    let request_id = request_number(request.request_id, "ask")?;
    let answer = context.app.ask_trial(sweep, request_id);
    let answer = tokio::time::timeout(ASK_TIMEOUT, answer).await;
    Ok(answer.unwrap_or(Err(AppError::SamplerBusy))?)
}

/// Records a report about a trial.
pub(crate) async fn tell(context: &Context, request: Tell) -> Result<TellDocument, CommandError> {
    let Tell {
        trial,
        attempt,
        report,
        metrics,
    } = request;

    let id = find_trial(context, trial).await?;
    let at = context.clock.wall();
    // After a restore from a backup, clients see other attempt numbers than the replicated state
    // has.
    let restore_mark = context.restore_mark;
    let outdated = AppError::Refused(Refusal::FencedByRestore);
    let Some(stored_attempt) = restore_mark.of_client(attempt.0) else {
        return Err(outdated.into());
    };

    let attempt_id = AttemptId {
        trial: id,
        attempt: stored_attempt,
    };
    let command = Command::Tell {
        id: attempt_id,
        report,
        metrics,
        at,
    };

    let effects = match context.app.propose(command).await {
        // A `Fenced` refusal names the attempt by its number in the replicated state. After a
        // restore, that number would mean nothing to the client.
        Err(AppError::Refused(Refusal::Fenced { .. })) if restore_mark.0 != 0 => {
            return Err(outdated.into());
        }
        effects => effects?,
    };

    let (repeated, proceed, kept) = effects
        .iter()
        .find_map(|effect| match effect {
            Effect::TrialReported {
                repeated,
                proceed,
                kept,
                ..
            } => Some((*repeated, *proceed, *kept)),
            _ => None,
        })
        .unwrap_or_default();
    let name_and_state = context.app.read_local(move |view| {
        let sweep = view.cluster.sweep(id.sweep)?;
        let state = sweep.trial(id.number)?.state;
        Some((sweep.label_of(id.number), state.name().to_owned()))
    });

    // The sweep was deleted in the meantime.
    let deleted = CommandError::App(AppError::Refused(Refusal::NoSuchTrial));
    let (trial, state) = name_and_state.await?.ok_or(deleted)?;
    Ok(TellDocument {
        trial,
        attempt: attempt.0,
        state,
        repeated,
        kept,
        proceed,
    })
}
