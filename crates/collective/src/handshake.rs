//! Opens the connections between members. Both sides check that the other one belongs to the same
//! group.

use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use rustls::Connection;

use crate::identity::{Identity, Member};
use crate::shared_memory::{Location, SharedMemory};
use crate::stream::Stream;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Length of [`hello`]: two keys, the rank and the hash.
const HELLO_BYTES: usize = 64 + 8 + 64 + 16;

/// Connects to `member`. `rank`: that of the member that connects.
pub(crate) fn connect_to(
    rank: usize,
    members: &[Member],
    member: &Member,
    identity: &Identity,
) -> io::Result<Stream> {
    let mut last_error = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for address in member.address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, HANDSHAKE_TIMEOUT) {
            Ok(tcp) => {
                let tls = identity.tls_client(&member.key).map_err(io::Error::other)?;
                let mut stream = Stream::open(tcp, tls.map(Connection::from), HANDSHAKE_TIMEOUT)?;
                let hello = hello(&member.key, rank, identity.key(), members);
                send(&mut stream, hello.as_bytes())?;
                // The other side may still have an old list of members and refuse the connection.
                receive(&mut stream, &mut [0])?;
                offer_memory(&mut stream)?;
                return Ok(stream);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Accepts a connection from a member with a higher rank than this one, and returns that rank.
pub(crate) fn accept(
    tcp: TcpStream,
    rank: usize,
    members: &[Member],
    identity: &Identity,
) -> io::Result<(usize, Stream)> {
    let refused = || io::Error::from(io::ErrorKind::PermissionDenied);
    let tls = identity.tls_server(members).map_err(io::Error::other)?;
    let mut stream = Stream::open(tcp, tls.map(Connection::from), HANDSHAKE_TIMEOUT)?;
    let mut received = [0; HELLO_BYTES];
    receive(&mut stream, &mut received)?;
    let other_rank = std::str::from_utf8(&received[64..72]).map_err(io::Error::other)?;
    let other_rank = usize::from_str_radix(other_rank, 16).map_err(io::Error::other)?;
    let other = members.get(other_rank).ok_or_else(refused)?;
    let certified_key = stream.certificate().map(bonfire_pinning::fingerprint);
    let is_expected = other_rank > rank
        && hello(identity.key(), other_rank, &other.key, members).as_bytes() == received
        && certified_key.is_none_or(|certified| certified == other.key);
    if !is_expected {
        return Err(refused());
    }
    send(&mut stream, b".")?;
    accept_memory(&mut stream)?; // fails if the other side has given up meanwhile
    Ok((other_rank, stream))
}

/// Sends the location of shared memory if the other side may be on this machine, and zeros
/// otherwise. Uses it if the other side agrees.
fn offer_memory(stream: &mut Stream) -> io::Result<()> {
    let created = stream.is_local().then(SharedMemory::create);
    let (memory, location) = created.and_then(Result::ok).unzip();
    send(stream, bytemuck::bytes_of(&location.unwrap_or_default()))?;
    let Some(memory) = memory else {
        return Ok(());
    };
    let mut is_accepted = [0];
    receive(stream, &mut is_accepted)?;
    if is_accepted == [1] {
        stream.switch_to(memory)?;
    }
    Ok(())
}

/// The other side of [`offer_memory`].
fn accept_memory(stream: &mut Stream) -> io::Result<()> {
    let mut location = Location::default();
    receive(stream, bytemuck::bytes_of_mut(&mut location))?;
    if location == Location::default() {
        return Ok(());
    }
    let memory = SharedMemory::open(location).ok();
    send(stream, &[u8::from(memory.is_some())])?;
    if let Some(memory) = memory {
        stream.switch_to(memory)?;
    }
    Ok(())
}

/// The first message on a connection: the key of the receiver, the rank and the key of the sender,
/// and the hash of the member list.
fn hello(to: &str, rank: usize, from: &str, members: &[Member]) -> String {
    format!("{to}{rank:08x}{from}{}", group_id(members))
}

/// A hash of all members. It shows whether the other side has the same list.
fn group_id(members: &[Member]) -> String {
    let keys = members.iter().flat_map(|member| member.key.bytes());
    let hash = keys.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("{hash:016x}")
}

/// Sends all bytes on a blocking stream.
fn send(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    let mut sent = 0;
    while sent < bytes.len() {
        sent += stream.send(&[io::IoSlice::new(&bytes[sent..])])?;
    }
    stream.flush()
}

/// Fills the buffer from a blocking stream.
fn receive(stream: &mut Stream, buffer: &mut [u8]) -> io::Result<()> {
    let mut filled = 0;
    while filled < buffer.len() {
        filled += stream.receive(&mut buffer[filled..])?;
    }
    Ok(())
}
