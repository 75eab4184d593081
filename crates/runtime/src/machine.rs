//! What the agent and the executors ask of this machine: cores, memory, disks, clocks and
//! processes.

pub mod account;
pub mod address;
pub mod cgroup;
pub mod clock;
pub mod cpu_load;
pub mod disk;
pub mod output;
pub mod pod;
pub mod process;
pub mod remedy;
pub mod slurm;
pub mod sockets;
pub mod topology;
pub mod written;

use std::path::Path;

use bonfire_domain::model::worker::SlotInfo;
use bonfire_domain::placement::CPU;
use nix::sys::statfs::statfs;

use self::slurm::SlurmJob;

/// The type number of the file system.
pub const NFS: u32 = 0x6969;
/// The type numbers of NFS, Lustre, GPFS, BeeGFS, Ceph, CIFS, SMB2 and FUSE.
const NETWORK_FILE_SYSTEMS: [u32; 8] = [
    NFS,
    0x0BD0_0BD0,
    0x4750_4653,
    0x1983_0326,
    0x00C3_6400,
    0xFF53_4D42,
    0xFE53_4D42,
    0x6573_5546,
];

/// Number of cores that this process may use.
pub fn cores() -> usize {
    let of_system = std::thread::available_parallelism().map_or(1, usize::from);
    let of_job = SlurmJob::current().and_then(|job| job.cores);
    let limits = [of_job, pod::cores()];
    limits.into_iter().flatten().fold(of_system, usize::min)
}

/// Whether other machines may use this folder, too. Locks on network file systems often only hold
/// within one machine.
pub fn may_be_shared(folder: &Path) -> bool {
    SlurmJob::current().is_some() || is_on(folder, &NETWORK_FILE_SYSTEMS)
}

/// Whether a folder is on a file system with one of these type numbers, or will be when it is
/// created.
pub fn is_on(folder: &Path, types: &[u32]) -> bool {
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let found = folder.ancestors().find_map(|path| statfs(path).ok());
    found.is_some_and(|found| types.contains(&(found.filesystem_type().0 as u32)))
}

/// A random number from the operating system, which can be part of a secret.
///
/// # Errors
/// The system has no random numbers.
pub fn random() -> std::io::Result<u64> {
    getrandom::u64().map_err(|e| std::io::Error::other(e.to_string()))
}

/// Number of threads for an attempt: its share of the cores. Slots with and without a GPU share the
/// cores separately, so all attempts together may have twice as many threads as there are cores.
///
/// `used`: the slots of the attempt; `all`: those of the worker.
pub fn threads(cores: usize, all: &[SlotInfo], used: &[SlotInfo]) -> usize {
    let is_cpu = |slot: &&SlotInfo| slot.device == CPU;
    let same_kind = match used.first() {
        Some(first) if first.device != CPU => all.len() - all.iter().filter(is_cpu).count(),
        _ => all.iter().filter(is_cpu).count(),
    };
    (cores * used.len() / same_kind.max(1)).max(1)
}

pub fn host_name() -> Option<String> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// Memory for this worker in bytes: that of the machine, its container, its job or its pod; 0 if it
/// is unknown.
pub fn memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok());
    let of_job = SlurmJob::current().and_then(|job| job.memory);
    let limits = [
        kib.map(|kib| kib * 1_024),
        cgroup::memory_max(),
        of_job,
        pod::memory(),
    ];
    limits.into_iter().flatten().min().unwrap_or_default()
}
