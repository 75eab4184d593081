//! Exchanges messages with several members at the same time, on one thread.
//!
//! A message begins with a prefix of three numbers: its tag, the number of sums, and the number of
//! scalars in each sum. The range of virtual shards and the scalars of each sum follow, and then
//! the f32 values of all sums. Everything is little-endian.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollTimeout, poll};

use crate::identity::Member;
use crate::stream::Stream;
use crate::tree::ReduceError;

/// Maximum number of sums in a message. The virtual shards of a member are one range, so they
/// consist of at most `2 * log2(shards)` complete subtrees. With `codec: int8`, a member sends one
/// sum for each shard, so `LOCAL_UPDATE_SHARDS_MAX` in `crates/spec` must not be higher.
const SUMS_MAX: u64 = 64;
/// Maximum number of scalars in a sum.
const SCALARS_MAX: u64 = 1 << 20;
/// Maximum time between two checks whether the exchange was cancelled, while no data moves.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// If no data moves for this time and any member has disconnected, the exchange fails, even if this
/// member needs nothing from the disconnected one: the members that it waits for may be waiting for
/// it. This does not apply if this member only sends or only receives, because members leave after
/// they have sent their part of a trial's last evaluation.
const DISCONNECT_GRACE: Duration = Duration::from_secs(2);
/// A member on the same machine usually answers sooner than a sleeping thread would wake up.
const BUSY_WAIT_MAX: Duration = Duration::from_micros(500);

/// Why a group cannot be used any more. `address`: that of another member.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("lost or could not open the connection to the worker at {address}: {source}")]
    Disconnected { address: String, source: io::Error },
    #[error("the worker at {address} made no progress for {seconds} s")]
    Timeout { address: String, seconds: u64 },
    #[error("the worker at {address} {problem}")]
    Protocol { address: String, problem: String },
    #[error("interrupted: the group changes, or the trial ends")]
    Cancelled,
    #[error("cannot connect to the group: {0}")]
    Connect(io::Error),
    #[error("this is a bug in bonfire, please report it: {0}")]
    Reduce(#[from] ReduceError),
}

/// What a message says about its sums.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Header {
    /// The virtual shards that each sum covers: a node of the tree.
    pub nodes: Vec<Range<u32>>,
    /// The scalars of each sum.
    pub scalars: Vec<Vec<f64>>,
}

impl Header {
    /// The header of a single sum.
    pub fn single(node: Range<u32>, scalars: Vec<f64>) -> Header {
        Header {
            nodes: vec![node],
            scalars: vec![scalars],
        }
    }

    /// The start of the message, up to the f32 values.
    pub fn encode(&self, tag: u64) -> Vec<u64> {
        let scalars = self.scalars.first().map_or(0, Vec::len) as u64;
        let mut words = vec![tag, self.nodes.len() as u64, scalars];
        for (node, scalars) in self.nodes.iter().zip(&self.scalars) {
            words.push(u64::from(node.start) | u64::from(node.end) << 32);
            words.extend(scalars.iter().map(|scalar| scalar.to_bits()));
        }
        words
    }
}

/// A message that is being sent.
pub(crate) struct Outgoing<'a> {
    pub to: usize,
    /// What was not sent yet.
    pub parts: Vec<&'a [u8]>,
}

impl Outgoing<'_> {
    fn is_done(&self) -> bool {
        self.parts.is_empty()
    }

    /// Removes `count` bytes, which were sent.
    fn advance(&mut self, mut count: usize) {
        while let Some(first) = self.parts.first_mut() {
            if count < first.len() {
                *first = &first[count..];
                return;
            }
            count -= first.len();
            self.parts.remove(0);
        }
    }
}

/// A message that is being received.
pub(crate) struct Incoming<'a> {
    pub from: usize,
    /// The expected tag.
    pub tag: u64,
    /// Number of values in each sum.
    length: usize,
    /// Prefix and header.
    header: Vec<u64>,
    /// Where the values of a single sum are written. If `None`, values are stored in `buffer`.
    destination: Option<&'a mut [f32]>,
    buffer: Vec<f32>,
    /// Received bytes of the current stage.
    filled: usize,
    stage: Stage,
}

/// The part of a message that is received next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Prefix,
    Header,
    Values,
    Done,
}

impl<'a> Incoming<'a> {
    /// Receives any number of sums with `length` values each.
    pub fn sums(from: usize, tag: u64, length: usize) -> Incoming<'a> {
        Incoming {
            from,
            tag,
            length,
            header: vec![0; 3],
            destination: None,
            buffer: Vec::new(),
            filled: 0,
            stage: Stage::Prefix,
        }
    }

    /// Reuses the memory of `buffer` for the received values.
    pub fn with_buffer(mut self, buffer: Vec<f32>) -> Incoming<'a> {
        self.buffer = buffer;
        self
    }

    /// Receives one sum or none, and writes its values to `destination`.
    pub fn single(from: usize, tag: u64, destination: &'a mut [f32]) -> Incoming<'a> {
        Incoming {
            length: destination.len(),
            destination: Some(destination),
            ..Incoming::sums(from, tag, 0)
        }
    }

    /// The received header, and the values unless they were written to a destination.
    pub fn finish(self) -> (Header, Vec<f32>) {
        let scalars = self.header[2] as usize;
        let mut header = Header::default();
        for words in self.header[3..].chunks_exact(scalars + 1) {
            let start = words[0] as u32;
            let end = (words[0] >> 32) as u32;
            header.nodes.push(start..end);
            let scalars = words[1..].iter().map(|word| f64::from_bits(*word));
            header.scalars.push(scalars.collect());
        }
        (header, self.buffer)
    }

    /// Memory for the missing bytes of the current stage.
    fn unfilled(&mut self) -> &mut [u8] {
        let memory: &mut [u8] = match (self.stage, &mut self.destination) {
            (Stage::Prefix, _) => bytemuck::cast_slice_mut(&mut self.header),
            (Stage::Header, _) => bytemuck::cast_slice_mut(&mut self.header[3..]),
            (Stage::Values, Some(destination)) => bytemuck::cast_slice_mut(destination),
            (Stage::Values, None) => bytemuck::cast_slice_mut(&mut self.buffer),
            (Stage::Done, _) => &mut [],
        };
        &mut memory[self.filled..]
    }

    /// Goes to the next stage if the current one is complete. Returns what is wrong with the
    /// message, if anything.
    fn advance(&mut self) -> Result<(), String> {
        while self.stage != Stage::Done && self.unfilled().is_empty() {
            self.filled = 0;
            let [tag, sums, scalars] = [self.header[0], self.header[1], self.header[2]];
            self.stage = match self.stage {
                Stage::Prefix => {
                    if tag != self.tag {
                        return Err(format!(
                            "sent a message with tag {tag}, {} was expected",
                            self.tag
                        ));
                    }
                    let sums_max = if self.destination.is_some() {
                        1
                    } else {
                        SUMS_MAX
                    };
                    if sums > sums_max || scalars > SCALARS_MAX {
                        return Err(format!(
                            "sent {sums} sums with {scalars} scalars each, more than allowed"
                        ));
                    }
                    self.header.resize(3 + (sums * (scalars + 1)) as usize, 0);
                    Stage::Header
                }
                Stage::Header if sums == 0 => Stage::Done,
                Stage::Header => {
                    if self.destination.is_none() {
                        self.buffer.resize(sums as usize * self.length, 0.0);
                    }
                    Stage::Values
                }
                Stage::Values | Stage::Done => Stage::Done,
            };
        }

        Ok(())
    }
}

/// Sends and receives all messages, in any order.
///
/// - `idle_timeout`: maximum time without progress.
/// - `is_cancelled`: called regularly while no data moves; the exchange ends if it returns true.
///
/// # Errors
/// [`GroupError`]. [`GroupError::Timeout`] names one of the members that this one waits for.
pub(crate) fn exchange(
    members: &[Member],
    streams: &mut [Option<Stream>],
    outgoing: &mut [Outgoing<'_>],
    incoming: &mut [Incoming<'_>],
    idle_timeout: Duration,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<(), GroupError> {
    let is_mutual = !outgoing.is_empty() && !incoming.is_empty();
    let mut last_progress = Instant::now();
    loop {
        let mut has_moved = false;
        for message in outgoing.iter_mut() {
            has_moved |= send(members, streams, message)?;
        }

        for message in incoming.iter_mut() {
            has_moved |= receive(members, streams, message)?;
        }

        let wants_write = |to: usize| streams[to].as_ref().is_some_and(Stream::wants_write);
        let unsent = outgoing
            .iter()
            .filter(|message| !message.is_done() || wants_write(message.to));
        let sending_to: Vec<usize> = unsent.map(|message| message.to).collect();
        let unreceived = incoming
            .iter()
            .filter(|message| message.stage != Stage::Done);
        let receiving_from: Vec<usize> = unreceived.map(|message| message.from).collect();
        let Some(waiting_for) = receiving_from.first().or(sending_to.first()).copied() else {
            return Ok(());
        };

        if has_moved {
            last_progress = Instant::now();
            continue;
        }

        let is_local = streams[waiting_for]
            .as_ref()
            .is_some_and(Stream::uses_shared_memory);
        if is_local && last_progress.elapsed() < BUSY_WAIT_MAX {
            std::thread::yield_now();
            continue;
        }

        if is_cancelled() {
            return Err(GroupError::Cancelled);
        }

        if is_mutual
            && last_progress.elapsed() >= DISCONNECT_GRACE
            && let Some(member) = find_disconnected(streams)
        {
            return Err(GroupError::Disconnected {
                address: members[member].address.clone(),
                source: io::ErrorKind::ConnectionAborted.into(),
            });
        }

        let is_unanswered = |s: &Option<Stream>| s.as_ref().is_some_and(Stream::is_unanswered);
        if last_progress.elapsed() >= DISCONNECT_GRACE
            && let Some(member) = streams.iter().position(is_unanswered)
        {
            let source = io::ErrorKind::TimedOut.into();
            return Err(disconnected(&members[member], source));
        }

        if last_progress.elapsed() >= idle_timeout {
            return Err(GroupError::Timeout {
                address: members[waiting_for].address.clone(),
                seconds: idle_timeout.as_secs(),
            });
        }

        wait(streams, &sending_to, &receiving_from);
    }
}

fn disconnected(member: &Member, source: io::Error) -> GroupError {
    GroupError::Disconnected {
        address: member.address.clone(),
        source,
    }
}

/// Sends as much of a message as possible without blocking. Returns whether anything was sent.
fn send(
    members: &[Member],
    streams: &mut [Option<Stream>],
    message: &mut Outgoing<'_>,
) -> Result<bool, GroupError> {
    let member = &members[message.to];
    let disconnected = |source| disconnected(member, source);
    let mut has_moved = false;
    let Some(stream) = &mut streams[message.to] else {
        return Err(disconnected(io::ErrorKind::NotConnected.into()));
    };
    while !message.is_done() {
        let parts: Vec<IoSlice<'_>> = message
            .parts
            .iter()
            .take(16)
            .map(|p| IoSlice::new(p))
            .collect();
        match stream.send(&parts) {
            Ok(count) => {
                message.advance(count);
                has_moved = true;
            }
            Err(error) if would_block(&error) => break,
            Err(error) => return Err(disconnected(error)),
        }
    }
    match stream.flush() {
        Err(error) if !would_block(&error) => Err(disconnected(error)),
        _ => Ok(has_moved),
    }
}

/// Receives what has already arrived of a message. Returns whether anything was received.
fn receive(
    members: &[Member],
    streams: &mut [Option<Stream>],
    message: &mut Incoming<'_>,
) -> Result<bool, GroupError> {
    let member = &members[message.from];
    let disconnected = |source| disconnected(member, source);
    let mut has_moved = false;
    let Some(stream) = &mut streams[message.from] else {
        return Err(disconnected(io::ErrorKind::NotConnected.into()));
    };
    while message.stage != Stage::Done {
        match stream.receive(message.unfilled()) {
            Ok(count) => {
                message.filled += count;
                message.advance().map_err(|problem| GroupError::Protocol {
                    address: member.address.clone(),
                    problem,
                })?;
                has_moved = true;
            }
            Err(error) if would_block(&error) => break,
            Err(error) => return Err(disconnected(error)),
        }
    }
    Ok(has_moved)
}

fn would_block(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, WouldBlock};
    matches!(error.kind(), WouldBlock | Interrupted)
}

/// The rank of a member that has closed its connection.
fn find_disconnected(streams: &[Option<Stream>]) -> Option<usize> {
    let is_closed = |stream: &Option<Stream>| stream.as_ref().is_some_and(Stream::is_closed);
    streams.iter().position(is_closed)
}

/// Waits until data can be sent or received, but at most [`POLL_INTERVAL`].
fn wait(streams: &[Option<Stream>], sending_to: &[usize], receiving_from: &[usize]) {
    let mut sockets: Vec<PollFd<'_>> = Vec::new();
    for (member, stream) in streams.iter().enumerate() {
        let Some(stream) = stream else { continue };
        let sends = sending_to.contains(&member);
        let receives = receiving_from.contains(&member);
        let Some(flags) = stream.events(sends, receives) else {
            return;
        };
        if !flags.is_empty() {
            sockets.push(PollFd::new(stream.as_fd(), flags));
        }
    }
    let timeout = PollTimeout::try_from(POLL_INTERVAL).unwrap_or(PollTimeout::ZERO);
    // If a connection has failed, the next call that uses it returns the error.
    let _ = poll(&mut sockets, timeout);
}
