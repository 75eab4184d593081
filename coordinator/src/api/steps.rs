//! Submits the steps of a pipeline with one command: finds each step's predecessors, names the
//! steps, and adds their hand-over jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bonfire_domain::messages::command::{Command, NewStep, StepOrigin};
use bonfire_domain::messages::effect::Refusal;
use bonfire_domain::spec::{INPUTS, MODEL_FROM, Spec, check};
use bonfire_domain::view::selector::{self, Requester};
use bonfire_proto::wire::Submit;
use serde_json::json;

use crate::access::caller::user;
use crate::api::commands::{
    CommandError, NAME_ATTEMPTS_MAX, SUFFIX_CHARS, find, random_suffix, spec_for_log,
};
use crate::api::context::Context;
use crate::app::AppError;

/// A step's predecessor: an existing sweep, or an earlier step of the same request.
#[derive(Clone)]
struct Predecessor {
    name: String,
    spec: Arc<Spec>,
    /// The names of the steps in this request that are upstream of this predecessor.
    ancestors: BTreeSet<String>,
}

pub(crate) fn is_step(request: &Submit) -> bool {
    Spec::from_canonical(&request.spec).is_ok_and(|spec| spec.step != Box::default())
}

/// Creates the sweeps of admitted specs, and returns their names. All names get the same suffix.
pub(crate) async fn submit(
    context: &Context,
    requests: &[Submit],
) -> Result<Vec<String>, CommandError> {
    let mut suffix_chars = SUFFIX_CHARS;
    loop {
        if let Some(full_names) = created(context, requests).await? {
            return Ok(full_names);
        }

        let command = command(context, requests, &random_suffix(suffix_chars)?).await?;
        match context.app.propose(command).await {
            Ok(_) => {}
            Err(AppError::Refused(Refusal::NameTaken { .. }))
                if suffix_chars < NAME_ATTEMPTS_MAX =>
            {
                suffix_chars += 1
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The names of the sweeps, if all of these requests have created one.
pub(super) async fn created(
    context: &Context,
    requests: &[Submit],
) -> Result<Option<Vec<String>>, AppError> {
    let ids: Vec<u64> = requests.iter().map(|request| request.request_id).collect();
    let created = context.app.read_local(move |view| {
        ids.into_iter()
            .map(|id| Some(view.cluster.sweep_requested(id)?.name.clone()))
            .collect()
    });
    created.await
}

pub(crate) async fn command(
    context: &Context,
    requests: &[Submit],
    suffix: &str,
) -> Result<Command, CommandError> {
    let steps = new_steps(context, requests, &[], suffix).await?;
    Ok(Command::SubmitSteps {
        steps: steps
            .into_iter()
            .map(|step| (step, StepOrigin::default()))
            .collect(),
        cancelled: Vec::new(),
        at: context.clock.wall(),
    })
}

/// - `replaced`: for each request, the sweeps that end before its step starts.
pub(super) async fn new_steps(
    context: &Context,
    requests: &[Submit],
    replaced: &[Vec<String>],
    suffix: &str,
) -> Result<Vec<NewStep>, CommandError> {
    super::inputs::switch_on(context).await?;
    let mut earlier_steps = BTreeMap::new();
    let mut steps = Vec::new();
    for (index, request) in requests.iter().enumerate() {
        let name = if request.fixed_name {
            request.name.clone()
        } else {
            format!("{}-{suffix}", request.name)
        };
        let replaced = replaced.get(index).map_or(&[][..], Vec::as_slice);
        let step = new_step(context, request, name, replaced, &mut earlier_steps).await;
        steps.push(step.map_err(|error| {
            if requests.len() > 1 {
                with_step_name(&request.name, error)
            } else {
                error
            }
        })?);
    }

    Ok(steps)
}

/// Adds the name of the step to an error about problems in the step's spec.
pub(crate) fn with_step_name(name: &str, error: CommandError) -> CommandError {
    match error {
        CommandError::Problems(_) => CommandError::InvalidRequest(format!("step {name}: {error}")),
        other => other,
    }
}

/// Builds one step of the command, and adds the step to `earlier_steps`.
async fn new_step(
    context: &Context,
    request: &Submit,
    name: String,
    replaced: &[String],
    earlier_steps: &mut BTreeMap<String, Predecessor>,
) -> Result<NewStep, CommandError> {
    let mut spec = Spec::from_canonical(&request.spec).map_err(CommandError::invalid)?;
    spec.step.hands_over = false;

    // A refit trains a finished step's model again. It uses the rows that the step has already
    // imported, so it is not a step itself.
    if !spec.step.rows.is_empty() && !spec.awaits_rows() && spec.step.inputs_of.is_none() {
        *spec.step = Default::default();
    }

    if spec.awaits_rows() && spec.step.predecessors().is_empty() {
        return Err(CommandError::problem("data.dataset", "names no input"));
    }

    if spec.awaits_source() && spec.step.predecessors().is_empty() {
        return Err(CommandError::problem(MODEL_FROM, "names no input"));
    }

    let mut full_names = BTreeMap::new();
    let mut ancestors = BTreeSet::new();
    let mut model_inputs = BTreeSet::new();
    for (key, reference) in spec.step.predecessors() {
        let predecessor = match earlier_steps.get(reference) {
            Some(step) => step.clone(),
            None => existing_predecessor(context, &key, reference.to_owned()).await?,
        };
        if let Some(input) = key.strip_prefix(INPUTS) {
            if let Some(why) = predecessor.spec.why_no_input_for(&spec, &key) {
                return Err(CommandError::problem(&key, format!("{reference} {why}")));
            }
            if predecessor.spec.task.is_some() {
                model_inputs.insert(input.to_owned());
            }
        }
        ancestors.extend(predecessor.ancestors);
        ancestors.insert(predecessor.name.clone());
        full_names.insert(reference.to_owned(), predecessor.name);
    }

    let shares_files = |other: &&Predecessor| {
        other
            .spec
            .program
            .as_ref()
            .zip(spec.program.as_ref())
            .is_some_and(|(old, new)| old.shares_checkpoints_with(new))
    };

    if let Some(other) = earlier_steps
        .values()
        .filter(shares_files)
        .find(|other| !ancestors.contains(&other.name))
    {
        return Err(CommandError::problem(
            "checkpoint.files",
            format!(
                "the step {} may run at the same time, and saves to the same files",
                other.spec.name
            ),
        ));
    }

    spec.step.rename(&full_names);
    let needs_hand_over = spec.awaits_rows() || spec.awaits_source() || !model_inputs.is_empty();
    let step = NewStep {
        request: request.request_id,
        name: name.clone(),
        spec: spec_for_log(
            context,
            &Submit {
                spec: spec.canonical(),
                ..request.clone()
            },
            replaced,
        )
        .await?,
        dataset: request.dataset,
        origin: request.origin.clone(),
        hand_over: needs_hand_over
            .then(|| hand_over_spec(context, &name, &spec, &model_inputs))
            .transpose()?,
    };

    earlier_steps.insert(
        request.name.clone(),
        Predecessor {
            name,
            spec: Arc::new(spec),
            ancestors,
        },
    );
    Ok(step)
}

/// Finds a predecessor among the existing sweeps.
///
/// The predecessor may belong to anybody. A step only receives its outputs and checkpoints, never
/// its program's files, and every role that may submit may read those anyway.
async fn existing_predecessor(
    context: &Context,
    key: &str,
    selector: String,
) -> Result<Predecessor, CommandError> {
    let requester = Requester {
        user: user(),
        only_reads: false,
    };
    let lookup = find(context, move |cluster| {
        let id = selector::sweep_with_trials(cluster, &requester.sweep(cluster, &selector)?)?;
        Ok(cluster.sweep(id).map(|sweep| Predecessor {
            name: sweep.name.clone(),
            spec: Arc::clone(&sweep.spec),
            ancestors: BTreeSet::new(),
        }))
    });
    match lookup.await {
        Err(CommandError::Select(error)) => Err(CommandError::problem(key, error.to_string())),
        result => result?.ok_or_else(|| CommandError::problem(key, "the sweep was deleted")),
    }
}

/// - `model_inputs`: the inputs that are built-in models. The job reads those from their
///   checkpoints, and needs no files of them.
fn hand_over_spec(
    context: &Context,
    name: &str,
    step: &Spec,
    model_inputs: &BTreeSet<String>,
) -> Result<String, CommandError> {
    let text = json!({
        "kind": "sweep",
        "version": 1,
        "name": "inputs",
        "command": ["bonfire", "hand-over", "--", name],
        "files": [],
        "keep": ["model.*"],
    });
    let mut spec = check(text.to_string().as_bytes(), &[]).map_err(CommandError::Problems)?;

    spec.step.hands_over = true;
    spec.step.inputs_of = Some(name.to_owned());
    if step.awaits_rows() || step.awaits_source() {
        spec.step.inputs.clone_from(&step.step.inputs);
        spec.step
            .inputs
            .retain(|input, _| !model_inputs.contains(input));
    }

    spec.resources.labels.clone_from(&step.resources.labels);
    spec.resources.priority = step.resources.priority;
    spec.tracking
        .experiment
        .clone_from(&step.tracking.experiment);
    if let Some(program) = &mut spec.program {
        program.account = super::personal_sweeps::account(context);
    }

    Ok(spec.canonical())
}
