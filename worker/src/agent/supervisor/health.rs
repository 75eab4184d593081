//! Looks at the machine and the GPUs of an attempt just before it starts, and after it has failed.

use std::time::Duration;

use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::model::metric::LogLine;
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::machine::clock;
use tokio_util::task::AbortOnDropHandle;

use super::{SlotSupervisor, SlotSupervisors, TaskResult};
use crate::agent::link::SharedReports;

/// An earlier coordinator does not know about trouble, and sends a trial again at once. So each
/// further one in a row waits twice as long for the trouble to end, up to about a minute.
const WAIT_DOUBLINGS_MAX: u32 = 6;
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the machine was looked at after an attempt has failed. Its end waits for that, because
/// the coordinator does not count a failure on a machine with trouble.
#[derive(Default)]
pub(super) enum Diagnosis {
    #[default]
    NotBegun,
    Running {
        _task: AbortOnDropHandle<()>,
    },
    Done,
}

/// Returns what `look` finds, unless that is a problem. `hand_backs`: how many attempts in a row
/// the slot has handed back.
///
/// # Errors
/// The end with which the attempt is handed back. It costs the trial nothing.
pub(super) async fn allow_start<T, F: Future<Output = Result<T, String>>>(
    look: impl Fn() -> F,
    reports: &SharedReports,
    id: AttemptId,
    hand_backs: u32,
) -> Result<T, AttemptEnd> {
    let mut looks_left = 1_u32 << hand_backs.min(WAIT_DOUBLINGS_MAX);
    loop {
        let problem = match look().await {
            Ok(found) => return Ok(found),
            Err(problem) => problem,
        };
        looks_left -= 1;
        if looks_left == 0 {
            let text = format!("not started on this worker: {problem}");
            let time = clock::wall();
            reports.with(|reports| reports.add_log(id, LogLine { time, text }));
            return Err(AttemptEnd::Yielded);
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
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
    /// Must be called when something begins or ends on a slot.
    pub(super) fn note_gpu_use(&self) {
        let is_used = |device: &String| self.supervisors.iter().any(|one| one.runs_on(device));
        self.health.note_use(is_used);
    }

    /// Begins the diagnosis if the slot's attempt has failed.
    pub(super) fn diagnose(&mut self, slot: Slot, id: AttemptId) {
        let supervisor = self.supervisors.get_mut(usize::from(slot.0));
        let Some(attempt) = supervisor.and_then(|supervisor| {
            supervisor
                .attempts
                .iter_mut()
                .find(|attempt| attempt.id == id)
        }) else {
            return;
        };
        if matches!(attempt.end, Some(AttemptEnd::Failed { .. }))
            && matches!(attempt.diagnosis, Diagnosis::NotBegun)
            && let Some(look) = self.health.after_failure(attempt.devices.clone())
        {
            let id = attempt.id;
            let results = self.results.clone();
            let task = tokio::spawn(async move {
                look.await;
                // Fails only if the agent has ended.
                let _ = results.send(TaskResult::Diagnosed { slot, id }).await;
            });
            let _task = AbortOnDropHandle::new(task);
            attempt.diagnosis = Diagnosis::Running { _task };
        }
    }
}
