//! Applies events from workers: evaluations, checkpoints and ends of attempts. Events that are
//! repeated or belong to an old attempt change nothing.

use std::ops::RangeInclusive;

use bonfire_search::Verdict;

use crate::cluster::trial::metrics::Metrics;
use crate::cluster::trial::{Observation, StopRequest};
use crate::cluster::{Cluster, EventTiming, Outcome, Sweep};
use crate::id::{AttemptId, Digest, TrialId, WallMs, WorkerId};
use crate::messages::effect::{Effect, Refusal};
use crate::messages::order::{Order, WorkerEvent};
use crate::model::checkpoint::{Checkpoint, decide_retention};

impl Sweep {
    /// Stops a trial if the verdict says so.
    fn follow_verdict(&mut self, number: u32, verdict: Verdict) -> Option<Effect> {
        let (reason, has_converged) = match verdict {
            Verdict::Stop { reason } => (reason.to_string(), false),
            Verdict::Finish { reason } => (reason.to_string(), true),
            Verdict::Continue | Verdict::Pause => return None,
        };
        let trial = self.live_mut(number).ok()?;
        if trial.is_ending() {
            return None;
        }

        trial.reason = Some(reason.as_str().into());
        let stop_request = if has_converged {
            StopRequest::Converge { reason }
        } else {
            StopRequest::Prune { reason }
        };
        self.stop_attempt(number, stop_request)
    }
}

impl Cluster {
    /// Applies a worker's event if the event is next in order (see `event_order.rs`). Without that
    /// order, the end of an attempt could be applied before the attempt's last value.
    pub(in crate::cluster) fn report(
        &mut self,
        worker: WorkerId,
        sequence: u64,
        event: WorkerEvent,
        at: WallMs,
    ) -> Vec<Effect> {
        let order = |order| Effect::Order { worker, order };
        let acknowledgement = order(Order::Acknowledge { sequence });
        // A lost worker must join again before its events count. An event after a gap in the
        // sequence is ignored, and the worker sends that event again.
        match self.worker(worker).map(|w| w.timing_of(sequence, &event)) {
            Some(EventTiming::Past) => return vec![acknowledgement],
            Some(EventTiming::Now) => {}
            Some(EventTiming::BehindPostponed) => {
                self.postpone(worker, sequence, event.attempt());
                return vec![];
            }
            Some(EventTiming::AfterGap) | None => return vec![],
        }

        let index = self.applied;
        let observation = |step, epoch, value| Observation {
            index,
            step,
            epoch,
            value,
        };

        let is_external = |id: AttemptId| self.is_external(id.trial);
        let mut effects = match event {
            // External trials do not run on workers.
            _ if event.attempt().is_some_and(is_external) => vec![],
            WorkerEvent::Observed {
                id,
                step,
                epoch,
                value,
            } => {
                let observation = observation(step, epoch, value);
                self.add_evaluation(id, observation, &Metrics::new(), at)
            }
            WorkerEvent::Measured {
                id,
                step,
                epoch,
                value,
                metrics,
            } => self.add_evaluation(id, observation(step, epoch, value), &metrics, at),
            WorkerEvent::Replaced {
                id,
                step,
                epoch,
                value,
                metrics,
                steps,
            } => {
                let discarded = self.discard_evaluations(id, &steps, step);
                let mut effects: Vec<Effect> = discarded.into_iter().collect();
                let observation = observation(step, epoch, value);
                effects.extend(self.add_evaluation(id, observation, &metrics, at));
                effects
            }
            WorkerEvent::Withdrawn { id, step, .. } => {
                let discarded = self.discard_evaluations(id, &(step..=step), step);
                discarded.into_iter().collect()
            }
            WorkerEvent::KeptLarge {
                id,
                files,
                large,
                not_kept,
            } => {
                self.keep_large_files(id, files, large, not_kept, at);
                vec![]
            }
            WorkerEvent::Checkpointed { id, checkpoint } => {
                match self.add_checkpoint(id, *checkpoint) {
                    Ok(()) => vec![],
                    Err(chunks) => return vec![order(Order::UploadAgain { id, chunks })],
                }
            }
            WorkerEvent::Ended { id, end } => self.end_member(worker, id, end, at),
            WorkerEvent::Kept { id, files } => {
                self.keep_files(id, files, at);
                vec![]
            }
            WorkerEvent::ImageResolved { id, digest } => {
                self.pin_image(id, digest);
                vec![]
            }
            WorkerEvent::Warned { id, topic, text } => {
                self.add_warning(id, topic, text);
                vec![]
            }
            WorkerEvent::SawFiles { id, seen } => {
                self.record_seen_files(id, seen);
                vec![]
            }
            WorkerEvent::ListedFiles { id, report } => {
                self.record_step_files(id, *report);
                vec![]
            }
            WorkerEvent::Counted { id, count } => {
                self.record_count(id, *count);
                vec![]
            }
            WorkerEvent::Imported { id, packages } => {
                self.set_packages(id, packages);
                vec![]
            }
            WorkerEvent::CountsEpochs { id, from_zero } => {
                self.record_first_epoch(id, from_zero);
                vec![]
            }
            WorkerEvent::Prepared { key, manifest } => {
                self.library.add_prepared(key, &manifest);
                vec![]
            }
        };

        if let Some(state) = self.fleet.workers.get_mut(&worker) {
            state.note_applied(sequence);
        }

        effects.push(acknowledgement);
        effects
    }

    /// Removes the evaluation at `step`, and the evaluations within `steps`. The returned effect
    /// makes the leader rebuild the sampler. The scheduler keeps what it has seen.
    fn discard_evaluations(
        &mut self,
        id: AttemptId,
        steps: &RangeInclusive<u64>,
        step: u64,
    ) -> Option<Effect> {
        self.current(id)?;
        let index = self.applied;
        let sweep = self.sweep_mut(id.trial.sweep).ok()?;
        // In a mean over instances every result counts, so no result is discarded.
        if sweep.spec.is_mean_over_instances()
            || !sweep.remove_evaluations(id.trial.number, steps, step)
        {
            return None;
        }

        sweep.last_event = index;
        Some(Effect::SweepExtended { sweep: sweep.id })
    }

    fn add_evaluation(
        &mut self,
        AttemptId { trial: id, attempt }: AttemptId,
        observation: Observation,
        metrics: &Metrics,
        at: WallMs,
    ) -> Vec<Effect> {
        let Ok(sweep) = self.sweep_mut(id.sweep) else {
            return vec![];
        };

        let is_mean = sweep.spec.is_mean_over_instances();
        let Ok(trial) = sweep.live_mut(id.number) else {
            return vec![];
        };
        if !trial.is_current(attempt) || trial.has_observed_step(observation.step) {
            return vec![];
        }

        let (event, best_candidate) = sweep.record(id.number, observation, metrics);
        sweep.check_first_value(id.number);
        if sweep.repeat(id.number).is_some() {
            let verdict = sweep.verdict_on_repeat(id.number);
            return sweep
                .follow_verdict(id.number, verdict)
                .into_iter()
                .collect();
        }

        // If the values are results on instances (folds or seeds), only their mean counts. The
        // sampler learns the mean at the end of the trial.
        let best_candidate = if is_mean { None } else { best_candidate };
        let verdict = if sweep.speculative_trials.contains(&id.number) {
            Verdict::Continue
        } else {
            sweep.scheduler.observe(&event)
        };
        sweep.apply_due_promotions();

        let mut effects = Vec::new();

        if let Some(value) = best_candidate {
            sweep.update_best(id.number, value);
        }

        if !is_mean && !sweep.learns_final_values() {
            effects.push(Effect::SamplerEvent {
                sweep: id.sweep,
                event,
            });
        }

        effects.extend(sweep.follow_verdict(id.number, verdict));
        if let Some(value) = best_candidate {
            effects.extend(self.stop_if_reached(id, value, at));
        }

        effects
    }

    /// Adds a checkpoint to a trial.
    ///
    /// # Errors
    /// Returns the checkpoint's blobs that are being deleted. The worker uploads these blobs again
    /// after the deletion.
    fn add_checkpoint(
        &mut self,
        AttemptId { trial: id, attempt }: AttemptId,
        mut checkpoint: Checkpoint,
    ) -> Result<(), Vec<Digest>> {
        checkpoint.attempt = checkpoint.attempt.without_member();
        let digests: Vec<Digest> = checkpoint.blobs().map(|b| b.digest).collect();
        let Some(trial) = self.trial(id) else {
            return Ok(());
        };
        if !trial.is_current(attempt) {
            return Ok(());
        }

        // An attempt that skipped an unloadable newest checkpoint replaces it (see `fallback.rs`).
        let is_pinned = |newest: &Checkpoint| {
            let sweep = self.sweep(id.sweep);
            sweep.is_some_and(|sweep| sweep.is_pinned(id.number, newest.step))
        };
        let replaces_newest =
            trial.skips_newest_checkpoint() && !trial.last_checkpoint().is_some_and(is_pinned);
        let remaining = trial.checkpoints.len() - usize::from(replaces_newest);
        let is_same_step = |stored: &Checkpoint| stored.step == checkpoint.step;
        if let Some(index) = trial.checkpoints[..remaining].iter().position(is_same_step) {
            // A program may save a checkpoint before it reports the value. The worker then
            // publishes the checkpoint again.
            if let Ok(trial) = self.sweep_mut(id.sweep).and_then(|s| s.live_mut(id.number)) {
                let stored = &mut trial.checkpoints[index];
                stored.value = stored.value.or(checkpoint.value);
            }
            return Ok(());
        }

        let marked_blobs = self.library.blobs.marked_among(&digests);
        if !marked_blobs.is_empty() {
            return Err(marked_blobs);
        }

        self.library.blobs.add_references(&digests);
        let mut is_progress = true;
        if let Ok(sweep) = self.sweep_mut(id.sweep) {
            sweep.count_save(id.number, &checkpoint);
            // A script that always begins anew, saves and then fails would be retried for ever.
            is_progress = !sweep.spec.never_resumes();
        }
        if let Ok(trial) = self.sweep_mut(id.sweep).and_then(|s| s.live_mut(id.number)) {
            let unloadable = trial.checkpoints.pop_if(|_| replaces_newest);
            trial.checkpoints.push(checkpoint);
            trial.checkpoints.sort_by_key(|c| c.step);
            if is_progress {
                trial.faults = 0;
            }
            self.release_checkpoints(unloadable.as_slice());
        }

        self.retain_checkpoints(id);
        Ok(())
    }

    /// Removes the checkpoints that the retention policy does not keep.
    pub(in crate::cluster) fn retain_checkpoints(&mut self, id: TrialId) {
        self.release_earlier_checkpoints(id);
        let Ok(sweep) = self.sweep_mut(id.sweep) else {
            return;
        };

        let policy = sweep.spec.checkpoint;
        let goal = sweep.spec.objective.goal;
        let fork_step = sweep.fork_step(id.number);
        // Other checkpoints may have a better value but violate `search.require`.
        let best_step = if policy.keep_best > 0 {
            sweep.best_checkpoint(id.number)
        } else {
            None
        };
        let script_writes_checkpoints = sweep
            .spec
            .program
            .iter()
            .any(|program| !program.checkpoint_files.is_empty());
        let mut pinned = sweep.retained_steps(id.number);
        pinned.extend(best_step.and_then(|_| sweep.best_planned_checkpoint(id.number)));

        let Ok(trial) = sweep.live_mut(id.number) else {
            return;
        };

        pinned.extend(fork_step.into_iter().chain(best_step));
        if !trial.state.is_terminal() {
            pinned.extend(trial.checkpoints.last().map(|c| c.step));
        }

        // Checkpoint files that a script writes itself are not verified, and may not load. So keep
        // the second newest checkpoint, to which `fallback.rs` can return.
        if script_writes_checkpoints && trial.state == crate::cluster::TrialState::Running {
            pinned.extend(trial.checkpoints.iter().rev().nth(1).map(|c| c.step));
        }

        let checkpoints: Vec<(u64, Option<f64>)> = trial
            .checkpoints
            .iter()
            .map(|c| (c.step, c.value))
            .collect();
        let steps = decide_retention(
            &checkpoints,
            policy.keep_last,
            policy.keep_best,
            &pinned,
            |a, b| goal.order(a, b),
        );
        let is_removed = |c: &mut Checkpoint| steps.contains(&c.step);
        let removed: Vec<Checkpoint> = trial.checkpoints.extract_if(.., is_removed).collect();
        self.release_checkpoints(&removed);
    }

    /// Removes the deletion marks of deleted blobs. Earlier versions kept fewer checkpoints, so a
    /// log that they wrote may delete blobs that this version still uses. The checkpoints that use
    /// such blobs are removed.
    pub(in crate::cluster) fn forget_deleted(&mut self, chunks: &[Digest]) {
        let blobs = &mut self.library.blobs;
        blobs.forget_marked(chunks);
        if !chunks.iter().any(|digest| blobs.is_referenced(digest)) {
            return;
        }

        let is_lost = |c: &Checkpoint| c.blobs().any(|blob| chunks.contains(&blob.digest));
        let mut removed = Vec::new();
        for id in self.sweeps().map(|sweep| sweep.id).collect::<Vec<_>>() {
            let Ok(sweep) = self.sweep_mut(id) else {
                continue;
            };
            let affected: Vec<u32> = sweep
                .trials()
                .into_iter()
                .filter(|t| t.checkpoints.iter().any(is_lost))
                .map(|t| t.number)
                .collect();
            for number in affected {
                if let Ok(trial) = sweep.live_mut(number) {
                    removed.extend(trial.checkpoints.extract_if(.., |c| is_lost(c)));
                }
            }
        }

        self.release_checkpoints(&removed);
    }

    /// Releases the blobs of removed checkpoints.
    pub(in crate::cluster) fn release_checkpoints(&mut self, removed: &[Checkpoint]) {
        let digests: Vec<Digest> = removed
            .iter()
            .flat_map(|checkpoint| checkpoint.blobs())
            .map(|blob| blob.digest)
            .collect();
        self.library.blobs.release(&digests);
    }

    pub(in crate::cluster) fn delete_checkpoint(&mut self, id: TrialId, step: u64) -> Outcome {
        self.check_not_handed_over(id, step)?;
        let sweep = self.sweep_mut(id.sweep)?;
        let fork_step = sweep.fork_step(id.number);
        let is_handed_over = sweep.hands_over_checkpoint(id.number, step);
        let trial = sweep.live_mut(id.number)?;
        if !trial.checkpoints.iter().any(|c| c.step == step) {
            return Err(Refusal::NoSuchCheckpoint { step });
        }

        let is_last = trial.last_checkpoint().is_some_and(|c| c.step == step);
        if (is_last && !trial.state.is_terminal()) || fork_step == Some(step) {
            return Err(Refusal::StillReferenced);
        }

        let removed = super::remove_checkpoint(trial, step);
        self.release_checkpoints(removed.as_slice());
        if is_handed_over {
            self.record_deleted_checkpoint(id, step);
        }
        Ok(vec![])
    }
}
