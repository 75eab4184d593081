//! Reads the values of tensors from their device, and counts them.

use std::sync::atomic::{AtomicU64, Ordering};

use burn::tensor::{Tensor, TensorData};

use super::panics;
use crate::error::TrainError;

static VALUES_READ: AtomicU64 = AtomicU64::new(0);

/// The number of values that this process has read from its devices.
pub fn values_read() -> u64 {
    VALUES_READ.load(Ordering::Relaxed)
}

/// Copies the values of an f32 tensor to main memory. No other code reads from a GPU.
///
/// # Errors
/// [`TrainError::Backend`] if the device cannot be read, or has skipped a kernel.
pub(crate) fn read<const D: usize>(tensor: Tensor<D>) -> Result<TensorData, TrainError> {
    VALUES_READ.fetch_add(tensor.shape().num_elements() as u64, Ordering::Relaxed);
    let data = tensor.try_into_data().map_err(backend_error)?;
    // A GPU copies the values when they are first used, and only then reports that computing them
    // has failed.
    data.as_slice::<f32>().map_err(backend_error)?;

    match panics::first() {
        Some(message) => Err(TrainError::from_backend(&format!(
            "a kernel was not run: {message}"
        ))),
        None => Ok(data),
    }
}

pub(crate) fn backend_error(error: impl std::fmt::Debug) -> TrainError {
    TrainError::from_backend(&format!("{error:?}"))
}

/// Like [`read`], as a vector of f32. On the CPU, values that no other tensor shares are not
/// copied.
///
/// # Errors
/// See [`read`].
pub(crate) fn read_floats<const D: usize>(tensor: Tensor<D>) -> Result<Vec<f32>, TrainError> {
    read(tensor)?.try_into_vec().map_err(backend_error)
}
