//! GPUs through CUDA. burn panics if the driver reports an error, so this asks the driver first.

use burn::tensor::Device;
use cubecl::config::cache::CacheConfig;
use cubecl::config::{CubeClRuntimeConfig, RuntimeConfig};
use cudarc::driver::sys::{self, CUdevice_attribute, CUresult};
use cudarc::driver::{DriverError, result};

use super::{CudaGpu, memory};
use crate::error::DeviceError;

#[allow(unsafe_code)]
pub(super) fn describe(index: u16) -> Result<CudaGpu, DeviceError> {
    // SAFETY: this only tries to load NVIDIA's library.
    if !unsafe { sys::is_culib_present() } {
        let problem = "NVIDIA's driver library libcuda.so.1 is missing; install the driver, or start the container with --gpus all";
        let problem = problem.to_owned();
        return Err(DeviceError::Closed { problem });
    }
    result::init().map_err(driver_error)?;
    let device = result::device::get(index.into()).map_err(driver_error)?;
    let attribute = |attribute| {
        // SAFETY: the driver has returned `device`.
        let value = unsafe { result::device::get_attribute(device, attribute) };
        value.map(i32::unsigned_abs).map_err(driver_error)
    };
    let major = attribute(CUdevice_attribute::CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR)?;
    let minor = attribute(CUdevice_attribute::CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR)?;
    let mut version = 0;
    // SAFETY: the driver writes one integer.
    let status = unsafe { sys::cuDriverGetVersion(&raw mut version) };
    status.result().map_err(driver_error)?;
    let version = version.unsigned_abs();
    Ok(CudaGpu {
        name: result::device::get_name(device).map_err(driver_error)?,
        capability: 10 * major + minor,
        driver: (version / 1_000, version % 1_000 / 10),
    })
}

/// Opens a GPU. Compiled kernels are kept in the user's cache folder, which a worker sets to a
/// folder of its own.
#[allow(unsafe_code)]
pub(super) fn open(index: u16) -> Result<Device, DeviceError> {
    describe(index)?;
    let device = result::device::get(index.into()).map_err(driver_error)?;
    // SAFETY: the driver has returned `device` and the context, which burn shares and which lives
    // as long as the process.
    let context = unsafe {
        result::primary_ctx::retain(device).and_then(|context| result::ctx::set_current(context))
    };
    context.map_err(driver_error)?;
    let (free, total) = result::mem_get_info().map_err(driver_error)?;
    memory::remember(free as u64, total as u64);

    let mut config = CubeClRuntimeConfig::default().override_from_env();
    config.compilation.cache = true;
    config.environment.path = CacheConfig::Global;
    config.environment.records.level = cubecl::records::RecordLevel::Off;
    CubeClRuntimeConfig::try_set(config); // false for the second model of a process
    Ok(Device::cuda(usize::from(index)))
}

fn driver_error(error: DriverError) -> DeviceError {
    if error.0 == CUresult::CUDA_ERROR_OUT_OF_MEMORY {
        let sizes = "other processes have filled the GPU, so it cannot be opened".to_owned();
        return DeviceError::OutOfMemory { sizes };
    }
    let text = error.error_string().unwrap_or_default().to_string_lossy();
    let problem = format!("NVIDIA's driver reports {:?} ({text})", error.0);
    DeviceError::Closed { problem }
}
