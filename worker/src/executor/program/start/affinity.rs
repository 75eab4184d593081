//! Gives a program cores of its own. Executors claim cores for the whole machine, so that several workers do not use the same ones.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::CommandExt;
use std::process::Command;

use bonfire_domain::Digest;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::machine;

/// For the kernel, 0 is the thread that calls.
const CALLER: Pid = Pid::from_raw(0);

/// Claimed cores. Each claim is a socket with an abstract name, which the kernel frees even if this process is killed.
#[derive(Debug, Default)]
pub struct Cores(Vec<(usize, UnixDatagram)>);

impl Cores {
    /// Claims `count` cores. Claims none if there are not enough, and the kernel then places the program.
    ///
    /// - `has_gpu`: slots with and without a GPU share the cores separately, see [`machine::threads`].
    pub fn claim(count: usize, has_gpu: bool) -> Cores {
        let mut allowed = allowed_cores();
        // With a quota of processor time, and in a pod, the machine is shared with others whose claims cannot be seen.
        if count >= allowed.len() || machine::cores() < allowed.len() || machine::pod::is_pod() {
            return Cores::default();
        }
        // Neither do containers see each other's claims, so they begin at different cores.
        let host = Digest::of(machine::host_name().unwrap_or_default().as_bytes());
        let first = usize::from(host.0[0]) % allowed.len();
        allowed.rotate_left(first);
        let kind = if has_gpu { "gpu" } else { "cpu" };
        Cores::claim_among(&format!("bonfire-{kind}-slots"), &allowed, count)
    }

    fn claim_among(pool: &str, allowed: &[usize], count: usize) -> Cores {
        let claim = |core: &usize| {
            let name = SocketAddr::from_abstract_name(format!("{pool}/core-{core}")).ok()?;
            Some((*core, UnixDatagram::bind_addr(&name).ok()?))
        };
        let claimed: Vec<_> = allowed.iter().filter_map(claim).take(count).collect();
        match claimed.len() == count {
            true => Cores(claimed),
            false => Cores::default(),
        }
    }

    pub fn numbers(&self) -> Vec<usize> {
        self.0.iter().map(|(core, _)| *core).collect()
    }

    /// Restricts a command, and all that it starts, to these cores.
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
                let _ = sched_setaffinity(CALLER, &set);
                Ok(())
            });
        }
    }
}

/// The cores on which this process may run; none if they are not known.
fn allowed_cores() -> Vec<usize> {
    let set = sched_getaffinity(CALLER).unwrap_or_default();
    let cores = 0..CpuSet::count();
    cores.filter(|core| set.is_set(*core) == Ok(true)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_has_one_owner_at_a_time() {
        let pool = format!("test-{}", machine::random().unwrap());
        let claim = |count| Cores::claim_among(&pool, &[4, 5, 6, 7, 8], count);
        let (first, second) = (claim(2), claim(2));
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
        Cores::claim_among(&pool, &[last], 1).restrict(&mut command);
        let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
        assert_eq!(printed, format!("Cpus_allowed_list:\t{last}\n"));
    }
}
