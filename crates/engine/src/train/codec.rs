//! Encodes weights and optimiser state as safetensors, by parameter path. Equal values give equal bytes.
//!
//! Source: the safetensors format, <https://huggingface.co/docs/safetensors>. No metadata is written, because its order varies.

use std::collections::BTreeMap;
use std::io;

use safetensors::tensor::{Metadata, TensorInfo, TensorView};
use safetensors::{Dtype, SafeTensors};

use crate::error::SavedError;
use crate::numbers::blocks::{SharedValues, blocks};
use crate::numbers::flat::{CHUNK, Entry, Layout};
use crate::optimise::optimizer::{Optimizer, SharedState};
use crate::train::trainer::{SavedPart, Sink, Snapshot};

pub(crate) const WEIGHTS: &str = "weights";
const OPTIMIZER: &str = "optimizer";
/// The tensor with the number of steps taken, in the file of an optimiser.
const STEPS_TAKEN: &str = "time";
/// The length of the header is a multiple of this.
const ALIGNMENT: usize = 8;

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

/// A snapshot of parameters, buffers and optimiser state. For each tensor, in the layout's order, it has the blocks with its values.
pub(crate) fn snapshot(
    layout: Layout,
    parameters: Vec<Vec<SharedValues>>,
    buffers: Vec<Vec<SharedValues>>,
    state: SharedState,
) -> Snapshot {
    Box::new(move |sink| {
        sink.begin(SavedPart::Weights)?;
        let entries = layout.parameters.iter().zip(parameters);
        let entries = entries.chain(layout.buffers.iter().zip(buffers));
        let tensors = entries.map(|(entry, values)| {
            EncodedTensor::from_blocks(entry.path.clone(), entry.shape.clone(), values)
        });
        write_file(tensors.collect(), sink)?;
        sink.begin(SavedPart::Optimizer)?;
        write_optimizer(state, &layout, sink)
    })
}

/// Reads parameters and buffers by path, as little-endian f32 bytes. The file must have exactly the tensors of `layout`, in the right
/// shapes.
///
/// # Errors
/// [`SavedError`] with the tensor and the problem.
pub(crate) fn decode_weights(
    bytes: &[u8],
    layout: &Layout,
) -> Result<BTreeMap<String, Vec<u8>>, SavedError> {
    let mut file = Reader::open(WEIGHTS, bytes)?;
    let mut weights = BTreeMap::new();
    for entry in layout.parameters.iter().chain(&layout.buffers) {
        let values = file.take(&entry.path, Dtype::F32, &entry.shape)?;
        weights.insert(entry.path.clone(), values.to_vec());
    }
    file.finish()?;
    Ok(weights)
}

/// Writes the state of the optimiser: `path.moment_1` and so on for each parameter, and the number of steps taken.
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
            let (name, shape) = (state_tensor(entry, name), entry.shape.clone());
            tensors.push(EncodedTensor::from_blocks(name, shape, blocks));
        }
    }
    write_file(tensors, sink)
}

/// Reads the state that [`write_optimizer`] wrote into `optimizer`, whose kind decides which tensors the file must have.
///
/// # Errors
/// [`SavedError`] with the tensor and the problem.
pub(crate) fn decode_optimizer(
    bytes: &[u8],
    layout: &Layout,
    mut optimizer: Optimizer,
) -> Result<Optimizer, SavedError> {
    let mut file = Reader::open(OPTIMIZER, bytes)?;
    let mut steps_taken = [0; 8];
    steps_taken.copy_from_slice(file.take(STEPS_TAKEN, Dtype::U64, &[])?);
    optimizer.steps_taken = u64::from_le_bytes(steps_taken);
    let [first, second] = optimizer.state_names();
    let states = [
        (first, &mut optimizer.first),
        (second, &mut optimizer.second),
    ];
    for (name, state) in states {
        state.clear();
        for entry in name.iter().flat_map(|_| &layout.parameters) {
            let name = state_tensor(entry, name.unwrap_or_default());
            let values = file.take(&name, Dtype::F32, &entry.shape)?;
            state.push(blocks(&floats(values)));
        }
    }
    file.finish()?;
    Ok(optimizer)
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
    let mut file = Reader::open(OPTIMIZER, bytes)?;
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
pub(crate) struct Reader<'a> {
    part: &'static str,
    tensors: BTreeMap<String, TensorView<'a>>,
}

impl<'a> Reader<'a> {
    pub fn open(part: &'static str, bytes: &'a [u8]) -> Result<Reader<'a>, SavedError> {
        let file = SafeTensors::deserialize(bytes).map_err(|error| SavedError::Format {
            part,
            problem: error.to_string(),
        })?;
        let tensors = file.tensors().into_iter().collect();
        Ok(Reader { part, tensors })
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
        let part = self.part;
        let name = name.to_owned();
        let Some(tensor) = self.tensors.remove(&name) else {
            return Err(SavedError::Missing { part, name });
        };
        if tensor.dtype() != dtype || tensor.shape() != shape {
            return Err(SavedError::Shape {
                part,
                name,
                found: format!("{:?} {:?}", tensor.dtype(), tensor.shape()),
                expected: format!("{dtype:?} {shape:?}"),
            });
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
