//! Lets the steps of a pipeline wait for each other (invariant I28). Each step is a sweep.
//!
//! The command that completes the last predecessor of a step also starts that step, so no failover
//! can happen between the completion and the start.
//!
//! The coordinator cannot import rows or export a built-in model. So a step that needs an import or
//! an export first waits for a *hand-over job*, which does that work on a worker.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::inputs::Input;
use crate::cluster::sweep::edit::read_spec;
use crate::cluster::{Cluster, Outcome, Sweep, SweepState};
use crate::id::{Digest, SweepId, TrialId, WallMs};
use crate::messages::command::NewStep;
use crate::messages::effect::{Effect, Refusal};
use crate::spec::Spec;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct StepState {
    stage: Stage,
    /// The upstream steps. The value is `None` until this step has taken the upstream step's
    /// results, and then the time at which the upstream step ended.
    predecessors: BTreeMap<SweepId, Option<WallMs>>,
    /// The downstream steps.
    followers: BTreeSet<SweepId>,
    /// See [`NewStep::hand_over`].
    hand_over: Option<String>,
    /// The step holds its own references to the blobs of these inputs, so the step can be retried
    /// or repeated after its predecessors are deleted.
    inputs: Arc<BTreeMap<String, Input>>,
    /// Why the step cannot start, although its predecessors have succeeded.
    obstacle: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    Waiting,
    HandingOver(SweepId),
    #[default]
    Started,
}

impl StepState {
    /// Lets a new step wait, even if the step has no predecessors.
    pub(super) fn wait(&mut self) {
        self.stage = Stage::Waiting;
    }

    pub(in crate::cluster) fn digests(&self) -> Vec<Digest> {
        self.inputs.values().flat_map(Input::digests).collect()
    }
}

impl Sweep {
    /// Whether the sweep may not create trials yet, because it waits for steps in `after` or
    /// `inputs`.
    pub fn awaits_steps(&self) -> bool {
        self.step.stage != Stage::Started
    }

    /// The upstream steps, including this step's hand-over job, if any. Some of these sweeps may
    /// have been deleted.
    pub fn predecessors(&self) -> impl Iterator<Item = SweepId> {
        self.step.predecessors.keys().copied()
    }

    pub fn downstream_steps(&self) -> impl Iterator<Item = SweepId> {
        self.step.followers.iter().copied()
    }

    /// The step's resolved inputs. Empty until the step's predecessors have succeeded.
    pub fn inputs(&self) -> &BTreeMap<String, Input> {
        &self.step.inputs
    }

    /// The predecessors whose results this step has not taken yet.
    pub(crate) fn awaited(&self) -> impl Iterator<Item = SweepId> {
        self.step
            .predecessors
            .iter()
            .filter(|(_, ended)| ended.is_none())
            .map(|(id, _)| *id)
    }

    /// The hand-over job for which the step waits.
    pub(super) fn hand_over_job(&self) -> Option<SweepId> {
        match self.step.stage {
            Stage::HandingOver(job) => Some(job),
            _ => None,
        }
    }

    pub(crate) fn obstacle(&self) -> Option<&str> {
        self.step.obstacle.as_deref()
    }

    /// Whether a predecessor has run again since this step took the predecessor's results.
    pub(crate) fn is_outdated_by(&self, predecessor: &Sweep) -> bool {
        self.step
            .predecessors
            .get(&predecessor.id)
            .is_some_and(|ended_when_taken| {
                ended_when_taken.is_some() && *ended_when_taken != predecessor.ended
            })
    }
}

impl Cluster {
    /// The given sweeps, and all sweeps upstream of them.
    pub fn with_ancestors(&self, sweeps: impl IntoIterator<Item = SweepId>) -> BTreeSet<SweepId> {
        let mut visited = BTreeSet::new();
        let mut to_visit: Vec<SweepId> = sweeps.into_iter().collect();
        while let Some(id) = to_visit.pop() {
            if visited.insert(id) {
                to_visit.extend(self.sweep(id).into_iter().flat_map(Sweep::predecessors));
            }
        }
        visited
    }

    /// Creates all of the steps, or none.
    pub(super) fn create_steps(&mut self, steps: Vec<NewStep>, at: WallMs) -> Outcome {
        let first = self.sweeps.next;
        let mut effects = Vec::new();
        for step in steps {
            let id = SweepId(self.sweeps.next);
            let created = self.create_sweep(
                step.request,
                step.name,
                &step.spec,
                step.dataset,
                Some(step.origin),
                at,
            );
            match created {
                Ok(created) => effects.extend(created),
                Err(refusal) => {
                    for created in first..id.0 {
                        self.roll_back_step(SweepId(created));
                    }
                    return Err(refusal);
                }
            }

            // A repeated request creates no sweep.
            if let Ok(sweep) = self.sweep_mut(id) {
                sweep.step.hand_over = step.hand_over;
            }
        }
        Ok(effects)
    }

    /// Removes a step of a refused submission. The blobs that were uploaded for the step are kept,
    /// because the user may submit the steps again under other names.
    fn roll_back_step(&mut self, id: SweepId) {
        let uploads = self
            .sweep(id)
            .map(|sweep| sweep.spec.blobs())
            .unwrap_or_default();
        self.delete_sweep(id);
        self.library.blobs.spare(&uploads);
    }

    pub(in crate::cluster) fn new_step(&self, spec: &Spec) -> Result<StepState, Refusal> {
        let find = |name: &str| self.sweep_by_name(name).ok_or(Refusal::NoSuchSweep);
        let mut step = StepState::default();
        for (_, name) in spec.step.predecessors() {
            step.predecessors.insert(find(name)?.id, None);
            step.stage = Stage::Waiting;
        }

        if let Some(name) = &spec.step.inputs_of
            && !spec.step.inputs.is_empty()
        {
            step.inputs = Arc::clone(&find(name)?.step.inputs);
            // The hand-over job reads the built-in models from their checkpoints.
            if spec.step.hands_over {
                Arc::make_mut(&mut step.inputs).retain(|_, input| !input.is_exported);
            }
        }
        Ok(step)
    }

    pub(in crate::cluster) fn link_step(&mut self, id: SweepId) {
        let Some(sweep) = self.sweeps.all.get(&id) else {
            return;
        };
        let step = sweep.step.clone();

        self.library.blobs.add_references(&step.digests());
        for predecessor in step.predecessors.keys() {
            if let Ok(sweep) = self.sweep_mut(*predecessor) {
                sweep.step.followers.insert(id);
            }
        }
    }

    pub(in crate::cluster) fn unlink_step(&mut self, deleted: &Sweep) {
        self.library.blobs.release(&deleted.step.digests());
        self.forget_step(deleted);
        for predecessor in deleted.predecessors() {
            if let Ok(sweep) = self.sweep_mut(predecessor) {
                sweep.step.followers.remove(&deleted.id);
            }
        }
    }

    /// Lets a step that waits for the sweep `from` wait for `to` instead. `names` has the names of
    /// the two sweeps.
    pub(super) fn redirect_follower(
        &mut self,
        follower: SweepId,
        from: SweepId,
        to: SweepId,
        names: &BTreeMap<String, String>,
    ) {
        if let Ok(step) = self.sweep_mut(follower) {
            let mut spec = Spec::clone(&step.spec);
            spec.step.rename(names);
            step.set_spec(spec);
            step.step.predecessors.remove(&from);
            step.step.predecessors.insert(to, None);
        }
        if let Ok(sweep) = self.sweep_mut(from) {
            sweep.step.followers.remove(&follower);
        }
        if let Ok(sweep) = self.sweep_mut(to) {
            sweep.step.followers.insert(follower);
        }
    }

    /// Refuses if a downstream step has not ended and still `needs` the sweep `id`.
    pub(in crate::cluster) fn check_not_needed(
        &self,
        id: SweepId,
        needs: impl Fn(&Sweep) -> bool,
    ) -> Result<(), Refusal> {
        let dependent = self
            .sweep(id)
            .into_iter()
            .flat_map(Sweep::downstream_steps)
            .filter_map(|id| self.sweep(id))
            .find(|step| !step.state.is_terminal() && needs(step));
        match dependent {
            Some(step) => Err(Refusal::NeededByStep {
                follower: step.name.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Refuses if a downstream step still needs the trial's checkpoint at the training step `step`.
    pub(in crate::cluster) fn check_not_handed_over(
        &self,
        trial: TrialId,
        step: u64,
    ) -> Result<(), Refusal> {
        let sweep = self.sweep(trial.sweep).ok_or(Refusal::NoSuchSweep)?;
        self.check_not_needed(sweep.id, |downstream| {
            downstream
                .spec
                .step
                .sources()
                .any(|source| source.sweep == sweep.name)
                && sweep.hands_over_checkpoint(trial.number, step)
        })
    }

    pub(in crate::cluster) fn set_step_rows(
        &mut self,
        id: SweepId,
        before: Digest,
        text: &str,
        dataset: Digest,
    ) -> Outcome {
        self.library.check_versions([dataset])?;
        let sweep = self.sweep_mut(id)?;
        let spec = read_spec(text)?;
        let old_blobs = sweep.spec.blobs();
        let new_blobs = spec.blobs();
        let is_awaited =
            sweep.spec.awaits_source() || (sweep.spec.awaits_rows() && new_blobs == old_blobs);
        if Digest::of(sweep.spec_text.as_bytes()) != before || !is_awaited {
            return Err(Refusal::SpecChanged);
        }

        self.library.blobs.try_add_references(&new_blobs)?;
        self.library.blobs.release(&old_blobs);
        let sweep = self.sweep_mut(id)?;
        sweep.set_spec(spec);
        sweep.dataset = Some(dataset);
        Ok(vec![Effect::SweepExtended { sweep: id }])
    }

    /// Starts the steps that a command has made ready. Only steps that the command may have
    /// affected are checked. `delivered` is the sweep for which the command stored outputs.
    pub(in crate::cluster) fn start_ready_steps(
        &mut self,
        effects: &mut Vec<Effect>,
        delivered: Option<SweepId>,
    ) {
        let downstream_of_completed = |id| {
            self.sweeps
                .all
                .get(&id)
                .map(Arc::as_ref)
                .filter(|sweep| sweep.state == SweepState::Completed)
                .into_iter()
                .flat_map(Sweep::downstream_steps)
        };

        let mut steps: BTreeSet<SweepId> = delivered
            .into_iter()
            .flat_map(downstream_of_completed)
            .collect();
        for effect in effects.iter() {
            match effect {
                Effect::SweepEnded { sweep } => steps.extend(downstream_of_completed(*sweep)),
                Effect::SweepCreated { sweep } | Effect::SweepExtended { sweep } => {
                    steps.insert(*sweep);
                }
                _ => {}
            }
        }

        for id in steps {
            let Some(step) = self.sweeps.all.get(&id).filter(|step| self.is_ready(step)) else {
                continue;
            };
            let mut step = Sweep::clone(step);
            match self.start_step(&mut step) {
                Ok(created) => effects.extend(created),
                Err(obstacle) => step.step.obstacle = Some(obstacle),
            }
            self.sweeps.insert(step, self.applied);
        }
    }

    pub(super) fn has_completed_predecessors(&self, step: &Sweep) -> bool {
        step.awaited().all(|id| {
            self.sweep(id)
                .is_some_and(|sweep| sweep.state == SweepState::Completed)
        })
    }

    fn is_ready(&self, step: &Sweep) -> bool {
        step.awaits_steps()
            && matches!(step.state, SweepState::Running | SweepState::Paused)
            && !self.is_held(step.id)
            && self.has_completed_predecessors(step)
    }

    /// Resolves the inputs of a ready step, and starts the step or its hand-over job.
    fn start_step(&mut self, step: &mut Sweep) -> Result<Vec<Effect>, String> {
        let inputs = match step.step.stage {
            Stage::HandingOver(_) if step.spec.awaits_rows() => {
                return Err("its rows were not imported".to_owned());
            }
            Stage::HandingOver(_) if step.spec.awaits_source() => {
                return Err("the model of model.from was not read".to_owned());
            }
            Stage::HandingOver(job) => self.inputs_with_exports(step, job)?,
            _ => self.inputs_from_predecessors(step)?,
        };

        let state = &mut step.step;
        let earlier = state.digests();
        state.inputs = Arc::new(inputs);
        self.library.blobs.add_references(&state.digests());
        self.library.blobs.release(&earlier);

        for (id, ended) in &mut state.predecessors {
            *ended = ended.or_else(|| self.sweep(*id)?.ended);
        }

        state.obstacle = None;
        if let Some(spec) = state.hand_over.clone() {
            return self
                .create_hand_over(step, &spec)
                .map_err(|refusal| format!("the job for its inputs cannot be created: {refusal}"));
        }

        state.stage = Stage::Started;
        step.running_since = None; // its first attempt starts the clock
        Ok(Vec::new())
    }

    fn create_hand_over(&mut self, step: &mut Sweep, spec: &str) -> Outcome {
        // Store the step first, because the job takes the step's inputs from the state.
        self.sweeps.insert(step.clone(), self.applied);

        let id = SweepId(self.sweeps.next);
        let state = &mut step.step;
        let at = state
            .predecessors
            .values()
            .flatten()
            .fold(step.started, |latest, ended| latest.max(*ended));
        let effects = self.create_sweep(
            !step.request,
            format!("inputs-of-{}", step.name),
            spec,
            None,
            None,
            at,
        )?;

        let job = self.sweep_mut(id)?;
        job.owner.clone_from(&step.owner);
        job.step.followers.insert(step.id);
        state.predecessors.insert(id, None);
        state.hand_over = None;
        state.stage = Stage::HandingOver(id);
        Ok(effects)
    }
}
