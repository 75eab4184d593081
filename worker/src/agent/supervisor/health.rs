//! Checks the health of the machine and of an attempt's GPUs, just before the attempt starts and
//! after it has failed. If the check before the start fails, the attempt is *handed back*: it ends
//! without having started, and the coordinator places the trial again.

use std::time::Duration;

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::LogLine;
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::machine::clock;
use tokio_util::task::AbortOnDropHandle;

use super::{SlotSupervisor, SlotSupervisors, TaskResult};
use crate::agent::link::SharedReports;

/// How often the wait for a health condition to clear may double, up to about a minute.
///
/// The leader may send a handed-back trial again before a heartbeat has told it of the health
/// condition. To avoid a tight loop, each further attempt in a row waits twice as long.
const WAIT_DOUBLINGS_MAX: u32 = 6;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the machine's health check after an attempt has failed. The attempt's end is only
/// reported after the check: if the check finds a health condition, the coordinator does not count
/// the failure against the trial.
#[derive(Default)]
pub(super) enum Diagnosis {
    #[default]
    NotStarted,
    Running {
        _task: AbortOnDropHandle<()>,
    },
    Done,
}

/// Repeats the health check until it passes, and returns its result. `hand_backs`: how many
/// attempts in a row the slot has handed back; each doubles the number of tries.
///
/// # Errors
/// The end with which the attempt is handed back if the check keeps failing. This end does not
/// count against the trial.
pub(super) async fn allow_start<T, F: Future<Output = Result<T, String>>>(
    check: impl Fn() -> F,
    reports: &SharedReports,
    id: AttemptId,
    hand_backs: u32,
) -> Result<T, AttemptEnd> {
    let mut tries_left = 1_u32 << hand_backs.min(WAIT_DOUBLINGS_MAX);
    loop {
        let problem = match check().await {
            Ok(value) => return Ok(value),
            Err(problem) => problem,
        };

        tries_left -= 1;
        if tries_left == 0 {
            let text = format!("not started on this worker: {problem}");
            let time = clock::wall();
            reports.with(|reports| reports.add_log(id, LogLine { time, text }));
            return Err(AttemptEnd::Yielded);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

impl SlotSupervisor {
    fn runs_on(&self, device: &String) -> bool {
        self.attempts.iter().any(|attempt| {
            // Features may be computed on the GPU while the attempt loads.
            let has_begun = attempt.loading.is_none() || self.preparing.is_some();
            has_begun && attempt.end.is_none() && attempt.devices.contains(device)
        })
    }
}

impl SlotSupervisors {
    /// Tells the health monitor which GPUs are in use. Must be called when something begins or ends
    /// on a slot.
    pub(super) fn note_gpu_use(&self) {
        let is_used = |device: &String| {
            self.supervisors
                .iter()
                .any(|supervisor| supervisor.runs_on(device))
        };
        self.health.note_use(is_used);

        let has_attempt = |device: &String| {
            self.attempts()
                .any(|attempt| attempt.end.is_none() && attempt.devices.contains(device))
        };
        self.health.keep_gpus(has_attempt);
    }

    /// Starts the health check if the attempt has failed.
    pub(super) fn diagnose(&mut self, slot: Slot, id: AttemptId) {
        let supervisor = self.supervisors.get_mut(usize::from(slot.0));
        let Some(attempt) = supervisor.and_then(|supervisor| supervisor.attempt_mut(id)) else {
            return;
        };

        if matches!(attempt.end, Some(AttemptEnd::Failed { .. }))
            && matches!(attempt.diagnosis, Diagnosis::NotStarted)
            && let Some(check) = self.health.after_failure(attempt.devices.clone())
        {
            let id = attempt.id;
            let results = self.results.clone();
            let task = tokio::spawn(async move {
                check.await;
                // Fails only if the agent has ended.
                let _ = results.send(TaskResult::Diagnosed { slot, id }).await;
            });
            let _task = AbortOnDropHandle::new(task);
            attempt.diagnosis = Diagnosis::Running { _task };
        }
    }
}
