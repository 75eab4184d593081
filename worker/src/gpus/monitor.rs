//! Measures load, memory and power of this worker's GPUs. A separate thread does it, because a call to a driver may block.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bonfire_domain::order::GpuLoad;
use bonfire_domain::placement::is_mig_slice;
use nvml_wrapper::Nvml;

use super::Gpu;

/// Drivers report the load of at most the last second, so it is read several times for each point of a metric.
const READ_INTERVAL: Duration = Duration::from_secs(5);
const READINGS_MAX: usize = 3;

/// What a driver reports about a GPU. For a MIG slice, that is only the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reading {
    pub load_percent: Option<f64>,
    pub memory_used_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub power_watts: Option<f64>,
}

/// The latest readings of each GPU, by its name in the fleet.
type Readings = Mutex<BTreeMap<String, VecDeque<Reading>>>;

/// The thread ends after this was dropped.
#[derive(Default)]
pub struct GpuMonitor(Arc<Readings>);

impl GpuMonitor {
    /// # Errors
    /// No thread can be started.
    pub fn start(gpus: Vec<Gpu>) -> std::io::Result<GpuMonitor> {
        let monitor = GpuMonitor::default();
        if !gpus.is_empty() {
            let readings = Arc::downgrade(&monitor.0);
            let thread = std::thread::Builder::new().name("gpus".into());
            thread.spawn(move || watch(&gpus, &readings))?;
        }
        Ok(monitor)
    }

    /// The mean load and power of the latest readings, and the last memory use.
    pub fn reading(&self, device: &str) -> Reading {
        let readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        readings.get(device).map(combine).unwrap_or_default()
    }

    /// The GPUs whose load is known.
    pub fn loads(&self) -> Vec<GpuLoad> {
        let readings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let loads = readings.iter().filter_map(|(device, readings)| {
            let reading = combine(readings);
            Some(GpuLoad {
                device: device.clone(),
                load_percent: reading.load_percent?.round() as u32,
                memory_used_bytes: reading.memory_used_bytes.unwrap_or(0),
                memory_bytes: reading.memory_bytes.unwrap_or(0),
            })
        });
        loads.collect()
    }
}

fn combine(readings: &VecDeque<Reading>) -> Reading {
    let mean = |value: fn(&Reading) -> Option<f64>| {
        let values: Vec<f64> = readings.iter().filter_map(value).collect();
        (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
    };
    Reading {
        load_percent: mean(|reading| reading.load_percent),
        power_watts: mean(|reading| reading.power_watts),
        ..readings.back().copied().unwrap_or_default()
    }
}

fn watch(gpus: &[Gpu], readings: &Weak<Readings>) {
    let is_nvidia = |gpu: &Gpu| gpu.device.starts_with("cuda:");
    let nvml = gpus
        .iter()
        .any(is_nvidia)
        .then(|| Nvml::init().ok())
        .flatten();
    loop {
        for gpu in gpus {
            let reading = match (&nvml, &gpu.pci_address) {
                (Some(nvml), _) if is_nvidia(gpu) => read_nvidia(nvml, gpu),
                (_, Some(address)) => {
                    Some(read_amd(&Path::new("/sys/bus/pci/devices").join(address)))
                }
                _ => None,
            };
            let Some(readings) = readings.upgrade() else {
                return;
            };
            let mut readings = readings.lock().unwrap_or_else(PoisonError::into_inner);
            let latest = readings.entry(gpu.device.clone()).or_default();
            if latest.len() == READINGS_MAX {
                latest.pop_front();
            }
            latest.push_back(reading.unwrap_or_default());
        }
        std::thread::sleep(READ_INTERVAL);
    }
}

fn read_nvidia(nvml: &Nvml, gpu: &Gpu) -> Option<Reading> {
    let device = match is_mig_slice(&gpu.device) {
        true => nvml.device_by_uuid(gpu.id.as_str()).ok()?,
        false => nvml
            .device_by_index(u32::try_from(gpu.card.as_ref()?.0).ok()?)
            .ok()?,
    };
    let memory = device.memory_info().ok();
    Some(Reading {
        load_percent: device
            .utilization_rates()
            .ok()
            .map(|rates| f64::from(rates.gpu)),
        memory_used_bytes: memory.as_ref().map(|memory| memory.used),
        memory_bytes: memory.map(|memory| memory.total),
        power_watts: device
            .power_usage()
            .ok()
            .map(|milliwatts| f64::from(milliwatts) / 1e3),
    })
}

/// `folder`: where the kernel describes the device.
fn read_amd(folder: &Path) -> Reading {
    let number = |folder: &Path, name: &str| {
        fs::read_to_string(folder.join(name))
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()
    };
    let mut sensors = fs::read_dir(folder.join("hwmon"))
        .into_iter()
        .flatten()
        .flatten();
    let microwatts = sensors.find_map(|sensor| {
        number(&sensor.path(), "power1_average").or_else(|| number(&sensor.path(), "power1_input"))
    });
    Reading {
        load_percent: number(folder, "gpu_busy_percent").map(|percent| percent as f64),
        memory_used_bytes: number(folder, "mem_info_vram_used"),
        memory_bytes: number(folder, "mem_info_vram_total"),
        power_watts: microwatts.map(|microwatts| microwatts as f64 / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readings_of_amd_are_combined() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("hwmon/hwmon3")).unwrap();
        let read = |files: [(&str, &str); 3]| {
            for (name, text) in files {
                fs::write(folder.path().join(name), text).unwrap();
            }
            read_amd(folder.path())
        };
        let (load, memory, power) = (
            "gpu_busy_percent",
            "mem_info_vram_used",
            "hwmon/hwmon3/power1_input",
        );
        let idle = read([(load, "0\n"), (memory, "1\n"), (power, "50000000\n")]);
        let busy = read([(load, "90\n"), (memory, "7\n"), (power, "250000000\n")]);
        let expected = Reading {
            load_percent: Some(45.0),
            memory_used_bytes: Some(7),
            memory_bytes: None,
            power_watts: Some(150.0),
        };
        assert_eq!(combine(&[idle, Reading::default(), busy].into()), expected);
    }
}
