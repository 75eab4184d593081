//! What the agent does for programs in Python: it writes the modules that they import, and collects their stacks.

mod module;
pub mod stacks;

use std::io;
use std::path::Path;

/// Writes the Python modules once for all programs of a worker.
pub fn install_module(worker_dir: &Path) -> io::Result<()> {
    module::install(worker_dir)?;
    stacks::install(worker_dir)
}
