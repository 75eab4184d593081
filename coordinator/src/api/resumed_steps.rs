//! Carries out the plan of `--resume`: continues, cancels and submits the steps of a pipeline.
//!
//! All commands are admitted, and tried on a copy of the state. Then they become one entry of the
//! log. So a request that is refused changes nothing.

use std::collections::BTreeMap;

use bonfire_domain::admission::Stage;
use bonfire_domain::admission::change::{ChangeStep, plan, try_command};
use bonfire_domain::cluster::{Sweep, SweepState};
use bonfire_domain::messages::command::{Command, StepAction, StepOrigin, SweepAction};
use bonfire_domain::messages::effect::Refusal;
use bonfire_domain::model::step_settings::steered;
use bonfire_domain::spec::{STEPS_MAX, Spec};
use bonfire_domain::{Cluster, Digest, SweepId};
use bonfire_proto::bodies::{ContinuedStep, ResumeBody};
use bonfire_proto::wire::Submit;

use super::commands::{
    CommandError, NAME_ATTEMPTS_MAX, SUFFIX_CHARS, admit_spec, check_completed, random_suffix,
};
use super::context::Context;
use super::owners::{check_limits, find_sweep, limit_time};
use super::personal_sweeps::{check_files_are_free, check_owner};
use super::repeats::sweep_number;
use super::steps::{self, with_step_name};
use crate::app::AppError;

/// Returns the names of the new sweeps.
pub(crate) async fn apply(
    context: &Context,
    mut body: ResumeBody,
) -> Result<Vec<String>, CommandError> {
    let variants = std::mem::take(&mut body.variants);
    if (body.steps.len() + body.continued.len()).max(variants.len()) > STEPS_MAX {
        return Err(CommandError::InvalidRequest(format!(
            "a pipeline may have at most {STEPS_MAX} steps"
        )));
    }

    let steps: Vec<String> = body.steps.iter().map(|step| step.name.clone()).collect();
    let created = change_steps(context, body).await?;
    let new: BTreeMap<&String, &String> = steps.iter().zip(&created).collect();
    let (names, sweeps): (Vec<String>, Vec<String>) = variants
        .into_iter()
        .map(|(name, one)| (name, new.get(&one).copied().unwrap_or(&one).clone()))
        .unzip();
    line_up(context, names, &sweeps).await?;
    Ok(created)
}

/// - `names`: for each of the `sweeps`, that of the spec of which it is a variant.
async fn line_up(
    context: &Context,
    names: Vec<String>,
    sweeps: &[String],
) -> Result<(), CommandError> {
    if names.is_empty() {
        return Ok(());
    }
    let at = context.clock.wall();
    let command = |(place, (name, sweep))| Command::ControlStep {
        sweep,
        action: StepAction::LineUp { name, place },
        at,
    };
    let variants = names.into_iter().zip(own_sweeps(context, sweeps).await?);
    let commands = (0..).zip(variants).map(command).collect();
    context.app.propose_all(commands).await?;
    Ok(())
}

async fn change_steps(context: &Context, body: ResumeBody) -> Result<Vec<String>, CommandError> {
    let mut requests = Vec::new();
    let mut origins = Vec::new();
    let mut ended_first = Vec::new();
    for step in body.steps {
        let mut request = Submit {
            request_id: step.request,
            name: step.name,
            spec: step.spec,
            dataset: step.dataset,
            fixed_name: false,
            origin: step.origin,
        };
        request.request_id = sweep_number(&request)?;
        check_completed(context, &request)
            .await
            .map_err(|error| with_step_name(&request.name, error))?;
        requests.push(request);
        origins.push(StepOrigin {
            submitted: step.submitted,
            replaced: own_sweeps(context, &step.replaced).await?,
            candidates: own_sweeps(context, &step.candidates).await?,
        });
        ended_first.push([step.replaced, step.candidates].concat());
    }

    // The client has sent the request again.
    if !requests.is_empty()
        && let Some(names) = steps::created(context, &requests).await?
    {
        return Ok(names);
    }

    let cancelled = own_sweeps(context, &body.cancelled).await?;
    let mut rehearsal = Rehearsal {
        cluster: context.app.snapshot().await?,
        commands: Vec::new(),
    };
    rehearsal.check_still(&body.not_started, |sweep| {
        sweep.trials().iter().all(|trial| trial.history.is_empty())
    })?;
    rehearsal.check_still(&body.without_inputs, |sweep| !sweep.has_taken_inputs())?;
    for step in body.continued {
        let name = step.sweep.clone();
        let continued = rehearsal.continue_step(context, step, &body.cancelled);
        continued.await.map_err(|error| match error {
            CommandError::EditRefused(_) | CommandError::InvalidRequest(_) => {
                CommandError::InvalidRequest(format!("step {name}: {error}"))
            }
            error => with_step_name(&name, error),
        })?;
    }

    for suffix_chars in SUFFIX_CHARS.. {
        let suffix = random_suffix(suffix_chars)?;
        let new = steps::new_steps(context, &requests, &ended_first, &suffix).await?;
        let command = Command::SubmitSteps {
            steps: new.into_iter().zip(origins.clone()).collect(),
            cancelled: cancelled.clone(),
            at: context.clock.wall(),
        };
        match rehearsal.add(command) {
            Ok(()) => break,
            Err(Refusal::NameTaken { .. }) if suffix_chars < NAME_ATTEMPTS_MAX => {}
            Err(refusal) => return Err(AppError::Refused(refusal).into()),
        }
    }

    context.app.propose_all(rehearsal.commands).await?;
    let names = steps::created(context, &requests).await?;
    Ok(names.ok_or(AppError::Refused(Refusal::NoSuchSweep))?)
}

async fn own_sweeps(context: &Context, names: &[String]) -> Result<Vec<SweepId>, CommandError> {
    let mut ids = Vec::new();
    for name in names {
        let id = find_sweep(context, name.clone()).await?;
        check_owner(context, id, "resume its pipeline").await?;
        ids.push(id);
    }
    Ok(ids)
}

/// A copy of the state, and the commands that the copy has accepted.
struct Rehearsal {
    cluster: Cluster,
    commands: Vec<Command>,
}

impl Rehearsal {
    fn add(&mut self, command: Command) -> Result<(), Refusal> {
        try_command(&mut self.cluster, command.clone())?;
        self.commands.push(command);
        Ok(())
    }

    /// Refuses if one of these sweeps no longer waits as the client has seen it.
    fn check_still(&self, names: &[String], waits: fn(&Sweep) -> bool) -> Result<(), CommandError> {
        let cluster = &self.cluster;
        let mut sweeps = names
            .iter()
            .filter_map(|name| cluster.sweep(cluster.sweep_named(name)?));
        match sweeps.find(|sweep| !waits(sweep)) {
            Some(sweep) => Err(CommandError::OutdatedPlan(sweep.name.clone())),
            None => Ok(()),
        }
    }

    async fn continue_step(
        &mut self,
        context: &Context,
        step: ContinuedStep,
        cancelled: &[String],
    ) -> Result<(), CommandError> {
        let id = find_sweep(context, step.sweep).await?;
        check_owner(context, id, "resume its pipeline").await?;
        let no_sweep = || AppError::Refused(Refusal::NoSuchSweep);
        let stored = self.cluster.sweep(id).ok_or_else(no_sweep)?.clone();
        if let Some(program) = &stored.spec.program
            && stored.state.is_terminal()
        {
            check_files_are_free(context, program, Some(id), cancelled.to_vec()).await?;
        }

        let at = context.clock.wall();
        let control = |action| Command::ControlStep {
            sweep: id,
            action,
            at,
        };
        let file = Spec::from_canonical(&step.spec).map_err(CommandError::invalid)?;
        let mut spec = steered(&stored.spec, &file, &step.steering);
        if spec.limits.time != stored.spec.limits.time {
            limit_time(context, &mut spec)?;
        }
        if spec != *stored.spec {
            let before = Digest::of(stored.spec_text.as_bytes());
            let spec = spec.canonical();
            self.add(control(StepAction::Steer { before, spec }))
                .map_err(CommandError::EditRefused)?;
        }

        let limits = step.limits;
        let extension = ChangeStep::Sweep(SweepAction::Extend { limits });
        let changes = [
            (!limits.is_empty()).then_some(extension),
            (!step.edits.is_empty()).then_some(ChangeStep::Edit(step.edits)),
        ];
        for change in changes.into_iter().flatten() {
            if let Some(command) = plan(self.cluster.excerpt(id), id, &[change], at)?.command {
                self.add(command).map_err(CommandError::EditRefused)?;
            }
        }

        if !step.redone.is_empty() {
            let tasks = step.redone;
            self.add(control(StepAction::Redo { tasks }))
                .map_err(CommandError::EditRefused)?;
        }

        let submitted = step.submitted;
        self.add(control(StepAction::Continue { submitted }))
            .map_err(CommandError::EditRefused)?;

        let spec = Spec::clone(&self.cluster.sweep(id).ok_or_else(no_sweep)?.spec);
        // Nothing new will run. The step may also have completed since the plan was made.
        if spec == *stored.spec
            && matches!(stored.state, SweepState::Running | SweepState::Completed)
        {
            return Ok(());
        }

        // An operator may have given the step a priority that its owner could not ask for.
        let mut asked = spec.clone();
        if spec.resources.priority == stored.spec.resources.priority {
            asked.resources.priority = spec.resources.priority.min(file.resources.priority);
        }
        check_limits(context, &asked).await?;
        let stage = Stage::Changed(stored.spec);
        admit_spec(context, spec, stage, stored.dataset).await?;
        Ok(())
    }
}
