//! `run -it`: waits for a job's turn, and then connects this terminal to its command.

use std::time::Duration;

use bonfire_client::{Error, ErrorKind, documents};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::spec::Spec;
use bonfire_domain::view::{SweepStatus, TrialStatus};
use bonfire_runtime::protocol::attach::Open;

use super::foreground::Foreground;
use crate::connect::Link;
use crate::connect::console::{self, Console};
use crate::output::errors::{Exit, Outcome};
use crate::output::note;

const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// # Errors
/// The spec is not for one process of one program.
pub(super) fn prepare(spec: &mut Spec) -> Result<(), Error> {
    let is_single = !spec.has_several_trials() && spec.resources.workers == 1 && !spec.has_image();
    let Some(program) = spec.program.as_mut().filter(|_| is_single) else {
        return Err(Error::invalid(
            "-i and -t need a command on one worker, without a search and without an image",
        ));
    };
    program.console = true;
    spec.retry.attempts = 1;
    spec.retry.lost = 0;
    spec.resources.preemptible = Some(false);
    Ok(())
}

/// Returns the exit code of the command. A signal or an error cancels the job.
pub(super) async fn follow(front: &mut Foreground, sweep: &str, mut console: Console) -> Outcome {
    let _lock = front.link.lock_sweep(sweep);
    let outcome = tokio::select! {
        outcome = talk(&mut front.link, sweep, &mut console) => outcome,
        () = front.signals.next() => Err(Error::failed(format!("{sweep} is cancelled"))),
    };
    if outcome.is_err() {
        // Fails if the job has ended, or cannot be reached. Its worker then ends it.
        let _ =
            documents::control(&front.link.fleet, sweep, SweepAction::Cancel { save: true }).await;
    }
    outcome
}

async fn talk(link: &mut Link, sweep: &str, console: &mut Console) -> Outcome {
    let trial = format!("{sweep}/0");
    let mut request = Open::Job(console.terminal());
    let mut code = None;
    let mut has_said_why = false;
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let document = match documents::sweep(&link.fleet, sweep).await {
            Err(error) if error.kind == ErrorKind::Unreachable => {
                link.wait_for_coordinator(sweep, true).await?;
                continue;
            }
            document => document?,
        };
        let row = document.trials.first();
        match (row.map(|row| &row.state), &document.state) {
            (Some(TrialStatus::Running), _) if code.is_none() => {
                match console::open(&link.fleet, &trial, &request).await {
                    Ok(Some(stream)) => {
                        code = console.talk(stream).await?;
                        request = Open::Again;
                        if code.is_none() {
                            console.terminal().ok_or_else(|| {
                                Error::unreachable(format!("the connection to {sweep} was lost"))
                            })?;
                            note("\nthe connection was lost; trying again");
                        }
                    }
                    Err(error) if error.kind == ErrorKind::Invalid => return Err(error),
                    // The worker downloads files or runs `setup`, or is away.
                    _ => {}
                }
            }
            // The files of the job are being stored.
            (Some(TrialStatus::Running), _)
            | (Some(TrialStatus::Completed | TrialStatus::Failed), SweepStatus::Running) => {}
            (_, SweepStatus::Running) if code.is_none() => {
                if !has_said_why
                    && let Ok(why) = documents::why(&link.fleet, &trial).await
                    && !why.reasons.is_empty()
                {
                    note(&format!(
                        "{}; Ctrl-C leaves the queue",
                        why.reasons.join("; ")
                    ));
                    has_said_why = true;
                }
            }
            (_, SweepStatus::Completed) => return Ok(Exit::Done),
            (_, state) => {
                let reason = row
                    .and_then(|row| row.reason.as_deref())
                    .unwrap_or(state.name());
                return document.exit_code().map(Exit::Program).ok_or_else(|| {
                    Error::failed(bonfire_client::text::visible(reason)).context(sweep)
                });
            }
        }
    }
}
