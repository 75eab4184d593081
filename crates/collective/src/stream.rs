//! A connection to another member, with or without encryption, or through shared memory. It blocks
//! until [`Stream::set_nonblocking`] is called.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustls::Connection;

use crate::shared_memory::SharedMemory;
use crate::silence;

/// Maximum size of data that is encrypted but not sent yet. It is small, so that the network
/// carries one piece of a message while the processor encrypts the next piece.
const TLS_BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Stream {
    tcp: TcpStream,
    tls: Option<Box<Connection>>,
    /// If it is set, all data goes through it, and `tcp` only carries single bytes that wake the
    /// other side.
    memory: Option<SharedMemory>,
    outlasts_outages: bool,
}

impl Stream {
    /// Does the TLS handshake, if connections are encrypted. Reads and writes block for at most
    /// `timeout`.
    ///
    /// # Errors
    /// The other side has another identity than expected, or the connection is lost.
    pub fn open(
        mut tcp: TcpStream,
        mut tls: Option<Connection>,
        timeout: Duration,
    ) -> io::Result<Stream> {
        tcp.set_nodelay(true)?;
        silence::keep_alive(&tcp)?;
        tcp.set_nonblocking(false)?;
        tcp.set_read_timeout(Some(timeout))?;
        tcp.set_write_timeout(Some(timeout))?;
        if let Some(tls) = &mut tls {
            while tls.is_handshaking() {
                tls.complete_io(&mut tcp)?;
            }
            tls.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        }
        let tls = tls.map(Box::new);
        let memory = None;
        Ok(Stream {
            tcp,
            tls,
            memory,
            outlasts_outages: false,
        })
    }

    /// Whether both ends have the same IP address.
    pub fn is_local(&self) -> bool {
        let ends = self.tcp.local_addr().ok().zip(self.tcp.peer_addr().ok());
        ends.is_some_and(|(own, other)| own.ip() == other.ip())
    }

    /// Like [`Stream::is_closed`], but also while there is unread data.
    pub fn has_hung_up(&self) -> bool {
        let closed = PollFlags::from_bits_retain(nix::libc::POLLRDHUP);
        poll(&mut [PollFd::new(self.as_fd(), closed)], PollTimeout::ZERO) == Ok(1)
    }

    /// Sends all further data through shared memory. The stream does not block any more.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn switch_to(&mut self, memory: SharedMemory) -> io::Result<()> {
        self.tls = None;
        self.memory = Some(memory);
        self.set_nonblocking()
    }

    pub fn uses_shared_memory(&self) -> bool {
        self.memory.is_some()
    }

    /// The events of the socket to wait for, before more can be sent or received. `None` if there
    /// is no need to wait.
    pub fn events(&self, sends: bool, receives: bool) -> Option<PollFlags> {
        let mut flags = PollFlags::empty();
        let Some(memory) = self.memory.as_ref().filter(|_| sends || receives) else {
            flags.set(PollFlags::POLLOUT, sends);
            flags.set(PollFlags::POLLIN, receives);
            return Some(flags);
        };
        memory.ask_to_be_woken();
        let is_ready = (sends && memory.can_write()) || (receives && memory.can_read());
        (!is_ready).then_some(PollFlags::POLLIN)
    }

    /// Copies data to or from the shared memory. `copy` returns the number of bytes.
    fn through_memory(
        tcp: &mut TcpStream,
        memory: &mut SharedMemory,
        mut copy: impl FnMut(&mut SharedMemory) -> usize,
    ) -> io::Result<usize> {
        let mut count = copy(memory);
        if count == 0 {
            // Discards the bytes that have woken this side. The other side may have sent its last
            // data just before it ended.
            let woken = tcp.read(&mut [0; 64]);
            count = copy(memory);
            match woken {
                _ if count > 0 => {}
                Ok(0) => return Err(closed()),
                Ok(_) => return Err(io::ErrorKind::WouldBlock.into()),
                Err(error) => return Err(error),
            }
        }
        if memory.must_wake_other() {
            let _ = tcp.write(&[0]); // if the connection is lost, the next wait shows it
        }
        Ok(count)
    }

    /// The certificate of the other side.
    pub fn certificate(&self) -> Option<&[u8]> {
        let chain = self.tls.as_ref()?.peer_certificates()?;
        chain.first().map(AsRef::as_ref)
    }

    /// Switches to non-blocking mode.
    ///
    /// # Errors
    /// The connection is lost.
    pub fn set_nonblocking(&mut self) -> io::Result<()> {
        self.tcp.set_nonblocking(true)
    }

    /// Sends as much of `parts` as possible, and returns the number of bytes.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if nothing can be sent now; errors of the connection.
    pub fn send(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if let Some(memory) = &mut self.memory {
            return Stream::through_memory(&mut self.tcp, memory, |memory| memory.write(parts));
        }
        let Some(tls) = &mut self.tls else {
            return self.tcp.write_vectored(parts);
        };
        let accepted = tls.writer().write_vectored(parts)?;
        match self.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ if accepted == 0 => Err(io::ErrorKind::WouldBlock.into()),
            _ => Ok(accepted),
        }
    }

    /// Sends data that is encrypted but not sent yet.
    ///
    /// # Errors
    /// As [`Stream::send`].
    pub fn flush(&mut self) -> io::Result<()> {
        if let Some(tls) = &mut self.tls {
            while tls.wants_write() {
                tls.write_tls(&mut self.tcp)?;
            }
        }
        Ok(())
    }

    /// Reads received data into `buffer`, and returns the number of bytes.
    ///
    /// # Errors
    /// As [`Stream::send`]; [`io::ErrorKind::UnexpectedEof`] if the other side has closed the
    /// connection.
    pub fn receive(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some(memory) = &mut self.memory {
            return Stream::through_memory(&mut self.tcp, memory, |memory| memory.read(buffer));
        }
        let Some(tls) = &mut self.tls else {
            return match self.tcp.read(buffer)? {
                0 if !buffer.is_empty() => Err(closed()),
                count => Ok(count),
            };
        };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) if !buffer.is_empty() => return Err(closed()),
                read => return read,
            }
            if tls.read_tls(&mut self.tcp)? == 0 {
                return Err(closed());
            }
            let read = tls.process_new_packets();
            read.map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))?;
        }
    }

    /// Whether the other side has closed the connection and everything was read.
    pub fn is_closed(&self) -> bool {
        if let Some(memory) = &self.memory {
            // Bytes that were to wake this side would hide the end.
            while (&self.tcp).read(&mut [0; 64]).is_ok_and(|count| count > 0) {}
            if memory.can_read() {
                return false;
            }
        }
        match self.tcp.peek(&mut [0]) {
            Ok(count) => count == 0,
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    /// Whether the other machine has stopped acknowledging packets.
    pub fn is_unanswered(&self) -> bool {
        !self.outlasts_outages && silence::is_unanswered(&self.tcp)
    }

    /// See [`crate::Group::outlast_outages`].
    pub fn outlast_outages(&mut self) -> io::Result<()> {
        self.outlasts_outages = true;
        silence::outlast_outages(&self.tcp)
    }

    /// Whether there is encrypted data to send.
    pub fn wants_write(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection")
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.tcp.as_fd()
    }
}
