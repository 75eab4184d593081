//! Converts between burn modules and flat vectors: collects gradients, updates parameters in place,
//! and reads and replaces values.

use std::collections::BTreeMap;
use std::ops::Range;

use burn::module::{Module, ModuleMapper, ModuleVisitor, Param, ParamId};
use burn::optim::GradientsParams;
use burn::tensor::{AllocationProperty, Bytes, DType, Device, Shape, Tensor, TensorData};

use crate::device::read::{backend_error, read, read_floats};
use crate::error::TrainError;
use crate::numbers::blocks::{Block, SharedValues, ValuesMut};
use crate::numbers::flat::{Entry, Layout};
use crate::numbers::random::hash;

/// Initialises a module: gives each float tensor an id that depends on its path, and draws its
/// values with the device's random generator.
pub(crate) fn initialize<M: Module>(module: M) -> (M, Layout) {
    let module = module.map(&mut SetIds { path: Vec::new() });
    let mut reader = LayoutReader::default();
    module.visit(&mut reader); // reading the shapes draws the values
    (module, reader.layout)
}

/// The id of a parameter. It depends only on the path, so that ids are the same in every process.
fn path_id(path: &str) -> ParamId {
    hash(path.as_bytes()).into()
}

struct SetIds {
    path: Vec<String>,
}

impl ModuleMapper for SetIds {
    fn enter_module(&mut self, name: &str, _container: &str) {
        self.path.push(name.to_owned());
    }
    fn exit_module(&mut self, _name: &str, _container: &str) {
        self.path.pop();
    }
    fn map_float<const D: usize>(&mut self, mut param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        param.id = path_id(&self.path.join("."));
        param
    }
}

#[derive(Default)]
struct LayoutReader {
    path: Vec<String>,
    layout: Layout,
}

impl ModuleVisitor for LayoutReader {
    fn enter_module(&mut self, name: &str, _container: &str) {
        self.path.push(name.to_owned());
    }
    fn exit_module(&mut self, _name: &str, _container: &str) {
        self.path.pop();
    }
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        let shape = param.val().shape();
        let entries = if param.is_require_grad() {
            &mut self.layout.parameters
        } else {
            &mut self.layout.buffers
        };
        let start = entries.last().map_or(0, |entry| entry.range.end);
        entries.push(Entry {
            path: self.path.join("."),
            shape: shape.iter().copied().collect(),
            range: start..start + shape.num_elements(),
        });
    }
}

/// Adds the gradients of the parameters to `sum`, shape `[parameters]`. An empty `sum` counts as
/// zeros.
///
/// # Errors
/// [`TrainError::Backend`] if a gradient cannot be read as f32.
pub(crate) fn add_gradients<M: Module>(
    module: &M,
    gradients: GradientsParams,
    layout: &Layout,
    sum: &mut Vec<f32>,
) -> Result<(), TrainError> {
    let is_first = sum.is_empty();
    sum.reserve(if is_first {
        layout.parameter_count()
    } else {
        0
    });
    let mut add = AddGradients {
        gradients,
        offset: 0,
        is_first,
        sum,
        error: None,
    };
    module.visit(&mut add);
    add.error.map_or(Ok(()), Err)
}

struct AddGradients<'a> {
    gradients: GradientsParams,
    /// Position of the next parameter in the flat vector.
    offset: usize,
    is_first: bool,
    sum: &'a mut Vec<f32>,
    error: Option<TrainError>,
}

impl ModuleVisitor for AddGradients<'_> {
    fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
        if !param.is_require_grad() || self.error.is_some() {
            return;
        }
        let start = self.offset;
        self.offset += param.lazy_shape().num_elements();
        // A parameter that does not affect the loss has no gradient, which counts as zeros.
        let data = self.gradients.remove::<D>(param.id).map(read);
        match (data.transpose(), self.is_first) {
            (Ok(Some(data)), is_first) => match data.as_slice::<f32>() {
                Ok(values) if is_first => self.sum.extend_from_slice(values),
                Ok(values) => {
                    let sums = self.sum.iter_mut().skip(start);
                    sums.zip(values).for_each(|(sum, value)| *sum += value);
                }
                Err(error) => self.error = Some(backend_error(error)),
            },
            (Ok(None), true) => self.sum.resize(self.offset, 0.0),
            // Adding zeros changes -0, and the bits must be those of adding a flat gradient.
            (Ok(None), false) => self.sum[start..self.offset]
                .iter_mut()
                .for_each(|sum| *sum += 0.0),
            (Err(error), _) => self.error = Some(error),
        }
    }
}

/// The gradient of each parameter, in the layout's order. On the CPU, the values stay in the memory
/// of their tensors.
///
/// # Errors
/// See [`add_gradients`].
pub(crate) fn take_gradients<M: Module>(
    module: &M,
    gradients: GradientsParams,
) -> Result<Vec<Vec<f32>>, TrainError> {
    struct Take(GradientsParams, Vec<Result<Vec<f32>, TrainError>>);
    impl ModuleVisitor for Take {
        fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
            if param.is_require_grad() {
                let zeros = || Ok(vec![0.0; param.lazy_shape().num_elements()]);
                let gradient = self.0.remove::<D>(param.id);
                self.1.push(gradient.map_or_else(zeros, read_floats));
            }
        }
    }
    let mut take = Take(gradients, Vec::new());
    module.visit(&mut take);
    take.1.into_iter().collect()
}

/// Moves the values of the parameters out of their tensors into blocks. The tensors then read the
/// memory of these blocks.
///
/// # Errors
/// [`TrainError::Backend`] if the device cannot be read.
pub(crate) fn take_parameters<M: Module>(module: M) -> Result<(M, Vec<Block>), TrainError> {
    let mut take = TakeParameters { blocks: Ok(vec![]) };
    let module = module.map(&mut take);
    Ok((module, take.blocks?))
}

struct TakeParameters {
    blocks: Result<Vec<Block>, TrainError>,
}

impl ModuleMapper for TakeParameters {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        let (true, Ok(blocks)) = (param.is_require_grad(), &mut self.blocks) else {
            return param;
        };
        let (id, tensor, mapper) = param.consume();
        let tensor = tensor.inner();
        let device = tensor.device();
        let shape = tensor.shape();
        let block = match read_floats(tensor) {
            Ok(values) => Block::new(values),
            Err(error) => {
                self.blocks = Err(error);
                return Param::from_mapped_value(id, Tensor::zeros(shape, &device), mapper);
            }
        };
        let tensor = shared_tensor(block.share(), shape, &device);
        blocks.push(block);
        Param::from_mapped_value(id, tensor, mapper)
    }
}

/// A tensor with a gradient on the CPU that reads the given values without copying them.
fn shared_tensor<const D: usize>(values: SharedValues, shape: Shape, device: &Device) -> Tensor<D> {
    struct Shared(SharedValues);
    impl AsRef<[u8]> for Shared {
        fn as_ref(&self) -> &[u8] {
            bytemuck::cast_slice(&self.0)
        }
    }
    let bytes = bytes::Bytes::from_owner(Shared(values));
    let bytes = Bytes::from_shared(bytes, AllocationProperty::Native);
    let data = TensorData::from_bytes(bytes, shape, DType::F32);
    Tensor::from_inner(Tensor::from_data(data, device)).set_require_grad(true)
}

/// Calls `update` for each parameter with its position in the flat vector and its values.
///
/// - `weights`: the blocks from [`take_parameters`].
pub(crate) fn update_parameters<M: Module>(
    module: M,
    weights: &mut [Block],
    mut update: impl FnMut(Range<usize>, ValuesMut<'_>),
) -> M {
    update_together(module, weights, |parameters| {
        for (range, values) in parameters {
            update(range, values);
        }
    })
}

/// Like [`update_parameters`], with one call for all parameters.
pub(crate) fn update_together<M: Module>(
    module: M,
    weights: &mut [Block],
    update: impl FnOnce(Vec<(Range<usize>, ValuesMut<'_>)>),
) -> M {
    // As long as a tensor exists, it shares the values like a snapshot, and they cannot be changed
    // in place.
    let mut release = Release(Vec::new());
    let module = module.map(&mut release);
    let mut end = 0;
    let parameters = weights.iter_mut().map(|block| {
        let start = end;
        let values = block.values_mut();
        end += values.len();
        (start..end, values)
    });
    update(parameters.collect());
    module.map(&mut Share(weights.iter().zip(release.0)))
}

/// Replaces each parameter by a single zero, and keeps its shape.
struct Release(Vec<Shape>);

impl ModuleMapper for Release {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        if !param.is_require_grad() {
            return param;
        }
        param.map(|tensor| {
            self.0.push(tensor.shape());
            let zero = Tensor::zeros([1; D], &tensor.device().inner());
            Tensor::from_inner(zero).set_require_grad(true)
        })
    }
}

/// Replaces each parameter by a tensor that reads the next block.
struct Share<I>(I);

impl<'a, I: Iterator<Item = (&'a Block, Shape)>> ModuleMapper for Share<I> {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        if !param.is_require_grad() {
            return param;
        }
        let Some((block, shape)) = self.0.next() else {
            return param;
        };
        param.map(|zero| shared_tensor(block.share(), shape, &zero.device().inner()))
    }
}

/// Calls `update` for each buffer of the layout with its position in the flat vector of buffers and
/// its values.
///
/// On the CPU, values that no other tensor shares are moved out of the tensor and back without a
/// copy.
pub(crate) fn update_buffers<M: Module>(
    module: M,
    update: impl FnMut(Range<usize>, &mut [f32]),
) -> M {
    module.map(&mut UpdateBuffers { offset: 0, update })
}

struct UpdateBuffers<F> {
    offset: usize,
    update: F,
}

impl<F: FnMut(Range<usize>, &mut [f32])> ModuleMapper for UpdateBuffers<F> {
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        if param.is_require_grad() {
            return param;
        }
        let (id, tensor, mapper) = param.consume();
        let tensor = tensor.inner();
        let device = tensor.device();
        let mut data = tensor.into_data();
        // All float tensors of a built-in model are f32, so there is no other case.
        if let Ok(values) = data.as_mut_slice::<f32>() {
            let end = self.offset + values.len();
            (self.update)(self.offset..end, values);
            self.offset = end;
        }
        let tensor = Tensor::from_inner(Tensor::<D>::from_data(data, &device));
        Param::from_mapped_value(id, tensor.set_require_grad(false), mapper)
    }
}

/// The current values of the buffers, in the layout's order, each as one block.
///
/// # Errors
/// [`TrainError::Backend`] if the device cannot be read.
pub(crate) fn read_buffers<M: Module>(module: &M) -> Result<Vec<Vec<SharedValues>>, TrainError> {
    struct Buffers(Vec<Result<Vec<f32>, TrainError>>);
    impl ModuleVisitor for Buffers {
        fn visit_float<const D: usize>(&mut self, param: &Param<Tensor<D>>) {
            if !param.is_require_grad() {
                self.0.push(read_floats(param.val().inner()));
            }
        }
    }
    let mut buffers = Buffers(Vec::new());
    module.visit(&mut buffers);
    let as_block = |values| vec![SharedValues::new(values)];
    buffers
        .0
        .into_iter()
        .map(|values| values.map(as_block))
        .collect()
}

/// Replaces float tensors, by path, with values in little-endian f32. The caller has checked the
/// shapes.
pub(crate) fn replace_floats<M: Module>(module: M, values: BTreeMap<String, Vec<u8>>) -> M {
    module.map(&mut ReplaceFloats {
        path: Vec::new(),
        values,
    })
}

struct ReplaceFloats {
    path: Vec<String>,
    values: BTreeMap<String, Vec<u8>>,
}

impl ModuleMapper for ReplaceFloats {
    fn enter_module(&mut self, name: &str, _container: &str) {
        self.path.push(name.to_owned());
    }
    fn exit_module(&mut self, _name: &str, _container: &str) {
        self.path.pop();
    }
    fn map_float<const D: usize>(&mut self, param: Param<Tensor<D>>) -> Param<Tensor<D>> {
        let path = self.path.join(".");
        let Some(bytes) = self.values.remove(&path) else {
            return param;
        };
        let data = TensorData::from_bytes_vec(bytes, param.lazy_shape(), DType::F32);
        let tensor = Tensor::from_data(data, &param.lazy_device());
        param.transform_for_load(tensor, path_id(&path))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use burn::tensor::Distribution;

    use super::*;

    #[derive(Module, Debug)]
    struct TwoParameters {
        wide: Param<Tensor<2>>,
        short: Param<Tensor<1>>,
    }

    fn flat(module: &TwoParameters) -> Vec<f32> {
        let wide = read_floats(module.wide.val().inner()).unwrap();
        let short = read_floats(module.short.val().inner()).unwrap();
        [wide, short].concat()
    }

    /// Adds one to each value. Also returns the position of each parameter in the flat vector.
    fn add_one(module: TwoParameters, weights: &mut [Block]) -> (TwoParameters, Vec<Range<usize>>) {
        let mut ranges = Vec::new();
        let module = update_parameters(module, weights, |range, values| {
            ranges.push(range);
            values.add_one_to_each();
        });
        (module, ranges)
    }

    #[test]
    fn tensors_share_memory_with_the_weights() {
        let device = Device::flex().autodiff();
        let random = |shape| Tensor::<2>::random(shape, Distribution::Default, &device);
        let module = TwoParameters {
            wide: Param::from_tensor(random([3, 4])),
            short: Param::from_tensor(random([1, 5]).reshape([5])),
        };
        let before = flat(&module);
        let (module, mut weights) = take_parameters(module).unwrap();
        assert_eq!(flat(&module), before);
        let addresses = |weights: &[Block]| -> Vec<*const f32> {
            weights.iter().map(|block| block.share().as_ptr()).collect()
        };
        let original_addresses = addresses(&weights);

        let (module, ranges) = add_one(module, &mut weights);
        let plus_one: Vec<f32> = before.iter().map(|value| value + 1.0).collect();
        assert_eq!(ranges, [0..12, 12..17]);
        assert_eq!(flat(&module), plus_one);
        assert_eq!(
            addresses(&weights),
            original_addresses,
            "only the tensors shared the values"
        );
        assert!(module.wide.is_require_grad() && module.wide.val().is_require_grad());

        // A snapshot or a copied tensor keeps the old values.
        let snapshot = weights[0].share();
        let copied = module.short.val();
        let (module, _) = add_one(module, &mut weights);
        let plus_two: Vec<f32> = plus_one.iter().map(|value| value + 1.0).collect();
        assert_eq!(flat(&module), plus_two);
        assert_eq!(**snapshot, plus_one[..12]);
        assert_eq!(read_floats(copied.inner()).unwrap(), plus_one[12..]);
    }
}
