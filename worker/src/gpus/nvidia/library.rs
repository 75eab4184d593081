//! Loads NVIDIA's management library once, since some versions leave a file open each time they are
//! loaded.
//!
//! One permanent session (an initialised `Nvml`) is not enough, for two reasons:
//!
//! - A GPU cannot be reset during a session. So sessions are short while a GPU is broken.
//! - After a driver update, new processes may be unable to use the GPUs, while the loaded library
//!   still works. So the library is reloaded when its file is replaced, and after a failure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nvml_wrapper::Nvml;
use nvml_wrapper::error::NvmlError;
use parking_lot::Mutex;

const FILE: &str = "libnvidia-ml.so.1";

/// A driver may hang while this mutex is locked, so only the threads that query the driver lock it.
static LIBRARY: Mutex<Library> = Mutex::new(Library {
    session: None,
    loaded: None,
    broken: BTreeSet::new(),
});
static MUST_RELOAD: AtomicBool = AtomicBool::new(false);

struct Library {
    session: Option<Arc<Nvml>>,
    /// Keeps the library loaded between sessions.
    loaded: Option<libloading::Library>,
    /// The names of the GPUs whose last reading has failed.
    broken: BTreeSet<String>,
}

/// Makes the next query reload the library. Never blocks.
pub fn reload() {
    MUST_RELOAD.store(true, Ordering::Release);
}

/// Schedules a reload if an update of the driver has replaced the library's file.
pub(super) fn reload_if_replaced() {
    let mapped = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let is_replaced = |line: &str| line.contains("/libnvidia-ml.so") && line.ends_with("(deleted)");
    if mapped.lines().any(is_replaced) {
        reload();
    }
}

/// Opens a session. `None` if this machine has no usable library.
#[allow(unsafe_code)]
pub(super) fn open() -> Result<Option<Arc<Nvml>>, String> {
    let mut library = LIBRARY.lock();
    if MUST_RELOAD.swap(false, Ordering::AcqRel) {
        library.session = None;
        library.loaded = None;
    }
    if library.session.is_some() {
        return Ok(library.session.clone());
    }

    match Nvml::init().inspect_err(|_| library.loaded = None) {
        Ok(nvml) => {
            // SAFETY: the library is already loaded, so none of its code runs.
            library.loaded = unsafe { libloading::Library::new(FILE) }.ok();
            Ok(Some(Arc::new(nvml)))
        }
        Err(
            NvmlError::LibloadingError(_)
            | NvmlError::FailedToLoadSymbol(_)
            | NvmlError::NotSupported,
        ) => Ok(None),
        Err(error) => Err(super::start_error_text(&error)),
    }
}

/// Records whether a GPU is broken. Caches the session for further queries if no GPU is broken.
pub(super) fn cache_session(session: Arc<Nvml>, device: &str, is_broken: bool) {
    let mut library = LIBRARY.lock();
    if is_broken {
        library.broken.insert(device.to_owned());
    } else {
        library.broken.remove(device);
    }

    // If `loaded` is `None`, opening another session has failed since this session began.
    let may_cache = library.broken.is_empty() && library.loaded.is_some();
    library.session = may_cache.then_some(session);
}
