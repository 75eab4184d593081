//! Handles events of slots and messages of executors.

use std::time::Instant;

use bonfire_domain::messages::order::{Activity, Unreachable, WorkerEvent};
use bonfire_domain::session::{ExecutorEvent, SessionInput};
use bonfire_domain::{AttemptId, Slot};
use bonfire_runtime::protocol::frames::ExecutorMessage;

use super::SlotSupervisors;
use super::attempt::{MemberEndpoint, checkpoint_input, event_input};
use crate::agent::blobs::remove;
use crate::agent::load::StageStatus;
use crate::agent::slot::SlotEvent;

impl SlotSupervisors {
    pub(in crate::agent) fn handle_event(
        &mut self,
        slot: Slot,
        id: Option<AttemptId>,
        event: SlotEvent,
    ) -> Vec<SessionInput> {
        match (event, id) {
            (SlotEvent::Executor(message), id) => return self.handle_message(slot, id, message),
            (SlotEvent::Log(mut line), Some(id)) => {
                if let Some(attempt) = self.attempt(slot, id) {
                    line.text.insert_str(0, &attempt.log_prefix);
                }
                self.reports.with(|reports| reports.add_log(id, line));
            }
            (SlotEvent::Usage(usage), Some(id)) => {
                self.report_usage(slot, id, &usage);
                self.check_gpus(slot, id, &usage.pids);
            }
            (SlotEvent::Dormant, _) => {
                let event = ExecutorEvent::Ready;
                return vec![SessionInput::Executor { slot, event }];
            }
            (SlotEvent::Died(end), Some(id)) => {
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.end = Some(end);
                }
                return self.advance(slot, id);
            }
            (_, None) => {}
        }
        vec![]
    }

    fn set_unreachable(
        &mut self,
        slot: Slot,
        id: AttemptId,
        unreachable: Option<Unreachable>,
    ) -> Vec<SessionInput> {
        if let Some(attempt) = self.attempt(slot, id) {
            attempt.unreachable = unreachable;
        }
        vec![SessionInput::Changed]
    }

    fn handle_message(
        &mut self,
        slot: Slot,
        id: Option<AttemptId>,
        message: ExecutorMessage,
    ) -> Vec<SessionInput> {
        match (message, id) {
            (ExecutorMessage::Ready { .. }, _) => {
                let event = ExecutorEvent::Ready;
                return vec![SessionInput::Executor { slot, event }];
            }
            (ExecutorMessage::NoSpace, id) => {
                if let Some(attempt) = id.and_then(|id| self.attempt(slot, id)) {
                    if !attempt.needs_disk() {
                        tracing::warn!("an attempt waits for disk space");
                    }
                    attempt.no_space_at = Some(Instant::now());
                }
                self.free_disk_space(true);
            }
            (
                ExecutorMessage::Unconnected {
                    address,
                    error,
                    text,
                },
                Some(id),
            ) => {
                tracing::warn!(slot = slot.0, "{text}");
                let unreachable = error.map(|error| Unreachable { id, address, error });
                return self.set_unreachable(slot, id, unreachable);
            }
            (ExecutorMessage::WaitEnded, Some(id)) => return self.set_unreachable(slot, id, None),
            (ExecutorMessage::Preparing { rows, total }, _) => {
                let supervisor = self.supervisors.get(usize::from(slot.0));
                if let Some(preparing) =
                    supervisor.and_then(|supervisor| supervisor.preparing.as_ref())
                {
                    preparing
                        .stage
                        .set(StageStatus::new(Activity::PreparingRows, rows, total));
                }
            }
            (ExecutorMessage::Prepared { key, manifest }, _) => {
                let Some(supervisor) = self.supervisors.get_mut(usize::from(slot.0)) else {
                    return vec![];
                };
                if let Some(preparing) = supervisor
                    .preparing
                    .take_if(|preparing| preparing.key == key)
                {
                    // The attempt may have ended in the meantime.
                    let _ = preparing.result.send(manifest);
                }
                self.note_gpu_use();
            }
            (ExecutorMessage::PreparedPiece { key, manifest }, _) => {
                return vec![event_input(slot, WorkerEvent::Prepared { key, manifest })];
            }
            (ExecutorMessage::Started { step }, Some(id)) => {
                self.reports.with(|reports| reports.begin(id, step));
                let event = ExecutorEvent::Began { id };
                return vec![SessionInput::Executor { slot, event }];
            }
            (ExecutorMessage::Listening { address }, Some(id)) => {
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.listening = Some(MemberEndpoint {
                        address,
                        known_members: Vec::new(),
                    });
                    return vec![SessionInput::Changed];
                }
            }
            (ExecutorMessage::ImageResolved { digest }, Some(id)) => {
                return vec![event_input(slot, WorkerEvent::ImageResolved { id, digest })];
            }
            (ExecutorMessage::Warning { topic, text }, Some(id)) => {
                return vec![event_input(slot, WorkerEvent::Warned { id, topic, text })];
            }
            (ExecutorMessage::CountsEpochs { from_zero }, Some(id)) => {
                let event = WorkerEvent::CountsEpochs { id, from_zero };
                return vec![event_input(slot, event)];
            }
            (ExecutorMessage::SawFiles(seen), Some(id)) => {
                return vec![event_input(slot, WorkerEvent::SawFiles { id, seen })];
            }
            (ExecutorMessage::ListedFiles(report), Some(id)) => {
                return vec![event_input(slot, WorkerEvent::ListedFiles { id, report })];
            }
            (ExecutorMessage::Counted(count), Some(id)) => {
                return vec![event_input(slot, WorkerEvent::Counted { id, count })];
            }
            (ExecutorMessage::Imported(packages), Some(id)) => {
                return vec![event_input(slot, WorkerEvent::Imported { id, packages })];
            }
            (ExecutorMessage::Pace(pace), Some(id)) => self.report_pace(slot, id, pace),
            (ExecutorMessage::TimeUse(time), Some(id)) => {
                self.report_system(slot, id, time.metrics())
            }
            (ExecutorMessage::Points(points), Some(id)) => {
                if let Some((attempt, last)) = self.attempt(slot, id).zip(points.last()) {
                    attempt.epoch = last.epoch;
                }
                self.reports.with(|reports| reports.add_points(id, points));
            }
            (
                ExecutorMessage::Observed {
                    step,
                    epoch,
                    value,
                    metrics,
                    replaces,
                },
                Some(id),
            ) => {
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.uploads.retention.add_evaluation(step, &metrics);
                }
                let metrics = metrics.into_iter().collect();
                let event = WorkerEvent::evaluation(id, step, epoch, value, metrics, replaces);
                return vec![event_input(slot, event)];
            }
            (ExecutorMessage::Checkpoint(written), Some(id)) => {
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.progress.lost_checkpoint = None;
                    for skipped in attempt.uploads.add(*written) {
                        attempt
                            .loader
                            .run_as
                            .spawn(async move { remove(&skipped.dir).await });
                    }
                }
                return self.advance(slot, id);
            }
            (ExecutorMessage::CheckpointValue { step, value }, Some(id)) => {
                return self
                    .attempt(slot, id)
                    .and_then(|attempt| attempt.uploads.add_value(step, value))
                    .map(|checkpoint| checkpoint_input(slot, id, checkpoint))
                    .into_iter()
                    .collect();
            }
            (ExecutorMessage::Withdrawn { step, epoch, value }, Some(id)) => {
                let event = WorkerEvent::Withdrawn {
                    id,
                    step,
                    epoch,
                    value,
                };
                return vec![event_input(slot, event)];
            }
            (
                message @ (ExecutorMessage::Storing(_)
                | ExecutorMessage::Uploading { .. }
                | ExecutorMessage::CheckpointLost(_)
                | ExecutorMessage::PartLost(_)),
                Some(id),
            ) => {
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.progress.add(message);
                }
            }
            (ExecutorMessage::Ended(end), Some(id)) => {
                self.free_disk_space_if_write_failed(&end);
                if let Some(attempt) = self.attempt(slot, id) {
                    attempt.end = Some(end);
                }
                return self.advance(slot, id);
            }
            (ExecutorMessage::Progress, _) | (_, None) => {}
        }

        vec![]
    }
}
