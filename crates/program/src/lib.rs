//! Trials that are users' programs. The programs run as child processes and communicate through
//! files in the attempt's folder.
//!
//! [`ProgramRunner`] is the only entry point. `README.md` says which module owns which state.

mod activity;
mod affinity;
mod attach;
mod console;
mod end;
mod error;
mod folder;
mod here;
mod poll;
mod report;
mod save;
mod shells;
mod start;
mod step_files;
mod team;

use std::time::Duration;

use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::{Program, Spec};
use bonfire_launch::secrets::{redact, secrets_of_program};
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::tree::kill_descendants;
use bonfire_runtime::protocol::ends::before_uploads;
use bonfire_runtime::protocol::frames::LocalProgram;
use nix::sys::prctl::{set_child_subreaper, set_pdeathsig};
use nix::sys::signal::Signal;

use self::start::preloader::{IDLE_MAX, PythonPreloader};

/// Runs the programs of one executor, one attempt at a time.
#[derive(Default)]
pub struct ProgramRunner {
    /// Set if the last attempt ran a Python function.
    preloader: Option<PythonPreloader>,
}

impl ProgramRunner {
    /// How long an idle executor should wait for the next attempt before calling
    /// [`ProgramRunner::free_memory`].
    pub const IDLE_MAX: Duration = IDLE_MAX;

    /// Runs the program until the program ends, or until the attempt must end. `sweep`: the spec
    /// with the search.
    pub fn run(
        &mut self,
        trial: &Trial<'_>,
        program: &Program,
        sweep: &Spec,
        local: &LocalProgram,
    ) -> AttemptEnd {
        // If the agent ends, the signal would only kill this process. Without the signal, this
        // process notices the closed pipe and kills the program, too.
        let _ = set_pdeathsig(None);
        // Podman's monitor must not become a descendant: if the monitor is killed, nobody removes
        // the container.
        let _ = set_child_subreaper(!local.is_detached());
        PythonPreloader::select(&mut self.preloader, trial, program, local);
        let running = start::start(trial, program, sweep, local, self.preloader.as_mut());
        let end = running.map_or_else(|end| end, end::wait);
        let mut end = match end {
            // The last values and checkpoints were not seen.
            AttemptEnd::Reached if !local.trial_dir.exists() => failed(
                Failure::Io,
                "the trial's folder was moved or deleted while the program ran",
            ),
            end => end,
        };
        if let AttemptEnd::Failed { detail, .. } = &mut end {
            *detail = redact(detail, &secrets_of_program(program));
        }

        kill_descendants();
        let _ = set_pdeathsig(Signal::SIGKILL);
        // The remaining lines of the reason are already in the log.
        let reason = before_uploads(&end);
        eprintln!("{}", reason.lines().next().unwrap_or_default());
        // The executor of an account is not used again.
        self.preloader.take_if(|_| local.account.is_some());
        end
    }

    /// Whether a Python process with preloaded modules waits for the next attempt.
    pub fn keeps_memory(&self) -> bool {
        self.preloader.is_some()
    }

    /// Ends the preloaded Python process, if there is one.
    pub fn free_memory(&mut self) {
        self.preloader = None;
    }
}
