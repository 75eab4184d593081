//! Waits for Ctrl-C, SIGTERM, and the end of the terminal.

use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_client::Error;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::output;
use crate::output::errors::Exit;

/// A second signal within this time is ignored. For example, `timeout` sends each signal twice: to
/// the process and to its group. A user who presses Ctrl-C twice is slower.
const REPEATED_WITHIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq)]
enum StopSignal {
    Interrupt,
    Terminate,
    Hangup,
}

/// Passes the first signal on to all [`Signals`].
static FIRST: LazyLock<watch::Sender<Option<StopSignal>>> =
    LazyLock::new(|| watch::Sender::new(None));

/// Passes the first signal on to the libraries.
static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// Whether only Ctrl-C counts as a second signal.
static IGNORES_REPEATED_SIGTERM: AtomicBool = AtomicBool::new(false);

/// As long as this exists, the first signal does not end the process. A second one does.
pub struct Signals(watch::Receiver<Option<StopSignal>>);

impl Signals {
    /// # Errors
    /// The system does not support watching signals.
    pub fn watch() -> Result<Signals, Error> {
        static IS_WATCHING: AtomicBool = AtomicBool::new(false);
        if !IS_WATCHING.swap(true, Ordering::Relaxed) {
            let failed = |e: io::Error| Error::failed(format!("cannot watch signals: {e}"));
            let interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
            let terminate = signal(SignalKind::terminate()).map_err(failed)?;
            let hangup = if ignores_hangup() {
                None
            } else {
                Some(signal(SignalKind::hangup()).map_err(failed)?)
            };
            tokio::spawn(receive(interrupt, terminate, hangup));
        }
        Ok(Signals(FIRST.subscribe()))
    }

    /// From now on, only Ctrl-C counts as a second signal.
    pub fn ignore_repeated_sigterm(&self) {
        IGNORES_REPEATED_SIGTERM.store(true, Ordering::Relaxed);
    }

    /// Runs `work` until it is done or the user ends the command.
    ///
    /// # Errors
    /// Those of `work`, or a signal.
    pub async fn run_unless_stopped<T>(
        &mut self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            result = work => result,
            () = self.next() => Err(Error::failed("stopped before the coordinator was ready")),
        }
    }

    /// Waits for the first signal. Can be cancelled without losing it.
    pub async fn next(&mut self) {
        // Fails only without a sender, but there always is one.
        let _ = self.0.changed().await;
    }

    /// Whether the signal has said that the terminal was closed.
    pub fn is_terminal_closed(&self) -> bool {
        *self.0.borrow() == Some(StopSignal::Hangup)
    }

    /// Whether the signal was SIGTERM.
    pub fn is_sigterm(&self) -> bool {
        *self.0.borrow() == Some(StopSignal::Terminate)
    }
}

/// A token that the first signal cancels. That only happens while [`Signals`] exist: otherwise the
/// signal ends the process.
pub fn stop_token() -> CancellationToken {
    STOP.clone()
}

/// Passes the first signal on, and ends the process at the second one, or at once if there are no
/// [`Signals`] any more. The system does not end a process that has ever watched signals.
///
/// - `hangup`: the terminal was closed. `None` if the process ignores this, for example because
///   `nohup` has started it.
async fn receive(mut interrupt: Signal, mut terminate: Signal, mut hangup: Option<Signal>) {
    let closed = async {
        match &mut hangup {
            Some(hangup) => _ = hangup.recv().await,
            None => std::future::pending().await,
        }
    };
    let kind = tokio::select! {
        _ = interrupt.recv() => StopSignal::Interrupt,
        _ = terminate.recv() => StopSignal::Terminate,
        () = closed => StopSignal::Hangup,
    };
    if FIRST.receiver_count() == 0 {
        stop_now();
    }
    FIRST.send_replace(Some(kind));
    STOP.cancel();
    let first = Instant::now();
    loop {
        // Another hangup does not count, because the system and the shell send one each.
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv(), if !IGNORES_REPEATED_SIGTERM.load(Ordering::Relaxed) => {}
        }
        if first.elapsed() > REPEATED_WITHIN {
            stop_now();
        }
    }
}

/// Ends this process. Executors end when their pipes are closed.
pub fn stop_now() -> ! {
    output::error(&Error::failed("stopped"));
    output::log::flush();
    std::process::exit(i32::from(Exit::Failed.code()))
}

/// Whether this process ignores SIGHUP. Also true if the system does not tell.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_none_or(|mask| mask & 1 != 0)
}
