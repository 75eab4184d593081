//! Notices panics on the threads that launch a GPU's kernels. cubecl catches such a panic, skips
//! the kernel and goes on, so later reads would return memory that no kernel has written.

use std::sync::{Once, OnceLock};

static FIRST_MESSAGE: OnceLock<String> = OnceLock::new();

/// Records the panics of this process from now on. A process that has opened a GPU trains only one
/// attempt, so the record is never cleared.
pub(super) fn record() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let message = panic.payload_as_str().unwrap_or("no message");
            FIRST_MESSAGE.get_or_init(|| message.to_owned());
            print(panic);
        }));
    });
}

/// The message of the first panic since [`record`].
pub(super) fn first() -> Option<&'static str> {
    FIRST_MESSAGE.get().map(String::as_str)
}
