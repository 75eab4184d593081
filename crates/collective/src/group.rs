//! The group of workers that train a model together.

mod reduce;

use std::io;
use std::net::TcpListener;
use std::ops::Range;
use std::time::{Duration, Instant};

pub use self::reduce::chunks;
use crate::exchange::{GroupError, Header, Incoming, Outgoing, exchange};
use crate::handshake::{accept, connect_to};
use crate::identity::{Identity, Member};
use crate::stream::Stream;

/// Time between two attempts to connect or to accept a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Sums over some samples.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sums {
    /// Values summed in f32, such as a gradient.
    pub values: Vec<f32>,
    /// Scalars summed in f64, such as losses and numbers of samples. All sums of a step have
    /// equally many.
    pub scalars: Vec<f64>,
}

/// How far this member is with a sum, for tests that interrupt it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// This member has sent nothing.
    Begins,
    /// This member has sent its data to one other member only.
    HalfSent,
    /// This member has sent its data and summed its slice, if it has one.
    Added,
    /// This member has the complete result.
    Done,
}

type Probe = Box<dyn Fn(Phase, u64) + Send>;

/// The connections of a member to all others.
pub struct Group {
    /// The rank of this member.
    rank: usize,
    members: Vec<Member>,
    /// By rank. `None` for this member.
    streams: Vec<Option<Stream>>,
    idle_timeout: Duration,
    is_cancelled: Box<dyn Fn() -> bool + Send>,
    test_probe: Option<Probe>,
    /// Memory for received values, which is reused.
    receive_buffers: Vec<Vec<f32>>,
}

impl Group {
    /// Connects to all members: to those with lower ranks, while those with higher ranks connect to
    /// this one.
    ///
    /// - `rank`: the rank of this member; `members[rank]` is the address of `listener`.
    /// - `idle_timeout`: maximum time to connect to all members; in later calls, maximum time
    ///   without progress.
    /// - `is_cancelled`: all calls end with an error shortly after it returns true.
    ///
    /// # Errors
    /// [`GroupError`]: a member cannot be reached in time, or the call was cancelled.
    pub fn connect(
        rank: usize,
        members: &[Member],
        identity: &Identity,
        listener: &TcpListener,
        idle_timeout: Duration,
        is_cancelled: Box<dyn Fn() -> bool + Send>,
    ) -> Result<Group, GroupError> {
        let ignore = &mut |_: &Member, _: Option<&io::Error>| {};
        Group::connect_and_report(
            rank,
            members,
            identity,
            listener,
            idle_timeout,
            is_cancelled,
            ignore,
        )
    }

    /// Like [`Group::connect`]. Calls `on_wait` again and again with the member for which it waits,
    /// and with the error if that member cannot be reached. There is no error if the member is only
    /// busy, or if it is the one that has to connect.
    ///
    /// # Errors
    /// As [`Group::connect`].
    pub fn connect_and_report(
        rank: usize,
        members: &[Member],
        identity: &Identity,
        listener: &TcpListener,
        idle_timeout: Duration,
        is_cancelled: Box<dyn Fn() -> bool + Send>,
        on_wait: &mut dyn FnMut(&Member, Option<&io::Error>),
    ) -> Result<Group, GroupError> {
        let mut streams: Vec<Option<Stream>> = members.iter().map(|_| None).collect();
        let deadline = Instant::now() + idle_timeout;
        for (lower_rank, member) in members[..rank].iter().enumerate() {
            let stream = loop {
                match connect_to(rank, members, member, identity) {
                    Ok(stream) => break stream,
                    Err(_) if is_cancelled() => return Err(GroupError::Cancelled),
                    Err(source) if Instant::now() >= deadline => {
                        let address = member.address.clone();
                        return Err(GroupError::Disconnected { address, source });
                    }
                    Err(error) => {
                        // Its machine has accepted the connection, but the member has not answered
                        // in time.
                        let is_busy = error.kind() == io::ErrorKind::WouldBlock;
                        on_wait(member, (!is_busy).then_some(&error));
                        std::thread::sleep(RETRY_INTERVAL);
                    }
                }
            };
            streams[lower_rank] = Some(stream);
        }

        listener
            .set_nonblocking(true)
            .map_err(GroupError::Connect)?;
        while let Some(missing) = (rank + 1..members.len()).find(|i| streams[*i].is_none()) {
            match listener.accept() {
                Ok((tcp, _)) => {
                    // Ignores connections that do not belong to this group.
                    if let Ok((higher_rank, stream)) = accept(tcp, rank, members, identity) {
                        streams[higher_rank] = Some(stream);
                    }
                }
                Err(_) if is_cancelled() => return Err(GroupError::Cancelled),
                Err(_) if Instant::now() >= deadline => {
                    return Err(GroupError::Timeout {
                        address: members[missing].address.clone(),
                        seconds: idle_timeout.as_secs(),
                    });
                }
                Err(_) => {
                    on_wait(&members[missing], None);
                    std::thread::sleep(RETRY_INTERVAL);
                }
            }
        }

        for stream in streams.iter_mut().flatten() {
            stream.set_nonblocking().map_err(GroupError::Connect)?;
        }

        Ok(Group {
            rank,
            members: members.to_vec(),
            streams,
            idle_timeout,
            is_cancelled,
            test_probe: None,
            receive_buffers: Vec::new(),
        })
    }

    /// Keeps the connections while the network is silent, for members that cannot connect again in
    /// the middle of their work.
    ///
    /// # Errors
    /// The system refuses the options of a socket.
    pub fn outlast_outages(mut self) -> Result<Group, GroupError> {
        for stream in self.streams.iter_mut().flatten() {
            stream.outlast_outages().map_err(GroupError::Connect)?;
        }
        Ok(self)
    }

    /// For tests: calls `probe` with the phase and the tag in each phase of a sum. Data then goes
    /// to one member before the others.
    pub fn set_test_probe(&mut self, probe: impl Fn(Phase, u64) + Send + 'static) {
        self.test_probe = Some(Box::new(probe));
    }

    fn report_phase(&self, phase: Phase, tag: u64) {
        if let Some(probe) = &self.test_probe {
            probe(phase, tag);
        }
    }

    /// The rank of this member.
    pub fn rank(&self) -> usize {
        self.rank
    }

    /// The number of members.
    pub fn size(&self) -> usize {
        self.streams.len()
    }

    /// The number of other members that this one reaches through shared memory.
    pub fn local_members(&self) -> usize {
        let streams = self.streams.iter().flatten();
        streams.filter(|stream| stream.uses_shared_memory()).count()
    }

    /// Whether another member has closed its connection, for example because its process has ended.
    pub fn has_closed_connection(&self) -> bool {
        self.streams.iter().flatten().any(Stream::has_hung_up)
    }

    /// Gathers the values of each member on all members, by rank. They may have different lengths.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn all_gather(&mut self, tag: u64, values: &[f64]) -> Result<Vec<Vec<f64>>, GroupError> {
        let header = Header::single(0..1, values.to_vec()).encode(tag);
        let mut outgoing = self.to_others(&header, &[]);
        let mut incoming: Vec<Incoming<'_>> = self
            .others()
            .map(|from| Incoming::sums(from, tag, 0))
            .collect();
        self.exchange(&mut outgoing, &mut incoming)?;
        let mut all = vec![Vec::new(); self.size()];
        all[self.rank] = values.to_vec();
        for message in incoming {
            let from = message.from;
            all[from] = message.finish().0.scalars.pop().unwrap_or_default();
        }
        Ok(all)
    }

    /// Sends each member its slice of the sums of this one, without adding them. Returns this
    /// member's slice of the sums of all, with their scalars.
    ///
    /// `slices`: by rank, the range of the values that each member gets.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn scatter_sums(
        &mut self,
        tag: u64,
        slices: &[Range<usize>],
        own_sums: Vec<(Range<u32>, Sums)>,
    ) -> Result<Vec<(Range<u32>, Sums)>, GroupError> {
        self.check_cancelled()?;
        let mut header = Header::default();
        for (node, sums) in &own_sums {
            header.nodes.push(node.clone());
            header.scalars.push(sums.scalars.clone());
        }

        let header = header.encode(tag);
        let message = |to: usize| {
            let values = own_sums.iter().map(|(_, s)| &s.values[slices[to].clone()]);
            outgoing_to(to, &header, values.map(bytemuck::cast_slice).collect())
        };
        let mut outgoing: Vec<Outgoing<'_>> = self.others().map(message).collect();
        let own_slice = slices[self.rank].clone();
        let length = own_slice.len();
        let mut incoming: Vec<Incoming<'_>> = self
            .others()
            .map(|from| Incoming::sums(from, tag, length))
            .collect();
        self.exchange(&mut outgoing, &mut incoming)?;

        drop(outgoing);
        let mut all = own_sums;
        for (_, sums) in &mut all {
            sums.values = sums.values[own_slice.clone()].to_vec();
        }

        for message in incoming {
            let (header, values) = message.finish();
            let sums = header.nodes.into_iter().zip(header.scalars).enumerate();
            all.extend(sums.map(|(i, (node, scalars))| {
                let values = values[i * length..(i + 1) * length].to_vec();
                (node, Sums { values, scalars })
            }));
        }

        Ok(all)
    }

    /// Joins the values of all members in the order of their ranks, on all members. `lengths`: how
    /// many each has.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn all_gather_slices(
        &mut self,
        tag: u64,
        values: &[f32],
        lengths: &[usize],
    ) -> Result<Vec<f32>, GroupError> {
        let header = Header::single(0..1, vec![]).encode(tag);
        let mut outgoing = self.to_others(&header, &[bytemuck::cast_slice(values)]);
        let mut all = vec![0.0; lengths.iter().sum()];
        let mut remaining = &mut all[..];
        let mut incoming = Vec::new();
        for (from, length) in lengths.iter().enumerate() {
            let (part, rest) = std::mem::take(&mut remaining).split_at_mut(*length);
            remaining = rest;
            if from == self.rank {
                part.copy_from_slice(values);
            } else {
                incoming.push(Incoming::single(from, tag, part));
            }
        }
        self.exchange(&mut outgoing, &mut incoming)?;
        drop(incoming);
        Ok(all)
    }

    /// Gathers the values of ranks 1.. on rank 0. Other members get an empty list.
    ///
    /// `lengths`: number of values of each member, by rank. Only used on rank 0.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn gather(
        &mut self,
        tag: u64,
        values: &[f32],
        lengths: &[usize],
    ) -> Result<Vec<f32>, GroupError> {
        if self.rank != 0 {
            let header = Header::single(0..1, vec![]).encode(tag);
            let message = outgoing_to(0, &header, vec![bytemuck::cast_slice(values)]);
            self.exchange(&mut [message], &mut [])?;
            return Ok(Vec::new());
        }
        let mut all = vec![0.0; lengths.iter().skip(1).sum()];
        let mut remaining = &mut all[..];
        let mut incoming = Vec::new();
        for (from, length) in lengths.iter().enumerate().skip(1) {
            let (part, rest) = std::mem::take(&mut remaining).split_at_mut(*length);
            remaining = rest;
            incoming.push(Incoming::single(from, tag, part));
        }
        self.exchange(&mut [], &mut incoming)?;
        drop(incoming);
        Ok(all)
    }

    /// Waits until all members have called this.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn barrier(&mut self, tag: u64) -> Result<(), GroupError> {
        self.all_gather(tag, &[]).map(drop)
    }

    /// Sends the values of member `from` to all others, which get them in `values`.
    ///
    /// # Errors
    /// As [`Group::all_reduce_shards`].
    pub fn broadcast(
        &mut self,
        tag: u64,
        from: usize,
        values: &mut [f32],
    ) -> Result<(), GroupError> {
        let header = Header::single(0..1, vec![]);
        if from != self.rank {
            return self.exchange(&mut [], &mut [Incoming::single(from, tag, values)]);
        }
        let header = header.encode(tag);
        let mut outgoing = self.to_others(&header, &[bytemuck::cast_slice(values)]);
        self.exchange(&mut outgoing, &mut [])
    }

    /// A group of one member never waits for data, so cancellation is checked here.
    fn check_cancelled(&self) -> Result<(), GroupError> {
        if (self.is_cancelled)() {
            Err(GroupError::Cancelled)
        } else {
            Ok(())
        }
    }

    /// The ranks of the other members.
    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let rank = self.rank;
        (0..self.size()).filter(move |member| *member != rank)
    }

    /// The same message for each other member.
    fn to_others<'a>(&self, header: &'a [u64], values: &[&'a [u8]]) -> Vec<Outgoing<'a>> {
        let message = |to| outgoing_to(to, header, values.to_vec());
        self.others().map(message).collect()
    }

    fn exchange(
        &mut self,
        outgoing: &mut [Outgoing<'_>],
        incoming: &mut [Incoming<'_>],
    ) -> Result<(), GroupError> {
        exchange(
            &self.members,
            &mut self.streams,
            outgoing,
            incoming,
            self.idle_timeout,
            &self.is_cancelled,
        )
    }
}

fn outgoing_to<'a>(to: usize, header: &'a [u64], values: Vec<&'a [u8]>) -> Outgoing<'a> {
    let mut parts: Vec<&[u8]> = vec![bytemuck::cast_slice(header)];
    parts.extend(values);
    Outgoing { to, parts }
}
