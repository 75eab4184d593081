//! The agent's side of an executor process: sends orders, reads messages and the log, and waits for
//! the process to exit.

use std::io;
use std::os::fd::AsFd;
use std::process::ExitStatus;
use std::time::Duration;

use bonfire_domain::WallMs;
use bonfire_domain::model::metric::LogLine;
use bonfire_runtime::machine::clock;
use bonfire_runtime::machine::process::memory;
use bonfire_runtime::protocol::frames::{
    Decoder, ExecutorMessage, ExecutorOrder, FrameError, encode,
};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout};
use tokio::time::Instant;

use super::lines::Lines;
use super::spawn::Spawner;
use crate::launch::Launch;

/// Maximum number of bytes that are read from a pipe at once.
const READ_BYTES: usize = 64 << 10;
/// Maximum number of consecutive reads from the log's pipe. This many reads empty the pipe's
/// buffer. The limit is needed because the process may write all the time.
const LOG_READS_MAX: usize = 16;
/// How long the pipes are read after the process has exited. Other processes may still have the
/// pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A running executor.
#[derive(Debug)]
pub(super) struct Process {
    child: Child,
    pub(super) pid: u32,
    pub(super) lines: Lines,
    /// Number of completed attempts.
    pub(super) attempts: u32,
    /// [`memory::kernel_oom_kills`] at the start of the process.
    earlier_oom_kills: Option<u64>,
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    decoder: Decoder,
    stdin_buffer: Vec<u8>,
    stdout_buffer: Vec<u8>,
    stderr_buffer: Vec<u8>,
    /// What was read after the end of the process.
    drained: ProcessOutput,
    /// When to stop reading the pipes. Set when the process has ended.
    drain_deadline: Option<Instant>,
}

/// The result of one call of [`Process::next_output`].
#[derive(Debug, Default)]
pub(super) struct ProcessOutput {
    pub(super) messages: Vec<ExecutorMessage>,
    pub(super) logs: Vec<LogLine>,
    /// Set if the process has ended and its pipes were read to the end. `Some(None)` means that the
    /// exit status is unknown.
    pub(super) exited: Option<Option<ExitStatus>>,
    /// Set if the process has sent an invalid message.
    pub(super) error: Option<FrameError>,
}

impl Process {
    /// Starts a process and sends the first order.
    pub(super) async fn start(
        spawner: &Spawner,
        launch: &Launch,
        nice: i32,
    ) -> io::Result<Process> {
        let mut child = spawner.spawn(launch).await?;
        let mut process = Process {
            pid: child.id().unwrap_or_default(),
            lines: Lines::default(),
            attempts: 0,
            earlier_oom_kills: memory::kernel_oom_kills(),
            stdin: child.stdin.take(),
            stdout: child.stdout.take(),
            stderr: child.stderr.take(),
            decoder: Decoder::default(),
            stdin_buffer: Vec::new(),
            stdout_buffer: vec![0; READ_BYTES],
            stderr_buffer: vec![0; READ_BYTES],
            drained: ProcessOutput::default(),
            drain_deadline: None,
            child,
        };

        let open_files = bonfire_store::open_files::original_limit();
        process.send_order(&ExecutorOrder::Setup { nice, open_files });
        Ok(process)
    }

    /// Queues an order. [`Process::next_output`] writes the order to the pipe.
    pub(super) fn send_order(&mut self, order: &ExecutorOrder) {
        if let Err(error) = encode(order, &mut self.stdin_buffer) {
            tracing::error!(pid = self.pid, %error, "cannot send an order to an executor");
        }
    }

    /// Waits until the process writes something, accepts orders or ends. Can be cancelled at any
    /// time without losing data.
    pub(super) async fn next_output(&mut self) -> ProcessOutput {
        let mut output = ProcessOutput::default();
        let Process {
            stdin,
            stdout,
            stderr,
            stdin_buffer,
            stdout_buffer,
            stderr_buffer,
            child,
            ..
        } = self;

        let has_orders = !stdin_buffer.is_empty() && stdin.is_some();
        tokio::select! {
                    biased;
                    count = write(stdin, stdin_buffer), if has_orders => match count {
                        Ok(count) => drop(self.stdin_buffer.drain(..count)),
        Err(_) => self.stdin = None, // the `child.wait()` branch reports the process's exit
                    },
                    count = read(stdout, stdout_buffer), if stdout.is_some() => {
                        self.decode_messages(count, &mut output);
                        if !output.messages.is_empty() {
                            self.read_waiting_log(clock::wall(), &mut output);
                        }
                    }
                    count = read(stderr, stderr_buffer), if stderr.is_some() => self.split_log(count, clock::wall(), &mut output),
                    status = child.wait() => {
                        self.drain_pipes(clock::wall()).await;
                        output = std::mem::take(&mut self.drained);
                        self.lines.finish(clock::wall(), &mut output.logs);
                        output.exited = Some(status.ok());
                    }
                }

        output
    }

    /// Decodes the messages in the first `count` bytes of `stdout_buffer`.
    fn decode_messages(&mut self, count: usize, output: &mut ProcessOutput) {
        if count == 0 {
            self.stdout = None;
        }
        self.decoder.push(&self.stdout_buffer[..count]);
        loop {
            match self.decoder.next_message() {
                Ok(Some(message)) => output.messages.push(message),
                Ok(None) => return,
                Err(error) => {
                    output.error = Some(error);
                    self.stdout = None;
                    return;
                }
            }
        }
    }

    /// Splits the first `count` bytes of `stderr_buffer` into lines.
    fn split_log(&mut self, count: usize, time: WallMs, output: &mut ProcessOutput) {
        if count == 0 {
            self.stderr = None;
        }
        self.lines
            .push(&self.stderr_buffer[..count], time, &mut output.logs);
    }

    /// Reads what is already in the log's pipe. The pipes are read in no defined order, so without
    /// this the last log lines of an attempt might be handled after the message that ends the
    /// attempt.
    fn read_waiting_log(&mut self, time: WallMs, output: &mut ProcessOutput) {
        for _ in 0..LOG_READS_MAX {
            // The pipe is in non-blocking mode.
            let read = match &self.stderr {
                Some(stderr) => nix::unistd::read(stderr.as_fd(), &mut self.stderr_buffer),
                None => return,
            };
            match read {
                Ok(count) => self.split_log(count, time, output),
                Err(_) => return, // the pipe is empty, or the next read returns the error
            }
        }
    }

    /// Reads the remaining data after the end of the process. Can be cancelled without losing data.
    async fn drain_pipes(&mut self, time: WallMs) {
        let deadline = *self
            .drain_deadline
            .get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT);
        let reading = async {
            while self.stdout.is_some() {
                let count = read(&mut self.stdout, &mut self.stdout_buffer).await;
                let mut output = std::mem::take(&mut self.drained);
                self.decode_messages(count, &mut output);
                self.drained = output;
            }
            while self.stderr.is_some() {
                let count = read(&mut self.stderr, &mut self.stderr_buffer).await;
                let mut output = std::mem::take(&mut self.drained);
                self.split_log(count, time, &mut output);
                self.drained = output;
            }
        };

        // Data that arrives after the deadline is ignored.
        let _ = tokio::time::timeout_at(deadline, reading).await;
    }

    /// Kills the process and everything that it has started. [`Process::next_output`] reports the
    /// exit.
    pub(super) fn kill(&mut self) {
        if let Ok(pid) = i32::try_from(self.pid)
            && pid > 0
            && self.child.id().is_some()
        {
            // The process may already have ended.
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    /// Kills the process and waits for its end in the background.
    pub(super) fn kill_in_background(mut self) {
        self.kill();
        tokio::spawn(async move { self.child.wait().await });
    }

    /// Kills the process and waits for its end.
    pub(super) async fn kill_and_wait(mut self) {
        self.kill();
        if let Err(error) = self.child.wait().await {
            tracing::warn!(pid = self.pid, %error, "cannot wait for an executor");
        }
    }

    /// Whether the kernel's OOM killer has killed a process of our cgroup since this process was
    /// started.
    pub(super) fn kernel_oom(&self) -> bool {
        memory::has_new_oom_kill(self.earlier_oom_kills)
    }
}

/// Number of bytes read; 0 at the end or after an error.
async fn read(pipe: &mut Option<impl AsyncReadExt + Unpin>, bytes: &mut [u8]) -> usize {
    match pipe {
        Some(pipe) => pipe.read(bytes).await.unwrap_or(0),
        None => 0,
    }
}

async fn write(pipe: &mut Option<ChildStdin>, bytes: &[u8]) -> io::Result<usize> {
    match pipe {
        Some(pipe) => pipe.write(bytes).await,
        None => Ok(0),
    }
}
