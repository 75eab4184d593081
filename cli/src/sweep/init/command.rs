//! `init -- COMMAND`: runs a command in a copy of the project, and writes down what the run has shown.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use bonfire_client::sweep::job;
use bonfire_client::{Error, text};
use bonfire_domain::spec::Program;
use bonfire_launch::parameter_file::ParameterFile;
use bonfire_launch::python::install_module;
use bonfire_launch::variables::{Variables, worker_variables};
use serde_json::json;

use super::cargo::CargoProgram;
use super::checkpoints;
use super::copy::{ProjectCopy, looks_secret};
use super::metrics::{self, Metric};
use super::options::Options;
use super::page::{Page, list, quoted};
use super::survey::{Setting, Survey, Way};
use crate::connect::signals::Signals;
use crate::output::{note, warn_always};
use crate::sweep::rehearse::{ABSOLUTE_PATHS, Scratch};

const MARK: &str = "BONFIRE_SURVEY";
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
const TRIALS: u32 = 20;
/// Datasets may consist of JSON files, so only so many are searched for settings.
const SETTINGS_FILES_MAX: usize = 20;

pub(super) async fn draft(command: &[String], limit: Duration) -> Result<Page, Error> {
    let cargo = CargoProgram::find(command)?;
    let command = cargo.as_ref().map_or(command, |cargo| &cargo.command);
    let mut signals = Signals::watch()?;
    warn_always(ABSOLUTE_PATHS);
    let scratch = Scratch::new(MARK)?;
    let copy = ProjectCopy::make(scratch.path.join("work"), cargo.is_some())
        .map_err(|error| Error::failed(format!("cannot copy this folder: {error}")))?;
    if let Some(first) = copy.left_out.first() {
        note(&format!(
            "the copy lacks large files, such as {}, because `unshare` cannot make read-only views here; give the script their absolute paths",
            first.display()
        ));
    }
    note(&format!(
        "running the command until it has evaluated and saved twice, for at most {}; Ctrl-C ends it sooner",
        text::seconds(limit.as_secs_f64())
    ));
    let mut words: Vec<_> = copy
        .launcher
        .iter()
        .cloned()
        .chain(command.iter().map(OsString::from))
        .collect();
    // The copy lacks Cargo's folder.
    if cargo.is_some()
        && let Ok(binary) = std::path::absolute(&command[0])
    {
        words[copy.launcher.len()] = binary.into();
    }
    let observed = observe(&words, &scratch.path, limit, &mut signals).await;
    let (mut survey, status) =
        observed.map_err(|error| Error::invalid(format!("cannot run {}: {error}", command[0])))?;
    scratch.kill_all();
    copy.complete(&mut survey);
    let saved = checkpoints::guess(&survey, |path| copy.work.join(path).exists());
    let found = metrics::guess(&survey, saved.first().map_or(0, |first| first.saves));
    let mut page = Page::new(&job::name(command));
    if let Some(status) = status.filter(|status| !status.success()) {
        let problem = format!(
            "the command has failed ({status}): {}",
            survey.lines.back().map_or("", String::as_str)
        );
        if found.first().is_none_or(|objective| objective.count < 2) {
            return Err(Error::failed(problem).hint(
                "make it run by hand first; like a trial, the copy has neither .git nor .env, and files beyond 512 MiB are read-only",
            ));
        }
        page.todo(problem);
    }
    if let Some(old) = survey.read.iter().find(|path| {
        checkpoints::looks_like_weights(path)
            && (saved.is_empty() || survey.written.contains_key(*path))
    }) {
        page.todo(format!("the script has read {old}. If that file is from an earlier run, move it away and run init again"));
    }
    add_settings_of_files(&mut survey);
    let source: String = command
        .iter()
        .filter(|word| word.ends_with(".py"))
        .filter_map(|path| fs::read_to_string(path).ok())
        .collect();
    let mut options = Options::guess(command, &survey, &source);
    let is_outside = saved
        .first()
        .is_some_and(|first| first.pattern.starts_with('/'));
    if (saved.is_empty() || is_outside) && survey.own_saves == 0 {
        options.resume.clear();
    }
    if let Some(cargo) = &cargo {
        cargo.describe(&mut page);
    }
    page.line(format!("command: {}", options.command()));
    copy.describe(&survey, &mut page);
    describe_variables(&survey, &mut page);
    match saved.first().and_then(|first| first.paths.first()) {
        _ if survey.own_saves > 0 => {}
        None => page.todo("no checkpoint was seen, so an interrupted trial begins again: let the script save, and set checkpoint.files"),
        Some(path) if is_outside => page.todo(format!("all trials would overwrite {path}: let the script save to a relative path, and set checkpoint.files")),
        Some(path) => {
            page.seen(format!("checkpoint: {{ files: {} }}", list(saved.iter().map(|one| &one.pattern))), &format!("it wrote {path}"));
            if options.resume.is_empty() {
                page.todo("no option that resumes was found. Unless the script finds its checkpoint itself, add one to command, such as [--resume, \"{resume}\"]");
            }
        }
    }
    if survey.gpus > 0 {
        page.line(format!("resources: {{ gpu: {} }}", survey.gpus));
    }
    describe_search(&found, &options, &mut page);
    Ok(page)
}

/// Also returns how the command has ended, if it has.
async fn observe(
    command: &[OsString],
    scratch: &Path,
    limit: Duration,
    signals: &mut Signals,
) -> io::Result<(Survey, Option<ExitStatus>)> {
    install_module(scratch)?;
    let work = scratch.join("work");
    let mut variables = Variables(worker_variables());
    variables.0.retain(|name, _| !name.starts_with("BONFIRE_"));
    variables.add_import_path(scratch);
    let create = |name| {
        File::options()
            .append(true)
            .create(true)
            .open(scratch.join(name))
    };
    let output = create("output")?;
    create("notes")?;
    let mut child = variables.command(&command[0].to_string_lossy());
    child
        .args(&command[1..])
        .current_dir(&work)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    // Half a run does not belong in the team's trackers.
    child.envs([
        ("WANDB_MODE", "offline"),
        ("WANDB_ERROR_REPORTING", "false"),
        ("MLFLOW_ALLOW_FILE_STORE", "true"),
        ("PYTHONUNBUFFERED", "1"),
    ]);
    let mut child = child
        .env("MLFLOW_TRACKING_URI", scratch.join("mlruns"))
        .env(MARK, scratch)
        .env("PWD", &work)
        .spawn()?;
    let mut output = FileTail::open(&scratch.join("output"))?;
    let mut notes = FileTail::open(&scratch.join("notes"))?;
    let mut survey = Survey::default();
    let began = Instant::now();
    let mut next_search = Instant::now();
    loop {
        let is_stopped = tokio::time::timeout(LOOK_INTERVAL, signals.next())
            .await
            .is_ok();
        let status = child.try_wait()?;
        notes
            .lines()?
            .lines()
            .for_each(|line| survey.add_note(line));
        for line in output.lines()?.lines() {
            note(&text::log_line(line.rsplit('\r').next().unwrap_or(line)));
            survey.add_line(line);
        }
        if is_stopped || status.is_some() || began.elapsed() > limit {
            return Ok((survey, status));
        }
        // A long output takes time to search, which the script needs more.
        if Instant::now() >= next_search {
            let since = Instant::now();
            if has_shown_enough(&survey, &work) {
                return Ok((survey, None));
            }
            next_search = Instant::now() + since.elapsed() * 10;
        }
    }
}

fn has_shown_enough(survey: &Survey, work: &Path) -> bool {
    let saved = checkpoints::guess(survey, |path| work.join(path).exists());
    // A save is whole, with its further files, when the next step or the next save has begun.
    let whole = saved.first().map_or(0, |first| {
        first
            .steps
            .range(..survey.steps)
            .count()
            .max(first.saves.saturating_sub(1))
    });
    whole.max(survey.own_saves) >= 2
        && metrics::guess(survey, whole)
            .first()
            .is_some_and(|objective| objective.count >= 2 && objective.is_of_validation())
}

/// A growing file, and the beginning of its last line.
struct FileTail(File, Vec<u8>);

impl FileTail {
    fn open(path: &Path) -> io::Result<FileTail> {
        Ok(FileTail(File::open(path)?, Vec::new()))
    }

    fn lines(&mut self) -> io::Result<String> {
        self.0.read_to_end(&mut self.1)?;
        let end = self
            .1
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |at| at + 1);
        Ok(String::from_utf8_lossy(self.1.drain(..end).as_slice()).into_owned())
    }
}

/// A file counts if it has the learning rate. Others describe a model or a dataset.
fn add_settings_of_files(survey: &mut Survey) {
    let mut paths: Vec<_> = survey
        .read
        .iter()
        .filter(|path| {
            [".yaml", ".yml", ".json"]
                .iter()
                .any(|end| path.ends_with(end))
        })
        .collect();
    paths.sort_by_key(|path| (path.ends_with(".json"), path.len()));
    for path in paths.into_iter().take(SETTINGS_FILES_MAX) {
        let Ok(file) = ParameterFile::read(path.as_ref()) else {
            continue;
        };
        let numbers = || {
            file.values()
                .filter_map(|(key, text)| Some((key, text.parse::<f64>().ok()?)))
        };
        if survey.rate.is_none() || numbers().any(|(_, number)| Some(number) == survey.rate) {
            survey
                .settings
                .extend(numbers().map(|(key, number)| Setting {
                    name: key.to_owned(),
                    value: json!(number),
                    way: Way::File,
                    flags: vec![path.clone()],
                }));
        }
    }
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

fn describe_search(found: &[Metric], options: &Options, page: &mut Page) {
    match found.first().map(|objective| objective.channel.as_str()) {
        None => page.todo(r"no metric was recognised: write one such as metrics: { loss: 'loss (\S+)' }, and name it in search.objective"),
        Some("") => {
            page.line("metrics:");
            found.iter().for_each(|one| page.seen(format!("  {}: {}", quoted(&one.name), quoted(&one.pattern)), &one.evidence));
        }
        Some(channel @ ("tensorboard" | "wandb")) => page.line(format!("metrics: {channel}")),
        Some(_) => {}
    }
    if let Some(file) = &options.file {
        page.line(format!("parameter_file: {}", quoted(file)));
    }
    page.line("search:");
    if let Some(objective) = found.first() {
        let goal = if objective.is_maximized() {
            "maximize"
        } else {
            "minimize"
        };
        let line = format!(
            "  objective: {{ metric: {}, goal: {goal} }}",
            quoted(&objective.name)
        );
        if objective.channel.is_empty() {
            page.line(line)
        } else {
            page.seen(line, &objective.evidence)
        }
        if !objective.is_of_validation() {
            page.todo(format!("{} may be a metric of the training rows: choose one of the validation as the objective", objective.name));
        }
    }
    if options.parameters.is_empty() {
        return page.todo("no usual hyperparameter was found: add search.parameters and search.limit, and arguments such as \"--lr={lr}\"");
    }
    page.line(format!("  limit: {{ trials: {TRIALS} }}\n  parameters:"));
    for parameter in &options.parameters {
        page.seen(
            format!("    {}: {}", quoted(&parameter.name), parameter.range),
            &parameter.evidence,
        );
    }
    let values: Vec<_> = options
        .parameters
        .iter()
        .map(|one| format!("{}: {}", quoted(&one.name), one.value))
        .collect();
    page.seen(
        format!("  start: [{{ {} }}]", values.join(", ")),
        "the first trial has the present values",
    );
}
