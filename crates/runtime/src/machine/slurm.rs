//! What Slurm has given to the job in which this process runs. Many clusters do not enforce it, so
//! the system does not show it.

use std::time::Duration;

use tokio::process::Command;

use super::clock;

/// Time for `squeue` to answer.
const SQUEUE_MAX: Duration = Duration::from_secs(20);

/// The share of this process on its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlurmJob {
    pub id: String,
    pub cores: Option<usize>,
    /// In bytes.
    pub memory: Option<u64>,
    /// As in `CUDA_VISIBLE_DEVICES`.
    pub gpus: Vec<String>,
    /// Seconds since 1970. Slurm tells it from version 23.02 on.
    end: Option<u64>,
}

impl SlurmJob {
    /// `None` outside of a job.
    pub fn current() -> Option<SlurmJob> {
        SlurmJob::read(|name| std::env::var(name).ok())
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Option<SlurmJob> {
        let id = variable("SLURM_JOB_ID").filter(|id| !id.is_empty())?;
        // Of a list such as `2(x3),1`, the first number is the largest. 0 means no limit.
        let number = |name: &str| {
            let text = variable(name)?;
            let digits = text.split(|c: char| !c.is_ascii_digit()).next()?;
            digits.parse::<u64>().ok().filter(|number| *number > 0)
        };
        let tasks = number("SLURM_STEP_TASKS_PER_NODE").unwrap_or(1);
        let cores = number("SLURM_CPUS_ON_NODE")
            .map(|cores| (cores / tasks).max(1))
            .or_else(|| number("SLURM_CPUS_PER_TASK"));
        let lists = ["CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"];
        let list = lists.into_iter().find_map(&variable).unwrap_or_default();
        let is_gpu = |name: &&str| !matches!(*name, "" | "-1" | "NoDevFiles");
        let gpus: Vec<String> = list.split(',').filter(is_gpu).map(str::to_owned).collect();
        let for_gpus = || number("SLURM_MEM_PER_GPU")?.checked_mul(gpus.len() as u64);
        let mib = number("SLURM_MEM_PER_NODE")
            .or_else(for_gpus)
            .map(|mib| mib / tasks)
            .or_else(|| number("SLURM_MEM_PER_CPU")?.checked_mul(cores?));
        Some(SlurmJob {
            id,
            cores: cores.and_then(|cores| usize::try_from(cores).ok()),
            memory: mib
                .and_then(|mib| mib.checked_mul(1 << 20))
                .filter(|bytes| *bytes > 0),
            gpus,
            end: number("SLURM_JOB_END_TIME"),
        })
    }

    /// The time until the job is ended; `None` if it has no limit, or Slurm does not tell.
    pub async fn time_left(&self) -> Option<Duration> {
        if let Some(end) = self.end {
            let now = Duration::from_millis(clock::wall().0);
            let left = Duration::from_secs(end).checked_sub(now);
            // If that time is over, the limit has been raised since.
            if left.is_some() {
                return left;
            }
        }
        let mut squeue = Command::new("squeue");
        squeue.args(["--noheader", "--format=%L", "--jobs", &self.id]);
        match tokio::time::timeout(SQUEUE_MAX, squeue.kill_on_drop(true).output()).await {
            Ok(Ok(output)) if output.status.success() => parse_time(
                String::from_utf8_lossy(&output.stdout)
                    .lines()
                    .next()?
                    .trim(),
            ),
            _ => {
                // Filters in `BONFIRE_LOG` know the messages of a worker by this target.
                tracing::warn!(
                    target: "bonfire_worker::machine::slurm",
                    "squeue does not tell when this job ends, so trials are only saved when Slurm sends SIGTERM"
                );
                None
            }
        }
    }
}

/// `[[DAYS-]HOURS:]MINUTES:SECONDS`.
fn parse_time(text: &str) -> Option<Duration> {
    let parts = text.rsplit([':', '-']).zip([1, 60, 3_600, 86_400]);
    let seconds = parts.map(|(part, unit)| Some(u64::from(part.parse::<u32>().ok()?) * unit));
    seconds.sum::<Option<u64>>().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// `expected`: cores, MiB and GPUs.
    #[track_caller]
    fn check(variables: &str, expected: (Option<usize>, Option<u64>, usize)) {
        let variables = format!("SLURM_JOB_ID=7 {variables}");
        let variable = |name: &str| {
            let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.find_map(|(key, value)| (key == name).then(|| value.to_owned()))
        };
        let job = SlurmJob::read(variable).unwrap();
        assert_eq!(
            (
                job.cores,
                job.memory.map(|bytes| bytes >> 20),
                job.gpus.len()
            ),
            expected
        );
    }

    #[test]
    fn a_process_gets_its_share_of_the_job() {
        assert_eq!(SlurmJob::read(|_| None), None);
        check("", (None, None, 0));
        check(
            "SLURM_CPUS_PER_TASK=3 SLURM_MEM_PER_NODE=0",
            (Some(3), None, 0),
        );
        check(
            "SLURM_CPUS_ON_NODE=8 SLURM_MEM_PER_CPU=100",
            (Some(8), Some(800), 0),
        );
        check(
            "SLURM_CPUS_ON_NODE=8 SLURM_STEP_TASKS_PER_NODE=2(x3),1 SLURM_MEM_PER_NODE=900",
            (Some(4), Some(450), 0),
        );
        check(
            "CUDA_VISIBLE_DEVICES=0,3 SLURM_MEM_PER_GPU=500",
            (None, Some(1_000), 2),
        );
        check(
            "CUDA_VISIBLE_DEVICES=NoDevFiles SLURM_MEM_PER_GPU=500",
            (None, None, 0),
        );
    }

    #[test]
    fn times_of_squeue_are_read() {
        let seconds = |text| parse_time(text).map(|time| time.as_secs());
        assert_eq!(seconds("0:59"), Some(59));
        assert_eq!(seconds("3:59:58"), Some(14_398));
        assert_eq!(seconds("2-00:00:01"), Some(172_801));
        assert_eq!(["UNLIMITED", "INVALID", ""].map(seconds), [None; 3]);
    }
}
