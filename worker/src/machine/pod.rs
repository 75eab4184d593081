//! What the pod of this worker has asked for. Its pool says so in variables, since a request without a limit cannot be seen from inside.

use std::path::PathBuf;
use std::str::FromStr;

use bonfire_domain::job::{POD_CPUS, POD_MEMORY, POD_SHM};

/// Whether this is a pod of a pool. Other pods then use the same cores.
pub fn is_pod() -> bool {
    std::env::var_os(POD_CPUS).is_some()
}

pub fn cores() -> Option<usize> {
    number(POD_CPUS).filter(|cores| *cores > 0)
}

/// In bytes.
pub fn memory() -> Option<u64> {
    number(POD_MEMORY).filter(|bytes| *bytes > 0)
}

/// The folder for shared memory, if only the trials of this worker use it.
pub fn own_shared_memory() -> Option<PathBuf> {
    let folder = std::env::var_os(POD_SHM).map(PathBuf::from);
    folder.filter(|folder| folder.is_absolute())
}

fn number<T: FromStr>(variable: &str) -> Option<T> {
    std::env::var(variable).ok()?.parse().ok()
}
