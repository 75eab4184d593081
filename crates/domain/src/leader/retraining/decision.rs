//! Decides the next step of a retraining.
//!
//! A leader may repeat any step when it does not know whether the step has happened. A sweep is
//! submitted with a request ID derived from the retraining's record, so the log creates the sweep
//! only once. A model version is registered in the same write that stores the record, and that
//! write is refused if the record has changed since it was read.

use serde_json::json;

use super::{Data, Package, Retraining, RetrainingTask, State};
use crate::cluster::{Cluster, Sweep, SweepState};
use crate::id::{Digest, WallMs};
use crate::messages::command::{Command, SweepAction};
use crate::model::origin::Origin;
use crate::spec::{DeploymentSpec, Notify, RETRAINING_TAG, Spec, check};

/// The percentage of differing predictions at which a rollout is rolled back, unless labels have
/// shown that the new version is better.
const DIFFER_PERCENT: u8 = 10;

/// What the leader knows about a deployment.
pub struct DeploymentSituation<'a> {
    pub cluster: &'a Cluster,
    pub name: &'a str,
    pub deployment: &'a DeploymentSpec,
    /// The canonical spec of `monitor.on_drift.run`.
    pub spec: Option<&'a str>,
    /// The version that the deployment serves now.
    pub served: Option<i64>,
    /// Whether this or another deployment always serves the newest version of the model.
    pub is_newest_served: bool,
    /// The newest rollout of the model.
    pub rollout: Option<&'a Rollout>,
    pub origin: &'a Origin,
    pub at: WallMs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rollout {
    pub version: i64,
    pub is_promoted: bool,
    /// How the rollout ended; `None` while it is in progress.
    pub end: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RolloutSettings {
    pub alias: String,
    pub version: i64,
    /// The canary's shares of traffic, in percent.
    pub steps: Vec<u8>,
    pub differ: u8,
    pub shadow: bool,
    pub step_time_ms: Option<u64>,
}

/// One step of a retraining. If a step is refused for any reason but a name conflict, the
/// retraining ends with that reason.
#[derive(Clone, Debug, PartialEq)]
pub enum RetrainingStep {
    Submit(Command),
    /// The only step that may be refused without consequences.
    Resume(Command),
    Store(Retraining),
    /// Registers a model version and, in the same write, stores the record with that version's
    /// number.
    Register(Retraining, Package),
    /// Stores the record, and starts a rollout in the same write.
    RollOut(Retraining, RolloutSettings),
}

/// Returns the retraining's next step, or `None` if there is nothing to do now.
pub fn decide(retraining: &Retraining, now: &DeploymentSituation<'_>) -> Option<RetrainingStep> {
    let step = match retraining.state {
        State::Wanted | State::Judging => run_job(retraining, now),
        State::Packaging => {
            check_may_register(retraining, now).and_then(|()| run_job(retraining, now))
        }
        State::Chosen | State::Judged => start_sweep(retraining, now),
        State::Searching | State::Refitting => await_sweep(retraining, now),
        State::Packaged => register(retraining, now),
        State::Registered => roll_out(retraining, now),
        State::RollingOut => Ok(await_rollout(retraining, now)),
        State::Ended => Ok(None),
    };
    step.unwrap_or_else(|reason| Some(RetrainingStep::Store(retraining.end(reason, now.time()))))
}

/// The command that stops or deletes the sweep of a job that is no longer needed. A failed sweep is
/// kept for its log.
pub fn remove_job(retraining: &Retraining, now: &DeploymentSituation<'_>) -> Option<Command> {
    let jobs = [
        RetrainingTask::Choose,
        RetrainingTask::Judge,
        RetrainingTask::Package,
    ]
    .into_iter();
    let mut done = jobs.filter(|job| retraining.job() != Some(*job));
    done.find_map(|job| {
        let sweep = now.sweep(retraining, job.name())?;
        let action = match sweep.state {
            SweepState::Running | SweepState::Paused => SweepAction::Cancel { save: false },
            SweepState::Completed | SweepState::Cancelled => SweepAction::Delete,
            SweepState::Stopping { .. } | SweepState::Failed => return None,
        };
        Some(now.control(sweep, action))
    })
}

/// The next step, nothing to do, or the reason why the retraining ends.
type RetrainingDecision = Result<Option<RetrainingStep>, String>;

impl RetrainingTask {
    fn name(self) -> &'static str {
        match self {
            RetrainingTask::Choose => "choose",
            RetrainingTask::Judge => "judge",
            RetrainingTask::Package => "package",
        }
    }
}

impl DeploymentSituation<'_> {
    fn time(&self) -> i64 {
        i64::try_from(self.at.0).unwrap_or(i64::MAX)
    }

    /// Derives the request ID of a sweep. `purpose` distinguishes the sweeps of a retraining.
    fn request(&self, retraining: &Retraining, purpose: &str) -> u64 {
        let name = self.name;
        let number = retraining.number;
        let started = retraining.started;
        let digest = Digest::of(format!("{name} {number} {started} {purpose}").as_bytes());
        u64::from_str_radix(&digest.hex()[..16], 16).unwrap_or_default()
    }

    fn sweep(&self, retraining: &Retraining, purpose: &str) -> Option<&Sweep> {
        let request = self.request(retraining, purpose);
        self.cluster.sweep_requested(request)
    }

    fn submit(&self, request: u64, spec: &Spec, dataset: Option<Digest>) -> RetrainingStep {
        RetrainingStep::Submit(Command::SubmitSweep {
            request,
            // The name contains the log index, so a name conflict only delays the start.
            name: format!("{}-{}", spec.name, self.cluster.applied().0),
            spec: spec.canonical(),
            dataset,
            origin: self.origin.clone(),
            at: self.at,
        })
    }

    fn control(&self, sweep: &Sweep, action: SweepAction) -> Command {
        let sweep = sweep.id;
        let at = self.at;
        Command::ControlSweep { sweep, action, at }
    }

    fn stored_spec(&self) -> Result<Spec, String> {
        let none = "the deployment no longer has monitor.on_drift";
        Spec::from_canonical(self.spec.ok_or(none)?).map_err(|_| {
            "the spec of monitor.on_drift.run cannot be read: apply the deployment again".to_owned()
        })
    }

    /// Fails if the served version has changed. The new version was only compared with the version
    /// served earlier, and must not replace a user's later choice.
    fn check_served(&self, retraining: &Retraining) -> Result<(), String> {
        match self.served {
            served if served == retraining.served => Ok(()),
            Some(served) => Err(format!("version {served} has taken over meanwhile")),
            None => Err(format!("{} no longer exists", self.deployment.model)),
        }
    }
}

fn run_job(retraining: &Retraining, now: &DeploymentSituation<'_>) -> RetrainingDecision {
    let Some(job) = retraining.job() else {
        return Ok(None);
    };
    let Some(sweep) = now.sweep(retraining, job.name()) else {
        let spec = job_spec(retraining, job, now)?;
        let request = now.request(retraining, job.name());
        return Ok(Some(now.submit(request, &spec, None)));
    };

    match sweep.state {
        // A command such as `run` pauses the sweeps that it finds in its data directory.
        SweepState::Paused => Ok(Some(RetrainingStep::Resume(
            now.control(sweep, SweepAction::Resume),
        ))),
        _ if sweep.state.is_terminal() => Err(describe_end(sweep)),
        _ => Ok(None),
    }
}

fn job_spec(
    retraining: &Retraining,
    job: RetrainingTask,
    now: &DeploymentSituation<'_>,
) -> Result<Spec, String> {
    let name = now.name;
    let spec = json!({
        "kind": "sweep",
        "version": 1,
        "name": format!("retrain-{name}-{}", job.name()),
        "command": ["bonfire", "deployment", "job", "--", name, retraining.number.to_string()],
        "files": [],
        "retry": { "attempts": 3, "lost": 1_000 },
        "tracking": { "tags": { RETRAINING_TAG: name } },
    });

    let mut spec = check(spec.to_string().as_bytes(), &[]).map_err(|problems| {
        problems
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("; ")
    })?;

    // The workers that may train the model also have the binary that a custom model needs.
    spec.resources.labels = now.stored_spec()?.resources.labels;
    Ok(spec)
}

fn describe_end(sweep: &Sweep) -> String {
    let name = &sweep.name;
    let state = sweep.state.name();
    match &sweep.reason {
        Some(reason) => format!("{name} is {state}: {reason}"),
        None => format!("{name} is {state}"),
    }
}

/// Submits the search or the refit that a job has prepared. Programs and addresses only come from
/// the spec that a user has applied.
fn start_sweep(retraining: &Retraining, now: &DeploymentSituation<'_>) -> RetrainingDecision {
    if let Some(comparison) = retraining.comparison.as_ref().filter(|c| !c.is_better()) {
        let metric = &comparison.metric;
        return Err(if comparison.is_worse() {
            format!("the new model has a worse {metric}")
        } else {
            format!(
                "the held-out rows cannot tell the two models apart by their {metric}, so the served one stays"
            )
        });
    }

    let is_search = retraining.state == State::Chosen;
    let purpose = if is_search { "search" } else { "refit" };
    if let Some(sweep) = now.sweep(retraining, purpose) {
        let name = Some(sweep.name.clone());
        return Ok(Some(RetrainingStep::Store(if is_search {
            Retraining {
                sweep: name,
                ..retraining.in_state(State::Searching)
            }
        } else {
            Retraining {
                refit: name,
                ..retraining.in_state(State::Refitting)
            }
        })));
    }

    let unreadable = || format!("a worker has sent a spec for the {purpose} that cannot be read");
    let next = retraining.next.as_ref().ok_or_else(unreadable)?;
    let mut spec = Spec::from_canonical(&next.spec).map_err(|_| unreadable())?;
    let stored = now.stored_spec()?;
    if spec.program != stored.program {
        return Err("the deployment was applied with another program meanwhile".to_owned());
    }

    if is_search {
        spec.tracking = stored.tracking;
    } else {
        spec.tracking.notify = Notify::default();
        let tags = &mut spec.tracking.tags;
        tags.retain(|key, _| !key.starts_with("bonfire."));
    }

    let request = now.request(retraining, purpose);
    Ok(Some(now.submit(request, &spec, next.dataset)))
}

fn await_sweep(retraining: &Retraining, now: &DeploymentSituation<'_>) -> RetrainingDecision {
    let name = retraining.last_sweep().unwrap_or_default();
    let sweep = now
        .cluster
        .sweep_named(name)
        .and_then(|id| now.cluster.sweep(id))
        .ok_or_else(|| format!("{name} is deleted"))?;

    let needs_refit = |data: &Data| data.held_out.is_some() || data.served_is_refitted;
    let is_refitted = retraining.data.iter().any(needs_refit);
    let next = match sweep.state {
        SweepState::Completed if retraining.state == State::Searching && is_refitted => {
            State::Judging
        }
        SweepState::Completed => State::Packaging,
        _ if sweep.state.is_terminal() => return Err(describe_end(sweep)),
        _ => return Ok(None),
    };
    Ok(Some(RetrainingStep::Store(retraining.in_state(next))))
}

/// Refuses a doubtful model if registering would serve it: the servers of a deployment without an
/// alias switch to every newly registered version.
fn check_may_register(
    retraining: &Retraining,
    now: &DeploymentSituation<'_>,
) -> Result<(), String> {
    let model = &now.deployment.model;
    let sweep = retraining.last_sweep().unwrap_or_default();
    match retraining.doubt() {
        Some(doubt) if now.is_newest_served => Err(format!(
            "the new model {doubt}; to serve it anyway: bonfire model register {sweep} {model}"
        )),
        _ => Ok(()),
    }
}

fn register(retraining: &Retraining, now: &DeploymentSituation<'_>) -> RetrainingDecision {
    now.check_served(retraining)?;
    check_may_register(retraining, now)?;

    let package = retraining
        .package
        .clone()
        .ok_or("the files of the new version are unknown")?;

    let registered = match now.deployment.selector() {
        Some(_) => retraining.in_state(State::Registered),
        None => Retraining {
            replaced: true,
            ..retraining.end("the servers switch to the newest version", now.time())
        },
    };
    Ok(Some(RetrainingStep::Register(registered, package)))
}

fn roll_out(retraining: &Retraining, now: &DeploymentSituation<'_>) -> RetrainingDecision {
    now.check_served(retraining)?;
    let settings = now.deployment.selector().zip(now.deployment.on_drift());
    let ((alias, on_drift), version) = settings
        .zip(retraining.version)
        .ok_or("the deployment no longer has an alias and monitor.on_drift")?;

    // In shadow mode, a version answers no client until a user promotes the version.
    let shadow = on_drift.shadow.unwrap_or(false);
    if let Some(doubt) = retraining.doubt().filter(|_| !shadow) {
        let model = now.deployment.model.split('@').next().unwrap_or_default();
        let command = match retraining.other_classes {
            // A canary release would roll the version back because its predictions differ.
            Some(_) => format!("model alias {model}@{version} {alias}"),
            None => format!("deploy {model}@{version} --alias {alias}"),
        };
        return Err(format!(
            "version {version} {doubt}; to serve it anyway: bonfire {command}"
        ));
    }

    if now.rollout.is_some_and(|rollout| rollout.end.is_none()) {
        return Ok(None); // a model has one rollout at a time
    }

    let is_better = retraining.comparison.iter().any(|c| c.is_better());
    let differ = if is_better { 100 } else { DIFFER_PERCENT };
    let settings = RolloutSettings {
        alias: alias.to_owned(),
        version,
        steps: on_drift.canary(),
        differ: on_drift.differ.unwrap_or(differ),
        shadow,
        step_time_ms: on_drift.step_time.map(|time| time.0),
    };

    let rolling_out = retraining.in_state(State::RollingOut);
    Ok(Some(RetrainingStep::RollOut(rolling_out, settings)))
}

fn await_rollout(retraining: &Retraining, now: &DeploymentSituation<'_>) -> Option<RetrainingStep> {
    let is_own = |rollout: &&Rollout| Some(rollout.version) == retraining.version;
    let (replaced, reason) = match now.rollout.filter(is_own) {
        Some(rollout) => (rollout.is_promoted, rollout.end.as_deref()?),
        None => (now.served == retraining.version, "its rollout has ended"),
    };
    let ended = retraining.end(reason, now.time());
    Some(RetrainingStep::Store(Retraining { replaced, ..ended }))
}
