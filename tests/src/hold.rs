//! Stops the built-in models of a fleet at a known step, so that a kill or a signal cannot come
//! after the end of their training.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::procs::{LIMIT, is_alive, wait_for};

/// Trials do not train beyond a step until this is dropped. They still obey orders to save or end.
pub struct Hold {
    /// The folder in `BONFIRE_HOLD`.
    folder: PathBuf,
    step: u64,
}

impl Hold {
    pub(crate) fn new(folder: &Path, step: u64) -> Hold {
        let folder = folder.to_path_buf();
        let mut hold = Hold { folder, step };
        hold.move_to(step);
        hold
    }

    /// Lets the trials train on to a later step.
    pub fn move_to(&mut self, step: u64) {
        // An executor that reads a half-written file would train on.
        let new = self.folder.join("step.new");
        let written = fs::write(&new, step.to_string());
        let moved = written.and_then(|()| fs::rename(new, self.folder.join("step")));
        moved.expect("the temporary directory is writable");
        self.step = step;
    }

    /// Waits until this many living executors have reached the step.
    #[track_caller]
    pub fn wait_for(&self, executors: usize) {
        let what = format!("{executors} executors at step {}", self.step);
        wait_for(&what, LIMIT, || {
            let held = fs::read_to_string(self.held()).ok()?;
            let ids = held.lines().filter_map(|line| line.parse().ok());
            let living: BTreeSet<i32> = ids.filter(|id| is_alive(*id)).collect();
            (living.len() >= executors).then_some(())
        });
    }

    fn held(&self) -> PathBuf {
        self.folder.join(format!("held-{}", self.step))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.folder.join("step"));
        let _ = fs::remove_file(self.held());
    }
}
