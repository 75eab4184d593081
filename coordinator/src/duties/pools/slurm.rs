//! Jobs on Slurm, through `sbatch`, `squeue` and `scancel`. They are found by their names.

use std::collections::BTreeMap;

use bonfire_domain::pool::JobState;

use super::process::{command, run, shell_line};
use super::site::{MARK, NewJob};
use crate::config::pools::kinds::Slurm;

impl Slurm {
    pub(super) async fn start(&self, job: &NewJob<'_>) -> Result<(), String> {
        let mut sbatch = command("sbatch");
        // Of options that are given twice, the last one counts. In the name of a file, `%` begins a pattern.
        sbatch.arg(format!(
            "--output={}",
            job.log.to_string_lossy().replace('%', "%%")
        ));
        sbatch.args(&self.options);
        sbatch.args([&format!("--job-name={MARK}{}", job.name), "--no-requeue"]);
        run(sbatch, &self.script(job)).await.map(drop)
    }

    /// Slurm shows a script only to its owner and to administrators. The token is set last, so that `set -x` in `setup` cannot print it.
    fn script(&self, job: &NewJob<'_>) -> String {
        format!(
            r#"#!/bin/bash
if [ "${{SLURM_JOB_NUM_NODES:-1}}" != 1 ]; then
  echo "each job of a pool has one node: remove --nodes or --ntasks from its options, and raise max" >&2
  exit 2
fi
set -e
{}
set +xv
export BONFIRE_TOKEN={}
exec {}
"#,
            self.setup,
            job.token.text(),
            shell_line(&job.worker)
        )
    }
}

pub(super) async fn list() -> Result<BTreeMap<String, JobState>, String> {
    let mut squeue = command("squeue");
    // Users set these to see only some jobs.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SQUEUE_"))
    {
        squeue.env_remove(name);
    }
    squeue.args([
        "--me",
        "--all",
        "--noheader",
        "--states=all",
        "--format=%j|%T|%r",
    ]);
    Ok(read_list(&run(squeue, "").await?))
}

pub(super) async fn stop(job: &str) -> Result<(), String> {
    let mut scancel = command("scancel");
    scancel.arg(format!("--name={MARK}{job}"));
    run(scancel, "").await.map(drop)
}

fn read_list(text: &str) -> BTreeMap<String, JobState> {
    let read = |line: &str| {
        let mut fields = line.trim().strip_prefix(MARK)?.splitn(3, '|');
        let (job, state, reason) = (fields.next()?, fields.next()?, fields.next()?);
        let reason = (reason != "None").then(|| reason.to_owned());
        let state = match state {
            "RUNNING" | "COMPLETING" | "SIGNALING" | "STAGE_OUT" | "RESIZING" => JobState::Running,
            "COMPLETED" | "CANCELLED" | "PREEMPTED" | "NODE_FAIL" | "REVOKED" => JobState::Ended,
            "FAILED" | "TIMEOUT" | "OUT_OF_MEMORY" | "BOOT_FAIL" | "DEADLINE" => {
                JobState::Failed(match reason {
                    Some(reason) => format!("Slurm says {state} ({reason})"),
                    None => format!("Slurm says {state}"),
                })
            }
            "PENDING" => JobState::Queued(reason),
            other => JobState::Queued(reason.or_else(|| Some(other.to_owned()))),
        };
        Some((job.to_owned(), state))
    };
    text.lines().filter_map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preemption_is_no_failure_and_reasons_are_passed_on() {
        let text = "bonfire-a-1|PENDING|QOSMaxGRESPerUser\nbonfire-a-2|RUNNING|None\nthesis|RUNNING|None\n\
                    bonfire-a-3|PREEMPTED|None\nbonfire-a-4|FAILED|NonZeroExitCode\nbonfire-a-5|CONFIGURING|None\n";
        let expected = [
            JobState::Queued(Some("QOSMaxGRESPerUser".into())),
            JobState::Running,
            JobState::Ended,
            JobState::Failed("Slurm says FAILED (NonZeroExitCode)".into()),
            JobState::Queued(Some("CONFIGURING".into())),
        ];
        assert_eq!(
            read_list(text),
            (1..).map(|n| format!("a-{n}")).zip(expected).collect()
        );
    }
}
