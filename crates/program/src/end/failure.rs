//! Finds out why a program has failed, and what the user can do about the failure.

use std::io;
use std::process::ExitStatus;

use bonfire_domain::glob;
use bonfire_domain::model::fault::{AttemptEnd, BEFORE_TRAINING, Failure, failed};
use bonfire_runtime::protocol::spool::note_checkpoint;

use crate::report::advice;
use crate::report::hook::PythonHook;
use crate::start::running::RunningProgram;
use crate::start::{child, group};

/// How the attempt ends if the program was not told to end. `misses_worker`: another worker of the
/// attempt is gone.
pub fn decide_end(
    running: &RunningProgram<'_>,
    status: &io::Result<ExitStatus>,
    kernel_oom: bool,
    output: &[String],
    misses_worker: bool,
) -> AttemptEnd {
    let end = child::decide_end(status, kernel_oom, output);
    let mut end = running.child.explain(end, output);
    if let AttemptEnd::Failed { detail, failure } = &mut end {
        if let Some(error) = running.recorded_error() {
            *detail = error;
        }
        let is_passed = |name: &str| running.has_variable(name);
        let is_on_worker = |name: &str| std::env::var_os(name).is_some();
        if let Some(name) = advice::missing_variable(output, is_passed, is_on_worker) {
            let hint = format!(
                "; the program does not get the variable {name}: add env: [{name}] to the spec, or secrets: [{name}] for a password"
            );
            detail.insert_str(detail.find('\n').unwrap_or(detail.len()), &hint);
        }
        if *failure == Failure::Command {
            explain_restart(running, detail, output);
        }
        return group::wait_for_restart(running.trial, misses_worker).unwrap_or(end);
    }
    running.reports.fail_if_without_objective(end)
}

/// Adds a hint to the failure's `detail` if a script with `checkpoint.files` has failed to continue
/// from a checkpoint.
fn explain_restart(running: &RunningProgram<'_>, detail: &mut String, output: &[String]) {
    let is_watched = !running.program.checkpoint_files.is_empty();
    let Some(restored) = running.restored_path().filter(|_| is_watched) else {
        return;
    };

    let work = &running.folder.work;
    let missing = advice::missing_file(output).map(|path| work.join(path));
    // A file that the checkpoint itself lacks needs no further pattern.
    let missing = missing.filter(|path| !path.starts_with(restored));
    let canonical_work = work.canonicalize().unwrap_or_else(|_| work.clone());

    if let Some(path) = missing {
        if let Ok(name) = path
            .strip_prefix(work)
            .or_else(|_| path.strip_prefix(canonical_work))
        {
            let hint = format!(
                "; if an earlier start has written that file, add {:?} to checkpoint.files",
                pattern_beside(
                    &running.program.checkpoint_files[0],
                    &name.to_string_lossy()
                )
            );
            detail.insert_str(detail.find('\n').unwrap_or(detail.len()), &hint);
        }
        return;
    }

    let has_trained = running.saver.checkpoint_count() > 0
        || running.reports.has_metrics()
        || running
            .saver
            .hook()
            .is_some_and(PythonHook::has_stepped_or_written);

    // Only the first member sees values, and these errors already name the cause.
    let has_other_cause = ["out of memory", "ModuleNotFoundError"]
        .iter()
        .any(|cause| detail.contains(cause));
    if running.trial.is_reporter() && !has_trained && !has_other_cause {
        detail.insert_str(0, BEFORE_TRAINING);
        // The coordinator may remove the checkpoint, so its files are kept as artifacts.
        note_checkpoint(&running.trial.begin.spool, restored);
    }
}

/// The failure of a program that saves into the working directory of an earlier start, which is not
/// watched.
pub fn check_folder(running: &mut RunningProgram<'_>) -> Option<AttemptEnd> {
    let (is_checkpoint, path) = running.saver.hook()?.stray()?;
    let text = format!(
        "the script writes to {path}, in the working directory of an earlier start, and such files are not stored. It probably has \
             that folder from its checkpoint: let it use relative paths"
    );
    if !is_checkpoint {
        running.reports.warn("earlier-folder", &text);
    }
    is_checkpoint.then(|| failed(Failure::Unusable, text))
}

/// A pattern for a path, with the wildcards of the folders that the path shares with the
/// checkpoints. Such a folder may have a date.
fn pattern_beside(checkpoints: &str, path: &str) -> String {
    let mut names: Vec<&str> = path.split('/').collect();
    let folders = names.len() - 1;
    for (index, part) in checkpoints
        .split('/')
        .filter(|part| *part != ".")
        .enumerate()
        .take(folders)
    {
        if part == "**" {
            names.splice(index..folders, [part]);
            break;
        }
        if !glob::matches(part, names[index]) {
            break;
        }
        names[index] = part;
    }
    names.join("/")
}
