//! Encodes weights and optimiser state as safetensors, by parameter path. Equal values give equal
//! bytes.
//!
//! Source: the safetensors format, <https://huggingface.co/docs/safetensors>. No metadata is
//! written, because its order varies.

use std::collections::BTreeMap;
use std::io;

use safetensors::tensor::{Metadata, TensorInfo, TensorView};
use safetensors::{Dtype, SafeTensors};

use crate::error::SavedError;
use crate::numbers::blocks::{Block, SharedValues};
use crate::numbers::flat::{CHUNK, Entry, Layout};
use crate::optimise::optimizer::{Optimizer, SharedState};
use crate::train::trainer::{SavedPart, Sink, Snapshot};

pub(crate) const WEIGHTS: &str = "weights";
const OPTIMIZER: &str = "optimizer";
/// The tensor with the number of steps taken, in the file of an optimiser.
const STEPS_TAKEN: &str = "time";
/// The length of the header is a multiple of this.
const ALIGNMENT: usize = 8;
/// The limit of the format.
const HEADER_BYTES_MAX: u64 = 100_000_000;

/// Writes the bytes of a tensor.
type Write = Box<dyn FnOnce(&mut dyn Sink) -> io::Result<()>>;

/// A tensor to be written: its entry in the header, and a function that writes its bytes.
struct EncodedTensor {
    name: String,
    dtype: Dtype,
    shape: Vec<usize>,
    write: Write,
}

impl EncodedTensor {
    /// A tensor that consists of `blocks`. Each block is released once it is written.
    pub fn from_blocks(
        name: String,
        shape: Vec<usize>,
        blocks: Vec<SharedValues>,
    ) -> EncodedTensor {
        let write = move |sink: &mut dyn Sink| {
            let mut blocks = blocks.into_iter();
            blocks.try_for_each(|block| {
                let mut chunks = block.chunks(CHUNK);
                chunks.try_for_each(|chunk| sink.write(bytemuck::cast_slice(chunk)))
            })
        };
        EncodedTensor {
            name,
            dtype: Dtype::F32,
            shape,
            write: Box::new(write),
        }
    }

    fn bytes(&self) -> usize {
        self.shape.iter().product::<usize>() * self.dtype.bitsize() / 8
    }
}

/// Writes a file with these tensors, in the order that the format requires.
///
/// # Errors
/// The sink or a tensor's function fails.
fn write_file(mut tensors: Vec<EncodedTensor>, sink: &mut dyn Sink) -> io::Result<()> {
    tensors.sort_by(|a, b| b.dtype.cmp(&a.dtype).then_with(|| a.name.cmp(&b.name)));
    let mut end = 0;
    let infos = tensors.iter().map(|tensor| {
        let start = end;
        end += tensor.bytes();
        let info = TensorInfo {
            dtype: tensor.dtype,
            shape: tensor.shape.clone(),
            data_offsets: (start, end),
        };
        (tensor.name.clone(), info)
    });
    let metadata = Metadata::new(None, infos.collect()).map_err(io::Error::other)?;
    let mut header = serde_json::to_vec(&metadata)?;
    header.resize(header.len().next_multiple_of(ALIGNMENT), b' ');
    sink.write(&(header.len() as u64).to_le_bytes())?;
    sink.write(&header)?;
    tensors
        .into_iter()
        .try_for_each(|tensor| (tensor.write)(sink))
}

/// A snapshot of parameters, buffers and optimiser state. For each tensor, in the layout's order,
/// it has the blocks with its values.
pub(crate) fn snapshot(
    layout: Layout,
    parameters: Vec<Vec<SharedValues>>,
    buffers: Vec<Vec<SharedValues>>,
    state: SharedState,
) -> Snapshot {
    Box::new(move |sink| {
        sink.begin(SavedPart::Weights)?;
        let entries = layout
            .parameters
            .iter()
            .zip(parameters)
            .chain(layout.buffers.iter().zip(buffers));
        let tensors = entries.map(|(entry, values)| {
            EncodedTensor::from_blocks(entry.path.clone(), entry.shape.clone(), values)
        });
        write_file(tensors.collect(), sink)?;
        sink.begin(SavedPart::Optimizer)?;
        write_optimizer(state, &layout, sink)
    })
}

/// Reads parameters and buffers by path, as little-endian f32 bytes. The file must have exactly the
/// tensors of `layout`, in the right shapes.
///
/// # Errors
/// [`SavedError`] with the tensor and the problem.
#[cfg(feature = "gpu")]
pub(crate) fn decode_weights(
    bytes: &[u8],
    layout: &Layout,
) -> Result<BTreeMap<String, Vec<u8>>, SavedError> {
    let entries = layout.parameters.iter().chain(&layout.buffers);
    let tensors = entries.zip(find_weights(bytes, layout)?);
    let copy = |(entry, values): (&Entry, &[u8])| (entry.path.clone(), values.to_vec());
    Ok(tensors.map(copy).collect())
}

/// The bytes of each parameter and then of each buffer, in the layout's order. The file must have
/// exactly these tensors.
///
/// # Errors
/// [`SavedError`] with the tensor and the problem.
pub(crate) fn find_weights<'a>(
    bytes: &'a [u8],
    layout: &Layout,
) -> Result<Vec<&'a [u8]>, SavedError> {
    let mut file = TensorFileReader::open(WEIGHTS, bytes)?;
    let entries = layout.parameters.iter().chain(&layout.buffers);
    let tensors = entries
        .map(|entry| file.take(&entry.path, Dtype::F32, &entry.shape))
        .collect::<Result<_, _>>()?;
    file.finish()?;
    Ok(tensors)
}

/// Writes the state of the optimiser: `path.moment_1` and so on for each parameter, and the number
/// of steps taken.
///
/// # Errors
/// The sink fails.
fn write_optimizer(state: SharedState, layout: &Layout, sink: &mut dyn Sink) -> io::Result<()> {
    let steps_taken = state.steps_taken.to_le_bytes();
    let mut tensors = vec![EncodedTensor {
        name: STEPS_TAKEN.to_owned(),
        dtype: Dtype::U64,
        shape: vec![],
        write: Box::new(move |sink| sink.write(&steps_taken)),
    }];
    for (name, state) in state.states {
        for (entry, blocks) in layout.parameters.iter().zip(state) {
            let name = state_tensor(entry, name);
            let shape = entry.shape.clone();
            tensors.push(EncodedTensor::from_blocks(name, shape, blocks));
        }
    }
    write_file(tensors, sink)
}

/// Reads the state that [`write_optimizer`] wrote into `optimizer`, whose kind decides which
/// tensors the file must have.
///
/// # Errors
/// [`SavedError`] with the tensor and the problem.
pub(crate) fn decode_optimizer(
    mut bytes: &[u8],
    layout: &Layout,
    mut optimizer: Optimizer,
) -> Result<Optimizer, SavedError> {
    read_optimizer(&mut bytes, layout, &mut optimizer)?;
    Ok(optimizer)
}

/// Like [`decode_optimizer`], from a stream into the memory that `optimizer` already has.
///
/// # Errors
/// See there. A part of the state may have changed then.
pub(crate) fn read_optimizer(
    file: &mut dyn io::Read,
    layout: &Layout,
    optimizer: &mut Optimizer,
) -> Result<(), SavedError> {
    let part = OPTIMIZER;
    let header = read_header(file).map_err(unreadable_optimizer)?;
    let mut found: BTreeMap<String, &TensorInfo> = header.tensors().into_iter().collect();
    // For each tensor, its position in the file and the memory for its bytes.
    let mut targets = Vec::new();

    let mut position_of = |name: String, dtype: Dtype, shape: &[usize]| {
        let Some(info) = found.remove(&name) else {
            return Err(SavedError::Missing { part, name });
        };
        let actual = (info.dtype, &info.shape[..]);
        if actual != (dtype, shape) {
            return Err(SavedError::shape(part, &name, actual, (dtype, shape)));
        }
        Ok(info.data_offsets.0)
    };

    let mut steps_taken = [0; 8];
    let position = position_of(STEPS_TAKEN.to_owned(), Dtype::U64, &[])?;
    targets.push((position, vec![&mut steps_taken[..]]));
    let names = optimizer.state_names();
    let states = [&mut optimizer.first, &mut optimizer.second];
    for (name, state) in names.into_iter().zip(states) {
        for (entry, blocks) in layout.parameters.iter().zip(state) {
            let name = state_tensor(entry, name.unwrap_or_default());
            let position = position_of(name, Dtype::F32, &entry.shape)?;
            let blocks = blocks.iter_mut().map(Block::in_place);
            targets.push((position, blocks.map(bytemuck::cast_slice_mut).collect()));
        }
    }

    if let Some(name) = found.into_keys().next() {
        return Err(SavedError::Unexpected { part, name });
    }

    // The library has checked that the tensors follow each other without gaps.
    targets.sort_by_key(|(position, _)| *position);
    for memory in targets.into_iter().flat_map(|(_, memory)| memory) {
        file.read_exact(memory).map_err(unreadable_optimizer)?;
    }

    if file.read(&mut [0]).map_err(unreadable_optimizer)? > 0 {
        return Err(unreadable_optimizer(
            "there are bytes after the last tensor",
        ));
    }

    optimizer.steps_taken = u64::from_le_bytes(steps_taken);
    Ok(())
}

fn read_header(file: &mut dyn io::Read) -> io::Result<Metadata> {
    let mut length = [0; 8];
    file.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length > HEADER_BYTES_MAX {
        return Err(io::Error::other("header too large"));
    }
    let mut header = vec![0; length as usize];
    file.read_exact(&mut header)?;
    Ok(serde_json::from_slice(&header)?)
}

pub(crate) fn unreadable_optimizer(problem: impl ToString) -> SavedError {
    SavedError::format(OPTIMIZER, problem)
}

/// The only tensor in the file of an optimiser if the trial uses local updates.
const OUTER_VELOCITY: &str = "outer_velocity";

/// Writes the velocity of the outer optimiser of local updates, shape `[parameters]`.
///
/// # Errors
/// The sink fails.
pub(crate) fn write_velocity(velocity: SharedValues, sink: &mut dyn Sink) -> io::Result<()> {
    let shape = vec![velocity.len()];
    let tensor = EncodedTensor::from_blocks(OUTER_VELOCITY.to_owned(), shape, vec![velocity]);
    write_file(vec![tensor], sink)
}

/// Reads what [`write_velocity`] wrote.
///
/// # Errors
/// [`SavedError`] with the problem.
pub(crate) fn decode_velocity(bytes: &[u8], parameters: usize) -> Result<Vec<f32>, SavedError> {
    let mut file = TensorFileReader::open(OPTIMIZER, bytes)?;
    let values = file.take(OUTER_VELOCITY, Dtype::F32, &[parameters])?;
    let velocity = floats(values);
    file.finish()?;
    Ok(velocity)
}

/// Converts little-endian bytes.
pub(crate) fn floats(bytes: &[u8]) -> Vec<f32> {
    let floats = bytes.as_chunks::<4>().0.iter();
    floats.map(|bytes| f32::from_le_bytes(*bytes)).collect()
}

/// The name of the tensor with a state of the optimiser for one parameter.
fn state_tensor(entry: &Entry, state: &str) -> String {
    format!("{}.{state}", entry.path)
}

/// A file whose tensors are taken out one by one, so that unexpected ones are noticed at the end.
pub(crate) struct TensorFileReader<'a> {
    part: &'static str,
    tensors: BTreeMap<String, TensorView<'a>>,
}

impl<'a> TensorFileReader<'a> {
    pub fn open(part: &'static str, bytes: &'a [u8]) -> Result<TensorFileReader<'a>, SavedError> {
        let tensors = open(part, bytes)?.tensors().into_iter().collect();
        Ok(TensorFileReader { part, tensors })
    }

    /// The length of the first side of a tensor; 0 if there is none.
    pub fn length(&self, name: &str) -> usize {
        let shape = self.tensors.get(name).map(TensorView::shape);
        shape.and_then(<[usize]>::first).copied().unwrap_or(0)
    }

    pub fn take(
        &mut self,
        name: &str,
        dtype: Dtype,
        shape: &[usize],
    ) -> Result<&'a [u8], SavedError> {
        let Some(tensor) = self.tensors.remove(name) else {
            return Err(SavedError::missing(self.part, name));
        };
        let found = (tensor.dtype(), tensor.shape());
        if found != (dtype, shape) {
            return Err(SavedError::shape(self.part, name, found, (dtype, shape)));
        }
        Ok(tensor.data())
    }

    pub fn finish(self) -> Result<(), SavedError> {
        match self.tensors.into_keys().next() {
            Some(name) => Err(SavedError::Unexpected {
                part: self.part,
                name,
            }),
            None => Ok(()),
        }
    }
}

pub(crate) fn open<'a>(part: &'static str, bytes: &'a [u8]) -> Result<SafeTensors<'a>, SavedError> {
    SafeTensors::deserialize(bytes).map_err(|error| SavedError::format(part, error))
}
