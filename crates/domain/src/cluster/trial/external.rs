//! External trials: a client asks for a trial, trains it and reports the results. An external trial
//! has attempts but no slot.
//!
//! A client that does not report in time keeps its trial until another client asks for a trial.
//! Until then, a late result still counts.
//!
//! A client labels each intermediate value with its progress in a *unit* of its own choice. That
//! number is stored as both step and epoch. Some sweeps average a trial's results over *instances*,
//! such as folds or seeds.

use std::sync::Arc;

use bonfire_search::{Event, Verdict};

use super::metrics::{Metrics, TrialMetrics};
use super::{AttemptRecord, Observation, StopRequest, Trial, TrialState};
use crate::cluster::sweep::{Sweep, SweepState};
use crate::cluster::{Cluster, Outcome};
use crate::id::{AttemptId, LogIndex, TrialId, WallMs};
use crate::messages::command::ClientReport;
use crate::messages::effect::{Effect, Refusal};
use crate::model::fault::{AttemptEnd, Failure, LostCause, failed};

/// Maximum number of intermediate values of a trial.
pub const INTERMEDIATE_VALUES_MAX: usize = 10_000;

impl Cluster {
    /// Assigns a trial to a client. The leader has chosen a waiting trial, or a trial whose client
    /// did not report in time. Repeating the request returns the same trial.
    pub(in crate::cluster) fn assign_to_client(
        &mut self,
        request: u64,
        AttemptId { trial: id, attempt }: AttemptId,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.external_sweep_mut(id)?;
        if let Some(number) = sweep.requests.get(&request).copied() {
            let trial = sweep.id_of(number);
            let attempt = sweep.live_mut(number)?.attempt;
            let id = AttemptId { trial, attempt };
            return Ok(vec![Effect::TrialAssigned { request, id }]);
        }

        let lost_max = sweep.spec.retry.lost;
        let is_assignable =
            sweep.waiting.contains(&id.number) || sweep.running.contains(&id.number);
        if !is_assignable || sweep.state != SweepState::Running {
            let state = if is_assignable {
                sweep.state.name()
            } else {
                sweep
                    .trial(id.number)
                    .ok_or(Refusal::NoSuchTrial)?
                    .state
                    .name()
            };
            return Err(Refusal::wrong_state(state, "give it to a client"));
        }

        let trial = sweep.live_mut(id.number)?;
        if attempt != trial.attempt.next() {
            return Err(Refusal::Fenced {
                current: trial.attempt,
            });
        }

        if trial.state == TrialState::Running {
            let end = AttemptEnd::Lost(LostCause::NoResultInTime);
            trial.lost += 1;
            trial.reason = Some(end.to_string().into());
            trial.record_end(at, end);
            let no_retry_left = trial.lost > lost_max;
            sweep.forget_client(id.number);
            if no_retry_left {
                return Ok(self.transition(id, TrialState::Failed, at));
            }
        }

        let sweep = self.external_sweep_mut(id)?;
        let trial = sweep.live_mut(id.number)?;
        trial.reason = None;
        trial.set_attempt(AttemptRecord {
            attempt,
            worker: String::new(),
            numerics: String::new(),
            from_step: 0,
            started: at,
            ended: None,
        });

        sweep.set_state(id.number, TrialState::Running);
        sweep.requests.insert(request, id.number);
        let id = AttemptId { trial: id, attempt };
        Ok(vec![Effect::TrialAssigned { request, id }])
    }

    /// Records the report of a client about its trial. Repeating a report changes nothing.
    pub(in crate::cluster) fn record_client_report(
        &mut self,
        AttemptId { trial: id, attempt }: AttemptId,
        report: ClientReport,
        metrics: Metrics,
        at: WallMs,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.external_sweep_mut(id)?;
        let trial = sweep
            .trial(id.number)
            .ok_or(Refusal::NoSuchTrial)?
            .into_owned();
        if attempt != trial.attempt {
            return Err(Refusal::Fenced {
                current: trial.attempt,
            });
        }

        if let ClientReport::Value { value } | ClientReport::Intermediate { value, .. } = &report
            && !value.is_finite()
        {
            return Err(Refusal::NotFinite);
        }

        let response = |repeated, proceed, kept| Effect::TrialReported {
            trial: id,
            repeated,
            proceed,
            kept,
        };

        let last_rung = sweep.scheduler.rungs().last().copied();
        let same_metrics = sweep.has_metrics(id.number, &metrics);
        if let Some(repetition) = find_repetition(&trial, &report, same_metrics, last_rung) {
            return Ok(vec![response(
                true,
                repetition.may_proceed,
                repetition.is_recorded,
            )]);
        }

        if trial.state == TrialState::Running && !matches!(report, ClientReport::Failed { .. }) {
            let is_last = match report {
                ClientReport::Intermediate { at, .. } => last_rung.is_some_and(|last| at >= last),
                _ => true,
            };
            sweep.check_metrics(id.number, &metrics, is_last)?;
        }

        // A completed trial has a reason if its scheduler has stopped it.
        let is_stopped = matches!(
            trial.state,
            TrialState::Paused | TrialState::Pruned | TrialState::Cancelled
        ) || (trial.state == TrialState::Completed && trial.reason.is_some());

        match (report, trial.state) {
            (ClientReport::Value { value }, TrialState::Running) => {
                let last = trial.observations.last();
                // If the last evaluation was already checked against `search.require`, or has all
                // objectives, then new metrics belong to a new evaluation.
                let is_checked = sweep
                    .metrics_of(id.number)
                    .is_some_and(TrialMetrics::has_checked_evaluation);
                let may_repeat = metrics.is_empty() || !is_checked;
                let next_unit = || {
                    trial
                        .observations
                        .iter()
                        .map(|o| o.epoch + 1)
                        .max()
                        .unwrap_or(1)
                };
                let unit = match last {
                    // The client reports the last intermediate value again as the final one.
                    Some(last) if may_repeat && last.value.to_bits() == value.to_bits() => None,
                    _ => Some(next_unit()),
                };

                let mut effects = Vec::new();
                let mut best_candidate = None;
                if sweep.spec.is_mean_over_instances() {
                    // The final value is not a result on one instance. The client has computed the
                    // final value from the results on all instances.
                    let trial = sweep.live_mut(id.number)?;
                    if let Some(unit) = unit {
                        trial.observations.push(Observation {
                            index,
                            step: unit,
                            epoch: unit,
                            value,
                        });
                    }
                    trial.value = Some(value);
                    best_candidate = Some(value);
                } else if let Some(unit) = unit {
                    let recorded = sweep.record_value(index, id, unit, value, &metrics);
                    effects.extend(recorded.effects);
                    best_candidate = recorded.best_candidate;
                } else if let Some((event, value)) = sweep.record_metrics(id.number, &metrics) {
                    effects.extend(sweep.pass_to_sampler(event, id.number, value));
                    best_candidate = value;
                }

                sweep
                    .live_mut(id.number)?
                    .record_end(at, AttemptEnd::Reached);
                effects.extend(self.transition(id, TrialState::Completed, at));
                if let Some(value) = best_candidate {
                    effects.extend(self.stop_if_reached(id, value, at));
                }
                effects.push(response(false, false, true));
                Ok(effects)
            }
            (ClientReport::Failed { reason }, TrialState::Running) => {
                let trial = sweep.live_mut(id.number)?;
                let end = failed(Failure::ReportedByClient, reason);
                trial.faults += 1;
                trial.reason = Some(end.to_string().into());
                trial.record_end(at, end);
                let mut effects = self.transition(id, TrialState::Failed, at);
                effects.push(response(false, false, true));
                Ok(effects)
            }
            (ClientReport::Intermediate { at: unit, value }, TrialState::Running) => {
                if trial.observations.len() >= INTERMEDIATE_VALUES_MAX {
                    return Err(Refusal::LimitReached {
                        limit: INTERMEDIATE_VALUES_MAX as u32,
                        what: "intermediate values of a trial",
                    });
                }
                self.record_intermediate_value(id, unit, value, &metrics, at)
            }
            // The client could not know that the trial was stopped or waits at a rung, so its later
            // reports are ignored.
            _ if is_stopped => Ok(vec![response(false, false, false)]),
            (_, state) => Err(Refusal::wrong_state(
                state.name(),
                "record a report for this trial",
            )),
        }
    }

    fn record_intermediate_value(
        &mut self,
        id: TrialId,
        unit: u64,
        value: f64,
        metrics: &Metrics,
        at: WallMs,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.external_sweep_mut(id)?;
        let RecordedValue {
            mut effects,
            verdict,
            best_candidate,
        } = sweep.record_value(index, id, unit, value, metrics);
        let times = sweep.report_times.entry(id.number).or_default();
        Arc::make_mut(times).push((unit, at));

        // A trial that a user resumed at a rung continues to the end.
        let target = sweep.live_mut(id.number)?.target_epoch;
        let may_pause = target < sweep.spec.budget() && unit >= target;
        let last_rung = sweep.scheduler.rungs().last().copied();
        let next = match verdict {
            // There is no further rung, so the trial is complete, as it would be on a worker.
            Verdict::Continue if last_rung.is_some_and(|last| unit >= last) => {
                let trial = sweep.live_mut(id.number)?;
                trial.record_end(at, AttemptEnd::Reached);
                Some(TrialState::Completed)
            }
            Verdict::Continue => None,
            // A trial at a rung continues at once if it is among the best trials now. Otherwise the
            // trial pauses, and is assigned to a client after its promotion.
            Verdict::Pause if !may_pause => None,
            Verdict::Pause => match sweep.scheduler.promote(id.number) {
                Some(target) => {
                    sweep.live_mut(id.number)?.target_epoch = target;
                    None
                }
                None => {
                    let trial = sweep.live_mut(id.number)?;
                    trial.record_end(at, AttemptEnd::Reached);
                    Some(TrialState::Paused)
                }
            },
            Verdict::Stop { reason } => {
                let trial = sweep.live_mut(id.number)?;
                trial.reason = Some(reason.to_string().into());
                Some(TrialState::Pruned)
            }
            Verdict::Finish { reason } => {
                let trial = sweep.live_mut(id.number)?;
                trial.record_end(at, AttemptEnd::Reached);
                trial.reason = Some(reason.to_string().into());
                Some(TrialState::Completed)
            }
        };

        if let Some(next) = next {
            effects.extend(self.transition(id, next, at));
        }

        let stop_effects = match best_candidate {
            Some(value) => self.stop_if_reached(id, value, at),
            None => Vec::new(),
        };
        let proceed = next.is_none() && stop_effects.is_empty();
        effects.extend(stop_effects);

        effects.push(Effect::TrialReported {
            trial: id,
            repeated: false,
            proceed,
            kept: true,
        });

        Ok(effects)
    }

    /// Stops the sweep if this value reaches `stop_at`.
    pub(in crate::cluster) fn stop_if_reached(
        &mut self,
        id: TrialId,
        value: f64,
        at: WallMs,
    ) -> Vec<Effect> {
        let Ok(sweep) = self.sweep_mut(id.sweep) else {
            return vec![];
        };

        let objective = &sweep.spec.objective;
        let goal = objective.goal;
        let reached = objective
            .stop_at
            .filter(|stop| !value.is_nan() && !goal.better(*stop, value));
        match reached {
            Some(stop_at) if sweep.state == SweepState::Running => {
                let reason = format!("trial {} reached stop_at {stop_at}", id.number);
                self.stop_sweep(id.sweep, StopRequest::Limit, false, reason, at)
            }
            _ => vec![],
        }
    }

    pub(in crate::cluster) fn is_external(&self, id: TrialId) -> bool {
        let sweep = self.sweeps.all.get(&id.sweep);
        sweep.is_some_and(|sweep| sweep.spec.is_external())
    }

    fn external_sweep_mut(&mut self, id: TrialId) -> Result<&mut Sweep, Refusal> {
        let sweep = self.sweep_mut(id.sweep)?;
        if sweep.spec.is_external() {
            Ok(sweep)
        } else {
            Err(Refusal::NotExternal)
        }
    }
}

impl Sweep {
    /// Records a reported value of a live trial, and asks the scheduler what the trial does next.
    fn record_value(
        &mut self,
        index: LogIndex,
        id: TrialId,
        unit: u64,
        value: f64,
        metrics: &Metrics,
    ) -> RecordedValue {
        let observation = Observation {
            index,
            step: unit,
            epoch: unit,
            value,
        };
        let (event, best_candidate) = self.record(id.number, observation, metrics);
        let verdict = self.scheduler.observe(&event);

        let (effects, best_candidate) = if self.spec.is_mean_over_instances() {
            // The sampler learns the mean when the trial ends.
            (vec![], None)
        } else {
            (
                self.pass_to_sampler(event, id.number, best_candidate),
                best_candidate,
            )
        };
        RecordedValue {
            effects,
            verdict,
            best_candidate,
        }
    }

    /// Passes an event to the sampler. `best_candidate` is a value that may become the sweep's best
    /// value.
    fn pass_to_sampler(
        &mut self,
        event: Event,
        number: u32,
        best_candidate: Option<f64>,
    ) -> Vec<Effect> {
        if let Some(value) = best_candidate {
            self.update_best(number, value);
        }
        let sweep = self.id;
        vec![Effect::SamplerEvent { sweep, event }]
    }

    /// Removes the request of a client whose attempt is over, so that repeating the request does
    /// not return this trial.
    pub(in crate::cluster) fn forget_client(&mut self, number: u32) {
        self.requests.retain(|_, trial| *trial != number);
    }
}

/// The result of recording a value.
struct RecordedValue {
    effects: Vec<Effect>,
    verdict: Verdict,
    /// A value that may become the sweep's best value.
    best_candidate: Option<f64>,
}

/// The response to a report that repeats an earlier report.
struct Repetition {
    /// Whether the client should continue to train.
    may_proceed: bool,
    /// Whether the trial has the reported value.
    is_recorded: bool,
}

/// Checks whether a report repeats an earlier report, and returns `None` if not.
///
/// Until a trial completes, the first value at a step counts, and any later value at that step is a
/// repetition. After a trial has run to its end, an intermediate value is a repetition only if it
/// is identical. A value at the last rung completes the trial, so any final value after it counts
/// as a repetition.
fn find_repetition(
    trial: &Trial,
    report: &ClientReport,
    same_metrics: bool,
    last_rung: Option<u64>,
) -> Option<Repetition> {
    let same = |value: f64, other: f64| value.to_bits() == other.to_bits();
    match report {
        ClientReport::Intermediate { at, value } => {
            let first = trial.observations.iter().find(|o| o.step == *at)?;
            let is_recorded = same(first.value, *value) && same_metrics;
            let has_ended = trial.state == TrialState::Completed && trial.reason.is_none();
            (is_recorded || !has_ended).then_some(Repetition {
                may_proceed: trial.state == TrialState::Running,
                is_recorded,
            })
        }
        ClientReport::Value { value } => {
            let last = trial.observations.last()?;
            let is_recorded = same(last.value, *value) && same_metrics;
            let is_at_last_rung = last_rung.is_some_and(|rung| last.step >= rung);
            let is_repeated =
                trial.state == TrialState::Completed && (is_recorded || is_at_last_rung);
            is_repeated.then_some(Repetition {
                may_proceed: false,
                is_recorded,
            })
        }
        ClientReport::Failed { .. } => {
            let by_client = trial.detail_of_failure(Failure::ReportedByClient).is_some();
            (trial.state == TrialState::Failed && by_client).then_some(Repetition {
                may_proceed: false,
                is_recorded: true,
            })
        }
    }
}
