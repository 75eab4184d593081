//! Lets tests stop a trial at a known step, so that a kill or a signal cannot come too late. Only
//! debug builds do this.
//!
//! `BONFIRE_HOLD` names a folder. While the file `step` in that folder contains a number, executors
//! that have completed that many steps wait. Each waiting executor appends its process id to the
//! file `held-NUMBER`.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

/// Waits while the file `step` holds a number up to `step`. Returns early if `is_interrupted`.
pub(crate) fn wait_while_held(step: u64, is_interrupted: impl Fn() -> bool) {
    if !cfg!(debug_assertions) {
        return;
    }
    let Some(folder) = std::env::var_os("BONFIRE_HOLD") else {
        return;
    };

    let folder = Path::new(&folder);
    let read_limit = || std::fs::read_to_string(folder.join("step")).ok();
    let mut announced = None;
    while let Some(limit) = read_limit().and_then(|text| text.parse::<u64>().ok())
        && step >= limit
        && !is_interrupted()
    {
        if announced.replace(limit) != Some(limit) {
            let path = folder.join(format!("held-{limit}"));
            let file = File::options().create(true).append(true).open(path);
            // The line is written in one call, because several executors append to the file. An
            // error is ignored: the test then fails at its deadline.
            let line = format!("{}\n", std::process::id());
            let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}
