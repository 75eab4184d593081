//! Changes the spec of a sweep while it runs.
//!
//! The coordinator validates an edit with [`plan_edit`] and writes the whole new spec into the log.
//! So the result of applying the edit does not depend on how a given version of this program parses
//! specs.

use bonfire_search::Assignment;
use itertools::Itertools;

use crate::cluster::{Cluster, Outcome, StopRequest, Sweep, SweepState, Trial, TrialState};
use crate::id::{Digest, LogIndex, SweepId, WallMs};
use crate::messages::command::Command;
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::Reason;
use crate::spec::{Edit, Spec};

/// A validated edit that is ready to be written to the log.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannedEdit {
    /// The digest of the spec before the edit. The edit is refused if the spec has changed since.
    pub before: Digest,
    pub spec: String,
    /// One line for each change. Empty if the sweep already has these settings.
    pub changes: Vec<String>,
    /// Whether the edit changes the search of a sweep that has ended.
    pub reopens: bool,
}

impl PlannedEdit {
    /// Builds the command for this edit. `what` describes the changes for the sweep's audit log.
    pub fn command(self, sweep: SweepId, what: String, at: WallMs) -> Command {
        Command::EditSweep {
            sweep,
            before: self.before,
            spec: self.spec,
            what,
            reopens: self.reopens,
            at,
        }
    }
}

/// Applies `--set path=value` to the spec of a sweep.
///
/// # Errors
/// Returns the problems with the edit, one on each line.
pub fn plan_edit(sweep: &Sweep, overrides: &[(String, String)]) -> Result<PlannedEdit, String> {
    if sweep.spec.is_server() {
        return Err(
            "its trials are the servers of a deployment: change that with bonfire apply".to_owned(),
        );
    }

    let edit = sweep
        .spec
        .edit(overrides)
        .map_err(|problems| problems.iter().join("\n"))?;

    let Edit {
        mut spec,
        next: next_points,
        mut changes,
        only_before_training,
    } = edit;

    if let Some(problem) = only_before_training {
        let has_trained =
            |trial: &Trial| !trial.checkpoints.is_empty() || !trial.observations.is_empty();
        if sweep.trials().iter().any(|trial| has_trained(trial)) {
            return Err(problem.to_string());
        }
    }

    if !next_points.is_empty()
        && let Some(search) = &mut spec.search
    {
        let trials = sweep.trials();
        let find = |point: &Assignment| {
            trials
                .iter()
                .filter(|trial| sweep.is_known_to_sampler(trial))
                .find(|trial| is_same_point(&trial.parameters, point))
                .map(|trial| trial.number)
        };

        if let Some(number) = next_points.iter().find_map(find) {
            return Err(format!(
                "search.start: {} already has these parameters",
                sweep.label_of(number)
            ));
        }

        let needed = sweep.sampled.saturating_add(next_points.len() as u32);
        if search.limit.trials.is_some_and(|limit| limit < needed) {
            return Err(format!(
                "search.start: the sweep has already created {} trials; also set search.limit.trials to at least {needed}",
                sweep.sampled
            ));
        }

        // The sampler takes its start points in order, so points that were already tried must be
        // removed.
        let is_next =
            |point: &Assignment| next_points.iter().any(|other| is_same_point(other, point));
        search
            .start
            .retain(|point| find(point).is_none() && !is_next(point));

        changes.extend(next_points.iter().map(|point| {
            let values = point
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .join(" ");
            format!("the next trial to {values}")
        }));

        search.start.splice(..0, next_points);
    }

    let changes_trials =
        spec.search != sweep.spec.search || spec.train.seeds != sweep.spec.train.seeds;
    Ok(PlannedEdit {
        before: Digest::of(sweep.spec_text.as_bytes()),
        spec: spec.canonical(),
        changes,
        reopens: sweep.state.is_terminal() && changes_trials,
    })
}

fn is_same_point(a: &Assignment, b: &Assignment) -> bool {
    a.keys().eq(b.keys()) && a.values().zip(b.values()).all(|(a, b)| a.is_same(b))
}

/// Reads the canonical spec that a command carries.
pub(in crate::cluster) fn read_spec(text: &str) -> Result<Spec, Refusal> {
    Spec::from_canonical(text).map_err(|error| Refusal::SpecUnreadable {
        problem: error.to_string(),
    })
}

impl Cluster {
    pub(in crate::cluster) fn edit(
        &mut self,
        id: SweepId,
        before: Digest,
        text: &str,
        at: WallMs,
    ) -> Outcome {
        let sweep = self.sweep(id).ok_or(Refusal::NoSuchSweep)?;
        if sweep.state.is_terminal()
            && let Some(spec) = sweep.spec_for_later_trials(before, text)
        {
            let index = self.applied;
            let sweep = self.sweep_mut(id)?;
            sweep.apply_edited_spec(spec, index, at);
            return Ok(vec![]);
        }

        if !matches!(sweep.state, SweepState::Running | SweepState::Paused) {
            let state = if sweep.state.is_terminal() {
                sweep.state.name()
            } else {
                "ending"
            };
            return Err(Refusal::wrong_state(state, "edit the sweep"));
        }

        let spec = sweep.read_edited_spec(before, text)?;
        self.check_placement_edit(sweep, &spec)?;
        let withdrawn = self.decide_withdrawals(sweep, &spec)?;

        let index = self.applied;
        let sweep = self.sweep_mut(id)?;
        sweep.apply_edited_spec(spec, index, at);
        sweep.sampled -= withdrawn.len() as u32;
        sweep.tell_scheduler_if_no_trials_follow();

        let mut effects = Vec::new();
        for number in withdrawn {
            let sweep = self.sweep_mut(id)?;
            sweep.live_mut(number)?.reason = Some(Reason::Withdrawn);
            let trial = sweep.id_of(number);
            match sweep.stop_attempt(number, StopRequest::Cancel) {
                Some(stop) => effects.push(stop),
                None => effects.extend(self.transition(trial, TrialState::Cancelled, at)),
            }
        }

        for number in self.trials_over_parallel_limit(id) {
            effects.extend(self.sweep_mut(id)?.stop_attempt(number, StopRequest::Yield));
        }

        effects.push(Effect::SweepExtended { sweep: id });
        Ok(effects)
    }

    /// Refuses sampler suggestions that were requested before the last edit.
    pub(in crate::cluster) fn check_not_edited_after(
        &self,
        id: SweepId,
        requested_at: LogIndex,
    ) -> Result<(), Refusal> {
        let edited = self.sweep(id).and_then(|sweep| sweep.edit_history.edited);
        if edited.is_some_and(|edited| edited > requested_at) {
            Err(Refusal::SpecChanged)
        } else {
            Ok(())
        }
    }

    /// The trials that an edit cancels: trials that have not started, and that are outside the new
    /// search space or beyond the new limit.
    fn decide_withdrawals(&self, sweep: &Sweep, spec: &Spec) -> Result<Vec<u32>, Refusal> {
        let Some(search) = &spec.search else {
            return Ok(Vec::new());
        };

        let has_not_started = |trial: &&Trial| match trial.state {
            TrialState::Pending => trial.history.is_empty() && trial.reason.is_none(),
            _ => {
                trial.history.len() == 1
                    && trial.stop_request.is_none()
                    && self.is_queued(sweep, trial)
            }
        };

        let is_sampled =
            |trial: &&Trial| trial.parent.is_none() && sweep.is_known_to_sampler(trial);
        let has_population = search.scheduler.population().is_some();
        let (in_space, mut withdrawn): (Vec<&Trial>, Vec<&Trial>) = if has_population {
            (Vec::new(), Vec::new())
        } else {
            sweep
                .open_trials()
                .filter(has_not_started)
                .filter(is_sampled)
                .partition(|trial| search.space.contains(&trial.parameters))
        };

        withdrawn.truncate(sweep.sampled as usize);
        let remaining = sweep.sampled as usize - withdrawn.len();
        let excess = search
            .limit
            .trials
            .map_or(0, |limit| remaining.saturating_sub(limit as usize));
        if excess > in_space.len() {
            let started = remaining - in_space.len();
            let problem = format!(
                "search.limit.trials: {started} trials have already started, so the limit cannot be lower than that"
            );
            return Err(Refusal::NotExtended { problem });
        }

        withdrawn.extend(in_space.into_iter().rev().take(excess));
        Ok(withdrawn.iter().map(|trial| trial.number).collect())
    }

    /// The trials that must free their slots because more trials are running than
    /// `search.limit.parallel` allows. Trials that have not started are chosen first, then the
    /// newest trials. A program that cannot resume runs to its end.
    fn trials_over_parallel_limit(&self, id: SweepId) -> Vec<u32> {
        let Some(sweep) = self.sweep(id) else {
            return Vec::new();
        };
        let Some(max) = sweep.spec.parallel_max() else {
            return Vec::new();
        };

        let mut running: Vec<&Trial> = sweep
            .running_trials()
            .rev()
            .filter(|t| t.stop_request.is_none())
            .collect();

        let excess = running.len().saturating_sub(max as usize);
        running.retain(|trial| sweep.can_continue(trial) || self.is_queued(sweep, trial));
        running.sort_by_key(|trial| !self.is_queued(sweep, trial));
        running
            .iter()
            .take(excess)
            .map(|trial| trial.number)
            .collect()
    }
}

impl Sweep {
    /// Reads the spec of an edit. Refuses it if the sweep's spec no longer has the digest `before`.
    pub(in crate::cluster) fn read_edited_spec(
        &self,
        before: Digest,
        text: &str,
    ) -> Result<Spec, Refusal> {
        if Digest::of(self.spec_text.as_bytes()) != before {
            return Err(Refusal::SpecChanged);
        }
        read_spec(text)
    }

    pub(in crate::cluster) fn apply_edited_spec(
        &mut self,
        spec: Spec,
        index: LogIndex,
        at: WallMs,
    ) {
        if spec.has_time_limit() && !self.spec.has_time_limit() && !spec.is_external() {
            self.discount_waiting(at);
        }

        if let (Some(old), Some(new)) = (&self.spec.search, &spec.search) {
            let has_other_points = old.limit.trials != new.limit.trials
                || old.space != new.space
                || old.start != new.start;
            if has_other_points {
                self.exhausted = None; // the sampler reports it again if still exhausted
            }
            if has_other_points || old.confirm != new.confirm {
                self.edit_history.candidates.clear();
            }
        }

        self.mark_inexact_if_shards_change(&spec);
        self.record_kept_limits(&spec);
        self.set_spec(spec);
        self.edit_history.edited = Some(index);
        self.last_event = index;
    }

    /// Whether an edit has added work after the leader decided to end the sweep.
    pub(in crate::cluster) fn has_work_from_edit(&self) -> bool {
        self.edit_history.edited.is_some() && self.trials_left() > 0
    }

    /// Whether the sampler knows about a trial. It does not know repeats, which rerun another trial
    /// with a new seed. Nor does it know trials that an edit cancelled before their first value.
    pub fn is_known_to_sampler(&self, trial: &Trial) -> bool {
        let is_withdrawn = trial.reason == Some(Reason::Withdrawn) && trial.observations.is_empty();
        !is_withdrawn && self.repeat(trial.number).is_none()
    }
}
