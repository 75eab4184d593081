//! The cluster of one pool: the command line of its workers, and the calls that are common to all
//! kinds of cluster.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use bonfire_domain::leader::pool::{ClusterError, JobState, Reply};
use bonfire_domain::model::allocation::JOB_LABEL;
use bonfire_proto::Token;
use itertools::Itertools;
use tokio::sync::Semaphore;

use super::PoolsParts;
use super::process::last_lines_of;
use crate::config::data_dir::create_private_dir;
use crate::config::pools::PoolConfig;
use crate::config::pools::kinds::Kind;

/// Maximum number of jobs of a pool that are started or stopped at a time.
const CALLS_MAX: usize = 8;
/// The prefix of a job's name in the cluster.
pub(super) const JOB_NAME_PREFIX: &str = "bonfire-";

/// The cluster on which one pool starts its jobs. Each job runs one worker.
pub(super) struct Site {
    pub(super) config: PoolConfig,
    /// The addresses of the coordinators, as workers reach them.
    coordinators: String,
    /// The folder for the output of jobs.
    logs: PathBuf,
    call_permits: Semaphore,
}

/// What a cluster needs to start a job.
pub(super) struct NewJob<'a> {
    pub(super) name: &'a str,
    /// The command line of the job's worker.
    pub(super) worker: Vec<String>,
    pub(super) token: &'a Token,
    /// The setting `offers.memory` of the pool: the memory of each worker, in bytes.
    pub(super) memory: Option<u64>,
    /// The file for the job's output.
    pub(super) log: PathBuf,
}

impl Site {
    pub(super) fn new(config: PoolConfig, parts: &PoolsParts) -> Site {
        if let Kind::Kubernetes(kubernetes) = &config.kind
            && let Some(resource) = kubernetes.unrequested_resource()
        {
            tracing::warn!(
                pool = config.settings.name,
                "the template asks for no {resource}, so workers compete with other pods for it: add resources.limits to its first container"
            );
        }

        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let group: Vec<String> = parts
            .nodes
            .iter()
            .flat_map(|nodes| nodes.addresses.values())
            .cloned()
            .collect();
        Site {
            coordinators: coordinators(
                config.coordinator.as_deref(),
                &group,
                parts.address,
                host.trim(),
            ),
            logs: parts.data.join("pools"),
            call_permits: Semaphore::new(CALLS_MAX),
            config,
        }
    }

    fn log(&self, job: &str) -> PathBuf {
        self.logs.join(format!("{job}.log"))
    }

    fn worker_command(&self, job: &str) -> Vec<String> {
        let settings = &self.config.settings;
        let offer = &settings.offer;
        let labels = offer
            .labels
            .iter()
            .map(|(key, value)| format!(",{key}={value}"));
        let mut words = self.config.worker.clone();
        words.extend([
            format!("--coordinator={}", self.coordinators),
            format!("--name={job}"),
            format!("--labels={JOB_LABEL}={job}{}", labels.collect::<String>()),
            format!("--slots={}", offer.slots),
            format!("--idle={}s", settings.idle_ms.div_ceil(1_000)),
        ]);

        // A container may see GPUs that it was not given, so a pool without GPUs turns them off.
        let has_gpu_flag = words.iter().any(|word| word.starts_with("--gpus"));
        if offer.gpus == 0 && !has_gpu_flag {
            words.push("--gpus=none".to_owned());
        }
        words
    }

    pub(super) async fn start(&self, job: &str, token: &Token) -> Result<(), ClusterError> {
        let _permit = self.call_permits.acquire().await;
        tracing::info!(pool = self.config.settings.name, job, "asking for a worker");
        create_private_dir(&self.logs).map_err(|e| ClusterError::Broken(e.to_string()))?;

        let job = NewJob {
            name: job,
            worker: self.worker_command(job),
            token,
            memory: self.config.settings.offer.memory,
            log: self.log(job),
        };
        match &self.config.kind {
            Kind::Slurm(slurm) => slurm.start(&job).await,
            Kind::Kubernetes(kubernetes) => kubernetes.start(&job).await,
            Kind::Command(commands) => commands.start(&job).await.map_err(ClusterError::Broken),
        }
    }

    /// The cluster's jobs, by the names that the pool has given them. May include jobs that are not
    /// this pool's.
    pub(super) async fn list(&self) -> Result<BTreeMap<String, JobState>, ClusterError> {
        match &self.config.kind {
            Kind::Slurm(_) => super::slurm::list().await,
            Kind::Kubernetes(kubernetes) => kubernetes.list(&self.config.settings.name).await,
            Kind::Command(_) => Ok(BTreeMap::new()),
        }
    }

    pub(super) async fn stop(&self, job: String, has_failed: bool) -> Reply {
        let _permit = self.call_permits.acquire().await;
        // The log folder may be missing, because another coordinator may have started the job. If
        // creating the folder fails, a command that needs it reports the error.
        let _ = create_private_dir(&self.logs);
        let log = self.log(&job);
        let last_lines = match &self.config.kind {
            _ if !has_failed => None,
            Kind::Kubernetes(kubernetes) => kubernetes.last_lines(&job).await,
            _ => last_lines_of(&log),
        };

        let result = match &self.config.kind {
            Kind::Slurm(_) => super::slurm::stop(&job).await,
            Kind::Kubernetes(kubernetes) => kubernetes.stop(&job).await,
            Kind::Command(commands) => commands.stop(&job, &log).await,
        };

        // The log file does not exist if the job has not started.
        let _ = std::fs::remove_file(log);
        Reply::Stopped {
            job,
            last_lines: last_lines.unwrap_or_default(),
            result,
        }
    }
}

/// The value of `--coordinator` for workers.
///
/// - `configured`: addresses with or without a port, separated by commas.
/// - `group`: the addresses of all coordinators, if there are several.
fn coordinators(
    configured: Option<&str>,
    group: &[String],
    listen: SocketAddr,
    host: &str,
) -> String {
    let with_port = |address: &str| {
        let has_port = address.contains(':') && !address.ends_with(']');
        if has_port {
            address.to_owned()
        } else {
            format!("{address}:{}", listen.port())
        }
    };

    match configured {
        Some(list) => list.split(',').map(str::trim).map(with_port).join(","),
        None if !group.is_empty() => group.join(","),
        None if listen.ip().is_unspecified() => with_port(host),
        None => listen.to_string(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn workers_get_an_address_that_other_machines_can_reach() {
        let check = |configured, group: &[String], listen: &str| {
            coordinators(configured, group, listen.parse().unwrap(), "login1")
        };
        assert_eq!(check(None, &[], "0.0.0.0:7400"), "login1:7400");
        assert_eq!(check(None, &[], "10.0.0.5:99"), "10.0.0.5:99");
        assert_eq!(
            check(None, &["a:1".into(), "b:1".into()], "0.0.0.0:1"),
            "a:1,b:1"
        );
        assert_eq!(
            check(Some("ib0, b:2,[::1]"), &[], "0.0.0.0:99"),
            "ib0:99,b:2,[::1]:99"
        );
    }
}
