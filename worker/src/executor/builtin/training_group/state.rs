//! Sends the training state of the member that is furthest ahead to the other members. The state is
//! streamed in chunks, so that the sender needs no second copy in memory.

use std::io;

use bonfire_collective::{Group, GroupError};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_engine::{SavedPart, Sink, Snapshot, TrainError};

use super::{ANNOUNCEMENT_TAG, CHUNK_TAG, CompletedSteps, TrainingGroup};
use crate::executor::builtin::train::from_train_error;

const CHUNK_BYTES: usize = 4 << 20;
/// Messages consist of 32-bit words.
const WORD_BYTES: usize = size_of::<f32>();

/// The bytes of a part of a state.
pub(in crate::executor) type Chunks = Vec<Vec<u8>>;

impl TrainingGroup {
    /// Whether this member sends its state. All other members must then receive that state.
    pub fn is_source(&self, steps: &CompletedSteps) -> bool {
        self.group.as_ref().map(Group::rank) == Some(steps.source)
    }

    /// Sends `first_part`, and then the parts of each snapshot.
    ///
    /// # Errors
    /// The outer error: the device cannot be read. The inner error: the connection to another
    /// member has failed.
    pub fn send_state(
        &mut self,
        first_part: &[u8],
        snapshots: Vec<Snapshot>,
    ) -> Result<Result<(), GroupError>, AttemptEnd> {
        let mut sender = match self.group() {
            Ok(group) => Sender {
                group,
                words: vec![0.0; CHUNK_BYTES / WORD_BYTES],
                filled: 0,
                error: None,
            },
            Err(error) => return Ok(Err(error)),
        };

        let sent = sender.write(first_part).and_then(|()| {
            for snapshot in snapshots {
                snapshot(&mut sender)?;
            }
            sender.send(true)
        });

        match (sender.error, sent) {
            (Some(error), _) => Ok(Err(error)),
            (None, Err(error)) => Err(from_train_error(TrainError::Backend(error.to_string()))),
            (None, Ok(())) => Ok(sender.group.barrier(ANNOUNCEMENT_TAG)),
        }
    }

    /// Receives the parts that [`TrainingGroup::send_state`] sends. Every member must take part in
    /// the transfer, but only one with `is_needed` keeps the bytes. The others get empty parts.
    ///
    /// # Errors
    /// The connection to another member has failed.
    pub fn receive_state(
        &mut self,
        steps: &CompletedSteps,
        is_needed: bool,
    ) -> Result<Vec<Chunks>, GroupError> {
        let group = self.group()?;
        let mut words = vec![0f32; CHUNK_BYTES / WORD_BYTES];
        let mut parts = Vec::new();
        let mut chunks = Vec::new();

        loop {
            let announced = group.all_gather(ANNOUNCEMENT_TAG, &[])?;
            // An empty announcement is the sender's final barrier.
            let [bytes, ends_part] = announced[steps.source][..] else {
                return Ok(parts);
            };

            let bytes = CHUNK_BYTES.min(bytes as usize);
            let chunk = &mut words[..bytes.div_ceil(WORD_BYTES)];
            group.broadcast(CHUNK_TAG, steps.source, chunk)?;
            if is_needed {
                chunks.push(bytemuck::cast_slice::<f32, u8>(chunk)[..bytes].to_vec());
            }
            if ends_part != 0.0 {
                parts.push(std::mem::take(&mut chunks));
            }
        }
    }
}

struct Sender<'a> {
    group: &'a mut Group,
    /// The buffer for the next chunk, of which `filled` bytes are in use.
    words: Vec<f32>,
    filled: usize,
    /// Why a write has failed.
    error: Option<GroupError>,
}

impl Sender<'_> {
    fn send(&mut self, ends_part: bool) -> io::Result<()> {
        let bytes = std::mem::take(&mut self.filled);
        let rank = self.group.rank();
        let announcement = [bytes as f64, f64::from(ends_part)];
        let chunk = &mut self.words[..bytes.div_ceil(WORD_BYTES)];

        let announced = self.group.all_gather(ANNOUNCEMENT_TAG, &announcement);
        let sent = announced.and_then(|_| self.group.broadcast(CHUNK_TAG, rank, chunk));
        sent.map_err(|error| {
            self.error = Some(error);
            io::ErrorKind::BrokenPipe.into()
        })
    }
}

impl Sink for Sender<'_> {
    fn begin(&mut self, _part: SavedPart) -> io::Result<()> {
        self.send(true)
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.filled));
            let chunk: &mut [u8] = bytemuck::cast_slice_mut(&mut self.words);
            chunk[self.filled..][..head.len()].copy_from_slice(head);
            self.filled += head.len();
            bytes = rest;
            if self.filled == CHUNK_BYTES {
                self.send(false)?;
            }
        }
        Ok(())
    }
}
