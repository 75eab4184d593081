//! Carries out what the leader's pools decide ([`bonfire_domain::leader::pool`]).
//!
//! A pool asks a cluster, such as Slurm or Kubernetes, for *jobs*. Each job runs one worker, and
//! has its own access token. This module stores these tokens, and runs programs such as `sbatch`.
//! The stored tokens also tell a new leader which jobs exist; it *adopts* these jobs.

mod command;
mod kubernetes;
mod process;
mod site;
mod slurm;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::Now;
use bonfire_domain::leader;
use bonfire_domain::leader::pool::{ClusterError, JobState, Pools, Reply, Request};
use bonfire_domain::messages::order::Order;
use bonfire_domain::model::allocation::JOB_LABEL;
use bonfire_domain::view::PoolDocument;
use bonfire_proto::Token;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;

use crate::access::tokens::jobs::{self, JobChanges};
use crate::access::tokens::{Tokens, system_time};
use crate::app::{App, Input};
use crate::config::pools::PoolConfig;
use crate::replication::group::Coordinators;
use crate::replication::replicator::Replicator;
use site::Site;

/// Time between two reconcile passes of the pools.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// Time between two checks for jobs that other coordinators have stored. In a group of
/// coordinators, a new leader also waits this long before its first pass.
const ADOPT_PAUSE: Duration = Duration::from_secs(3);

/// A handle to the pools, for request handlers. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct PoolsHandle {
    documents: watch::Receiver<Vec<PoolDocument>>,
    controls: mpsc::Sender<Control>,
}

/// The controller's ends of the channels of a [`PoolsHandle`].
pub(crate) struct Channels {
    documents: watch::Sender<Vec<PoolDocument>>,
    controls: mpsc::Receiver<Control>,
}

#[derive(Debug)]
enum Control {
    Resume(String),
    /// End all jobs. The sender is dropped as a signal, once the pools' documents are updated.
    Release(tokio::sync::oneshot::Sender<()>),
}

impl PoolsHandle {
    pub(crate) fn new(configs: &[PoolConfig]) -> (PoolsHandle, Channels) {
        let initial = Pools::new(configs.iter().map(|config| config.settings.clone()), 0);
        let (sender, documents) = watch::channel(initial.documents(Now(0)));
        let (controls, receiver) = mpsc::channel(16);
        let channels = Channels {
            documents: sender,
            controls: receiver,
        };
        let handle = PoolsHandle {
            documents,
            controls,
        };
        (handle, channels)
    }

    pub(crate) fn documents(&self) -> Vec<PoolDocument> {
        self.documents.borrow().clone()
    }

    /// Resumes a paused pool. Returns whether a pool with this name exists.
    pub(crate) fn resume(&self, name: &str) -> bool {
        let exists = self.documents.borrow().iter().any(|pool| pool.pool == name);
        exists
            && self
                .controls
                .try_send(Control::Resume(name.to_owned()))
                .is_ok()
    }

    /// Ends all jobs, and waits until they are gone. Returns the jobs that are left after
    /// `timeout`.
    pub(crate) async fn release(&self, timeout: Duration) -> Vec<String> {
        let mut documents = self.documents.clone();
        let released = async {
            let (sender, received) = tokio::sync::oneshot::channel();
            // Without pools, nothing receives this message.
            let _ = self.controls.send(Control::Release(sender)).await;
            let _ = received.await;
            let is_empty =
                |pools: &Vec<PoolDocument>| pools.iter().all(|pool| pool.jobs.is_empty());
            let _ = documents.wait_for(is_empty).await;
        };
        let _ = tokio::time::timeout(timeout, released).await;

        self.documents()
            .into_iter()
            .flat_map(|pool| pool.jobs)
            .map(|job| job.job)
            .collect()
    }
}

/// Parameters of [`run`].
pub(crate) struct PoolsParts {
    pub(crate) app: App,
    pub(crate) tokens: Tokens,
    /// The data directory.
    pub(crate) data: Arc<Path>,
    /// The address on which this coordinator listens.
    pub(crate) address: SocketAddr,
    /// The group of coordinators, if there are several.
    pub(crate) nodes: Option<Coordinators>,
    pub(crate) replicator: Option<Replicator>,
}

/// Runs the pools until the coordinator stops or no longer leads. The jobs keep running, and the
/// next leader finds them.
pub(crate) async fn run(
    parts: PoolsParts,
    configs: Vec<PoolConfig>,
    channels: Channels,
    stop: CancellationToken,
) {
    if configs.is_empty() {
        return;
    }

    let seed = getrandom::u64().unwrap_or(system_time().0);
    let site = |config| Arc::new(Site::new(config, &parts));
    let controller = PoolController {
        pools: Pools::new(configs.iter().map(|config| config.settings.clone()), seed),
        sites: configs.into_iter().map(site).collect(),
        parts,
        calls: JoinSet::new(),
        inherited: BTreeSet::new(),
        started_at: Instant::now(),
    };
    stop.run_until_cancelled(controller.run(channels)).await;
}

struct PoolController {
    pools: Pools,
    sites: Vec<Arc<Site>>,
    parts: PoolsParts,
    /// Pending requests to clusters, each with the index of its pool.
    calls: JoinSet<(usize, Reply)>,
    /// Jobs that were already stored when this data directory was copied from another one. They may
    /// still work for the original fleet, so they are not stopped.
    inherited: BTreeSet<String>,
    started_at: Instant,
}

impl PoolController {
    async fn run(mut self, mut channels: Channels) {
        if self.parts.nodes.is_some() {
            tokio::time::sleep(ADOPT_PAUSE).await;
        }

        let mut ticks = tokio::time::interval(RECONCILE_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_adoption: Option<Instant> = None;
        loop {
            ticks.tick().await;
            if last_adoption.is_none_or(|time| time.elapsed() >= ADOPT_PAUSE) && self.adopt().await
            {
                last_adoption = Some(Instant::now());
            }

            // These senders are dropped at the end of the pass, after the documents are published.
            let mut release_waiters = Vec::new();
            while let Ok(control) = channels.controls.try_recv() {
                match control {
                    Control::Resume(name) => self.pools.resume(&name),
                    Control::Release(sender) => {
                        self.pools.release();
                        release_waiters.push(sender);
                    }
                }
            }

            while let Some(Ok((pool, reply))) = self.calls.try_join_next() {
                self.handle_reply(pool, reply);
            }

            // Decide only after the stored jobs are adopted, or the pools would request these jobs
            // again.
            if last_adoption.is_some() {
                self.decide().await;
            }

            channels
                .documents
                .send_replace(self.pools.documents(self.now()));
        }
    }

    fn now(&self) -> Now {
        Now(u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Adopts the stored jobs. Returns whether they could be read; if not, [`Tokens`] logs the
    /// error.
    async fn adopt(&mut self) -> bool {
        let data = self.parts.data.clone();
        let read = spawn_blocking(move || (jobs::stored(&data), jobs::inherited(&data)));
        let Ok((Ok(stored), Ok(inherited))) = read.await else {
            return false;
        };
        self.inherited = inherited;
        for (job, has_joined) in stored {
            self.pools.adopt(self.now(), &job, has_joined);
        }
        true
    }

    fn handle_reply(&mut self, pool: usize, reply: Reply) {
        if let Reply::Listed(Ok(jobs)) = &reply {
            for (job, state) in jobs {
                if let JobState::Evicted(eviction) = state {
                    let job = job.clone();
                    let eviction = eviction.clone();
                    // If the main loop's queue is full, this eviction is not counted.
                    let input = leader::Input::JobEvicted { job, eviction };
                    let _ = self.parts.app.try_send(Input::Leader(input));
                }
            }
        }

        if let Some(problem) = self.pools.receive(self.now(), pool, reply) {
            tracing::warn!(pool = self.sites[pool].config.settings.name, "{problem}");
        }
    }

    async fn decide(&mut self) {
        let app = &self.parts.app;
        let read = app.read(|view| {
            let connected_jobs: Vec<_> = view
                .cluster
                .workers()
                .filter(|worker| view.is_connected(worker.id()))
                .filter_map(|worker| worker.info.labels.get(JOB_LABEL).cloned())
                .collect();
            let situation = view.leader?.situation(view.cluster);
            Some((situation, connected_jobs))
        });

        let Ok(Some((situation, connected_jobs))) = read.await else {
            return;
        };

        let decision = self.pools.decide(self.now(), &situation);
        for worker in decision.keep {
            // If this order is lost, the next pass repeats it.
            let _ = app.try_send(Input::Order {
                worker,
                order: Order::Stay,
            });
        }

        // An inherited job belongs to this fleet once its worker has connected here.
        let mut changes = JobChanges::default();
        for job in connected_jobs {
            if self.inherited.remove(&job) {
                changes.joined.insert(job);
            }
        }

        let mut starting = Vec::new();
        for (pool, request) in decision.requests {
            let site = self.sites[pool].clone();
            match request {
                Request::List => {
                    self.calls
                        .spawn(async move { (pool, Reply::Listed(site.list().await)) });
                }
                Request::Stop { job, .. } if self.inherited.contains(&job) => {
                    tracing::warn!(
                        job,
                        "this job is left alone, because it was started from another copy of the data directory: if that fleet has ended, stop the job yourself"
                    );
                    let reply = Reply::Stopped {
                        job,
                        last_lines: String::new(),
                        result: Ok(()),
                    };
                    self.calls.spawn(async move { (pool, reply) });
                }
                Request::Stop { job, has_failed } => {
                    self.calls
                        .spawn(async move { (pool, site.stop(job, has_failed).await) });
                }
                Request::Start { job } => {
                    changes.created.push(job.clone());
                    starting.push((pool, job));
                }
                Request::MarkJoined { job } => drop(changes.joined.insert(job)),
                Request::Forget { job } => drop(changes.gone.insert(job)),
            }
        }

        let tokens = self.store_tokens(changes).await;
        for (number, (pool, job)) in starting.into_iter().enumerate() {
            let site = self.sites[pool].clone();
            let token = tokens
                .as_ref()
                .map(|tokens| tokens[number].clone())
                .map_err(|error| ClusterError::Broken(error.clone()));
            self.calls.spawn(async move {
                let result = async { site.start(&job, &token?).await }.await;
                (pool, Reply::Started { job, result })
            });
        }
    }

    /// Stores changes of the jobs' tokens, and returns the new tokens. If a token cannot be
    /// revoked, it stays stored. Its job is then adopted again, and the revocation is retried.
    async fn store_tokens(&self, changes: JobChanges) -> Result<Vec<Token>, String> {
        if changes.created.is_empty() && changes.joined.is_empty() && changes.gone.is_empty() {
            return Ok(Vec::new());
        }

        let data = self.parts.data.clone();
        let stored = spawn_blocking(move || jobs::store(&data, &changes, system_time())).await;
        let stored = stored.map_err(|e| e.to_string())?;
        let stored = stored.map_err(|e| format!("its token cannot be stored: {e}"))?;
        let (tokens, token_records): (Vec<_>, Vec<_>) = stored.into_iter().unzip();

        if let Some(replicator) = &self.parts.replicator
            && !token_records.is_empty()
            && !replicator.copy_tokens(&token_records).await
        {
            return Err("too few of the coordinators respond to store its token".to_owned());
        }

        let authority = self.parts.tokens.fleet().authority().map(str::to_owned);
        Ok(tokens
            .into_iter()
            .map(|token| token.with_authority(authority.clone()))
            .collect())
    }
}
