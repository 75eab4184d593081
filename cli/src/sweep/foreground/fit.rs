//! Checks that the workers of a fleet, or those that its pools can get, are able to run a sweep.

use std::time::Duration;

use bonfire_client::{Error, ErrorKind, documents};
use bonfire_domain::admission::fit;
use bonfire_domain::model::unschedulable::Unschedulable;
use bonfire_domain::spec::{DeviceSpec, Spec};
use bonfire_domain::view::{FleetDocument, PoolDocument};
use bonfire_launch::container::runtime::Engine;
use tokio::time::Instant;

use super::Foreground;
use crate::connect::local::RETRY_PAUSE;
use crate::output::hint;

/// Time for local workers to join.
const JOIN_MAX: Duration = Duration::from_secs(10);
/// The same for a spec that needs a GPU. A worker tests its GPUs before it joins.
const JOIN_WITH_GPUS_MAX: Duration = Duration::from_secs(300);

impl Foreground {
    /// Checks that a worker of the fleet can run a program, a custom model or a model that needs
    /// LibTorch. A fleet without workers may get them later. Other models are only checked against
    /// local workers, and wait otherwise.
    ///
    /// # Errors
    /// What the workers lack.
    pub async fn check_fit(&self, spec: &Spec) -> Result<(), Error> {
        if self.pools.is_some() {
            return self.check_own_pools(spec).await;
        }

        // The workers of this command would wait for the engine.
        if self.workers.is_some() && spec.has_image() {
            let found = tokio::task::spawn_blocking(Engine::connect).await;
            found
                .map_err(|e| e.to_string())
                .flatten()
                .map_err(Error::failed)?;
        }

        let spec = &mut spec.clone();
        if let Some(program) = &mut spec.program {
            program.account = self.link.fleet.hello().await?.account;
        }

        let resources = &spec.resources;
        let needs_special_worker = fit::needs_special_worker(spec);
        let runs_anywhere = resources.gpu == 0.0
            && resources.slots == 1
            && resources.memory.is_none()
            && resources.labels.is_empty()
            && !needs_special_worker
            && !matches!(spec.train.device, DeviceSpec::Cuda(_));
        if runs_anywhere || (self.workers.is_none() && !needs_special_worker) {
            return Ok(());
        }

        let began = Instant::now();
        let join_max = if resources.gpu > 0.0 {
            JOIN_WITH_GPUS_MAX
        } else {
            JOIN_MAX
        };
        let local_workers = match self.workers {
            Some(_) => usize::from(self.local.size.workers.unwrap_or(1)),
            None => 0,
        };

        loop {
            let fleet: FleetDocument = documents::get(&self.link.fleet, documents::FLEET).await?;
            let Some(fits) = fit::capacity_on_workers(spec, &fleet) else {
                return Ok(());
            };
            if self.workers.is_none() && fit::fits_any_known_worker(spec, &fleet) {
                return Ok(());
            }

            let possible: usize = fits.iter().flatten().sum();
            let wanted = usize::from(resources.workers);
            if possible >= wanted {
                return Ok(());
            }

            if fits.len() < local_workers && began.elapsed() < join_max {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }

            let wanted = usize::from(resources.min_workers());
            if possible >= wanted {
                return Ok(());
            }

            if possible > 0 {
                let text = format!(
                    "resources.workers: a trial needs {wanted} workers at once, but there is only room for {possible}"
                );
                return Err(Error::invalid(text)
                    .hint("use fewer workers, or a fleet that has more (--coordinator ADDR)"));
            }

            if let Some(skip) = fit::lack(fits) {
                let hint = match &skip {
                    Unschedulable::NoWorkerWithModel { .. } => {
                        "run the program that contains this model instead of bonfire"
                    }
                    Unschedulable::UnusableGpu { .. } => {
                        "bonfire worker check tests the GPUs of a machine"
                    }
                    Unschedulable::NoWorkerWithFolder { .. } => {
                        "work on a disk that the workers share, or run in a copy, without --here"
                    }
                    Unschedulable::NoWorkerWithAccounts | Unschedulable::NoAccount => {
                        "ask the operator of the fleet"
                    }
                    Unschedulable::NoWorkerWithTorch => "build bonfire with --features torch",
                    _ => {
                        "change resources or train.device, or use a fleet that has them (--coordinator ADDR)"
                    }
                };

                let text = format!("no worker here can run it: {skip}");
                let mut holds = fleet.workers.iter().flat_map(|worker| &worker.set_aside);
                let driver = holds.find(|hold| hold.state == "no-driver" && resources.gpu > 0.0);
                let hint = driver
                    .and_then(|hold| hold.reason.as_deref())
                    .unwrap_or(hint);
                return Err(Error::invalid(text).hint(hint));
            }

            return Ok(());
        }
    }

    /// Says which build could train a built-in network on this machine's GPU, if the workers of
    /// this command cannot.
    pub async fn advise_on_build(&self, spec: &Spec) {
        let trains_here = self.workers.is_some() && self.pools.is_none();
        // Programs, custom models and LibTorch have builds of their own, and trees use no GPU.
        let could_use_cuda = !fit::needs_special_worker(spec) && !spec.model.is_trees();
        if trains_here
            && could_use_cuda
            && let Some(advice) = bonfire_worker::advice_on_cuda().await
        {
            hint(advice);
        }
    }

    /// Checks that a pool of this command offers what the spec needs, and can use its cluster. One
    /// that is only busy is waited for.
    async fn check_own_pools(&self, spec: &Spec) -> Result<(), Error> {
        loop {
            let fleet: FleetDocument = documents::get(&self.link.fleet, documents::FLEET).await?;
            if fleet.pools.iter().all(|pool| pool.state != "starting") {
                let problem = |pool: &PoolDocument| {
                    pool.check_fit(spec)
                        .err()
                        .or(pool.reason.clone().filter(|_| pool.state == "unreachable"))
                };
                return check_pools(&fleet.pools, problem).map_err(|mut failure| {
                    failure.kind = ErrorKind::Invalid;
                    failure
                });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns an error if the pools of this command bring no workers for a sweep.
    ///
    /// # Errors
    /// The reason.
    pub(super) async fn check_workers(&self, sweep: &str) -> Result<(), Error> {
        if self.workers.is_none() || self.pools.is_none() {
            return Ok(());
        }
        let fleet: FleetDocument = documents::get(&self.link.fleet, documents::FLEET).await?;
        check_pools(&fleet.pools, |pool| match pool.unsuitable.get(sweep) {
            Some(reason) => Some(reason.clone()),
            // A cluster that refuses further jobs may take some when these have ended.
            None if pool.state == "paused" && pool.jobs.is_empty() => pool.reason.clone(),
            None => None,
        })
    }
}

/// Returns an error if each of the pools has a problem.
fn check_pools(
    pools: &[PoolDocument],
    problem: impl Fn(&PoolDocument) -> Option<String>,
) -> Result<(), Error> {
    let describe = |pool: &PoolDocument| {
        let lines: String = pool
            .last_lines
            .iter()
            .map(|line| format!("\n  {line}"))
            .collect();
        Some(format!("pool {}: {}{lines}", pool.pool, problem(pool)?))
    };
    match pools.iter().map(describe).collect::<Option<Vec<String>>>() {
        Some(problems) => Err(Error::failed(format!(
            "no worker can be started: {}",
            problems.join("\n")
        ))
        .hint("correct the file of --pool or the spec; --resume continues a sweep that has begun")),
        None => Ok(()),
    }
}
