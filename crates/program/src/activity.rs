//! Records the signs of life that keep an interactive job from being ended as idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether a client has sent input, or the program has reported, since the last look. All clones
/// share the flag.
#[derive(Clone, Default)]
pub struct Activity(Arc<AtomicBool>);

impl Activity {
    pub fn note(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Returns the flag, and clears it.
    pub fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}
