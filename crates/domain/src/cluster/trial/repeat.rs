//! `trial repeat`: the spec of a new sweep that runs one trial again.

use bonfire_search::{Assignment, Range, SamplerKind, SchedulerKind, Space, Suggestion};

use crate::cluster::{Sweep, Trial, TrialState};
use crate::model::secrets::submitted_secrets;
use crate::spec::{Notify, Spec, SweepKind};

/// The tag of the new sweep that names the original trial.
const REPEAT_OF: &str = "repeat_of";
const SUFFIX: &str = "-repeat";
/// Maximum length of a spec's name.
const NAME_MAX: usize = 64;

/// Why a trial cannot be repeated, and what to do instead.
///
/// - `user`: who would own the repeat.
/// - `is_hidden`: whether that user may not read the program; see [`crate::view::hides_program`].
pub fn obstacle(
    sweep: &Sweep,
    trial: &Trial,
    user: Option<&str>,
    is_hidden: bool,
) -> Option<String> {
    let spec = &sweep.spec;
    let program = sweep.spec.program.as_deref();
    let has_secrets = program.is_some_and(|program| !submitted_secrets(program).is_empty());

    let problem = if let Some(here) = program.and_then(|program| program.here.as_ref()) {
        &format!(
            "ran in place, so its files are not stored: run its command again in {}",
            here.folder
        )
    } else if program.is_some_and(|program| program.console) {
        "was interactive, and its input is not stored: start a new job"
    } else if is_hidden {
        "needs the files and the env of a colleague, which the role submitter may not read: ask its owner to repeat it"
    } else if has_secrets && sweep.owner() != user {
        "has a colleague's key in its env: fetch its files with bonfire trial files, and run them with your own key"
    } else if spec.is_external() {
        "ran outside the fleet: give its parameters to your own program"
    } else if spec.kind().is_of_deployment() {
        "belongs to a deployment: see bonfire deployment --help"
    } else if spec.kind() == SweepKind::HandOver {
        "has prepared the inputs of another sweep: repeat a trial of that sweep"
    } else if trial.parent.is_some() && !spec.has_own_loop() {
        "began with the checkpoint of another trial: use bonfire trial fork"
    } else if sweep.has_replaced_program_of(trial) {
        "ran before a retry replaced the program, whose files are not kept: add its parameters to search.start of a new sweep"
    } else {
        return None;
    };
    Some(format!("{} {problem}", sweep.label_of(trial.number)))
}

/// Why the repeat of a trial may get another value.
pub fn warning(sweep: &Sweep, trial: &Trial) -> Option<String> {
    let label = sweep.label_of(trial.number);
    let state = trial.state.name();
    let has_ended = matches!(trial.state, TrialState::Completed | TrialState::Failed);
    let why = if !has_ended {
        &format!("is {state}, but its repeat trains to the end")
    } else if trial.parent.is_some() {
        "is a fork, and its repeat also has the evaluations before the fork"
    } else if !sweep.spec.has_own_loop() && sweep.stages_of(trial).len() > 1 {
        "was trained on after its end, but its repeat gets all the epochs at its start"
    } else {
        return None;
    };
    Some(format!("{label} {why}, so their values may differ"))
}

/// The spec that repeats a trial. The trial must have no [`obstacle`]. `None` if the search was
/// edited and no longer allows the trial's parameters.
pub fn spec(sweep: &Sweep, trial: &Trial) -> Option<Spec> {
    let mut spec = sweep.trained_spec_of(trial).into_owned();
    spec.name = spec
        .name
        .trim_end_matches(SUFFIX)
        .chars()
        .take(NAME_MAX - SUFFIX.len())
        .chain(SUFFIX.chars())
        .collect();
    spec.step.after.clear();
    spec.step.file = None;
    spec.step.inputs_of = (!spec.step.inputs.is_empty()).then(|| sweep.name.clone());

    let tracking = &mut spec.tracking;
    // With these tags, `tune` would mistake the repeat for the result of its search.
    tracking.tags.retain(|key, _| !key.starts_with("bonfire."));

    tracking
        .tags
        .insert(REPEAT_OF.to_owned(), sweep.label_of(trial.number));
    tracking.notify = Notify::default();
    if tracking.experiment.is_empty() {
        tracking.experiment.clone_from(&sweep.name);
    }

    if std::mem::take(&mut spec.limits.is_from_fleet) {
        spec.limits.time = None;
    }

    // The search suggests the parameters of the first stage, and the stages then replace them.
    let stages = sweep.stages_of(trial);
    let has_continued = trial.parent.is_some() || spec.continuation.checkpoint.is_some();
    let has_stages = spec.has_own_loop() && (stages.len() > 1 || has_continued);
    let parameters = match stages.first() {
        Some(first) if has_stages => first.parameters.clone(),
        _ => trial.parameters.clone(),
    };
    spec.continuation.stages = if has_stages { stages } else { Vec::new() };

    // Only a scheduler gives a completed trial a reason, when the trial has converged.
    let has_converged = trial.state == TrialState::Completed && trial.reason.is_some();
    let last_epoch = if has_stages && has_converged {
        trial.epochs()
    } else {
        sweep.last_target().max(trial.target_epoch)
    };
    let early_end = (last_epoch < spec.budget()).then_some(last_epoch);
    spec.train.seeds = None;
    let Some(search) = &mut spec.search else {
        return Some(spec);
    };

    // The spec keeps its search space. The program's command may mention parameters that this trial
    // does not have, and only the space declares their names.
    if !search.space.contains(&parameters) {
        search.space = with_values(&search.space, &parameters)?;
    }

    search.sampler = SamplerKind::Random;
    search.start = vec![parameters.clone()];
    search.limit.trials = Some(1);
    search.limit.time = None;
    search.limit.forgiven = 0;
    search.from = Vec::new();
    search.confirm = None;

    search.scheduler = match (search.scheduler, early_end) {
        // These schedulers determine the value of a single trial, so the repeat keeps them. But
        // they would end a trial that a user has continued beyond their verdict.
        (scheduler @ (SchedulerKind::Plateau { .. } | SchedulerKind::Wilcoxon { .. }), _)
            if !has_stages =>
        {
            scheduler
        }
        // Lowering `train.epochs` would change the learning rate schedule, so a single rung ends
        // the trial instead.
        (_, Some(max)) => SchedulerKind::Asha {
            min: max,
            max,
            eta: 2,
        },
        (_, None) => SchedulerKind::None,
    };

    let first = spec.sampler()?.suggest_many(0, 1);
    matches!(&first[..], [Suggestion::Trial(suggested)] if *suggested == parameters).then_some(spec)
}

/// Makes `space` contain `values`. If an edit has moved a range so that it excludes its value, the
/// range is replaced with that single value.
fn with_values(space: &Space, values: &Assignment) -> Option<Space> {
    let mut parameters = space.parameters().to_vec();
    for parameter in &mut parameters {
        if let Some(value) = values.get(&parameter.name)
            && !parameter.range.contains(value)
        {
            parameter.range = Range::Choice {
                values: vec![value.clone()],
                ordered: false,
            };
        }
    }
    Space::new(parameters).ok()
}
