//! Lists GPUs with NVIDIA's management library, which is part of the driver.

use std::fs::File;

use nvml_wrapper::{Device, Nvml};

use super::Gpu;

/// The GPUs that this process may open, numbered as by `nvidia-smi`. A GPU in MIG mode can only be used through its slices.
pub(super) fn all() -> Vec<Gpu> {
    let Ok(nvml) = Nvml::init() else {
        return Vec::new(); // no such driver
    };
    let driver = nvml.sys_driver_version().ok();
    let mut found = Vec::new();
    for index in 0..nvml.device_count().unwrap_or(0) {
        let Ok(card) = nvml.device_by_index(index) else {
            continue;
        };
        let device_file = card.minor_number().map(|n| format!("/dev/nvidia{n}"));
        if device_file.is_ok_and(|path| File::open(path).is_err()) {
            continue;
        }
        let uuid = card.uuid().unwrap_or_else(|_| index.to_string());
        let describe = |device: &Device<'_>, name: &str| Gpu {
            card: Some((index as usize, uuid.clone())),
            name: device.name().ok(),
            memory: device.memory_info().ok().map(|memory| memory.total),
            driver: driver.clone(),
            ..Gpu::unlisted(name)
        };
        // This count is the maximum; some slices may not exist.
        let slices = (0..card.mig_device_count().unwrap_or(0))
            .filter_map(|slice| card.mig_device_by_index(slice).ok())
            .filter_map(|slice| Some(describe(&slice, &slice.uuid().ok()?)));
        let slices: Vec<Gpu> = slices.collect();
        if !slices.is_empty() || card.mig_mode().is_ok_and(|mode| mode.current != 0) {
            found.extend(slices);
            continue;
        }
        let pci = card.pci_info().ok();
        found.push(Gpu {
            id: uuid.clone(),
            pci_address: pci.map(|p| format!("{:04x}:{:02x}:{:02x}.0", p.domain, p.bus, p.device)),
            ..describe(&card, &index.to_string())
        });
    }
    found
}
