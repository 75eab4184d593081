//! Lists and reads GPUs with NVIDIA's management library, which is part of the driver. Each call
//! may hang.

pub(super) mod library;

use std::fs::File;
use std::time::Duration;

use bonfire_domain::placement::is_mig_slice;
use bonfire_runtime::machine;
use bonfire_runtime::machine::process::tree::is_descendant;
use nvml_wrapper::enum_wrappers::device::{EccCounter, MemoryError};
use nvml_wrapper::enums::device::{SampleValue, UsedGpuMemory};
use nvml_wrapper::error::NvmlError;
use nvml_wrapper::structs::device::FieldId;
use nvml_wrapper::sys_exports::field_id::{
    NVML_FI_DEV_REMAPPED_FAILURE, NVML_FI_DEV_REMAPPED_PENDING,
};
use nvml_wrapper::{Device, Nvml};
use tokio::sync::oneshot;

use self::library::open;
use super::{Card, Gpu, Reading};

/// After this time, a driver counts as hung. A driver that must first wake eight GPUs may need
/// several seconds.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(20);

pub(super) fn no_answer() -> String {
    let seconds = ANSWER_MAX.as_secs();
    format!("the driver has not answered within {seconds} s")
}

/// Like [`list`], but gives up on a driver that hangs.
pub(super) async fn list_with_timeout() -> Result<Vec<Gpu>, String> {
    let listed = tokio::time::timeout(ANSWER_MAX, list()).await;
    listed.unwrap_or_else(|_| Err(no_answer()))
}

/// The GPUs that this process may open, numbered as by `nvidia-smi`. A GPU in MIG mode can only be
/// used through its slices.
///
/// # Errors
/// The driver is installed, but does not start.
pub(super) async fn list() -> Result<Vec<Gpu>, String> {
    let (sender, listed) = oneshot::channel();
    // Uses a plain thread: at exit, tokio would wait for its own blocking threads, even if one
    // hangs.
    std::thread::Builder::new()
        .name("gpus".into())
        .spawn(move || sender.send(all()).is_ok())
        .map_err(|error| format!("cannot start a thread that asks the driver: {error}"))?;
    listed.await.unwrap_or_else(|_| Err(no_answer()))
}

fn start_error_text(error: &NvmlError) -> String {
    let reason = match error {
        NvmlError::LibRmVersionMismatch => {
            "driver/library version mismatch; after an update, restart the machine".to_owned()
        }
        error => error.to_string(),
    };
    format!("NVIDIA's driver does not start: {reason}")
}

/// Whether an error means that the GPU is broken, rather than that the query is at fault.
fn is_broken(error: &NvmlError) -> bool {
    matches!(
        error,
        NvmlError::GpuLost
            | NvmlError::ResetRequired
            | NvmlError::IrqIssue
            | NvmlError::InsufficientPower
            // Many drivers return this error for a GPU that has fallen off the bus.
            | NvmlError::Unknown
    )
}

fn all() -> Result<Vec<Gpu>, String> {
    let Some(nvml) = open()? else {
        return Ok(Vec::new());
    };

    let driver = nvml.sys_driver_version().ok();
    let mut gpus = Vec::new();
    // CUDA numbers the GPUs that it can open. It is not known whether CUDA counts a lost GPU or a
    // GPU in MIG mode, so the GPUs after such a GPU get no number.
    let mut next_cuda_number = Some(0);

    for index in 0..nvml
        .device_count()
        .map_err(|error| start_error_text(&error))?
    {
        let opened = nvml.device_by_index(index);
        let (uuid, card) = match opened.and_then(|card| Ok((uuid_of(&card, index)?, card))) {
            Ok(opened) => opened,
            Err(error) if is_broken(&error) => {
                next_cuda_number = None;
                gpus.push(Gpu {
                    card: Some(Card {
                        number: index as usize,
                        uuid: index.to_string(),
                    }),
                    driver: driver.clone(),
                    was_lost: true,
                    ..Gpu::unlisted(&index.to_string())
                });
                continue;
            }
            Err(_) => continue,
        };

        let device_file = card.minor_number().map(|n| format!("/dev/nvidia{n}"));
        if device_file.is_ok_and(|path| File::open(path).is_err()) {
            continue;
        }

        let describe = |device: &Device<'_>, name: &str| Gpu {
            card: Some(Card {
                number: index as usize,
                uuid: uuid.clone(),
            }),
            name: device.name().ok(),
            memory: total_memory(device, name),
            driver: driver.clone(),
            ..Gpu::unlisted(name)
        };

        // This count is the maximum; some slices may not exist.
        let slices: Vec<Gpu> = (0..card.mig_device_count().unwrap_or(0))
            .filter_map(|slice| card.mig_device_by_index(slice).ok())
            .filter_map(|slice| Some(describe(&slice, &slice.uuid().ok()?)))
            .collect();
        if !slices.is_empty() || card.mig_mode().is_ok_and(|mode| mode.current != 0) {
            next_cuda_number = None;
            gpus.extend(slices);
            continue;
        }

        let pci = card.pci_info().ok();
        gpus.push(Gpu {
            id: uuid.clone(),
            pci_address: pci.map(|p| format!("{:04x}:{:02x}:{:02x}.0", p.domain, p.bus, p.device)),
            cuda_number: next_cuda_number,
            ..describe(&card, &index.to_string())
        });

        next_cuda_number = next_cuda_number.map(|number| number + 1);
    }

    Ok(gpus)
}

/// The memory of the GPU or MIG slice with this name, in bytes.
fn total_memory(device: &Device<'_>, name: &str) -> Option<u64> {
    match device.memory_info() {
        // A GPU with unified memory, such as GB10, has no memory of its own.
        Err(NvmlError::NotSupported) if !is_mig_slice(name) => Some(machine::memory()),
        memory => memory.ok().map(|memory| memory.total),
    }
}

/// The GPU's UUID, or its number if the driver does not report a UUID.
fn uuid_of(card: &Device<'_>, index: u32) -> Result<String, NvmlError> {
    match card.uuid() {
        Err(error) if !is_broken(&error) => Ok(index.to_string()),
        uuid => uuid,
    }
}

/// What the driver says about a GPU now.
///
/// # Errors
/// Why the GPU cannot be used.
pub(super) fn read(gpu: &Gpu) -> Result<Reading, String> {
    // A GPU that was not listed comes only from the configuration, and no driver has confirmed it.
    let was_listed = gpu.card.is_some() || gpu.was_lost;
    library::reload_if_replaced();
    let Some(nvml) = open()? else {
        return if was_listed {
            Err("NVIDIA's library can no longer be loaded".to_owned())
        } else {
            Ok(Reading::default())
        };
    };

    let result = locate(&nvml, gpu).and_then(|device| {
        let reading = measure(&device)?;
        Ok((reading, memory_damage(&nvml, gpu, &device)))
    });
    let reading = match result {
        Ok((_, Some(damage))) => Err(format!("the driver reports damaged memory{damage}")),
        Ok((reading, None)) => Ok(reading),
        Err(NvmlError::GpuLost) => Err("the driver reports it as lost".to_owned()),
        Err(error) if is_broken(&error) => Err(format!("the driver reports it as broken: {error}")),
        Err(NvmlError::NotFound | NvmlError::InvalidArg) if was_listed => {
            Err("the driver no longer lists it".to_owned())
        }
        Err(_) => Ok(Reading::default()),
    };

    library::cache_session(nvml, &gpu.device, reading.is_err());
    reading
}

/// What is wrong with the memory of a GPU, and what to do, as the end of a sentence. To work around
/// damage, the A100 and later GPUs remap memory rows; earlier GPUs retire pages.
fn memory_damage(nvml: &Nvml, gpu: &Gpu, device: &Device<'_>) -> Option<&'static str> {
    // The driver reports memory damage only for whole GPUs.
    let parent = match &gpu.card {
        Some(card) if is_mig_slice(&gpu.device) => nvml.device_by_uuid(card.uuid.as_str()).ok(),
        _ => None,
    };
    let card = parent.as_ref().unwrap_or(device);

    let errors = card.total_ecc_errors(MemoryError::Uncorrected, EccCounter::Volatile);
    if is_field_set(card, NVML_FI_DEV_REMAPPED_FAILURE) {
        Some(" (a row remapping has failed); have the GPU replaced")
    } else if is_field_set(card, NVML_FI_DEV_REMAPPED_PENDING) {
        Some(" (a row remapping is pending); reset the GPU")
    } else if errors.is_ok_and(|count| count > 0) {
        Some(" (uncorrected ECC errors); reset the GPU")
    } else if card.are_pages_pending_retired().unwrap_or(false) {
        Some("; reset the GPU")
    } else {
        None
    }
}

/// Whether the driver reports a value above zero for a field.
fn is_field_set(card: &Device<'_>, field: u32) -> bool {
    let samples = card.field_values_for(&[FieldId(field)]).unwrap_or_default();
    samples
        .into_iter()
        .flatten()
        .flat_map(|sample| sample.value)
        .any(|value| matches!(value, SampleValue::U32(1..) | SampleValue::U64(1..)))
}

/// A process that computes on a GPU.
pub(super) struct GpuProcess {
    pub pid: u32,
    pub card: Card,
}

/// The processes on all GPUs, also on the GPUs that this worker does not offer.
pub(super) fn processes() -> Vec<GpuProcess> {
    let Ok(Some(nvml)) = open() else {
        return Vec::new();
    };
    (0..nvml.device_count().unwrap_or(0))
        .filter_map(|index| processes_on(&nvml, index))
        .flatten()
        .collect()
}

/// The processes on the GPU with this index. `None` if a query fails.
fn processes_on(nvml: &Nvml, index: u32) -> Option<Vec<GpuProcess>> {
    let device = nvml.device_by_index(index).ok()?;
    let card = Card {
        number: index as usize,
        uuid: uuid_of(&device, index).ok()?,
    };
    let processes = device
        .running_compute_processes()
        .ok()?
        .into_iter()
        .map(|process| GpuProcess {
            pid: process.pid,
            card: card.clone(),
        })
        .collect();
    Some(processes)
}

fn locate<'a>(nvml: &'a Nvml, gpu: &Gpu) -> Result<Device<'a>, NvmlError> {
    if is_mig_slice(&gpu.device) {
        return nvml.device_by_uuid(gpu.id.as_str());
    }
    if let Ok(index) = gpu.id.parse() {
        return nvml.device_by_index(index);
    }

    let try_index = |index: u32| -> Result<Device<'a>, NvmlError> {
        let device = nvml.device_by_index(index)?;
        if device.uuid()?.starts_with(&gpu.id) {
            Ok(device)
        } else {
            Err(NvmlError::NotFound)
        }
    };
    match gpu.card.as_ref().map(|card| try_index(card.number as u32)) {
        // If a GPU is removed, the indices of the later GPUs shift down.
        None | Some(Err(NvmlError::NotFound | NvmlError::InvalidArg)) => (0..nvml
            .device_count()?)
            .find_map(|index| try_index(index).ok())
            .ok_or(NvmlError::NotFound),
        Some(result) => result,
    }
}

fn measure(device: &Device<'_>) -> Result<Reading, NvmlError> {
    let memory = match device.memory_info() {
        Err(error) if is_broken(&error) => return Err(error),
        memory => memory.ok(),
    };
    let rates = match device.utilization_rates() {
        Err(error @ (NvmlError::GpuLost | NvmlError::ResetRequired)) => return Err(error),
        rates => rates.ok(),
    };

    let processes = device.running_compute_processes().unwrap_or_default();
    let (own, foreign): (Vec<_>, Vec<_>) = processes
        .iter()
        .partition(|process| is_descendant(process.pid));
    let own_bytes = own.iter().map(|process| match process.used_gpu_memory {
        UsedGpuMemory::Used(bytes) => bytes,
        UsedGpuMemory::Unavailable => 0,
    });

    let milliwatts = device.power_usage().ok();
    Ok(Reading {
        load_percent: rates.map(|rates| f64::from(rates.gpu)),
        memory_used_bytes: memory.as_ref().map(|memory| memory.used),
        memory_own_bytes: own_bytes.sum(),
        memory_bytes: memory.map(|memory| memory.total),
        power_watts: milliwatts.map(|milliwatts| f64::from(milliwatts) / 1e3),
        own_processes: own.len(),
        foreign_processes: foreign.len(),
    })
}
