//! Finds and kills the processes of a program that are not descendants of their executor.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bonfire_launch::files::entries_in;
use bonfire_launch::variables::METRICS;
use nix::sys::signal::Signal;

use crate::machine::process::tree::{CHECK_INTERVAL, send};

/// Maximum number of checks. A process that hangs in a driver cannot be killed.
const CHECKS_MAX: u32 = 500;

/// The processes whose environment contains the path of a metrics file below `spool`.
pub fn marked(spool: &Path) -> Vec<u32> {
    let prefix = [METRICS.as_bytes(), b"=", spool.as_os_str().as_bytes(), b"/"].concat();
    let marked = entries_in(Path::new("/proc")).filter_map(|process| {
        let pid: u32 = process.file_name().to_str()?.parse().ok()?;
        let environment = fs::read(process.path().join("environ")).ok()?;
        let mut variables = environment.split(|byte| *byte == 0);
        variables
            .any(|variable| variable.starts_with(&prefix))
            .then_some(pid)
    });
    marked.collect()
}

/// Kills the processes of programs that are not descendants of their executor, for example because
/// it has ended.
pub fn kill_leftovers(spool: &Path) {
    for _ in 0..CHECKS_MAX {
        let leftovers = marked(spool);
        if leftovers.is_empty() {
            return;
        }
        for pid in leftovers {
            send(pid, Signal::SIGKILL);
        }
        std::thread::sleep(CHECK_INTERVAL);
    }
    // Filters in `BONFIRE_LOG` know the messages of a worker by this target.
    tracing::warn!(target: "bonfire_worker::protocol::leftovers", "cannot kill a program that uses {}", spool.display());
}
