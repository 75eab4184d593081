//! Connects the input and output of this process to a command in a trial.

use std::io::{self, IsTerminal, Read};

use bonfire_client::{Error, text};
use bonfire_proto::client::Fleet;
use bonfire_runtime::protocol::attach::{
    FromTrial, Open, PIECE_BYTES_MAX, Terminal, TerminalModes, ToTrial, UNTAKEN_MAX,
};
use bonfire_runtime::protocol::frames::{Decoder, encode};
use nix::libc;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::args::ConsoleArgs;

pub struct Console {
    args: ConsoleArgs,
    /// Set once standard input is read.
    input: Option<mpsc::Receiver<Vec<u8>>>,
}

/// Passes each key on, also Ctrl-C, until it is dropped.
pub struct RawMode(Termios);

/// `None` if the program has not started yet, or has just ended.
///
/// # Errors
/// The coordinator or the trial refuses.
pub async fn open(
    fleet: &Fleet,
    trial: &str,
    request: &Open,
) -> Result<Option<DuplexStream>, Error> {
    let mut stream = fleet.attach(trial).await?;
    let mut decoder = Decoder::default();
    send(&mut stream, request).await;
    // What follows the answer is for the caller.
    while let Ok(byte) = stream.read_u8().await {
        decoder.push(&[byte]);
        match decoder.next_message().map_err(failed)? {
            Some(FromTrial::Refused(reason)) => {
                return Err(Error::failed(text::visible(&reason)).context(trial));
            }
            Some(_) => return Ok(Some(stream)),
            None => {}
        }
    }
    Ok(None)
}

impl Console {
    /// # Errors
    /// `-t` without a terminal.
    pub fn new(args: ConsoleArgs) -> Result<Console, Error> {
        if args.tty && !io::stdin().is_terminal() {
            return Err(
                Error::invalid("-t needs a terminal, but standard input is none")
                    .hint("use -i alone to pass a file or a pipe on"),
            );
        }
        Ok(Console { args, input: None })
    }

    pub fn terminal(&self) -> Option<Terminal> {
        let size = self.args.tty.then(|| window_size(io::stdin()))?;
        Some(Terminal {
            kind: std::env::var("TERM").unwrap_or_else(|_| "xterm".to_owned()),
            rows: size.ws_row,
            columns: size.ws_col,
            modes: TerminalModes::of(io::stdin()),
        })
    }

    /// Returns the exit code of the command; `None` if the connection is lost.
    ///
    /// # Errors
    /// The output cannot be written.
    pub async fn talk(&mut self, mut stream: DuplexStream) -> Result<Option<u8>, Error> {
        let _raw = self
            .args
            .tty
            .then(RawMode::enter)
            .transpose()
            .map_err(failed)?;
        let mut resized = signal(SignalKind::window_change()).map_err(failed)?;
        let mut decoder = Decoder::default();
        let mut bytes = vec![0; PIECE_BYTES_MAX];
        let mut untaken = 0_usize;
        let mut has_new_size = true;
        loop {
            if std::mem::take(&mut has_new_size)
                && let Some(Terminal { rows, columns, .. }) = self.terminal()
            {
                send(&mut stream, &ToTrial::Resize { rows, columns }).await;
            }

            let input = self
                .input
                .get_or_insert_with(|| read_input(self.args.has_input()));
            tokio::select! {
                _ = resized.recv() => has_new_size = true,
                Some(piece) = input.recv(), if untaken < UNTAKEN_MAX => {
                    untaken += 1;
                    send(&mut stream, &ToTrial::Input(piece)).await;
                }
                count = stream.read(&mut bytes) => match count {
                    Ok(count @ 1..) => decoder.push(&bytes[..count]),
                    _ => return Ok(None),
                },
            }

            while let Some(message) = decoder.next_message().map_err(failed)? {
                match message {
                    FromTrial::Output(bytes) => show(io::stdout(), bytes).await?,
                    FromTrial::Errors(bytes) => show(io::stderr(), bytes).await?,
                    FromTrial::Taken => untaken = untaken.saturating_sub(1),
                    FromTrial::Exit(code) => return Ok(Some(code)),
                    FromTrial::Ready | FromTrial::Refused(_) => {}
                }
            }
        }
    }
}

/// Says so if standard input has data that a command without `-i` does not get. `is_shell`: the
/// command would wait for keys.
pub fn note_unused_input(is_shell: bool) {
    use std::os::fd::AsFd;
    use std::os::unix::fs::FileTypeExt;

    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    let input = io::stdin();
    let kind = std::fs::metadata("/proc/self/fd/0");
    let mut pipe = [PollFd::new(input.as_fd(), PollFlags::POLLIN)];
    // The writer of a pipe may be slow, so only one that has ended without data counts as empty.
    let is_empty =
        poll(&mut pipe, PollTimeout::ZERO).is_ok() && pipe[0].revents() == Some(PollFlags::POLLHUP);
    if is_shell
        || kind.is_ok_and(|file| {
            (file.is_file() && file.len() > 0) || (file.file_type().is_fifo() && !is_empty)
        })
    {
        crate::output::note(
            "standard input is not passed on to the command: use -i for that, or -it for a terminal",
        );
    }
}

#[allow(unsafe_code)]
pub fn window_size(terminal: impl std::os::fd::AsRawFd) -> libc::winsize {
    let mut size = libc::winsize {
        ws_row: 24,
        ws_col: 80,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: the pointer is valid during the call.
    unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
    size
}

/// The last piece is empty.
pub fn read_input(is_wanted: bool) -> mpsc::Receiver<Vec<u8>> {
    let (pieces, input) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut bytes = vec![0; PIECE_BYTES_MAX];
        while is_wanted && let Ok(count @ 1..) = io::stdin().read(&mut bytes) {
            pieces.blocking_send(bytes[..count].to_vec())?;
        }
        pieces.blocking_send(Vec::new())
    });
    input
}

/// A lost connection shows at the next read.
async fn send(stream: &mut DuplexStream, message: &impl serde::Serialize) {
    let mut frame = Vec::new();
    if encode(message, &mut frame).is_ok() {
        let _ = stream.write_all(&frame).await;
    }
}

async fn show(mut output: impl io::Write + Send + 'static, bytes: Vec<u8>) -> Result<(), Error> {
    let written =
        tokio::task::spawn_blocking(move || output.write_all(&bytes).and_then(|()| output.flush()));
    written.await.map_err(failed)?.map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::failed(format!("cannot pass input and output on: {error}"))
}

impl RawMode {
    pub fn enter() -> nix::Result<RawMode> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(io::stdin(), SetArg::TCSANOW, &raw).map(|()| RawMode(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &self.0); // the terminal may have gone
    }
}
