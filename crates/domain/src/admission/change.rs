//! Plans a user's change to a stored sweep: an edit, a resume, a fork, or several such steps that
//! belong together.
//!
//! Each step is a separate command. All steps are first tried on a copy of the state, so that a
//! refused step does not leave the change half applied.

use std::sync::Arc;

use bonfire_search::Assignment;

use crate::cluster::{
    Cluster, Sweep, SweepState, check_changes, check_program_parameters, plan_edit,
};
use crate::id::{LogIndex, SweepId, WallMs};
use crate::messages::command::{Command, SweepAction, TrialAction};
use crate::messages::effect::{Effect, Refusal};
use crate::model::reason::describe_edit;
use crate::spec::{Limits, Period, Spec};
use crate::view::selector::{self, SelectError};

/// Maximum length of an edit in the history of a sweep.
const EDIT_CHARS_MAX: usize = 2_000;

/// One step of a change.
#[derive(Clone, Debug, PartialEq)]
pub enum ChangeStep {
    /// Settings by their paths, as in `--set`.
    Edit(Vec<(String, String)>),
    Sweep(SweepAction),
    Trial {
        number: u32,
        action: TrialAction,
    },
    Fork {
        request: u64,
        parent: u32,
        /// The step of the checkpoint; `None` for the latest.
        step: Option<u64>,
        /// The parameters that differ from the parent's.
        parameters: Assignment,
        /// The epochs of the fork's whole training; `None` for those of the parent.
        epochs: Option<u32>,
    },
}

/// How to begin a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChangePlan {
    /// The command of the first step; `None` for an edit that changes nothing. The remaining steps
    /// are planned again once this command is applied.
    pub command: Option<Command>,
    /// If the first step is an edit: one line for each changed setting.
    pub changes: Vec<String>,
    /// Pairs of a stored spec and the new spec that a step gives to the sweep or to a trial.
    /// [`crate::admission`] must accept the new specs. A step that leaves its spec unchanged, such
    /// as a plain resume, adds no pair.
    pub specs: Vec<(Arc<Spec>, Spec)>,
}

/// Why a change is not possible.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// What is wrong with a setting or a parameter, one problem per line.
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Select(#[from] SelectError),
    #[error("{refusal}")]
    Refused { refusal: Refusal, is_edit: bool },
}

/// Tries all the steps, and returns the plan for the first step.
///
/// - `cluster`: a copy of the state. A change with a single step is not tried on the copy: if its
///   only command is refused, nothing is half applied. So the sweep's [`Cluster::excerpt`] is
///   enough for such a change.
///
/// # Errors
/// One of the steps is invalid, or would be refused.
pub fn plan(
    mut cluster: Cluster,
    id: SweepId,
    steps: &[ChangeStep],
    at: WallMs,
) -> Result<ChangePlan, PlanError> {
    let stored = Arc::clone(&find(&cluster, id)?.spec);
    let before = (steps.len() > 1)
        .then(|| cluster.sweep(id).cloned())
        .flatten();

    let mut first: Option<ChangePlan> = None;
    for step in steps {
        let mut planned = plan_step(&cluster, id, &stored, step, at)?;
        planned.specs.retain(|(old, new)| **old != *new);
        if steps.len() > 1
            && let Some(command) = planned.command.clone()
        {
            let is_edit = matches!(step, ChangeStep::Edit(_));
            try_command(&mut cluster, command)
                .map_err(|refusal| PlanError::Refused { refusal, is_edit })?;
        }
        match &mut first {
            Some(first) => first.specs.extend(planned.specs),
            None => first = Some(planned),
        }
    }

    // One step may raise the epochs, and a later one add the rivals.
    if let Some(before) = before {
        check_fair_extension(&before, &find(&cluster, id)?.spec)?;
    }
    Ok(first.unwrap_or_default())
}

/// Applies a command to a copy of the state.
///
/// # Errors
/// The log would refuse the command now.
pub fn try_command(copy: &mut Cluster, command: Command) -> Result<(), Refusal> {
    let index = LogIndex(copy.applied().0 + 1);
    for effect in copy.apply(index, command) {
        if let Effect::Refused(refusal) = effect {
            return Err(refusal);
        }
    }
    Ok(())
}

/// Refuses more epochs for a search whose trials have followed a schedule for fewer. Its winner
/// would not be that of a fresh search.
fn check_fair_extension(sweep: &Sweep, raised: &Spec) -> Result<(), PlanError> {
    let mut searched = raised.searched_parameters().iter();
    let has_rivals = sweep.next > 1
        || searched
            .clone()
            .any(|one| one.range.values().is_none_or(|values| values.len() > 1));
    let has_schedule = raised.schedule_depends_on_epochs()
        || (raised.trains_network() && searched.any(|one| one.name.starts_with("schedule.")));
    let has_trained = || {
        sweep
            .trials()
            .iter()
            .any(|trial| !trial.checkpoints.is_empty())
    };

    // A trial is also evaluated at its end, where a longer one may not be.
    let has_extra_value = raised.has_own_loop()
        && !matches!(raised.train.evaluate, Period::Epochs(every) if sweep.spec.train.epochs.is_multiple_of(every));
    let why = if has_schedule {
        "had a learning rate schedule for"
    } else {
        "been evaluated after"
    };

    let epochs = raised.train.epochs;
    let is_fair = !has_rivals || !(has_schedule || has_extra_value);
    if epochs == sweep.spec.train.epochs || is_fair || !has_trained() {
        return Ok(());
    }
    let problem = format!(
        "its trials have {why} {} epochs, so their ranking after {epochs} would not be that of a new search. \
         Start one with bonfire run SPEC, without --resume; or train the winner on with bonfire trial resume best --epochs {epochs}",
        sweep.spec.train.epochs
    );
    Err(PlanError::Refused {
        refusal: Refusal::NotExtended { problem },
        is_edit: false,
    })
}

fn find(cluster: &Cluster, id: SweepId) -> Result<&Sweep, PlanError> {
    cluster.sweep(id).ok_or(PlanError::Refused {
        refusal: Refusal::NoSuchSweep,
        is_edit: false,
    })
}

/// - `stored`: the spec of the sweep before the first step.
fn plan_step(
    cluster: &Cluster,
    id: SweepId,
    stored: &Arc<Spec>,
    step: &ChangeStep,
    at: WallMs,
) -> Result<ChangePlan, PlanError> {
    let sweep = find(cluster, id)?;
    let parameters_of = |number| sweep.trial(number).map(|trial| trial.parameters.clone());
    // Invalid parameters yield no specs, and no error here. A fork's command refuses them later. A
    // stored trial already had them before this change.
    let trial_specs = |old: &Assignment, new: &Assignment| {
        let old = stored.with_parameters(old).ok()?;
        Some((Arc::new(old), sweep.spec.with_parameters(new).ok()?))
    };

    let mut plan = ChangePlan::default();
    plan.command = match step {
        ChangeStep::Edit(settings) => {
            let edit = plan_edit(sweep, settings).map_err(PlanError::Invalid)?;
            let edited = Spec::from_canonical(&edit.spec).ok();
            if let Some(edited) = edited {
                plan.specs.push((stored.clone(), edited));
            }
            plan.changes.clone_from(&edit.changes);

            let description = describe_edit(&edit.changes)
                .chars()
                .take(EDIT_CHARS_MAX)
                .collect();
            (!edit.changes.is_empty()).then(|| edit.command(id, description, at))
        }
        ChangeStep::Sweep(action) => {
            let action = match action {
                // A failed sweep continues with its current limits.
                SweepAction::Resume if sweep.state == SweepState::Failed => SweepAction::Extend {
                    limits: Limits::default(),
                },
                action => action.clone(),
            };
            if let SweepAction::Extend { limits } = action
                && let Ok(raised) = limits.raise(&sweep.spec)
            {
                check_fair_extension(sweep, &raised)?;
                plan.specs.push((stored.clone(), raised));
            }
            Some(Command::ControlSweep {
                sweep: id,
                action,
                at,
            })
        }
        ChangeStep::Trial { number, action } => {
            let trial = sweep.id_of(*number);
            let action = cluster.action_on_trial(trial, *action);
            let mut specs =
                parameters_of(*number).and_then(|parameters| trial_specs(&parameters, &parameters));
            if let (Some((_, new)), TrialAction::TrainTo { epochs }) = (&mut specs, action) {
                new.train.epochs = epochs;
            }
            plan.specs.extend(specs);
            Some(Command::ControlTrial { trial, action, at })
        }
        ChangeStep::Fork {
            request,
            parent,
            step,
            parameters: changed,
            epochs,
        } => {
            if let Some(program) = &sweep.spec.program
                && let Some((key, why)) = program.why_only_one_trial(true)
            {
                return Err(PlanError::Invalid(format!("{key}: {why}")));
            }

            let at_step = step.map_or_else(String::new, |step| format!("@{step}"));
            let checkpoint = format!("{}{at_step}", sweep.label_of(*parent));
            let (parent, step) = selector::checkpoint(cluster, &checkpoint, false)?;

            let inherited = parameters_of(parent.number).unwrap_or_default();
            check_program_parameters(&sweep.spec, &inherited, changed)
                .map_err(PlanError::Invalid)?;
            let mut parameters = inherited.clone();
            parameters.extend(changed.clone());

            // A repeated request gets the trial that the first request created, even if the workers
            // have changed since.
            if !sweep.requests.contains_key(request) {
                check_changes(&sweep.spec, &inherited, &parameters).map_err(|problem| {
                    PlanError::Refused {
                        refusal: Refusal::NoFork { problem },
                        is_edit: false,
                    }
                })?;
                plan.specs.extend(trial_specs(&inherited, &parameters));
            }
            Some(Command::Fork {
                request: *request,
                parent,
                step,
                parameters,
                epochs: *epochs,
                at,
            })
        }
    };

    Ok(plan)
}
