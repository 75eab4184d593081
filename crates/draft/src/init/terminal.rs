//! Finds out whether a command has failed only for lack of a terminal.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use nix::pty::{Winsize, openpty};

use super::observe::Observer;

/// For a second start that is slower than the first one.
const MARGIN: Duration = Duration::from_secs(10);

/// Starts the command in a pseudo-terminal. A command that outlives its failure by far counts as
/// working, since it may train for hours, or wait for an answer. `lifetime`: of the failed start.
pub(super) async fn is_needed(
    observer: &mut Observer,
    command: &[String],
    lifetime: Duration,
) -> bool {
    let size = Winsize {
        ws_row: 24,
        ws_col: 80,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    let Ok(terminal) = openpty(&size, None) else {
        return false;
    };
    if observer.reset().is_err() {
        return false;
    }

    // A full terminal would block the command. The thread ends when the terminal is closed.
    let mut screen = File::from(terminal.master);
    std::thread::spawn(move || io::copy(&mut screen, &mut io::sink()));

    observer
        .reporter
        .note("checking whether the command only fails without a terminal");
    let end = Instant::now() + 2 * lifetime + MARGIN;
    observer.terminal = Some(terminal.slave);
    let second = observer
        .check(command, false, |_| Instant::now() > end)
        .await;
    observer.terminal = None;
    second.is_ok_and(|second| second.failure().is_none())
}
