//! Converts between tensors and flat vectors of f32 on a device, without waiting for the device.

use burn::tensor::{DType, Device, Tensor, TensorData};

/// With fusion, burn compiles one kernel for all parts of a concatenation. For hundreds of parts,
/// that takes minutes.
const PARTS_PER_KERNEL_MAX: usize = 16;

pub(crate) fn upload(values: Vec<f32>, device: &Device) -> Tensor<1> {
    let shape = [values.len()];
    let device = device.clone().without_autodiff();
    Tensor::from_data(TensorData::new(values, shape), (&device, DType::F32))
}

pub(super) fn flatten<const D: usize>(tensor: Tensor<D>) -> Tensor<1> {
    let length = tensor.shape().num_elements();
    tensor.without_autodiff().cast(DType::F32).reshape([length])
}

/// One vector on the device of the first part. `None` without parts.
pub(super) fn concatenate(parts: Vec<Tensor<1>>) -> Option<Tensor<1>> {
    let device = parts.first()?.device();
    let mut parts: Vec<_> = parts
        .into_iter()
        .map(|part| move_to(part, &device))
        .collect();
    while parts.len() > 1 {
        let groups = parts.chunks(PARTS_PER_KERNEL_MAX);
        parts = groups.map(|group| Tensor::cat(group.to_vec(), 0)).collect();
    }
    parts.pop()
}

/// The values from `start` on, with the shape, the type and the device of `model`, and without
/// autodiff.
pub(super) fn part_like<const D: usize>(
    model: &Tensor<D>,
    vector: &Tensor<1>,
    start: usize,
) -> Tensor<D> {
    let length = model.shape().num_elements();
    // burn refuses an empty range.
    if length == 0 {
        return model.clone().without_autodiff();
    }
    let part = vector.clone().narrow(0, start, length);
    move_to(part, &model.device())
        .reshape(model.shape())
        .cast(model.dtype())
}

/// For a model that is spread over several devices.
pub(super) fn move_to(vector: Tensor<1>, device: &Device) -> Tensor<1> {
    if vector.device() == *device {
        vector
    } else {
        vector.to_device(device)
    }
}
