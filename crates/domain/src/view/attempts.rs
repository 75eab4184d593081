//! The attempts of a trial.

use serde::{Deserialize, Serialize};

use super::time_text;
use crate::cluster::{AttemptGpu, Sweep, Trial};
use crate::model::fault::{AttemptEnd, SAVED_NOTHING};

const OVERRULED: &str = "overruled: the first copy came back";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttemptDocument {
    pub attempt: u32,
    pub worker: String,
    pub numerics: String,
    pub from_step: u64,
    pub started: String,
    pub ended: Option<String>,
    pub end: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpus: Vec<AttemptGpu>,
    /// Why the attempt's failure does not count against `retry.attempts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_counted: Option<String>,
}

impl AttemptDocument {
    /// The attempt's worker and GPUs, such as `node7 (cuda:0, cuda:1)`.
    pub fn place(&self) -> String {
        let devices: Vec<&str> = self
            .gpus
            .iter()
            .filter(|gpu| gpu.worker == self.worker)
            .map(|gpu| gpu.device.as_str())
            .collect();
        match (devices.len(), self.gpus.len()) {
            (_, 0) => self.worker.clone(),
            (local @ 1..=2, total) if local == total => {
                format!("{} ({})", self.worker, devices.join(", "))
            }
            (_, total) => format!("{} ({total} GPUs)", self.worker),
        }
    }
}

/// The documents of all attempts, oldest first. An attempt that came back with its lost worker
/// comes after the attempts that it has overruled.
pub(super) fn attempts(sweep: &Sweep, trial: &Trial) -> Vec<AttemptDocument> {
    let mut attempts = Vec::new();
    for (i, record) in trial.history.iter().enumerate() {
        let next = trial.history[i + 1..]
            .iter()
            .find(|next| !sweep.is_overruled(trial.number, next.attempt));
        let has_progress = match next {
            Some(next) => next.from_step != record.from_step,
            None => trial
                .checkpoints
                .iter()
                .any(|checkpoint| checkpoint.attempt == record.attempt.without_member()),
        };

        let is_overruled = sweep.is_overruled(trial.number, record.attempt);
        let end = record.ended.as_ref().map(|(_, end)| match end {
            AttemptEnd::Failed { .. } if is_overruled => format!("{OVERRULED}; before that, {end}"),
            _ if is_overruled => OVERRULED.to_owned(),
            // This happens, for example, if the attempt was only queued behind another attempt, and
            // was taken back to start on an idle slot.
            AttemptEnd::Yielded if !has_progress => SAVED_NOTHING.to_owned(),
            end => end.to_string(),
        });

        let note = sweep.attempt_note(trial.number, record.attempt);
        attempts.push(AttemptDocument {
            attempt: record.attempt.without_member().0,
            worker: record.worker.clone(),
            numerics: record.numerics.clone(),
            from_step: record.from_step,
            started: time_text(record.started),
            ended: record.ended.as_ref().map(|(at, _)| time_text(*at)),
            end,
            gpus: note.map(|note| note.gpus.clone()).unwrap_or_default(),
            not_counted: note.and_then(|note| note.excuse.clone()),
        });
    }

    attempts
}

/// The command line with which the trial's last attempt started.
pub(super) fn last_command(sweep: &Sweep, trial: &Trial) -> Option<Vec<String>> {
    let spec = sweep.spec_of(trial);
    let last = trial.history.last()?;
    let mut program = spec.program.clone()?;

    // The sweep's command may have been replaced since the attempt started.
    if let Some((_, command, groups)) = sweep
        .earlier_commands
        .iter()
        .find(|(until, ..)| last.started < *until)
    {
        program.command = command.clone();
        program.groups = groups.clone();
    }
    program.name_trial(&sweep.label_of(trial.number));

    let has_resumed = last.from_step > 0
        || trial
            .checkpoints
            .iter()
            .any(|checkpoint| checkpoint.attempt.without_member() < last.attempt.without_member());
    let inputs = crate::model::arguments::InputPlaceholders::new(&spec, None, sweep.input_values());
    let mut parameters = trial.parameters.clone();
    inputs.fill(&mut program, &mut parameters);
    Some(crate::model::arguments::command_of(
        &program,
        &spec,
        &parameters,
        has_resumed.then_some("$BONFIRE_RESUME".as_ref()),
        &inputs,
    ))
}
