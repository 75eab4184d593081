//! The programs that run containers. The agent chooses one, and the executor uses it.

use serde::{Deserialize, Serialize};

/// A program that runs containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Runtime {
    Apptainer,
    Podman,
    Docker,
}

impl Runtime {
    /// The first of the runtimes that this machine has.
    pub fn find() -> Option<Runtime> {
        let path = std::env::var_os("PATH")?;
        let is_installed = |runtime: &Runtime| {
            std::env::split_paths(&path).any(|folder| folder.join(runtime.program()).is_file())
        };
        let runtimes = [Runtime::Apptainer, Runtime::Podman, Runtime::Docker];
        runtimes.into_iter().find(is_installed)
    }

    /// Whether the processes in a container may not be descendants of the one that has started it.
    pub fn is_detached(self) -> bool {
        self != Runtime::Apptainer
    }

    pub(crate) fn program(self) -> &'static str {
        match self {
            Runtime::Apptainer => "apptainer",
            Runtime::Podman => "podman",
            Runtime::Docker => "docker",
        }
    }
}
