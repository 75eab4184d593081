//! `validate --rehearse`: runs a trial in a temporary fleet, kills its worker after a checkpoint,
//! and continues on a new worker.

mod evidence;
mod scratch;
mod verdict;

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use bonfire_client::logs::LogReader;
use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::submit;
use bonfire_client::{Error, documents, text};
use bonfire_domain::messages::command::TrialAction;
use bonfire_domain::search::SchedulerKind;
use bonfire_domain::spec::{Spec, parameter_names};
use bonfire_domain::view::{SweepStatus, TrialStatus};
use bonfire_proto::wire::ControlTrial;
use serde_json::json;

use self::evidence::Start;
pub use self::scratch::Scratch;
use self::verdict::judge;
use super::spec;
use super::survey::checkpoints;
use crate::args::Global;
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{note, print_result, warn, warn_always};

pub const ABSOLUTE_PATHS: &str =
    "the command runs in a copy, but what it writes to absolute paths is really written";
/// See `bonfire_rehearsal.py`.
const MARK: &str = "BONFIRE_REHEARSAL";
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// A worker on this machine takes a trial within this time, if it has what the trial needs.
const PLACEMENT_MAX: Duration = Duration::from_secs(90);

struct Stage<'a> {
    link: &'a Link,
    scratch: &'a Scratch,
    spec: &'a Spec,
    sweep: String,
    limit: Duration,
}

/// Dropping it kills the worker, whose executors then end their programs and containers.
struct RehearsalWorker(Child);

impl Drop for RehearsalWorker {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// `limit`: for each start.
pub async fn rehearse(global: &Global, mut file: SpecFile, limit: Duration) -> Outcome {
    if file
        .spec
        .program
        .iter()
        .any(|program| program.here.is_some())
    {
        return Err(Error::invalid("a rehearsal always runs in a copy")
            .hint("add --set workdir=shared, and replace {trial} by a name"));
    }

    let mut signals = Signals::watch()?;
    spec::warn(&file);
    warn_always(ABSOLUTE_PATHS);
    let scratch = Scratch::new(MARK)?;
    reduce(&mut file.spec, &scratch);
    let data = Some(scratch.path.join("fleet"));

    let own = Global {
        coordinator: Vec::new(),
        token: None,
        token_file: None,
        data,
        is_from_environment: false,
        only_reads: false,
        ..global.clone()
    };
    let link = Link::open(&own, IfMissing::Create).await?;
    let play = async {
        let sweep = submit::submit(&link.fleet, &spec::prepare(&link, &file).await?).await?;
        let stage = Stage {
            link: &link,
            scratch: &scratch,
            spec: &file.spec,
            sweep,
            limit,
        };
        Ok::<_, Error>((
            stage.play().await?,
            documents::sweep(&link.fleet, &stage.sweep).await?.warnings,
        ))
    };

    let ((first, second, other), warnings) = tokio::select! {
        played = play => played?,
        () = signals.next() => return Err(Error::failed("interrupted")),
    };
    warnings.iter().for_each(|warning| warn(&warning.text));
    let doubts = [
        evidence::doubtful_objective(&file.spec, &first),
        other
            .as_ref()
            .and_then(|other| evidence::unseen_effects(&first, other)),
    ];
    doubts.iter().flatten().for_each(|doubt| warn(doubt));

    let checks = judge(
        &file.spec,
        &first,
        second.as_ref(),
        other.as_ref(),
        &warnings,
    );
    let passed = checks.iter().all(|check| check.passed != Some(false));
    print_result(
        &json!({ "passed": passed, "checks": checks, "warnings": warnings }),
        || {
            let lines = checks.iter().map(|check| {
                let result = check
                    .passed
                    .map_or("skipped", |passed| if passed { "ok" } else { "FAILED" });
                let remedy = check
                    .remedy
                    .as_ref()
                    .map(|remedy| format!("         next: {remedy}\n"))
                    .unwrap_or_default();
                format!(
                    "{result:<9}{}: {}\n{remedy}",
                    check.title,
                    text::visible(&check.seen)
                )
            });
            format!(
                "{}{} has {} the rehearsal",
                lines.into_iter().collect::<String>(),
                file.path.display(),
                if passed { "passed" } else { "failed" }
            )
        },
    )?;
    Ok(if passed { Exit::Done } else { Exit::Failed })
}

/// Leaves two trials, one after the other, which need nothing of a real fleet and tell nobody.
fn reduce(spec: &mut Spec, scratch: &Scratch) {
    let has_parameters = !parameter_names(spec).is_empty();
    if let Some(search) = &mut spec.search {
        search.limit.trials = Some(1 + u32::from(has_parameters));
        search.limit.parallel = Some(1);
        search.limit.time = None;
        search.scheduler = SchedulerKind::None;
        search.confirm = None;
        search.from = Vec::new();
    }
    if let Some(program) = &mut spec.program {
        program
            .env
            .insert(MARK.to_owned(), scratch.path.display().to_string());
        program
            .env
            .insert("WANDB_MODE".to_owned(), "offline".to_owned());
        program.env_names.retain(|name| name != "WANDB_MODE");
        program.reads_in_place = !program.data_files.is_empty();
    }
    spec.objective.stop_at = None;
    spec.tracking.notify = Default::default();
    spec.resources.labels = Default::default();
    spec.retry.attempts = 1;
    spec.retry.lost = spec.retry.lost.max(1);
    spec.checkpoint.keep_last = 4;
}

impl Stage<'_> {
    /// The first start, the one after the kill, and that of another trial.
    async fn play(&self) -> Result<(Start, Option<Start>, Option<Start>), Error> {
        let has_objective = self.spec.has_objective();
        let began = Instant::now();
        let is_saved = |start: &Start| {
            start
                .saved
                .values()
                .any(|value| value.is_some() || !has_objective)
                || start.saved.len().min(start.values.len()) >= 4
        };

        note("1/3 training until the third checkpoint");
        let mut worker = self.worker("first")?;
        // After three epochs, it shows if a script begins with the first one again. Long epochs are
        // not worth that.
        let first = self
            .watch(0, None, |start| {
                is_saved(start)
                    && (start.saved.len() >= verdict::SAVES_TO_TELL
                        || began.elapsed() > self.limit / 3)
            })
            .await?;
        let _ = File::create(self.scratch.path.join("killed"));

        let mut second = None;
        if first.end.is_none() && !first.saved.is_empty() {
            note("2/3 killing the worker, and continuing in another folder");
            drop(worker);
            self.scratch.kill_all();
            let _ = bonfire_launch::files::remove_all(&self.scratch.path.join("first"));
            worker = self.worker("second")?;
            second = Some(self.watch(0, Some(&first), is_saved).await?);
        }

        let mut other = None;
        if !parameter_names(self.spec).is_empty() && !first.values.is_empty() {
            note("3/3 training with other parameters");
            // Fails if the trial has ended by itself.
            let _ = self
                .link
                .fleet
                .control_trial(ControlTrial {
                    trial: format!("{}/0", self.sweep),
                    action: TrialAction::Stop,
                })
                .await;
            other = Some(
                self.watch(1, None, |start| {
                    start.differs_from(&first)
                        || (start.values.len() >= first.values.len() && start.has_moved())
                })
                .await?,
            );
        }

        drop(worker);
        Ok((first, second, other))
    }

    fn worker(&self, name: &str) -> Result<RehearsalWorker, Error> {
        let path = &self.scratch.path;
        let resources = &self.spec.resources;
        let address = self
            .link
            .local()
            .map(crate::connect::local::LocalCoordinator::address)
            .unwrap_or_default();
        let slots = (u32::from(resources.workers) * u32::from(resources.slots)).to_string();

        let started = std::env::current_exe().and_then(|binary| {
            let mut command = Command::new(binary);
            command.args([
                "worker",
                "--coordinator",
                &address,
                "--address=127.0.0.1",
                "--idle=1m",
                "--name",
                name,
                "--slots",
                &slots,
            ]);
            command
                .arg("--token-file")
                .arg(path.join("fleet/token"))
                .arg("--data")
                .arg(path.join(name))
                .env_remove(crate::connect::TOKEN);
            command
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
        });

        started
            .map(RehearsalWorker)
            .map_err(|error| Error::failed(format!("cannot start a worker: {error}")))
    }

    /// Follows a trial until it has shown enough, has ended, or its time is over. `killed`: the
    /// start that it continues.
    async fn watch(
        &self,
        number: u32,
        killed: Option<&Start>,
        is_enough: impl Fn(&Start) -> bool,
    ) -> Result<Start, Error> {
        let fleet = &self.link.fleet;
        let name = format!("{}/{number}", self.sweep);
        let began = Instant::now();
        let mut start = Start::default();
        let earlier = killed.map_or(0, |first| first.attempts);
        let notes = || fs::read_to_string(self.scratch.path.join("notes")).unwrap_or_default();
        let old_notes = notes().lines().count();

        while start.end.is_none() && !is_enough(&start) {
            tokio::time::sleep(LOOK_INTERVAL).await;
            let sweep = documents::sweep(fleet, &self.sweep).await?;
            let trial = documents::trial(fleet, &name).await.ok();
            let has_ended = trial
                .as_ref()
                .map_or(sweep.state != SweepStatus::Running, |trial| {
                    matches!(
                        trial.row.state,
                        TrialStatus::Completed | TrialStatus::Failed
                    )
                });

            if let Some((trial, attempt)) = trial
                .as_ref()
                .and_then(|trial| Some((trial, trial.attempt_history.get(earlier)?)))
            {
                start.attempts = trial.attempt_history.len();
                start.from_step = attempt.from_step;
                start.parameters = trial.row.parameters.clone();
                let is_own =
                    |time: &str| documents::seconds(time) >= documents::seconds(&attempt.started);
                start.saved.extend(
                    trial
                        .checkpoints
                        .iter()
                        .filter(|saved| is_own(&saved.written))
                        .map(|saved| (saved.step, saved.value)),
                );
                // This fails until the objective has its first value.
                let mut points = documents::metrics(
                    fleet,
                    &name,
                    std::slice::from_ref(&self.spec.objective.metric),
                )
                .await;
                start.values.clear();
                while let Ok(points) = &mut points
                    && let Ok(Some(batch)) = points.next().await
                {
                    let own = batch.iter().filter(|point| {
                        point.key == self.spec.objective.metric
                            && point.time.as_deref().is_none_or(is_own)
                    });
                    start.values.extend(own.filter_map(|point| point.value));
                }
            } else if began.elapsed() > PLACEMENT_MAX {
                let reasons = documents::why(fleet, &name)
                    .await
                    .map(|why| why.reasons.join("; "))
                    .ok()
                    .or(sweep.reason.clone());
                let error = Error::failed(format!(
                    "the trial does not start on this machine: {}",
                    reasons.unwrap_or_default()
                ));
                return Err(error.hint("ask for less, for example with --set resources.gpu=0"));
            }

            if has_ended {
                start.end = Some(
                    trial
                        .filter(|trial| trial.row.state == TrialStatus::Failed)
                        .and_then(|trial| trial.row.reason)
                        .map_or(Ok(()), Err),
                );
            } else if began.elapsed() > self.limit {
                start.is_late = true;
                break;
            }
        }

        notes()
            .lines()
            .skip(old_notes)
            .skip_while(|line| !line.starts_with(r#"{"folder""#))
            .for_each(|line| start.survey.add_note(line));

        if number == 0 && killed.is_none() {
            start.written = checkpoints::candidates(&start.survey, true);
        }

        for line in LogReader::default()
            .all(fleet, &name)
            .await
            .unwrap_or_default()
        {
            start.survey.add_line(line.text.as_bytes());
        }

        let new: Vec<_> = notes()
            .lines()
            .skip(old_notes)
            .filter_map(|line| serde_json::from_str::<evidence::OptimizerStepNote>(line).ok())
            .collect();
        start.notes = new.into_iter().skip_while(|note| !note.is_first).collect();
        Ok(start)
    }
}
