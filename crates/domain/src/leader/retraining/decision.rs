//! Decides the next step of a retraining.
//!
//! A leader may repeat any step when it does not know whether the step has happened. A sweep is
//! submitted with a request ID derived from the retraining's record, so the log creates the sweep
//! only once. A model version is registered in the same write that stores the record, and that
//! write is refused if the record has changed since it was read.

use itertools::Itertools;
use serde_json::json;

use super::{Data, Package, Retraining, RetrainingTask, State};
use crate::cluster::{Cluster, Sweep, SweepState};
use crate::id::{Digest, WallMs};
use crate::messages::command::{Command, SweepAction};
use crate::model::origin::Origin;
use crate::spec::{DeploymentSpec, Notify, RETRAINING_TAG, Spec, check};

/// A rollout is rolled back if this percentage of its predictions differs from the served
/// version's. This does not apply if labels have shown that the new version is better.
const DIFFERING_PERCENT_MAX: u8 = 10;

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
    /// The percentage of differing predictions at which the rollout is rolled back.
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
pub fn decide(
    retraining: &Retraining,
    situation: &DeploymentSituation<'_>,
) -> Option<RetrainingStep> {
    let step = match retraining.state {
        State::Wanted | State::Judging => run_job(retraining, situation),
        State::Packaging => {
            check_may_register(retraining, situation).and_then(|()| run_job(retraining, situation))
        }
        State::Chosen | State::Judged => start_sweep(retraining, situation),
        State::Searching | State::Refitting => await_sweep(retraining, situation),
        State::Packaged => register(retraining, situation),
        State::Registered => roll_out(retraining, situation),
        State::RollingOut => Ok(await_rollout(retraining, situation)),
        State::Ended => Ok(None),
    };
    step.unwrap_or_else(|reason| {
        Some(RetrainingStep::Store(
            retraining.end(reason, situation.time()),
        ))
    })
}

/// The command that stops or deletes the sweep of a job that is no longer needed. A failed sweep is
/// kept for its log.
pub fn remove_job(retraining: &Retraining, situation: &DeploymentSituation<'_>) -> Option<Command> {
    let jobs = [
        RetrainingTask::Choose,
        RetrainingTask::Judge,
        RetrainingTask::Package,
    ];
    let mut not_awaited = jobs
        .into_iter()
        .filter(|job| retraining.job() != Some(*job));
    not_awaited.find_map(|job| {
        let sweep = situation.sweep(retraining, job.name())?;
        let action = match sweep.state {
            SweepState::Running | SweepState::Paused => SweepAction::Cancel { save: false },
            SweepState::Completed | SweepState::Cancelled => SweepAction::Delete,
            SweepState::Stopping { .. } | SweepState::Failed => return None,
        };
        Some(situation.control(sweep, action))
    })
}

/// The next step, nothing to do, or the reason why the retraining ends.
type RetrainingDecision = Result<Option<RetrainingStep>, String>;

impl RetrainingTask {
    fn name(self) -> &'static str {
        self.into()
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
            // The name contains the log index. After a name conflict, the next try therefore has
            // a new name.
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
        let missing = "the deployment no longer has monitor.on_drift";
        Spec::from_canonical(self.spec.ok_or(missing)?).map_err(|_| {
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

fn run_job(retraining: &Retraining, situation: &DeploymentSituation<'_>) -> RetrainingDecision {
    let Some(job) = retraining.job() else {
        return Ok(None);
    };
    let Some(sweep) = situation.sweep(retraining, job.name()) else {
        let spec = job_spec(retraining, job, situation)?;
        let request = situation.request(retraining, job.name());
        return Ok(Some(situation.submit(request, &spec, None)));
    };

    match sweep.state {
        // A command such as `run` pauses the sweeps that it finds in its data directory.
        SweepState::Paused => Ok(Some(RetrainingStep::Resume(
            situation.control(sweep, SweepAction::Resume),
        ))),
        _ if sweep.state.is_terminal() => Err(describe_end(sweep)),
        _ => Ok(None),
    }
}

fn job_spec(
    retraining: &Retraining,
    job: RetrainingTask,
    situation: &DeploymentSituation<'_>,
) -> Result<Spec, String> {
    let name = situation.name;
    let spec = json!({
        "kind": "sweep",
        "version": 1,
        "name": format!("retrain-{name}-{}", job.name()),
        "command": ["bonfire", "deployment", "job", "--", name, retraining.number.to_string()],
        "files": [],
        "retry": { "attempts": 3, "lost": 1_000 },
        "tracking": { "tags": { RETRAINING_TAG: name } },
    });

    let mut spec =
        check(spec.to_string().as_bytes(), &[]).map_err(|problems| problems.iter().join("; "))?;

    // The workers that may train the model also have the binary that a custom model needs.
    spec.resources.labels = situation.stored_spec()?.resources.labels;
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

/// Submits the search or the refit that a job has prepared. A worker has written that spec, so its
/// program and its webhook URLs are not trusted: these only come from the spec that a user applied.
fn start_sweep(retraining: &Retraining, situation: &DeploymentSituation<'_>) -> RetrainingDecision {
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
    if let Some(sweep) = situation.sweep(retraining, purpose) {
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
    let stored = situation.stored_spec()?;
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

    let request = situation.request(retraining, purpose);
    Ok(Some(situation.submit(request, &spec, next.dataset)))
}

fn await_sweep(retraining: &Retraining, situation: &DeploymentSituation<'_>) -> RetrainingDecision {
    let name = retraining.last_sweep().unwrap_or_default();
    let sweep = situation
        .cluster
        .sweep_by_name(name)
        .ok_or_else(|| format!("{name} is deleted"))?;

    let needs_refit = |data: &Data| data.held_out.is_some() || data.served_is_refitted;
    let must_refit = retraining.data.iter().any(needs_refit);
    let next = match sweep.state {
        SweepState::Completed if retraining.state == State::Searching && must_refit => {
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
    situation: &DeploymentSituation<'_>,
) -> Result<(), String> {
    let model = &situation.deployment.model;
    let sweep = retraining.last_sweep().unwrap_or_default();
    match retraining.why_not_to_serve() {
        Some(doubt) if situation.is_newest_served => Err(format!(
            "the new model {doubt}; to serve it anyway: bonfire model register {sweep} {model}"
        )),
        _ => Ok(()),
    }
}

fn register(retraining: &Retraining, situation: &DeploymentSituation<'_>) -> RetrainingDecision {
    situation.check_served(retraining)?;
    check_may_register(retraining, situation)?;

    let package = retraining
        .package
        .clone()
        .ok_or("the files of the new version are unknown")?;

    let alias = situation.deployment.selector();
    let registered = match alias {
        Some(_) => retraining.in_state(State::Registered),
        None => Retraining {
            replaced: true,
            ..retraining.end("the servers switch to the newest version", situation.time())
        },
    };
    Ok(Some(RetrainingStep::Register(registered, package)))
}

fn roll_out(retraining: &Retraining, situation: &DeploymentSituation<'_>) -> RetrainingDecision {
    situation.check_served(retraining)?;
    let settings = situation
        .deployment
        .selector()
        .zip(situation.deployment.on_drift());
    let ((alias, on_drift), version) = settings
        .zip(retraining.version)
        .ok_or("the deployment no longer has an alias and monitor.on_drift")?;

    // In shadow mode, a version answers no client until a user promotes the version.
    let shadow = on_drift.shadow.unwrap_or(false);
    if !shadow && let Some(doubt) = retraining.why_not_to_serve() {
        let model = situation
            .deployment
            .model
            .split('@')
            .next()
            .unwrap_or_default();
        let command = match retraining.other_classes {
            // Suggest moving the alias directly: a canary release would roll the version back,
            // because its predictions differ.
            Some(_) => format!("model alias {model}@{version} {alias}"),
            None => format!("deploy {model}@{version} --alias {alias}"),
        };
        return Err(format!(
            "version {version} {doubt}; to serve it anyway: bonfire {command}"
        ));
    }

    if situation
        .rollout
        .is_some_and(|rollout| rollout.end.is_none())
    {
        return Ok(None); // a model has one rollout at a time
    }

    let is_better = retraining.comparison.iter().any(|c| c.is_better());
    let differ = if is_better {
        100
    } else {
        DIFFERING_PERCENT_MAX
    };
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

fn await_rollout(
    retraining: &Retraining,
    situation: &DeploymentSituation<'_>,
) -> Option<RetrainingStep> {
    let is_own = |rollout: &&Rollout| Some(rollout.version) == retraining.version;
    let (replaced, reason) = match situation.rollout.filter(is_own) {
        Some(rollout) => (rollout.is_promoted, rollout.end.as_deref()?),
        None => (
            situation.served == retraining.version,
            "its rollout has ended",
        ),
    };
    let ended = retraining.end(reason, situation.time());
    Some(RetrainingStep::Store(Retraining { replaced, ..ended }))
}
