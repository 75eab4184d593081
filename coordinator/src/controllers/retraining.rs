//! The controller that advances all retrainings. [`bonfire_domain::leader::retraining`] decides
//! each step; this module proposes the resulting commands and stores the records.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use bonfire_domain::admission::Stage;
use bonfire_domain::leader::retraining::{
    self, DeploymentSituation, Package, Retraining, RetrainingStep, RolloutSettings, decide,
    remove_job,
};
use bonfire_domain::messages::command::Command;
use bonfire_domain::messages::effect::Refusal;
use bonfire_domain::model::origin::Origin;
use bonfire_domain::spec::Spec;
use bonfire_records::{
    Deployment, ModelWrite, Pair, Retrain, RetrainEffect, RolloutState, RolloutWrite, RunsError,
    ServingWrite, Write, WriteResult,
};
use rusqlite::Connection;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use crate::app::{App, AppError};
use crate::controllers::admission::{admit, describe};
use crate::controllers::pools::PoolsHandle;
use crate::observe::clock::Clock;
use crate::tracking::runs::Runs;

/// Pause after a reconcile pass that found nothing to do.
const RECONCILE_PAUSE: Duration = Duration::from_millis(250);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// A deployment as it was read from the database at one moment.
#[derive(Clone)]
pub(crate) struct StoredDeployment {
    pub(crate) deployment: Deployment,
    pub(crate) retrainings: Vec<Retraining>,
    /// The version of the model that this deployment serves.
    served: Option<i64>,
    /// Some deployment of this model names no alias or version, and so serves the newest version.
    is_newest_served: bool,
    pub(crate) rollout: Option<retraining::Rollout>,
}

impl StoredDeployment {
    pub(crate) fn read(
        db: &Connection,
        deployment: Deployment,
    ) -> Result<StoredDeployment, RunsError> {
        let rollout = match bonfire_records::rollout(db, &deployment.model) {
            Err(RunsError::Refused(_)) => None,
            result => Some(result?),
        };

        let serves_newest =
            |other: &Deployment| other.model == deployment.model && other.spec.selector().is_none();
        let is_newest_served = bonfire_records::deployments(db)?.iter().any(serves_newest);

        Ok(StoredDeployment {
            is_newest_served,
            retrainings: Retraining::read_all(&deployment.retrainings),
            served: deployment.version(db)?,
            rollout: rollout.map(|rollout| {
                let last = rollout.events.last().map_or("", |event| &event.what);
                let end = match rollout.state.name() {
                    state if state == last => format!("the new version was {state}"),
                    state => format!("the new version was {state}: {last}"),
                };
                retraining::Rollout {
                    version: rollout.version,
                    is_promoted: rollout.state == RolloutState::Promoted,
                    end: (!rollout.is_open()).then_some(end),
                }
            }),
            deployment,
        })
    }

    /// A new retraining; `None` if an earlier retraining has not ended.
    pub(crate) fn wanted(&self, cause: &str, time: i64) -> Option<Retraining> {
        Retraining::wanted(&self.retrainings, cause, self.served, time)
    }

    /// Stores a new or changed retraining. Returns false if the retrainings have changed since they
    /// were read.
    pub(crate) async fn write(
        &self,
        runs: &Runs,
        retraining: Retraining,
        effect: Option<RetrainEffect>,
    ) -> Result<bool, RunsError> {
        let deployment = &self.deployment.name;
        let number = retraining.number;
        let state = retraining.state;
        let reason = retraining.reason.clone();
        let ended_without_replacing = retraining.has_ended() && !retraining.replaced;

        let retrainings = retraining.after(&self.retrainings);
        let write = ServingWrite::Retrain {
            deployment: deployment.clone(),
            revision: self.deployment.revision,
            retrainings: retrainings
                .iter()
                .map(|retraining| json!(retraining))
                .collect(),
            with: effect.map(Box::new),
        };
        let is_stored = runs.write(Write::Serving(write)).await? != WriteResult::Nothing;

        if is_stored && ended_without_replacing {
            tracing::warn!(
                deployment,
                number,
                reason,
                "a retraining has not replaced the model"
            );
        } else if is_stored {
            tracing::info!(deployment, number, ?state, "a retraining has taken a step");
        }
        Ok(is_stored)
    }
}

/// The sweep of the latest retraining, while that retraining is still training. A deployment's
/// document shows it under the key `retraining`.
pub(crate) fn current_sweep(deployment: &Deployment) -> Option<String> {
    let last = Retraining::read_all(&deployment.retrainings).pop()?;
    if last.has_ended() || last.version.is_some() {
        return None;
    }
    last.sweep
}

/// The handles of the leader that retraining needs.
pub(crate) struct Retrainer {
    pub(crate) app: App,
    pub(crate) runs: Runs,
    pub(crate) clock: Clock,
    pub(crate) pools: PoolsHandle,
}

impl Retrainer {
    /// Runs until the coordinator stops or no longer leads. The next leader continues from the
    /// stored records.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let reconcile_loop = async {
            let mut is_first_pass = true;
            loop {
                match self.reconcile(is_first_pass).await {
                    Ok(true) => continue,
                    Ok(false) => is_first_pass = false,
                    Err(error) => tracing::debug!(%error, "cannot look after the retrainings now"),
                }
                tokio::time::sleep(RECONCILE_PAUSE).await;
            }
        };
        stop.run_until_cancelled(reconcile_loop).await;
    }

    /// One reconcile pass: takes the next step of each deployment. Returns whether any step was
    /// taken.
    ///
    /// - `should_adopt`: whether to create records for the retrainings that an earlier version of
    ///   bonfire has started. That version only stored the sweep's name. This is only done at the
    ///   start: a name that appears later comes from an old CLI that still runs that retraining.
    async fn reconcile(&self, should_adopt: bool) -> Outcome<bool> {
        // The workers of a CLI command such as `bonfire run` are only for that command's sweep, so
        // such a coordinator does not retrain.
        if self.app.read_local(|view| view.is_for_command).await? {
            return Ok(false);
        }

        let deployments = self.runs.read(read_deployments_with_retrainings).await?;

        let mut has_acted = false;
        for stored in deployments {
            let sweep = &stored.deployment.retraining;
            has_acted |= match stored.wanted("command", self.clock.milliseconds()) {
                Some(retraining) if should_adopt && !sweep.is_empty() => {
                    stored
                        .write(&self.runs, retraining.adopt(sweep), None)
                        .await?
                }
                _ => self.advance(&stored).await?,
            };
        }

        Ok(has_acted)
    }

    /// Takes the next step of one deployment. Returns whether a step was taken.
    async fn advance(&self, stored: &StoredDeployment) -> Outcome<bool> {
        let Some(last) = stored.retrainings.last() else {
            return Ok(false);
        };

        let (removal, step) = self.decide(stored.clone()).await?;
        let has_removed = match removal {
            Some(command) => self.propose(command).await?.is_ok(),
            None => false,
        };
        let time = self.clock.milliseconds();
        let model = stored.deployment.model.clone();

        let (retraining, effect) = match step {
            None => return Ok(has_removed),
            Some(RetrainingStep::Resume(command)) => {
                return Ok(self.propose(command).await?.is_ok());
            }
            Some(RetrainingStep::Submit(command)) => match self.submit(command, stored).await? {
                Ok(()) => return Ok(true),
                Err(reason) => (last.end(reason, time), None),
            },
            Some(RetrainingStep::Store(next)) => (next, None),
            Some(RetrainingStep::Register(next, package)) => {
                (next, Some(register(model, package, time)))
            }
            Some(RetrainingStep::RollOut(next, settings)) => {
                (next, Some(roll_out(model, settings, time)))
            }
        };

        Ok(match stored.write(&self.runs, retraining, effect).await {
            Err(RunsError::Refused(refusal)) => {
                let ended = last.end(refusal.message, time);
                stored.write(&self.runs, ended, None).await?
            }
            result => result?,
        })
    }

    /// Returns the command that removes the sweep of a retraining task that is no longer needed,
    /// and the next step of the latest retraining.
    async fn decide(
        &self,
        stored: StoredDeployment,
    ) -> Result<(Option<Command>, Option<RetrainingStep>), AppError> {
        let spec = Retrain::read(stored.deployment.retrain.as_ref()).spec;
        let origin = Origin {
            git: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            system: format!("{} {}", std::env::consts::OS, std::env::consts::ARCH),
        };

        self.app
            .read_local(move |view| {
                let situation = DeploymentSituation {
                    cluster: view.cluster,
                    name: &stored.deployment.name,
                    deployment: &stored.deployment.spec,
                    spec: spec.as_deref(),
                    served: stored.served,
                    is_newest_served: stored.is_newest_served,
                    rollout: stored.rollout.as_ref(),
                    origin: &origin,
                    at: view.time.wall,
                };

                let retrainings = &stored.retrainings;
                let removal = retrainings
                    .iter()
                    .find_map(|retraining| remove_job(retraining, &situation));
                let step = retrainings.last().and_then(|last| decide(last, &situation));
                (removal, step)
            })
            .await
    }

    /// Admits and proposes a sweep of a retraining: its search, its refit or one of its tasks. The
    /// inner error says why the sweep is refused.
    ///
    /// The spec is checked as a change of the spec that the user has applied, not as a new spec. So
    /// a problem that only the newest rows cause does not block a retraining whose trials can run.
    /// An example is a new class with a single row.
    async fn submit(
        &self,
        command: Command,
        stored: &StoredDeployment,
    ) -> Result<Result<(), String>, AppError> {
        let applied_spec = Retrain::read(stored.deployment.retrain.as_ref()).spec;
        if let Command::SubmitSweep { spec, dataset, .. } = &command
            && let Ok(spec) = Spec::from_canonical(spec)
            && let Some(Ok(applied_spec)) = applied_spec.as_deref().map(Spec::from_canonical)
        {
            let stage = Stage::Changed(Arc::new(applied_spec));
            if let Err(problems) = admit(&self.app, &self.pools, spec, stage, *dataset).await? {
                return Ok(Err(describe(&problems)));
            }
        }

        Ok(match self.propose(command).await? {
            // If the name is taken, the next reconcile pass tries another name.
            Ok(()) | Err(Refusal::NameTaken { .. }) => Ok(()),
            Err(refusal) => Err(refusal.to_string()),
        })
    }

    async fn propose(&self, command: Command) -> Result<Result<(), Refusal>, AppError> {
        match self.app.propose(command).await {
            Ok(_) => Ok(Ok(())),
            Err(AppError::Refused(refusal)) => Ok(Err(refusal)),
            Err(error) => Err(error),
        }
    }
}

fn read_deployments_with_retrainings(db: &Connection) -> Result<Vec<StoredDeployment>, RunsError> {
    bonfire_records::deployments(db)?
        .into_iter()
        .filter(|deployment| {
            !deployment.retrainings.is_empty() || !deployment.retraining.is_empty()
        })
        .map(|deployment| StoredDeployment::read(db, deployment))
        .collect()
}

fn register(model: String, package: Package, time: i64) -> RetrainEffect {
    RetrainEffect::Register(ModelWrite::CreateVersion {
        name: model,
        source: package.source,
        run: package.run,
        description: String::new(),
        tags: package
            .tags
            .into_iter()
            .map(|(key, value)| Pair { key, value })
            .collect(),
        time,
    })
}

fn roll_out(model: String, settings: RolloutSettings, time: i64) -> RetrainEffect {
    RetrainEffect::RollOut(RolloutWrite::Start {
        model,
        alias: settings.alias,
        version: settings.version,
        steps: settings.steps,
        shadow: settings.shadow,
        differ: f64::from(settings.differ) / 100.0,
        step_time_ms: settings.step_time_ms.map(u64::cast_signed),
        time,
        user: String::new(),
    })
}
