//! Jobs on Slurm, through `sbatch`, `squeue` and `scancel`. Jobs are identified by name.

use std::collections::BTreeMap;

use bonfire_domain::leader::pool::{ClusterError, JobState};
use bonfire_domain::model::arguments::shell_line;
use tokio::process::Command;

use super::process::{NO_ANSWER, command, run};
use super::site::{JOB_NAME_PREFIX, NewJob};
use crate::config::pools::kinds::Slurm;

/// Substrings of the names of Slurm's limits on submitted jobs, such as
/// `QOSMaxSubmitJobPerUserLimit`. Waiting cures these errors.
///
/// The sentence after the name is not matched. Slurm also prints it for limits that waiting does
/// not cure, such as a job's time limit.
const SUBMIT_LIMIT_ERRORS: [&str; 2] = ["MaxSubmit", "GrpSubmit"];
/// Substrings of the errors of a Slurm controller that restarts, fails over to its backup, or is
/// overloaded.
const TRANSIENT_ERRORS: [&str; 9] = [
    NO_ANSWER,
    "Unable to contact slurm controller",
    "Socket timed out",
    "Zero Bytes were transmitted",
    "Communication connection failure",
    "Connection reset by peer",
    "standby mode",
    "temporarily",
    "try again",
];

impl Slurm {
    pub(super) async fn start(&self, job: &NewJob<'_>) -> Result<(), ClusterError> {
        if std::env::var_os("SBATCH_CLUSTERS").is_some_and(|value| !value.is_empty()) {
            let text =
                "SBATCH_CLUSTERS would send jobs where squeue and scancel do not look: unset it";
            return Err(ClusterError::Broken(text.to_owned()));
        }

        // The other `SBATCH_*` variables, such as SBATCH_ACCOUNT, are the user's defaults and stay
        // set.
        let mut sbatch = command("sbatch");
        sbatch
            .env_remove("SBATCH_WAIT")
            .env_remove("SBATCH_ARRAY_INX");

        // `--output` comes before the user's options, so that they can override it: `sbatch` uses
        // the last value. In a file name, `%` begins a pattern and must be escaped.
        sbatch.arg(format!(
            "--output={}",
            job.log.to_string_lossy().replace('%', "%%")
        ));
        sbatch.args(&self.options);
        sbatch.args([
            &format!("--job-name={JOB_NAME_PREFIX}{}", job.name),
            "--no-requeue",
        ]);

        run(sbatch, &self.script(job))
            .await
            .map(drop)
            .map_err(classify)
    }

    /// The batch script of a job. Slurm shows a script only to its owner and to administrators. The
    /// token is set last, so that `set -x` in `setup` cannot print it.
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

fn classify(error: String) -> ClusterError {
    let contains_any = |parts: &[&str]| parts.iter().any(|part| error.contains(part));
    if contains_any(&SUBMIT_LIMIT_ERRORS) {
        ClusterError::Full(error)
    } else if contains_any(&TRANSIENT_ERRORS) {
        ClusterError::Busy(error)
    } else {
        ClusterError::Broken(error)
    }
}

/// A `squeue` or `scancel` command without the environment variables that filter jobs, such as
/// `SCANCEL_PARTITION`.
fn command_without_filters(program: &str) -> Command {
    let mut command = command(program);
    let prefix = format!("{}_", program.to_uppercase());
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(&prefix) {
            command.env_remove(name);
        }
    }
    command
}

pub(super) async fn list() -> Result<BTreeMap<String, JobState>, ClusterError> {
    let mut squeue = command_without_filters("squeue");
    squeue.args([
        "--me",
        "--all",
        "--noheader",
        "--states=all",
        "--format=%j|%T|%r",
    ]);
    Ok(parse_squeue(&run(squeue, "").await.map_err(classify)?))
}

pub(super) async fn stop(job: &str) -> Result<(), String> {
    let mut scancel = command_without_filters("scancel");
    scancel.arg(format!("--name={JOB_NAME_PREFIX}{job}"));
    run(scancel, "").await.map(drop)
}

fn parse_squeue(text: &str) -> BTreeMap<String, JobState> {
    text.lines().filter_map(parse_squeue_line).collect()
}

/// The name and the state of a job. `None` for a job that bonfire has not submitted.
fn parse_squeue_line(line: &str) -> Option<(String, JobState)> {
    let mut fields = line.trim().strip_prefix(JOB_NAME_PREFIX)?.splitn(3, '|');
    let job = fields.next()?;
    let state = fields.next()?;
    let reason = fields.next()?;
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_silence_are_no_lasting_faults() {
        let policy =
            "Job violates accounting/QOS policy (job submit limit, user's size and/or time limits)";
        let check = |text: &str, kind: fn(String) -> ClusterError| {
            assert_eq!(classify(text.to_owned()), kind(text.to_owned()));
        };
        for limit in ["QOSMaxSubmitJobPerUserLimit", "AssocGrpSubmitJobsLimit"] {
            check(&format!("{limit}; {policy}"), ClusterError::Full);
        }
        let too_long = format!("QOSMaxWallDurationPerJobLimit; {policy}");
        check(&too_long, ClusterError::Broken);
        check("Invalid partition name specified", ClusterError::Broken);
        for text in [
            "slurm_load_jobs error: Unable to contact slurm controller (connect failure)",
            "Batch job submission failed: Socket timed out on send/recv operation",
            "sbatch has not answered within a minute",
        ] {
            check(text, ClusterError::Busy);
        }
    }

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
            parse_squeue(text),
            (1..).map(|n| format!("a-{n}")).zip(expected).collect()
        );
    }
}
