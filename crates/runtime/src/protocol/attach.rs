//! What a client and the executor of a running program send each other, as frames. The coordinator
//! and the agent only pass the bytes on.
//!
//! Clients may be of another version, so these enums only grow at their ends.

use std::os::fd::AsFd;
use std::time::Duration;

use nix::sys::termios;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, split};

/// An interactive job ends after this time without its client.
pub const CLIENT_AWAY_MAX: Duration = Duration::from_secs(120);
pub const PIECE_BYTES_MAX: usize = 32 << 10;
/// So many pieces of input may lack their [`FromTrial::Taken`]. They fit into the buffers on their
/// way. So the end of the stream arrives, also if the command reads nothing.
pub const UNTAKEN_MAX: usize = 4;

#[derive(Clone, Serialize, Deserialize)]
pub struct Terminal {
    /// The value of `TERM`.
    pub kind: String,
    pub rows: u16,
    pub columns: u16,
    pub modes: Option<TerminalModes>,
}

/// The settings of `stty`, as Linux numbers them.
#[derive(Clone, Serialize, Deserialize)]
pub struct TerminalModes {
    input: u32,
    output: u32,
    local: u32,
    keys: Vec<u8>,
}

impl TerminalModes {
    pub fn of(terminal: impl AsFd) -> Option<TerminalModes> {
        let modes = termios::tcgetattr(terminal).ok()?;
        Some(TerminalModes {
            input: modes.input_flags.bits(),
            output: modes.output_flags.bits(),
            local: modes.local_flags.bits(),
            keys: modes.control_chars.to_vec(),
        })
    }

    /// # Errors
    /// The file is no terminal.
    pub fn apply(&self, terminal: impl AsFd) -> nix::Result<()> {
        let mut modes = termios::tcgetattr(&terminal)?;
        modes.input_flags = termios::InputFlags::from_bits_truncate(self.input);
        modes.output_flags = termios::OutputFlags::from_bits_truncate(self.output);
        modes.local_flags = termios::LocalFlags::from_bits_truncate(self.local);
        for (own, key) in modes.control_chars.iter_mut().zip(&self.keys) {
            *own = *key;
        }
        termios::tcsetattr(terminal, termios::SetArg::TCSANOW, &modes)
    }
}

/// The first frame of a client. Without a terminal, a command gets pipes.
#[derive(Clone, Serialize, Deserialize)]
pub enum Open {
    /// Starts the command of an interactive job.
    Job(Option<Terminal>),
    /// Returns to that command after a lost connection.
    Again,
    Exec(Vec<String>, Option<Terminal>),
    /// After [`FromTrial::Ready`], the stream has the bytes of a TCP connection, without frames.
    Port(u16),
}

#[derive(Serialize, Deserialize)]
pub enum ToTrial {
    /// Empty at the end of the input.
    Input(Vec<u8>),
    Resize {
        rows: u16,
        columns: u16,
    },
}

#[derive(Serialize, Deserialize)]
pub enum FromTrial {
    Ready,
    Refused(String),
    Output(Vec<u8>),
    Errors(Vec<u8>),
    Taken,
    /// As a shell has it: 128 and the number for a signal.
    Exit(u8),
}

/// Copies in both directions until the side of the trial has ended. Input that the trial no longer
/// takes does not cut its output short.
pub async fn relay(client: impl AsyncRead + AsyncWrite, trial: impl AsyncRead + AsyncWrite) {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_trial, mut to_trial) = split(trial);
    let input = async {
        let _ = copy(&mut from_client, &mut to_trial).await;
        let _ = to_trial.shutdown().await;
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = input => {}
        _ = copy(&mut from_trial, &mut to_client) => {}
    }
}
