//! The command that starts an executor.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Stdio;

use bonfire_runtime::machine::process::SAME_BINARY;
use nix::unistd::{SysconfVar, sysconf};
use tokio::process::Command;

/// Sets the number of threads with which an executor computes.
pub const THREADS_VARIABLE: &str = "RAYON_NUM_THREADS";

/// How to start an executor.
#[derive(Clone, Debug)]
pub struct Launch {
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// Additional environment variables.
    pub envs: Vec<(OsString, OsString)>,
    /// Number of threads of an executor.
    pub threads: usize,
}

impl Launch {
    /// Runs `executor`, a hidden subcommand of this binary.
    pub fn of_this_binary(threads: usize) -> Launch {
        Launch {
            program: SAME_BINARY.into(),
            args: vec!["executor".into()],
            envs: Vec::new(),
            threads,
        }
    }

    /// A copy of this launch command with additional environment variables.
    pub fn with_variables(&self, variables: &[(String, String)]) -> Launch {
        let mut launch = self.clone();
        for (name, value) in variables {
            launch.envs.push((name.into(), value.into()));
        }
        launch
    }

    pub(crate) fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command
            .arg0("bonfire")
            .args(&self.args)
            // By default, glibc returns the memory of large tensors to the system and allocates it
            // again in each step. With these settings glibc keeps the memory, and the executor
            // returns the memory between trials.
            .env("MALLOC_TRIM_THRESHOLD_", "1000000000000")
            .env("MALLOC_MMAP_MAX_", "0")
            .env(THREADS_VARIABLE, self.threads.to_string())
            // Users' code must not see the worker's token.
            .env_remove("BONFIRE_TOKEN")
            .env_remove(bonfire_runtime::machine::account::VARIABLE)
            .envs(self.envs.iter().cloned())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true);

        // With this tunable, glibc asks for huge pages, and grows the heap by whole huge pages.
        // With 4 KiB pages, a huge page has 2 MiB. With the 16 or 64 KiB pages of some ARM systems,
        // a huge page has 32 or 512 MiB, which would count against `resources.memory`.
        if sysconf(SysconfVar::PAGE_SIZE) == Ok(Some(4_096)) {
            command.env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");
        }

        if bonfire_engine::HAS_GPU && std::env::var_os("XDG_RUNTIME_DIR").is_none() {
            // If the variable is not set, graphics drivers print a warning for each trial.
            command.env("XDG_RUNTIME_DIR", std::env::temp_dir());
        }

        command
    }
}
