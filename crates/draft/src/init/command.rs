//! `init -- COMMAND`: runs a command in a copy of the project, and writes down what the run has
//! shown and what is open.

use std::time::{Duration, Instant};

use bonfire_client::sweep::job;
use bonfire_client::{Error, Reporter, text};
use bonfire_domain::spec::Program;
use bonfire_launch::variables::{Variables, worker_variables};
use tokio_util::sync::CancellationToken;

use super::cargo::CargoProgram;
use super::copy::looks_secret;
use super::objective::Objectives;
use super::observe::Observer;
use super::options::{self, Arguments};
use super::page::{Page, list, quoted};
use super::{parameters, resume, terminal};
use crate::ABSOLUTE_PATHS;
use crate::survey::contents::Content;
use crate::survey::{Survey, checkpoints, metrics};

/// - `limit`: for the first start, and once more for all further starts.
/// - `stop`: ends the starts early.
///
/// # Errors
/// The project cannot be built or copied, or the command fails.
pub async fn draft(
    command: &[String],
    limit: Duration,
    reporter: Reporter,
    stop: CancellationToken,
) -> Result<Page, Error> {
    let cargo = CargoProgram::find(command, reporter)?;
    let command = cargo.as_ref().map_or(command, |cargo| &cargo.command);
    reporter.alert(ABSOLUTE_PATHS);
    let mut observer = Observer::new(cargo.is_some(), reporter, stop)?;
    if let Some(first) = observer.copy.left_out.first() {
        reporter.note(&format!(
            "the copy lacks large files, such as {}, because `unshare` cannot make read-only views here; give the script their absolute paths",
            first.display()
        ));
    }
    reporter.note(&format!(
        "running the command until it has evaluated and saved twice, for at most {}; Ctrl-C ends it sooner, and leaves the options unchecked",
        text::seconds(limit.as_secs_f64())
    ));
    let began = Instant::now();
    let first = observer
        .first_start(command, limit, has_shown_enough)
        .await
        .map_err(|error| Error::invalid(format!("cannot run {}: {error}", command[0])))?;
    let survey = &first.survey;
    let saved = checkpoints::candidates(survey, true);
    let checkpoint = checkpoints::likeliest(&saved);
    let found = metrics::candidates(survey);
    let objective = found.first().filter(|first| first.is_measure());
    let mut page = Page::new(&job::name(command));
    if let Some(problem) = first.failure() {
        if objective.is_none_or(|objective| objective.readings.len() < 2) {
            if terminal::is_needed(&mut observer, command, began.elapsed()).await {
                let problem = format!(
                    "the script needs a terminal, and trials have none. Without one, {problem}"
                );
                return Err(Error::failed(problem).hint("let the script run without a terminal: ask no questions, and take the width from shutil.get_terminal_size()"));
            }
            return Err(Error::failed(problem).hint("make it run by hand first; like a trial, the copy has neither .git nor .env, and files beyond 512 MiB are read-only"));
        }
        page.todo(problem);
    }
    if let Some(old) = survey.read.iter().find(|path| {
        checkpoints::looks_like_weights(path)
            && (objective.is_none() || survey.written.contains_key(*path))
    }) {
        page.todo(format!("the script has read {old}. If that file is from an earlier run, move it away and run init again"));
    }

    let settings = options::settings(command, survey);
    let given = options::FirstRun {
        command,
        survey,
        settings: &settings,
        objective,
    };
    // This comes first, since it needs the files of the first start.
    let mut restart = resume::check(&mut observer, &given, &saved).await;
    let parameters = parameters::check(&mut observer, &given).await;
    let mut objectives = Objectives::new(&found);
    if objectives.has_unproven()
        && let Some(varied) = parameters.vary(&mut observer, &given, &objectives).await
    {
        objectives.keep_results(&varied);
    }
    restart.compare(&mut observer, &given, &first).await;

    let mut arguments = Arguments::escaped(command);
    for one in &parameters.searched {
        arguments.set(one.setting, &format!("{{{}}}", one.setting.name));
    }
    restart.add_to(&mut arguments);
    if let Some(cargo) = &cargo {
        cargo.describe(&mut page);
    }
    page.line(format!("command: {}", arguments.yaml()));
    observer.copy.describe(survey, &mut page);
    describe_variables(survey, &mut page);
    restart.describe(&saved, survey.own_saves > 0, &mut page);
    if survey.gpus > 0 {
        page.line(format!("resources: {{ gpu: {} }}", survey.gpus));
    }
    if let Some(file) = parameters.file() {
        page.line(format!("parameter_file: {}", quoted(file)));
    }
    let saves = checkpoint.map_or(0, |one| one.saves);
    objectives.describe(&found, saves, &mut page);
    if saves == 1 && first.status.is_some() && objective.is_some_and(|one| one.evaluations() > 1) {
        page.todo("the script has saved only once. If it saves its last weights and not its best ones, add value: last to the objective");
    }
    parameters.describe(&given, &mut page);
    Ok(page)
}

fn has_shown_enough(survey: &Survey) -> bool {
    let saved = checkpoints::candidates(survey, false);
    // A save is whole, with its further files, when the next step or the next save has begun.
    let whole = saved
        .first()
        .filter(|first| first.content > Content::Text)
        .map_or(0, |first| {
            first
                .steps
                .range(..survey.steps)
                .count()
                .max(first.saves.saturating_sub(1))
        });
    whole.max(survey.own_saves) >= 2
        && metrics::candidates(survey)
            .iter()
            .any(|one| one.may_be_validation && one.is_named_validation() && one.evaluations() >= 2)
}

/// The variables of this shell that the script has read, and that a trial would not get.
fn describe_variables(survey: &Survey, page: &mut Page) {
    let shell = worker_variables();
    let usual = Variables::new(&Program::default(), &shell, 1)
        .map(|usual| usual.0)
        .unwrap_or_default();
    let lacking = survey.variables.iter().filter(|name| {
        shell.contains_key(*name)
            && !usual.contains_key(*name)
            && *name != "PWD"
            && !name.starts_with("BONFIRE_")
    });
    let (secrets, plain): (Vec<_>, Vec<_>) =
        lacking.partition(|name| looks_secret(name) || shell[*name].contains('@'));
    for (key, names) in [("env", plain), ("secrets", secrets)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty())
    {
        page.seen(
            format!("{key}: {}", list(names)),
            "the script has read these variables of your shell",
        );
    }
}
