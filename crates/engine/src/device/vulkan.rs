//! GPUs through wgpu, which uses Vulkan on Linux.

use std::collections::BTreeMap;

use burn::tensor::wgpu::wgpu::{Backends, DeviceType, Instance, InstanceDescriptor};
use burn::tensor::{Device, DeviceKind, read_sync};
use parking_lot::Mutex;

use super::VulkanGpu;
use crate::error::DeviceError;

/// The GPUs of this machine, discrete ones first. If there is none, a software driver takes its
/// place, but only if the variable of the tensor library selects it.
pub(super) fn all() -> Vec<(DeviceKind, VulkanGpu)> {
    let instance = Instance::new(InstanceDescriptor {
        backends: Backends::PRIMARY,
        ..InstanceDescriptor::new_without_display_handle()
    });
    let adapters = read_sync(instance.enumerate_adapters(Backends::PRIMARY));
    let of_type = |wanted: DeviceType, kind: fn(usize) -> DeviceKind| {
        let infos = adapters.iter().map(|adapter| adapter.get_info());
        let infos = infos.filter(move |info| info.device_type == wanted);
        infos.enumerate().map(move |(number, info)| {
            let gpu = VulkanGpu {
                name: info.name,
                driver: format!("{} {}", info.driver, info.driver_info),
                pci_address: info.device_pci_bus_id,
            };
            (kind(number), gpu)
        })
    };
    let mut gpus: Vec<_> = of_type(DeviceType::DiscreteGpu, DeviceKind::DiscreteGpu)
        .chain(of_type(
            DeviceType::IntegratedGpu,
            DeviceKind::IntegratedGpu,
        ))
        .chain(of_type(DeviceType::VirtualGpu, DeviceKind::VirtualGpu))
        .collect();
    let selected = std::env::var("CUBECL_WGPU_DEFAULT_DEVICE");
    if gpus.is_empty() && selected.is_ok_and(|kind| kind == "Cpu") {
        gpus.extend(of_type(DeviceType::Cpu, |_| DeviceKind::Cpu).take(1));
    }
    gpus
}

/// Opens GPU number `index` of [`all`]. `None` means the first one or, if there is no GPU, a
/// software driver. Each is opened only once per process.
pub(super) fn open(index: Option<u16>) -> Result<Device, DeviceError> {
    static OPEN: Mutex<BTreeMap<u16, Device>> = Mutex::new(BTreeMap::new());
    let mut open = OPEN.lock();
    let number = index.unwrap_or(0);
    if let Some(device) = open.get(&number) {
        return Ok(device.clone());
    }
    let kind = match (all().into_iter().nth(number.into()), index) {
        (Some((kind, _)), _) => kind,
        (None, None) => DeviceKind::Cpu,
        (None, Some(_)) => {
            let problem = format!("Vulkan has no GPU {number} on this machine");
            return Err(DeviceError::Closed { problem });
        }
    };
    let options = Device::wgpu_options().device_kind(kind);
    // With other APIs, the library would look for a display and log that there is none.
    #[cfg(target_os = "linux")]
    let options = options.graphics_api(burn::tensor::wgpu::WgpuBackend::Vulkan);
    let device = options.init().map_err(|error| DeviceError::Closed {
        problem: format!("Vulkan cannot open the GPU: {error}"),
    })?;
    open.insert(number, device.clone());
    Ok(device)
}
