//! Notices that the network to another member is gone, for example because a firewall drops its
//! packets.
//!
//! A member may be busy for minutes, so missing data proves nothing. But the kernel of its machine
//! acknowledges packets meanwhile. `TCP_USER_TIMEOUT` cannot be used, because it also closes a
//! connection whose other side only does not read.

use std::io;
use std::net::TcpStream;
use std::os::fd::AsRawFd;

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};

/// An idle connection is closed after 13 s without an acknowledgement: this time, and four probes
/// at their interval.
const KEEPALIVE_IDLE_SECONDS: u32 = 5;
const KEEPALIVE_INTERVAL_SECONDS: u32 = 2;
const KEEPALIVE_PROBES: u32 = 4;
/// Linux repeats a packet after at least 0.2 s, and doubles that time, so six repetitions take at
/// least 12.6 s.
const REPETITIONS_MAX: u8 = 6;

/// Lets the kernel close the connection if it is idle and the other machine does not answer.
pub(crate) fn keep_alive(tcp: &TcpStream) -> io::Result<()> {
    setsockopt(tcp, sockopt::TcpKeepIdle, &KEEPALIVE_IDLE_SECONDS)?;
    setsockopt(tcp, sockopt::TcpKeepInterval, &KEEPALIVE_INTERVAL_SECONDS)?;
    setsockopt(tcp, sockopt::TcpKeepCount, &KEEPALIVE_PROBES)?;
    Ok(setsockopt(tcp, sockopt::KeepAlive, &true)?)
}

/// Lets an idle connection outlast 12 minutes without an answer, which is longer than the
/// coordinator waits for silent workers.
pub(crate) fn outlast_outages(tcp: &TcpStream) -> io::Result<()> {
    setsockopt(tcp, sockopt::TcpKeepInterval, &6)?;
    Ok(setsockopt(tcp, sockopt::TcpKeepCount, &120)?)
}

/// Whether the other machine has stopped acknowledging what is sent to it. The kernel alone would
/// wait for a quarter of an hour.
#[allow(unsafe_code)]
pub(crate) fn is_unanswered(tcp: &TcpStream) -> bool {
    // The first fields of `struct tcp_info`, a byte each. They stay 0 if the call fails.
    let mut info = [0_u8; 4];
    let mut length: libc::socklen_t = 4;
    // SAFETY: both pointers are valid during the call, and the kernel writes at most `length`
    // bytes.
    unsafe {
        libc::getsockopt(
            tcp.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    let [_state, _congestion_state, retransmits, window_probes] = info;
    retransmits.max(window_probes) >= REPETITIONS_MAX
}
