//! Messages of any content between the members of an attempt. All members must make the matching
//! calls in the same order.

use std::io;

use bonfire_collective::{Group, GroupError};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A longer message means that its sender is broken.
const MESSAGE_BYTES_MAX: u32 = 64 << 20;
/// A group only transfers floats, but preserves every bit. So messages are packed into words of
/// this size.
const WORD_BYTES: usize = size_of::<f32>();

/// This member's connection to the other members of an attempt. Sends messages as bytes over a
/// collective [`Group`].
pub struct MemberLink {
    group: Group,
    tag: u64,
}

impl MemberLink {
    pub fn new(group: Group) -> MemberLink {
        MemberLink { group, tag: 0 }
    }

    pub fn rank(&self) -> usize {
        self.group.rank()
    }

    pub fn size(&self) -> usize {
        self.group.size()
    }

    /// Waits for all members. Returns the message of each member, by rank.
    pub fn exchange<T: Serialize + DeserializeOwned>(&mut self, own: &T) -> io::Result<Vec<T>> {
        let own = encode(own)?;
        let tag = self.next_tag();
        let ones = vec![1; self.size()];
        let lengths = self
            .group
            .all_gather_slices(tag, &[length_word(&own)], &ones);
        let lengths = read_lengths(&lengths.map_err(to_io_error)?)?;
        let all = self
            .group
            .all_gather_slices(tag + 1, &words(&own), &word_counts(&lengths));
        let all = split(&all.map_err(to_io_error)?, &lengths);
        all.iter().map(|message| Ok(decode(message)?.0)).collect()
    }

    /// On the first member: sends a question to all other members, and returns the answers.
    pub fn ask(&mut self, question: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let tag = self.next_tag();
        let ones = vec![1; self.size()];
        let group = &mut self.group;
        let sent = group.broadcast(tag, 0, &mut [length_word(question)]);
        sent.and_then(|()| group.broadcast(tag + 1, 0, &mut words(question)))
            .map_err(to_io_error)?;
        let lengths = read_lengths(&group.gather(tag + 2, &[], &ones).map_err(to_io_error)?)?;
        let counts = [vec![0], word_counts(&lengths)].concat();
        let all = group.gather(tag + 3, &[], &counts).map_err(to_io_error)?;
        Ok(split(&all, &lengths))
    }

    /// On the other members: waits for a question, and answers it.
    pub fn answer(&mut self, respond: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>) -> io::Result<()> {
        let tag = self.next_tag();
        let group = &mut self.group;
        let mut announced = [0.0];
        group
            .broadcast(tag, 0, &mut announced)
            .map_err(to_io_error)?;
        let lengths = read_lengths(&announced)?;
        let mut question = vec![0.0; word_counts(&lengths)[0]];
        group
            .broadcast(tag + 1, 0, &mut question)
            .map_err(to_io_error)?;
        let answer = respond(&split(&question, &lengths)[0])?;
        let sent = group.gather(tag + 2, &[length_word(&answer)], &[]);
        sent.and_then(|_| group.gather(tag + 3, &words(&answer), &[]))
            .map(drop)
            .map_err(to_io_error)
    }

    /// Reserves four message tags, and returns the first tag.
    fn next_tag(&mut self) -> u64 {
        self.tag += 4;
        self.tag
    }
}

pub fn encode(message: &impl Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(message).map_err(io::Error::other)
}

/// Returns the first message and the remaining bytes.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<(T, &[u8])> {
    postcard::take_from_bytes(bytes).map_err(io::Error::other)
}

fn to_io_error(error: GroupError) -> io::Error {
    io::Error::other(error.to_string())
}

fn length_word(message: &[u8]) -> f32 {
    f32::from_bits(u32::try_from(message.len()).unwrap_or(u32::MAX))
}

fn read_lengths(words: &[f32]) -> io::Result<Vec<usize>> {
    let read = |word: &f32| match word.to_bits() {
        bytes @ ..=MESSAGE_BYTES_MAX => Ok(bytes as usize),
        _ => Err(io::Error::other("a message has more than 64 MiB")),
    };
    words.iter().map(read).collect()
}

fn word_counts(lengths: &[usize]) -> Vec<usize> {
    lengths
        .iter()
        .map(|bytes| bytes.div_ceil(WORD_BYTES))
        .collect()
}

fn words(message: &[u8]) -> Vec<f32> {
    let mut words = vec![0.0; message.len().div_ceil(WORD_BYTES)];
    bytemuck::cast_slice_mut::<f32, u8>(&mut words)[..message.len()].copy_from_slice(message);
    words
}

fn split(words: &[f32], lengths: &[usize]) -> Vec<Vec<u8>> {
    let mut rest: &[u8] = bytemuck::cast_slice(words);
    let next = |bytes: &usize| {
        let (message, after) = rest.split_at(bytes.next_multiple_of(WORD_BYTES));
        rest = after;
        message[..*bytes].to_vec()
    };
    lengths.iter().map(next).collect()
}
