//! A new sweep of a step takes the place of the step's earlier sweeps (invariant I29).
//!
//! The new sweep is *held* until the sweeps that it replaces have ended. If the step's fingerprint
//! differs at most in its inputs, the new sweep is also held until its inputs are compared with
//! those of the earlier sweeps. With equal inputs, the new sweep completes without a trial, and its
//! followers get the results of the *kept* sweep.
//!
//! Comparing inputs takes I/O, so a task of the leading coordinator decides how a hold ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, Outcome, Sweep, SweepState, Trial, TrialState};
use crate::id::{AttemptId, Digest, SweepId, WallMs};
use crate::messages::command::{NewStep, StepAction, StepOrigin, SweepAction, TrialAction};
use crate::messages::effect::{Effect, Refusal};
use crate::model::step_files::{FileRecord, FileReport};
use crate::model::step_settings::Submitted;
use crate::spec::INPUTS;

/// What `--resume` needs to know of a sweep. Empty for the steps of version 0.5.0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Fingerprint {
    submitted: Arc<Submitted>,
    files: Option<Arc<FileRecord>>,
    /// Later results that have the same bytes as an input of this step. Each entry has the key of
    /// the input, the sweep, and the time at which that sweep ended.
    equal_inputs: BTreeSet<(String, SweepId, Option<WallMs>)>,
    /// The earlier sweep that has made this sweep unnecessary.
    kept: Option<SweepId>,
    /// Whether a sweep of the same step has run in the same folder since, and was deleted.
    is_overwritten: bool,
    variant: Option<VariantPlace>,
}

/// Where a sweep stood among the variants of a spec, in the last run that has used it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VariantPlace {
    /// That of the spec with the variants.
    pub name: String,
    /// The same for all variants of a run.
    pub run: WallMs,
    pub place: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Hold {
    replaced: Vec<SweepId>,
    /// See [`StepOrigin::candidates`].
    candidates: Vec<SweepId>,
}

/// What a held step needs next.
#[derive(Clone, Debug, PartialEq)]
pub enum HoldEnd {
    /// The candidates that can be kept if these of their inputs have the bytes that the held step
    /// would get. The inputs are given by name.
    Compare(Vec<(SweepId, Vec<String>)>),
    Release,
}

impl Sweep {
    pub fn submitted_settings(&self) -> &Submitted {
        &self.fingerprint.submitted
    }

    pub(crate) fn file_record(&self) -> Option<&FileRecord> {
        self.fingerprint.files.as_deref()
    }

    /// The earlier sweep that has the results of this sweep's step.
    pub fn kept_step(&self) -> Option<SweepId> {
        self.fingerprint.kept
    }

    pub(crate) fn variant_place(&self) -> Option<&VariantPlace> {
        self.fingerprint.variant.as_ref()
    }

    pub(crate) fn is_overwritten(&self) -> bool {
        self.fingerprint.is_overwritten
    }

    /// Whether the step has taken the results of its predecessors.
    pub fn has_taken_inputs(&self) -> bool {
        !self.awaits_steps() || self.awaited().count() < self.predecessors().count()
    }

    /// When the newest attempt started, if the sweep runs in place.
    pub fn last_start_in_place(&self) -> Option<WallMs> {
        if !self.spec.runs_in_place() {
            return None;
        }
        let trials = self.trials();
        let last_attempts = trials.iter().filter_map(|trial| trial.history.last());
        last_attempts.map(|attempt| attempt.started).max()
    }

    /// Whether a program of the sweep runs or may still start.
    pub(crate) fn may_still_run(&self) -> bool {
        !self.state.is_terminal() || self.stranded_in_place().next().is_some()
    }

    /// Whether a trial of a job or an array has work left that no running attempt does.
    fn is_stopped(&self, trial: &Trial) -> bool {
        matches!(trial.state, TrialState::Cancelled | TrialState::Pruned)
            && self.is_known_to_sampler(trial)
    }
}

impl Cluster {
    pub(in crate::cluster) fn submit_steps(
        &mut self,
        steps: Vec<(NewStep, StepOrigin)>,
        cancelled: &[SweepId],
        at: WallMs,
    ) -> Outcome {
        let first = self.sweeps.next;
        let (steps, origins): (Vec<_>, Vec<_>) = steps.into_iter().unzip();
        let requests: Vec<u64> = steps.iter().map(|step| step.request).collect();
        let mut effects = self.create_steps(steps, at)?;

        for (request, origin) in requests.into_iter().zip(origins) {
            let id = self.sweep_requested(request).map(|sweep| sweep.id);
            // A repeated request has created no sweep.
            let Some(id) = id.filter(|id| id.0 >= first) else {
                continue;
            };
            let sweep = self.sweep_mut(id)?;
            sweep.fingerprint.submitted = Arc::new(origin.submitted);
            let hold = Hold {
                replaced: origin.replaced,
                candidates: origin.candidates,
            };
            if hold != Hold::default() {
                sweep.step.wait();
                self.held_steps.insert(id, hold);
            }
        }

        effects.extend(self.cancel_steps(cancelled, at));
        Ok(effects)
    }

    /// The files of a deleted step in place stay in the folder, so its earlier sweeps must not
    /// count as the newest again.
    pub(super) fn forget_step(&mut self, deleted: &Sweep) {
        self.held_steps.remove(&deleted.id);
        let Some(start) = deleted.last_start_in_place() else {
            return;
        };
        if deleted.submitted_settings().is_empty() {
            return;
        }
        let is_earlier = |sweep: &&Sweep| {
            (&sweep.spec.name, sweep.spec.step.file) == (&deleted.spec.name, deleted.spec.step.file)
                && sweep.owner() == deleted.owner()
                && sweep.last_start_in_place().is_some_and(|own| own < start)
        };
        let earlier: Vec<SweepId> = self.sweeps().filter(is_earlier).map(|one| one.id).collect();
        for id in earlier {
            if let Ok(sweep) = self.sweep_mut(id) {
                sweep.fingerprint.is_overwritten = true;
            }
        }
    }

    /// Cancels those of the sweeps that have not ended, with their hand-over jobs.
    fn cancel_steps(&mut self, steps: &[SweepId], at: WallMs) -> Vec<Effect> {
        let mut effects = Vec::new();
        for step in steps {
            let job = self.sweep(*step).and_then(Sweep::hand_over_job);
            for id in job.into_iter().chain([*step]) {
                let cancelled = self.control_sweep(id, SweepAction::Cancel { save: true }, at);
                effects.extend(cancelled.unwrap_or_default());
            }
        }
        effects
    }

    pub(in crate::cluster) fn record_step_files(&mut self, id: AttemptId, report: FileReport) {
        let Some(trial) = self.current(id) else {
            return;
        };
        let is_from_nothing = trial.history.last().is_some_and(|last| last.from_step == 0);
        let Ok(sweep) = self.sweep_mut(id.trial.sweep) else {
            return;
        };

        // A worker of an earlier release may have begun the sweep without a report.
        if sweep.fingerprint.files.is_none() && sweep.submitted_settings().is_empty() {
            let trials = sweep.trials();
            let mut attempts = trials.iter().flat_map(|trial| &trial.history);
            if attempts.any(|attempt| attempt.ended.is_some()) {
                return;
            }
        }
        let starts_over = is_from_nothing && !sweep.spec.has_several_trials();
        let record = sweep.fingerprint.files.get_or_insert_default();
        Arc::make_mut(record).add(id.trial.number, report, starts_over);
    }

    /// The pairs of a key, such as `after` or `inputs.rows`, and a sweep whose present results the
    /// step has taken for that key, or waits for.
    pub(crate) fn current_predecessors(&self, step: &Sweep) -> BTreeSet<(String, String)> {
        let named = step.spec.step.predecessors().into_iter();
        let named = named.filter_map(|(key, name)| {
            let predecessor = self.sweep_by_name(name)?;
            (!step.is_outdated_by(predecessor)).then(|| (key, name.to_owned()))
        });
        let equal = step.fingerprint.equal_inputs.iter();
        let equal = equal.filter_map(|(key, id, ended)| {
            let predecessor = self.sweep(*id)?;
            (predecessor.ended == *ended).then(|| (key.clone(), predecessor.name.clone()))
        });
        named.chain(equal).collect()
    }

    pub(crate) fn is_held(&self, step: SweepId) -> bool {
        self.held_steps.contains_key(&step)
    }

    pub(crate) fn candidates_of(&self, step: SweepId) -> impl Iterator<Item = &Sweep> {
        let holds = self.held_steps.get(&step).into_iter();
        holds
            .flat_map(|hold| &hold.candidates)
            .filter_map(|id| self.sweep(*id))
    }

    /// Whether the inputs of a step are still to be compared with those of earlier sweeps.
    pub(crate) fn awaits_comparison(&self, step: SweepId) -> bool {
        let hold = self.held_steps.get(&step);
        hold.is_some_and(|hold| !hold.candidates.is_empty())
    }

    /// A sweep that `step` replaces, and that may still run.
    pub(crate) fn unended_replaced(&self, step: SweepId) -> Option<&Sweep> {
        let replaced = &self.held_steps.get(&step)?.replaced;
        let mut sweeps = replaced.iter().filter_map(|id| self.sweep(*id));
        sweeps.find(|sweep| sweep.may_still_run())
    }

    /// The held steps that can go on now.
    pub fn ending_holds(&self) -> Vec<(SweepId, HoldEnd)> {
        let end_of = |(id, hold): (&SweepId, &Hold)| {
            let step = self.sweep(*id)?;
            if !matches!(step.state, SweepState::Running | SweepState::Paused) {
                return None;
            }
            if hold.candidates.is_empty() {
                let has_ended = self.unended_replaced(*id).is_none();
                return has_ended.then_some((*id, HoldEnd::Release));
            }
            if !self.has_completed_predecessors(step) {
                return None;
            }
            let candidates = hold
                .candidates
                .iter()
                .filter_map(|id| Some((*id, self.inputs_to_compare(step, self.sweep(*id)?)?)));
            Some((*id, HoldEnd::Compare(candidates.collect())))
        };
        self.held_steps.iter().filter_map(end_of).collect()
    }

    /// The names of the inputs that `step` gets from other results than `candidate` did. `None` if
    /// `step` must run whatever the bytes, because a predecessor may have changed more than those.
    fn inputs_to_compare(&self, step: &Sweep, candidate: &Sweep) -> Option<Vec<String>> {
        let current = self.current_predecessors(candidate);
        let mut inputs = Vec::new();
        for (key, name) in step.spec.step.predecessors() {
            if current.contains(&(key.clone(), name.to_owned())) {
                continue;
            }
            let predecessor = &self.sweep_by_name(name)?.spec;
            if predecessor.program.is_none() || predecessor.runs_in_place() {
                return None;
            }
            inputs.push(key.strip_prefix(INPUTS)?.to_owned());
        }
        Some(inputs)
    }

    pub(in crate::cluster) fn control_step(
        &mut self,
        id: SweepId,
        action: StepAction,
        at: WallMs,
    ) -> Outcome {
        let stale = || Refusal::wrong_state("not held", "end its hold");
        match action {
            StepAction::Steer { before, spec } => self.steer_step(id, before, &spec, at),
            StepAction::Continue { submitted } => self.continue_step(id, submitted, at),
            StepAction::Redo { tasks } => self.redo_tasks(id, &tasks, at),
            StepAction::Keep { candidate } => self.keep_step(id, candidate, at),
            StepAction::LineUp { name, place } => {
                let run = at;
                self.sweep_mut(id)?.fingerprint.variant = Some(VariantPlace { name, run, place });
                Ok(vec![])
            }
            StepAction::Replace => {
                let hold = self.held_steps.get_mut(&id).ok_or_else(stale)?;
                let candidates = std::mem::take(&mut hold.candidates);
                hold.replaced.extend(&candidates);
                Ok(self.cancel_steps(&candidates, at))
            }
            StepAction::Release => {
                if self.awaits_comparison(id) || self.unended_replaced(id).is_some() {
                    return Err(Refusal::wrong_state("waiting", "start"));
                }
                self.held_steps.remove(&id).ok_or_else(stale)?;
                Ok(vec![Effect::SweepExtended { sweep: id }])
            }
        }
    }

    fn steer_step(&mut self, id: SweepId, before: Digest, text: &str, at: WallMs) -> Outcome {
        let index = self.applied;
        let sweep = self.sweep_mut(id)?;
        if !sweep.state.is_terminal() {
            return self.edit(id, before, text, at);
        }
        let spec = sweep.read_edited_spec(before, text)?;
        sweep.apply_edited_spec(spec, index, at);
        Ok(vec![])
    }

    fn continue_step(&mut self, id: SweepId, submitted: Submitted, at: WallMs) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        if matches!(sweep.state, SweepState::Stopping { .. }) {
            return Err(Refusal::wrong_state("ending", "continue"));
        }
        if !sweep.submitted_settings().is_empty() {
            sweep.fingerprint.submitted = Arc::new(submitted);
        }

        let job = sweep.hand_over_job();
        let mut effects = Vec::new();
        for id in job.into_iter().chain([id]) {
            effects.extend(self.run_unfinished_trials(id, at));
        }
        Ok(effects)
    }

    fn redo_tasks(&mut self, id: SweepId, tasks: &[u32], at: WallMs) -> Outcome {
        let sweep = self.sweep_mut(id)?;
        let can_start_anew = |number: &u32| {
            let trial = sweep.trial(*number);
            trial.is_some_and(|it| it.state == TrialState::Completed && it.checkpoints.is_empty())
        };
        if sweep.spec.has_objective() || !tasks.iter().all(can_start_anew) {
            return Err(Refusal::wrong_state("changed", "run its tasks again"));
        }

        let mut effects = Vec::new();
        for &number in tasks {
            let sweep = self.sweep_mut(id)?;
            sweep.live_mut(number)?.reset_end();
            sweep.allow_restart(number);
            sweep.reopen("reopened for a task whose output is missing", at);
            let trial = sweep.id_of(number);
            effects.extend(self.transition(trial, TrialState::Pending, at));
        }
        Ok(effects)
    }

    /// Each of the actions here is refused if it has nothing to do.
    fn run_unfinished_trials(&mut self, id: SweepId, at: WallMs) -> Vec<Effect> {
        let Some(sweep) = self.sweep(id) else {
            return Vec::new();
        };
        let state = sweep.state.clone();
        let is_given_up = matches!(state, SweepState::Failed | SweepState::Cancelled);
        // A search needs only a winner, so its other trials may stay failed or stopped.
        let needs_all = !sweep.spec.has_objective() || is_given_up;
        let has_failed = state == SweepState::Failed && sweep.count(TrialState::Failed) > 0;

        let mut actions = vec![SweepAction::Resume];
        // A retry restarts a failed sweep by itself.
        if is_given_up && !has_failed {
            let limits = Default::default();
            actions.push(SweepAction::Extend { limits });
        }
        if needs_all {
            actions.push(SweepAction::Retry { spec: None });
        }
        let mut effects = Vec::new();
        for action in actions {
            effects.extend(self.control_sweep(id, action, at).unwrap_or_default());
        }

        let Ok(sweep) = self.sweep_mut(id) else {
            return effects;
        };
        let stranded: BTreeSet<u32> = sweep
            .stranded_in_place()
            .map(|(_, attempt)| attempt.trial.number)
            .collect();
        let mut resumed = Vec::new();
        let mut waiting = Vec::new();
        for trial in sweep.trials() {
            if sweep.is_paused_in_place(trial.number) {
                // Only `trial resume` says that the copy on a lost worker has ended.
                resumed.extend((!stranded.contains(&trial.number)).then_some(trial.number));
            } else if (needs_all && sweep.is_stopped(&trial) && trial.value.is_none())
                || (trial.state == TrialState::Cancelled && sweep.is_measuring(trial.number))
            {
                resumed.push(trial.number);
            } else if trial.state == TrialState::Pending {
                waiting.push(trial.number);
            }
        }
        for number in waiting {
            sweep.allow_restart(number);
        }
        for number in resumed {
            let trial = crate::id::TrialId { sweep: id, number };
            let action = self.action_on_trial(trial, TrialAction::Resume);
            effects.extend(self.control_trial(trial, action, at).unwrap_or_default());
        }
        effects
    }

    fn keep_step(&mut self, id: SweepId, candidate: SweepId, at: WallMs) -> Outcome {
        let step = self.sweep(id).ok_or(Refusal::NoSuchSweep)?.clone();
        let kept = self.sweep(candidate).ok_or(Refusal::NoSuchSweep)?;
        let hold = self.held_steps.get(&id).cloned().unwrap_or_default();
        let is_open = matches!(step.state, SweepState::Running | SweepState::Paused);
        if !is_open
            || !hold.candidates.contains(&candidate)
            || !self.has_completed_predecessors(&step)
        {
            return Err(Refusal::wrong_state(
                "not compared",
                "keep an earlier sweep",
            ));
        }

        let name = kept.name.clone();
        let mut effects = Vec::new();
        if kept.state != SweepState::Completed {
            effects = self.continue_step(candidate, step.submitted_settings().clone(), at)?;
        }

        let equal_inputs: Vec<_> = step
            .spec
            .step
            .sources()
            .filter_map(|source| {
                let predecessor = self.sweep_by_name(source.sweep)?;
                Some((source.key(), predecessor.id, predecessor.ended))
            })
            .collect();
        let fingerprint = &mut self.sweep_mut(candidate)?.fingerprint;
        fingerprint.equal_inputs.extend(equal_inputs);

        let names = BTreeMap::from([(step.name.clone(), name.clone())]);
        for follower in step.downstream_steps() {
            self.redirect_follower(follower, id, candidate, &names);
            effects.push(Effect::SweepExtended { sweep: follower });
        }

        let others: Vec<SweepId> = hold
            .candidates
            .into_iter()
            .filter(|other| *other != candidate)
            .collect();
        effects.extend(self.cancel_steps(&others, at));

        self.held_steps.remove(&id);
        let step = self.sweep_mut(id)?;
        step.fingerprint.kept = Some(candidate);
        step.state = SweepState::Completed;
        step.reason = Some(format!("did not run, because {name} had the same inputs"));
        step.running_since = None;
        step.ended = Some(at);
        effects.push(Effect::SweepEnded { sweep: id });
        Ok(effects)
    }
}

#[cfg(test)]
mod tests;
