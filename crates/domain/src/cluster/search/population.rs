//! Population-based training: decides which member of the population trains next, and which member
//! is replaced by a fork of a better member. Here, a member is a trial, not an executor.
//!
//! The leader reads the next move from the state and proposes the move as a command. The command
//! contains all random choices.

use bonfire_search::{Assignment, Event, Exploit, Promotion, SlotAction, explore};

use crate::cluster::sweep::{Sweep, SweepState};
use crate::cluster::trial::{Trial, TrialState, fork};
use crate::cluster::{Cluster, Outcome};
use crate::id::{Digest, LogIndex, TrialId, WallMs};
use crate::messages::effect::{Effect, Refusal};
use crate::model::checkpoint::Checkpoint;
use crate::spec::is_kept_by_forks;

/// Maximum number of times that the parameters of a fork are drawn. A draw is repeated if it
/// violates `search.require`, or if its values do not give a valid fork.
const DRAWS_MAX: u64 = 16;

/// What to do next with an existing trial.
#[derive(Clone, Debug, PartialEq)]
pub enum Move {
    Promote(Promotion),
    /// A fork of `parent`, from its checkpoint at `step`, takes the place of trial `number`.
    Exploit {
        number: u32,
        parent: u32,
        step: u64,
        parameters: Assignment,
    },
}

impl Sweep {
    /// The scheduler's next decision about the existing trials. In a population, no member
    /// continues until all initial members have been created. If a member cannot be replaced by a
    /// fork, or `limit.trials` is used up, the member continues with its own parameters.
    pub fn next_move(&self) -> Option<Move> {
        let search = self.spec.search.as_ref()?;
        let has_population = search.scheduler.population().is_some();
        if has_population && self.trials_left() > 0 {
            return None;
        }

        let may_fork = search.limit.trials.is_none_or(|limit| self.sampled < limit);
        let action = |may_fork| self.scheduler.slot_action(search.seed, self.next, may_fork);
        // A trial that has reported its value, but whose attempt has not ended yet, is skipped for
        // now.
        let is_paused = |number: u32| {
            let trial = self.live_trial(number);
            trial.is_some_and(|trial| trial.state == TrialState::Paused)
        };
        let promotion = |action| match action {
            SlotAction::Promote(next) if is_paused(next.number) => Some(Move::Promote(next)),
            _ => None,
        };

        match action(may_fork)? {
            SlotAction::Exploit(exploit) => self
                .choose_fork(exploit)
                .or_else(|| action(false).and_then(promotion)),
            other => promotion(other),
        }
    }

    /// Chooses the fork that replaces a member. `None` if no valid fork is found.
    fn choose_fork(&self, exploit: Exploit) -> Option<Move> {
        let search = self.spec.search.as_ref()?;
        let parent = self.live_trial(exploit.parent)?;
        let step = self.fork_step(exploit.parent)?;

        let draw = |round| {
            explore(
                search.scheduler,
                &search.space,
                is_kept_by_forks,
                &parent.parameters,
                search.seed.wrapping_add(round),
                self.next,
            )
        };
        let is_valid = |parameters: &Assignment| {
            search.require.allow(parameters)
                && fork::check(&self.spec, &parent.parameters, parameters, exploit.at).is_ok()
        };

        // If all draws are invalid, the member continues unchanged and is compared again later.
        let parameters = (0..DRAWS_MAX).filter_map(draw).find(is_valid)?;
        Some(Move::Exploit {
            number: exploit.number,
            parent: exploit.parent,
            step,
            parameters,
        })
    }

    /// The step of the checkpoint from which other members may fork.
    pub(crate) fn fork_step(&self, number: u32) -> Option<u64> {
        let epoch = self.scheduler.fork_point(number)?;
        let mut checkpoints = self.live_trial(number)?.checkpoints.iter();
        // The first checkpoint with this epoch number was saved at the end of the epoch.
        checkpoints.find(|c| c.epoch == epoch).map(|c| c.step)
    }

    /// Adds a trial that continues from another trial's checkpoint, and returns the blobs of that
    /// checkpoint. `target` computes the fork's target epoch. Its arguments are this sweep, the
    /// checkpoint's epoch, and the number of epochs of a whole training.
    ///
    /// # Errors
    /// There is no such trial or checkpoint, or the fork changes a parameter that forks must keep.
    /// The sweep is then unchanged.
    pub(in crate::cluster) fn create_fork(
        &mut self,
        index: LogIndex,
        parent: (u32, u64),
        parameters: Assignment,
        target: impl FnOnce(&mut Sweep, u64, u64) -> Option<u64>,
    ) -> Result<Vec<Digest>, Refusal> {
        let (source, checkpoint) = self.fork_origin(parent)?;
        let epoch = checkpoint.epoch;
        let epochs = fork::check(&self.spec, &source.parameters, &parameters, epoch)
            .map_err(|problem| Refusal::NoFork { problem })?;
        let target = target(self, epoch, epochs).ok_or_else(|| not_replaceable(source.state))?;
        Ok(self.add_fork(index, &source, checkpoint, parameters, target))
    }

    /// The trial with this number, and its checkpoint at this step.
    pub(in crate::cluster) fn fork_origin(
        &self,
        parent: (u32, u64),
    ) -> Result<(Trial, Checkpoint), Refusal> {
        let (number, step) = parent;
        self.check_resumes()
            .map_err(|problem| Refusal::NoFork { problem })?;
        self.check_checkpoints_not_dropped(number)?;
        let source = self.trial(number).ok_or(Refusal::NoSuchTrial)?.into_owned();
        let checkpoint = source
            .checkpoints
            .iter()
            .find(|c| c.step == step)
            .ok_or(Refusal::NoSuchCheckpoint { step })?
            .clone();
        Ok((source, checkpoint))
    }

    /// Returns the blobs of the checkpoint.
    pub(in crate::cluster) fn add_fork(
        &mut self,
        index: LogIndex,
        source: &Trial,
        checkpoint: Checkpoint,
        parameters: Assignment,
        target_epoch: u64,
    ) -> Vec<Digest> {
        // The fork has no value before its own first evaluation.
        let mut trial = Trial::new(self.next, parameters, target_epoch, index);
        trial.parent = Some((source.number, checkpoint.step));
        trial.exact = source.exact;
        let blobs = checkpoint.blobs().map(|b| b.digest).collect();
        trial.checkpoints.push(checkpoint);
        self.add_trial(trial);
        blobs
    }
}

impl Cluster {
    pub(in crate::cluster) fn exploit(
        &mut self,
        id: TrialId,
        number: u32,
        parent: (u32, u64),
        parameters: Assignment,
        at: WallMs,
    ) -> Outcome {
        let index = self.applied;
        let sweep = self.sweep_mut(id.sweep)?;
        if number != sweep.next {
            return Err(Refusal::NotNext { next: sweep.next });
        }
        if sweep.state != SweepState::Running {
            return Err(Refusal::wrong_state(sweep.state.name(), "fork"));
        }

        let limit = sweep.spec.search.as_ref().and_then(|s| s.limit.trials);
        if let Some(limit) = limit
            && sweep.sampled >= limit
        {
            let what = "trials";
            return Err(Refusal::LimitReached { limit, what });
        }

        let state = sweep.trial(id.number).ok_or(Refusal::NoSuchTrial)?.state;
        let may_be_replaced = matches!(state, TrialState::Paused | TrialState::Failed);
        if !may_be_replaced || !sweep.scheduler.can_be_replaced(id.number) {
            return Err(not_replaceable(state));
        }

        let target = |sweep: &mut Sweep, epoch, _| {
            let scheduler = &mut sweep.scheduler;
            scheduler.replace(id.number, number, epoch)
        };
        let event = Event::Created {
            number,
            parameters: parameters.clone(),
        };
        let blobs = sweep.create_fork(index, parent, parameters, target)?;
        sweep.sampled += 1;
        let trial = sweep.id_of(number);

        if state == TrialState::Paused {
            let (parent_number, step) = parent;
            let reason = format!(
                "replaced by trial {number}, a fork of trial {parent_number} at step {step}"
            );
            sweep.live_mut(id.number)?.reason = Some(reason.into());
        }

        self.library.blobs.add_references(&blobs);
        let mut effects = match state {
            TrialState::Paused => self.transition(id, TrialState::Pruned, at),
            _ => vec![],
        };
        effects.push(Effect::SamplerEvent {
            sweep: id.sweep,
            event,
        });
        effects.push(Effect::TrialCreated { trial });
        Ok(effects)
    }
}

fn not_replaceable(state: TrialState) -> Refusal {
    Refusal::wrong_state(state.name(), "replace it by a fork")
}
