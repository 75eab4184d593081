//! Measures the load, memory and power of this worker's GPUs, and detects lost GPUs. Each GPU has
//! its own thread, because a call to a driver may hang.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bonfire_domain::messages::order::GpuLoad;
use bonfire_launch::files::paths_in;
use parking_lot::Mutex;

use super::nvidia::GpuProcess;
use super::{Card, Gpu, nvidia};

/// Drivers report the load of at most the last second, so the load is read several times for each
/// point of a metric.
const READ_INTERVAL: Duration = Duration::from_secs(5);
const READINGS_MAX: usize = 3;
/// The interval at which to poll for the driver's answer.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A lower load without a known process may come from a desktop.
const FOREIGN_LOAD_PERCENT_MIN: f64 = 10.0;

/// What a driver reports about a GPU. For a MIG slice, that is only the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Reading {
    pub load_percent: Option<f64>,
    pub memory_used_bytes: Option<u64>,
    /// The part of the used memory that the driver attributes to this worker's processes.
    pub memory_own_bytes: u64,
    pub memory_bytes: Option<u64>,
    pub power_watts: Option<f64>,
    /// The number of this worker's processes that the driver lists on the GPU.
    pub own_processes: usize,
    pub foreign_processes: usize,
}

impl Reading {
    /// Whether a process that this worker has not started computes on the GPU.
    fn has_foreign_process(&self) -> bool {
        // AMD's driver lists no processes, and in a container NVIDIA's driver may list none. Then
        // only the load shows a process.
        let is_loaded = self.load_percent >= Some(FOREIGN_LOAD_PERCENT_MIN);
        self.foreign_processes > 0 || (self.own_processes == 0 && is_loaded)
    }
}

/// The latest answer of the driver about a GPU.
#[derive(Clone, Debug)]
pub struct DriverAnswer {
    /// When the query began.
    pub asked: Instant,
    /// The reading, or why the GPU cannot be used.
    pub reading: Result<Reading, String>,
}

#[derive(Default)]
struct MonitorState {
    readings: VecDeque<Reading>,
    last: Option<DriverAnswer>,
    /// When the pending query began. `None` between queries.
    pending_since: Option<Instant>,
}

impl MonitorState {
    fn answer(&self, now: Instant) -> Option<DriverAnswer> {
        match self.pending_since {
            Some(since) if now >= since + nvidia::ANSWER_MAX => Some(DriverAnswer {
                asked: now,
                reading: Err(nvidia::no_answer()),
            }),
            _ => self.last.clone(),
        }
    }
}

struct MonitoredGpu {
    gpu: Gpu,
    state: Arc<Mutex<MonitorState>>,
    /// Makes the GPU's thread take a reading at once. The thread ends when this sender is dropped.
    wake: SyncSender<()>,
}

pub struct GpuMonitor {
    /// By the name of the GPU in the fleet.
    gpus: BTreeMap<String, MonitoredGpu>,
    processes: Arc<Mutex<Vec<GpuProcess>>>,
}

impl GpuMonitor {
    /// # Errors
    /// No thread can be started.
    pub fn start(gpus: &[Gpu]) -> std::io::Result<GpuMonitor> {
        let mut monitored = BTreeMap::new();
        for gpu in gpus {
            let (wake, wake_receiver) = mpsc::sync_channel(1);
            let state = Arc::new(Mutex::new(MonitorState::default()));
            let thread_gpu = gpu.clone();
            let thread_state = Arc::clone(&state);
            std::thread::Builder::new()
                .name("gpus".into())
                .spawn(move || watch(&thread_gpu, &thread_state, &wake_receiver))?;
            monitored.insert(
                gpu.device.clone(),
                MonitoredGpu {
                    gpu: gpu.clone(),
                    state,
                    wake,
                },
            );
        }

        let processes = Arc::default();
        if gpus.iter().any(|gpu| gpu.is_nvidia() && gpu.card.is_some()) {
            let shared = Arc::downgrade(&processes);
            std::thread::Builder::new()
                .name("gpus".into())
                .spawn(move || watch_processes(&shared))?;
        }

        Ok(GpuMonitor {
            gpus: monitored,
            processes,
        })
    }

    /// Finds a process among `pids` that was last seen on a GPU other than the GPUs named in `own`.
    /// Returns the process id and the name of that GPU.
    pub fn process_on_other_gpu(&self, pids: &[u32], own: &[String]) -> Option<(u32, String)> {
        let processes = self.processes.lock();
        let process = processes
            .iter()
            .find(|process| pids.contains(&process.pid) && !self.is_card_of(&process.card, own))?;
        Some((process.pid, format!("cuda:{}", process.card.number)))
    }

    /// Whether one of `devices` is this card, or a slice of this card.
    fn is_card_of(&self, card: &Card, devices: &[String]) -> bool {
        let Card { number, uuid } = card;
        // The UUID of a GPU that was lost at startup is unknown, unless the configuration gives it.
        // So also compare the number, and the configured id.
        devices
            .iter()
            .filter_map(|device| self.gpus.get(device))
            .any(|MonitoredGpu { gpu, .. }| {
                gpu.has_name(uuid) || gpu.id == number.to_string() || uuid.starts_with(&gpu.id)
            })
    }

    /// The mean load and power of the latest readings, and the last memory use.
    pub fn reading(&self, device: &str) -> Reading {
        let combined = |gpu: &MonitoredGpu| combine(&gpu.state.lock().readings);
        self.gpus.get(device).map(combined).unwrap_or_default()
    }

    /// The GPUs about which the driver reports anything.
    pub fn loads(&self) -> Vec<GpuLoad> {
        self.gpus
            .iter()
            .filter_map(|(device, gpu)| load(device, &gpu.state.lock().readings))
            .collect()
    }

    /// The driver's latest answer about a GPU. `None` before the first answer.
    pub fn answer(&self, device: &str) -> Option<DriverAnswer> {
        self.gpus.get(device)?.state.lock().answer(Instant::now())
    }

    /// Makes a GPU's thread take a new reading without waiting for its interval.
    pub fn ask(&self, device: &str) {
        if let Some(gpu) = self.gpus.get(device) {
            let _ = gpu.wake.try_send(()); // if the channel is full, a reading is already requested
        }
    }

    /// Waits until each of these GPUs has an answer newer than this call, or the driver counts as
    /// hung.
    pub async fn refresh_readings(&self, devices: &[String]) {
        let now = Instant::now();
        devices.iter().for_each(|device| self.ask(device));
        for device in devices {
            while self.gpus.contains_key(device)
                && self.answer(device).is_none_or(|answer| answer.asked < now)
            {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }
}

fn load(device: &str, readings: &VecDeque<Reading>) -> Option<GpuLoad> {
    let combined = combine(readings);
    if combined == Reading::default() {
        return None;
    }
    Some(GpuLoad {
        device: device.to_owned(),
        load_percent: combined.load_percent.map(|load| load.round() as u32),
        memory_used_bytes: combined.memory_used_bytes.unwrap_or(0),
        memory_bytes: combined.memory_bytes.unwrap_or(0),
        // Only the last reading counts, because the mean still has the load of a trial that has
        // just ended.
        has_foreign_process: readings.back().is_some_and(Reading::has_foreign_process),
    })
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

fn watch(gpu: &Gpu, state: &Mutex<MonitorState>, wake_receiver: &Receiver<()>) {
    loop {
        let asked = Instant::now();
        state.lock().pending_since = Some(asked);
        let reading = read(gpu);

        let mut state = state.lock();
        if state.readings.len() == READINGS_MAX {
            state.readings.pop_front();
        }
        let measured = reading.clone().unwrap_or_default();
        state.readings.push_back(measured);
        state.last = Some(DriverAnswer { asked, reading });
        state.pending_since = None;
        drop(state);

        if wake_receiver.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

fn watch_processes(shared: &Weak<Mutex<Vec<GpuProcess>>>) {
    loop {
        std::thread::sleep(READ_INTERVAL);
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let processes = nvidia::processes(); // not under the lock, since the driver may hang
        *shared.lock() = processes;
    }
}

fn read(gpu: &Gpu) -> Result<Reading, String> {
    if gpu.is_nvidia() {
        return nvidia::read(gpu);
    }
    let Some(address) = &gpu.pci_address else {
        return Ok(Reading::default());
    };

    let devices = Path::new("/sys/bus/pci/devices");
    // The partitions of a GPU are additional PCI functions of its address, and have no folder. So
    // look for function 0.
    let card_address = address
        .rsplit_once('.')
        .map_or("", |(card_address, _)| card_address);
    if devices.exists() && !devices.join(format!("{card_address}.0")).exists() {
        Err("the kernel no longer lists it".to_owned())
    } else {
        Ok(read_amd(&devices.join(address)))
    }
}

/// The number in a file of `/sys`.
fn read_number(folder: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(folder.join(name)).ok()?;
    text.trim().parse().ok()
}

/// Reads an AMD GPU from the `folder` in which the kernel describes the device.
fn read_amd(folder: &Path) -> Reading {
    let microwatts = paths_in(&folder.join("hwmon")).find_map(|sensor| {
        read_number(&sensor, "power1_average").or_else(|| read_number(&sensor, "power1_input"))
    });

    Reading {
        load_percent: read_number(folder, "gpu_busy_percent").map(|percent| percent as f64),
        memory_used_bytes: read_number(folder, "mem_info_vram_used"),
        memory_bytes: read_number(folder, "mem_info_vram_total"),
        power_watts: microwatts.map(|microwatts| microwatts as f64 / 1e6),
        ..Reading::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_without_an_answer_becomes_one() {
        let asked = Instant::now();
        let state = MonitorState {
            pending_since: Some(asked),
            ..MonitorState::default()
        };
        assert!(state.answer(asked + nvidia::ANSWER_MAX / 2).is_none());
        let answer = state.answer(asked + nvidia::ANSWER_MAX).unwrap();
        assert_eq!(answer.reading, Err(nvidia::no_answer()));
    }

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
        let load = "gpu_busy_percent";
        let memory = "mem_info_vram_used";
        let power = "hwmon/hwmon3/power1_input";
        let idle = read([(load, "0\n"), (memory, "1\n"), (power, "50000000\n")]);
        let busy = read([(load, "90\n"), (memory, "7\n"), (power, "250000000\n")]);
        let expected = Reading {
            load_percent: Some(45.0),
            memory_used_bytes: Some(7),
            power_watts: Some(150.0),
            ..Reading::default()
        };
        assert_eq!(combine(&[idle, Reading::default(), busy].into()), expected);
    }
}
