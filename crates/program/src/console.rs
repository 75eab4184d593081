//! The input and output of a command that a client uses: a pseudo-terminal, or three pipes. Neither
//! input nor output goes to the log.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::Builder;

use bonfire_runtime::protocol::attach::{FromTrial, Open, PIECE_BYTES_MAX, Terminal, ToTrial};
use bonfire_runtime::protocol::frames::{BlobSocket, PART_BYTES_MAX, encode};
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::pty;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::activity::Activity;
use crate::poll::READ_INTERVAL;

const CTRL_D: u8 = 4;

/// The connection to an attached client, through a Unix socket of the agent.
pub(super) struct AttachedClientConnection {
    pub stream: UnixStream,
    send_lock: Mutex<()>,
    pub activity: Activity,
}

/// Relays the input and output of a command between its pseudo-terminal or pipes and the current
/// client.
pub(super) struct CommandConsole {
    /// `None` after the end of a pipe's input.
    input: Mutex<Option<File>>,
    terminal: Option<File>,
    client: Mutex<Arc<AttachedClientConnection>>,
    /// The number of outputs that are still open.
    open_outputs: AtomicUsize,
}

impl AttachedClientConnection {
    pub fn connect(
        socket: &BlobSocket,
        activity: Activity,
    ) -> Option<(Arc<AttachedClientConnection>, Open)> {
        let mut stream =
            UnixStream::connect_addr(&SocketAddr::from_abstract_name(&socket.name).ok()?).ok()?;
        // Anybody can take the name of a socket that the agent has given up.
        let peer =
            nix::sys::socket::getsockopt(&stream, nix::sys::socket::sockopt::PeerCredentials)
                .ok()?;
        (peer.pid() == nix::unistd::getppid().as_raw())
            .then(|| stream.write_all(&socket.secret.to_le_bytes()))?
            .ok()?;
        let client = Arc::new(AttachedClientConnection {
            stream,
            send_lock: Mutex::default(),
            activity,
        });
        client.next_frame().map(|open| (client, open))
    }

    /// Drops the message if the client has disconnected.
    pub fn send(&self, message: &FromTrial) {
        let mut frame = Vec::new();
        let _guard = self.send_lock.lock();
        let _ = encode(message, &mut frame).map(|()| (&self.stream).write_all(&frame));
    }

    fn next_frame<T: DeserializeOwned>(&self) -> Option<T> {
        let mut input = &self.stream;
        let mut length = [0; 4];
        input.read_exact(&mut length).ok()?;
        let mut frame = vec![
            0;
            Some(u32::from_le_bytes(length) as usize)
                .filter(|bytes| *bytes <= PART_BYTES_MAX)?
        ];
        input.read_exact(&mut frame).ok()?;
        postcard::from_bytes(&frame).ok()
    }
}

impl CommandConsole {
    /// Starts a command in a new session.
    #[allow(unsafe_code)]
    pub fn start(
        mut command: Command,
        terminal: Option<&Terminal>,
        client: Arc<AttachedClientConnection>,
    ) -> io::Result<(Arc<CommandConsole>, Child)> {
        let (input, outputs): (OwnedFd, Vec<OwnedFd>) = if let Some(terminal) = terminal {
            let master = pty::posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC)?;
            pty::grantpt(&master).and_then(|()| pty::unlockpt(&master))?;
            let slave = File::options()
                .read(true)
                .write(true)
                .custom_flags(libc::O_NOCTTY)
                .open(pty::ptsname_r(&master)?)?;
            resize(&slave, terminal.rows, terminal.columns);
            if let Some(modes) = &terminal.modes {
                modes.apply(&slave)?;
            }
            command
                .env("TERM", &terminal.kind)
                .stdin(slave.try_clone()?)
                .stdout(slave.try_clone()?)
                .stderr(slave);
            (
                master.as_fd().try_clone_to_owned()?,
                vec![master.as_fd().try_clone_to_owned()?],
            )
        } else {
            let input = io::pipe()?;
            let output = io::pipe()?;
            let errors = io::pipe()?;
            command.stdin(input.0).stdout(output.1).stderr(errors.1);
            (input.1.into(), vec![output.0.into(), errors.0.into()])
        };

        // SAFETY: the closure only makes system calls. For a pipe, `ioctl` fails.
        unsafe {
            command.pre_exec(|| {
                libc::setsid();
                libc::ioctl(0, libc::TIOCSCTTY, 0);
                // A worker that was started in the background ignores these signals, and Ctrl-C
                // would do nothing.
                for signal in [libc::SIGINT, libc::SIGQUIT, libc::SIGHUP] {
                    libc::signal(signal, libc::SIG_DFL);
                }
                Ok(())
            });
        }

        let console = Arc::new(CommandConsole {
            terminal: terminal
                .map(|_| input.try_clone().map(File::from))
                .transpose()?,
            input: Mutex::new(Some(input.into())),
            client: Mutex::new(Arc::clone(&client)),
            open_outputs: outputs.len().into(),
        });

        let child = command.spawn()?;
        console.serve(client)?;
        for (output, frame) in outputs
            .into_iter()
            .zip([FromTrial::Output, FromTrial::Errors])
        {
            let console = Arc::clone(&console);
            let mut output = File::from(output);
            let mut bytes = vec![0; PIECE_BYTES_MAX];
            Builder::new().spawn(move || {
                while let Ok(count @ 1..) = output.read(&mut bytes) {
                    console.client().send(&frame(bytes[..count].to_vec()));
                }
                console.open_outputs.fetch_sub(1, Ordering::Release);
            })?;
        }

        Ok((console, child))
    }

    /// Connects this client to the command, and disconnects the previous client.
    pub fn serve(
        self: &Arc<CommandConsole>,
        client: Arc<AttachedClientConnection>,
    ) -> io::Result<()> {
        client.send(&FromTrial::Ready);
        let console = Arc::clone(self);
        let earlier = std::mem::replace(&mut *self.client.lock(), Arc::clone(&client));
        if !Arc::ptr_eq(&earlier, &client) {
            let _ = earlier.stream.shutdown(Shutdown::Both);
        }
        let read = move || {
            while let Some(message) = client.next_frame() {
                client.activity.note();
                match message {
                    ToTrial::Resize { rows, columns } => console
                        .terminal
                        .iter()
                        .for_each(|terminal| resize(terminal, rows, columns)),
                    ToTrial::Input(bytes) if bytes.is_empty() && console.terminal.is_none() => {
                        *console.input.lock() = None
                    }
                    ToTrial::Input(bytes) => {
                        // A command need not read its input.
                        let _ = console.input.lock().as_mut().map(|input| {
                            input.write_all(if bytes.is_empty() { &[CTRL_D] } else { &bytes })
                        });
                        client.send(&FromTrial::Taken);
                    }
                }
            }
        };
        Builder::new().spawn(read).map(drop)
    }

    /// Shows a line of bonfire's own to the user.
    pub fn tell(&self, text: &str) {
        let line = FromTrial::Errors(format!("\r\nbonfire: {text}\r\n").into_bytes());
        let client = self.client();
        // The client may have stopped reading.
        let _ = Builder::new().spawn(move || client.send(&line));
    }

    pub fn has_terminal(&self) -> bool {
        self.terminal.is_some()
    }

    pub fn has_client(&self) -> bool {
        poll(
            &mut [PollFd::new(
                self.client().stream.as_fd(),
                PollFlags::from_bits_retain(libc::POLLRDHUP),
            )],
            PollTimeout::ZERO,
        ) != Ok(1)
    }

    /// Sends the rest of the output, unless the caller gives up first, and then the exit code.
    pub fn finish(&self, status: Option<ExitStatus>, mut gives_up: impl FnMut() -> bool) {
        let is_open = || self.open_outputs.load(Ordering::Acquire) > 0;
        while is_open() && self.has_client() && !gives_up() {
            std::thread::sleep(READ_INTERVAL / 5);
        }
        let code =
            status.and_then(|status| status.code().or(status.signal().map(|signal| 128 + signal)));
        let client = self.client();
        // The client may have stopped reading.
        let _ = Builder::new().spawn(move || {
            client.send(&FromTrial::Exit(code.unwrap_or(128 + libc::SIGKILL) as u8));
            client.stream.shutdown(Shutdown::Both)
        });
        while self.has_client() && !gives_up() {
            std::thread::sleep(READ_INTERVAL / 5);
        }
    }

    fn client(&self) -> Arc<AttachedClientConnection> {
        Arc::clone(&self.client.lock())
    }
}

#[allow(unsafe_code)]
fn resize(terminal: &File, ws_row: u16, ws_col: u16) {
    // SAFETY: the pointer is valid during the call.
    unsafe {
        libc::ioctl(
            terminal.as_raw_fd(),
            libc::TIOCSWINSZ,
            &libc::winsize {
                ws_row,
                ws_col,
                ws_xpixel: 0,
                ws_ypixel: 0,
            },
        )
    };
}
