//! SIGTERM makes an executor save its trial instead of ending. Slurm, systemd and a shutdown send
//! it to all processes of a worker at once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

/// Time between two checks while the signal is expected.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

static IS_RECEIVED: AtomicBool = AtomicBool::new(false);

extern "C" fn receive(_: libc::c_int) {
    IS_RECEIVED.store(true, Ordering::Release);
}

/// Handles the signal from now on. If it were ignored or blocked instead, users' programs would
/// inherit that.
#[allow(unsafe_code)]
pub fn watch() {
    let action = SigAction::new(
        SigHandler::Handler(receive),
        SaFlags::SA_RESTART,
        SigSet::empty(),
    );
    // SAFETY: the handler only stores to an atomic. The call only fails for an invalid signal.
    let _ = unsafe { sigaction(Signal::SIGTERM, &action) };
}

/// Whether the signal has arrived during this attempt.
pub fn is_received() -> bool {
    IS_RECEIVED.load(Ordering::Acquire)
}

/// Called when an attempt begins. If the worker has had the signal, too, it ends the attempt by an
/// order.
pub fn forget() {
    IS_RECEIVED.store(false, Ordering::Release);
}

/// Waits up to `time` for the signal, and returns whether it has arrived.
pub fn wait(time: Duration) -> bool {
    let began = Instant::now();
    // A signal handler cannot wake a condition variable.
    while !is_received() && began.elapsed() < time {
        std::thread::sleep(CHECK_INTERVAL);
    }
    is_received()
}
