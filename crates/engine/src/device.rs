//! Describes GPUs, and opens burn's device for a trial. Builds without a feature refuse the devices
//! that need it.

#[cfg(feature = "cuda")]
mod cuda;
pub(crate) mod half;
mod memory;
pub(crate) mod numerics;
pub(crate) mod ordered;
mod panics;
pub(crate) mod read;
#[cfg(feature = "gpu")]
mod vulkan;

use std::sync::LazyLock;

use bonfire_spec::spec::{DeviceSpec, Precision};
use burn::tensor::{Device, StreamId, Tensor};
use serde::{Deserialize, Serialize};

use crate::error::{DeviceError, TrainError};

/// Whether this build can train built-in models on GPUs.
pub const HAS_GPU: bool = cfg!(feature = "gpu");
/// Whether this build can train built-in models with LibTorch.
pub const HAS_TORCH: bool = cfg!(feature = "torch");

/// What NVIDIA's driver says about a GPU.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CudaGpu {
    pub name: String,
    /// The compute capability, such as 80 for sm_80.
    pub capability: u32,
    /// The newest version of CUDA that the driver supports: major and minor.
    pub driver: (u32, u32),
}

impl CudaGpu {
    /// Whether the hardware computes in bf16. Older GPUs emulate it, which is slower than f32.
    pub fn has_bf16(&self) -> bool {
        self.capability >= 80
    }
}

/// A GPU with a driver for Vulkan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VulkanGpu {
    pub name: String,
    /// Name and version of the driver, which also compiles the kernels.
    pub driver: String,
    /// Such as `0000:3b:00.0`; empty if the driver does not report it.
    pub pci_address: String,
}

/// Describes GPU number `index` of those that CUDA shows to this process.
///
/// # Errors
/// The build has no CUDA, or the driver or the GPU is missing.
pub fn cuda_gpu(index: u16) -> Result<CudaGpu, DeviceError> {
    #[cfg(feature = "cuda")]
    return cuda::describe(index);
    #[cfg(not(feature = "cuda"))]
    {
        let _ = index;
        Err(DeviceError::NoCuda)
    }
}

/// The GPUs that this build can use with Vulkan, in the order of the numbers in
/// [`DeviceSpec::Gpu`].
pub fn vulkan_gpus() -> Vec<VulkanGpu> {
    #[cfg(feature = "gpu")]
    return vulkan::all().into_iter().map(|(_, gpu)| gpu).collect();
    #[cfg(not(feature = "gpu"))]
    Vec::new()
}

/// Compiles and runs some kernels on a device. Returns whether it computes in bf16.
///
/// # Errors
/// The device cannot be opened, or a kernel fails.
pub fn test_device(spec: &DeviceSpec) -> Result<bool, TrainError> {
    let device = open(spec)?.inner();
    let zeros = Tensor::<2>::zeros([32, 32], &device);
    read::read(zeros.clone().matmul(zeros).exp())?;
    let bf16 = Precision::Bf16;
    Ok(check_precision(spec, bf16).is_ok() && half::format(bf16, &device).is_ok())
}

/// Opens burn's device for training.
///
/// # Errors
/// The build does not support the device, or the driver cannot open it.
pub(crate) fn open(device: &DeviceSpec) -> Result<Device, DeviceError> {
    if HAS_GPU && matches!(device, DeviceSpec::Gpu(_) | DeviceSpec::Cuda(_)) {
        panics::record();
    }

    let device = match device {
        DeviceSpec::Auto | DeviceSpec::Cpu => Device::flex(),
        #[cfg(feature = "gpu")]
        DeviceSpec::Gpu(index) => vulkan::open(*index)?,
        #[cfg(not(feature = "gpu"))]
        DeviceSpec::Gpu(_) => return Err(DeviceError::NoGpu),
        #[cfg(feature = "cuda")]
        DeviceSpec::Cuda(index) => cuda::open(*index)?,
        #[cfg(not(feature = "cuda"))]
        DeviceSpec::Cuda(_) => return Err(DeviceError::NoCuda),
    };
    Ok(device.autodiff())
}

/// Refuses bf16 on a GPU that would only emulate it.
///
/// # Errors
/// The problem, and what to use instead.
pub(crate) fn check_precision(device: &DeviceSpec, precision: Precision) -> Result<(), String> {
    let (DeviceSpec::Cuda(index), Precision::Bf16) = (device, precision) else {
        return Ok(());
    };
    let gpu = cuda_gpu(*index).map_err(|error| error.to_string())?;
    if gpu.has_bf16() {
        Ok(())
    } else {
        Err(format!(
            "train.precision: {} (sm_{}) only emulates bf16; use f16 or f32",
            gpu.name, gpu.capability
        ))
    }
}

pub(crate) fn is_cpu(device: &Device) -> bool {
    !HAS_GPU || device.clone().inner() == Device::flex()
}

/// Calls `copy`, which copies a batch to the device. A GPU gets the batch on a stream of its own,
/// so that the copy does not wait until the previous step is computed.
pub(crate) fn upload<T>(device: &Device, copy: impl FnOnce() -> T) -> T {
    static STREAM: LazyLock<StreamId> = LazyLock::new(StreamId::allocate);
    if is_cpu(device) {
        copy()
    } else {
        STREAM.executes(copy)
    }
}
