//! Handles requests for external trials (ask) and reports about these trials (tell). Both arrive
//! over gRPC and HTTP.

use std::time::Duration;

use bonfire_domain::AttemptId;
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::{Effect, Refusal};
use bonfire_domain::view::{AskDocument, TellDocument};
use bonfire_proto::wire::{Ask, Tell};

use crate::api::commands::{CommandError, no_random_bytes};
use crate::api::context::Context;
use crate::api::owners::{find_sweep, find_trial};
use crate::app::AppError;

/// How long a request waits for a slow sampler. This is shorter than the timeout of bonfire's own
/// clients.
const ASK_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns a trial, or the reason why no trial is available now.
pub(crate) async fn ask(context: &Context, request: Ask) -> Result<AskDocument, CommandError> {
    // This must not be `read_local`: if no trials are left, nothing is written to the log, so only
    // this read confirms that this coordinator is still the leader.
    context.app.read(|_| ()).await?;

    let sweep = find_sweep(context, request.sweep).await?;
    let request_id = match request.request_id {
        Some(request_id) => request_id,
        None => getrandom::u64().map_err(no_random_bytes)?,
    };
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
    let mark = context.restore_mark;
    let outdated = AppError::Refused(Refusal::FencedByRestore);
    let Some(own) = mark.of_client(attempt.0) else {
        return Err(outdated.into());
    };

    let attempt_id = AttemptId {
        trial: id,
        attempt: own,
    };
    let command = if metrics.is_empty() {
        Command::Tell {
            id: attempt_id,
            report,
            at,
        }
    } else {
        Command::TellMeasured {
            id: attempt_id,
            report,
            metrics,
            at,
        }
    };

    let effects = match context.app.propose(command).await {
        // A `Fenced` refusal contains the attempt number as it is in the replicated state, which
        // the client does not know after a restore.
        Err(AppError::Refused(Refusal::Fenced { .. })) if mark.0 != 0 => {
            return Err(outdated.into());
        }
        effects => effects?,
    };

    let result = effects.iter().find_map(|e| match e {
        Effect::TrialReported {
            repeated,
            proceed,
            kept,
            ..
        } => Some((*repeated, *proceed, *kept)),
        _ => None,
    });
    let (repeated, proceed, kept) = result.unwrap_or_default();
    let shown = context.app.read_local(move |view| {
        let sweep = view.cluster.sweep(id.sweep)?;
        let state = sweep.trial(id.number)?.state;
        Some((sweep.label_of(id.number), state.name().to_owned()))
    });

    // The sweep was deleted in the meantime.
    let deleted = CommandError::App(AppError::Refused(Refusal::NoSuchTrial));
    let (trial, state) = shown.await?.ok_or(deleted)?;
    Ok(TellDocument {
        trial,
        attempt: attempt.0,
        state,
        repeated,
        kept,
        proceed,
    })
}
