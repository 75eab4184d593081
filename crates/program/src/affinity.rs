//! Gives a program cores of its own. Executors claim cores for the whole machine, so that several
//! workers do not use the same cores.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use bonfire_domain::Digest;
use bonfire_runtime::machine;
use bonfire_runtime::machine::topology::{self, Core};
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// For the kernel, 0 is the thread that calls.
const CALLING_THREAD: Pid = Pid::from_raw(0);

/// The processor cores that are reserved for one program.
///
/// Each claim is a socket with an abstract name, which the kernel frees even if this process is
/// killed.
#[derive(Debug, Default)]
pub struct ClaimedCores(Vec<(usize, UnixDatagram)>);

impl ClaimedCores {
    /// Claims `count` cores. Claims none if there are not enough, and the kernel then places the
    /// program.
    ///
    /// - `has_gpu`: slots with and without a GPU share the cores separately, see
    ///   [`machine::threads`].
    /// - `gpu_nodes`: the NUMA nodes of the GPUs.
    pub fn claim(count: usize, has_gpu: bool, gpu_nodes: &[usize]) -> ClaimedCores {
        let allowed = allowed_cores();
        // With a quota of processor time, and in a pod, the machine is shared with other tenants
        // whose claims cannot be seen.
        if count >= allowed.len() || machine::cores() < allowed.len() || machine::pod::is_pod() {
            return ClaimedCores::default();
        }
        // Containers cannot see each other's claims either, so the host name decides at which core
        // the search begins.
        let host = Digest::of(machine::host_name().unwrap_or_default().as_bytes());
        let cores = topology::read(
            Path::new("/sys/devices/system/cpu"),
            &allowed,
            host.0[0].into(),
        );
        let kind = if has_gpu { "gpu" } else { "cpu" };
        ClaimedCores::claim_among(&format!("bonfire-{kind}-slots"), &cores, count, gpu_nodes)
    }

    fn claim_among(pool: &str, cores: &[Core], count: usize, gpu_nodes: &[usize]) -> ClaimedCores {
        let claim = |core: usize| {
            let name = SocketAddr::from_abstract_name(format!("{pool}/core-{core}")).ok()?;
            Some((core, UnixDatagram::bind_addr(&name).ok()?))
        };
        ClaimedCores(topology::choose(cores, count, gpu_nodes, claim))
    }

    pub fn numbers(&self) -> Vec<usize> {
        self.0.iter().map(|(core, _)| *core).collect()
    }

    /// Restricts a command, and all its descendants, to these cores.
    #[allow(unsafe_code)]
    pub fn restrict(&self, command: &mut Command) {
        if self.0.is_empty() {
            return;
        }
        let mut set = CpuSet::new();
        for (core, _) in &self.0 {
            // Cannot fail, since the numbers come from another set.
            let _ = set.set(*core);
        }
        // SAFETY: the closure only makes a system call.
        unsafe {
            command.pre_exec(move || {
                // If this fails, the program may use all cores.
                let _ = sched_setaffinity(CALLING_THREAD, &set);
                Ok(())
            });
        }
    }
}

/// The cores on which this process may run; empty if unknown.
fn allowed_cores() -> Vec<usize> {
    let set = sched_getaffinity(CALLING_THREAD).unwrap_or_default();
    let cores = 0..CpuSet::count();
    cores.filter(|core| set.is_set(*core) == Ok(true)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cores_without_topology(threads: &[usize]) -> Vec<Core> {
        topology::read(Path::new("/nowhere"), threads, 0)
    }

    /// Two nodes with four cores each. The sibling of thread `n` is `n + 8`.
    /// Each entry of `trials` has a thread count, the nodes of the GPUs, and the expected cores.
    #[track_caller]
    fn check(trials: &[(usize, &[usize], &[usize])]) {
        let folder = tempfile::tempdir().unwrap();
        for thread in 0..16 {
            let cpu = folder.path().join(format!("cpu{thread}"));
            let core = thread % 8;
            std::fs::create_dir_all(cpu.join(format!("node{}", core / 4))).unwrap();
            std::fs::create_dir(cpu.join("topology")).unwrap();
            std::fs::write(
                cpu.join("topology/thread_siblings_list"),
                format!("{core},{}\n", core + 8),
            )
            .unwrap();
        }
        let cores = topology::read(folder.path(), &(0..16).collect::<Vec<_>>(), 0);
        let pool = format!("test-{}", machine::random().unwrap());
        let mut running = Vec::new();
        for (count, nodes, expected) in trials {
            let claimed = ClaimedCores::claim_among(&pool, &cores, *count, nodes);
            assert_eq!(claimed.numbers(), *expected);
            running.push(claimed);
        }
    }

    #[test]
    fn siblings_stay_together_near_their_gpus() {
        check(&[
            (4, &[1], &[4, 12, 5, 13]),
            (4, &[0, 1], &[0, 8, 6, 14]),
            (4, &[1], &[7, 15, 1, 9]),
        ]);
        check(&[(1, &[], &[0]), (1, &[], &[1]), (3, &[], &[2, 10, 3])]);
        check(&[(2, &[9], &[0, 8]), (15, &[], &[])]);
    }

    #[test]
    fn a_core_has_one_owner_at_a_time() {
        let pool = format!("test-{}", machine::random().unwrap());
        let claim = |count| {
            ClaimedCores::claim_among(&pool, &cores_without_topology(&[4, 5, 6, 7, 8]), count, &[])
        };
        let first = claim(2);
        let second = claim(2);
        assert_eq!([first.numbers(), second.numbers()], [[4, 5], [6, 7]]);
        assert!(claim(2).numbers().is_empty());
        drop(first);
        assert_eq!(claim(3).numbers(), [4, 5, 8]);
    }

    #[test]
    fn a_program_runs_only_on_its_cores() {
        let pool = format!("test-{}", machine::random().unwrap());
        let last = allowed_cores().pop().unwrap();
        let mut command = Command::new("grep");
        command.args(["Cpus_allowed_list", "/proc/self/status"]);
        ClaimedCores::claim_among(&pool, &cores_without_topology(&[last]), 1, &[])
            .restrict(&mut command);
        let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert_eq!(printed, format!("Cpus_allowed_list:\t{last}\n"));
    }
}
