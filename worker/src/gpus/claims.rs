//! Gives each GPU one owner among the workers of a fleet on this machine. Only workers that have
//! all named a GPU in their configuration share that GPU.
//!
//! A claim is a socket with an abstract name, which the kernel frees even if the worker is killed.
//! A worker first binds its own name, and then looks for a conflicting name. So of two workers that
//! claim at the same time, at least one sees the other.

use std::collections::BTreeMap;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use bonfire_domain::Digest;
use bonfire_proto::Token;

use super::{Gpu, Gpus};

/// Maximum number of workers that share a GPU.
const SHARES_MAX: usize = 64;
/// The last part of the name of a claim that excludes all others. Shares have numbers there.
const EXCLUSIVE: &str = "exclusive";

/// The claims of one worker.
pub struct GpuClaims {
    /// A worker claims before it reaches a coordinator, so the worker cannot ask which fleet it is
    /// in. Two workers are in one fleet if they have one of these keys in common.
    fleet_keys: Vec<String>,
    may_share: bool,
    /// By the identity of the GPU.
    held: BTreeMap<String, Vec<UnixDatagram>>,
}

/// A GPU that another worker has claimed.
#[derive(Clone, Debug)]
pub struct TakenGpu {
    pub device: String,
    /// The beginnings of the names of the GPU's claims, one for each key of the fleet.
    prefixes: Vec<String>,
    may_share: bool,
}

impl GpuClaims {
    pub fn new(selection: &Gpus, token: &Token, coordinators: &[String]) -> GpuClaims {
        // All tokens of an encrypted fleet name the same certificate authority.
        let mut fleet_keys = vec![token.authority().unwrap_or(token.expose()).to_owned()];
        let addresses = coordinators.iter();
        fleet_keys.extend(addresses.map(|address| address.replace("localhost:", "127.0.0.1:")));
        fleet_keys.sort();
        fleet_keys.dedup();

        GpuClaims {
            fleet_keys,
            may_share: *selection != Gpus::Auto,
            held: BTreeMap::new(),
        }
    }

    /// Claims GPUs. Removes the GPUs that another worker has claimed from `gpus`, and returns them.
    pub(super) fn claim(&mut self, gpus: &mut Vec<Gpu>) -> Vec<TakenGpu> {
        let mut taken = Vec::new();
        gpus.retain(|gpu| match self.claim_one(gpu) {
            Ok(()) => true,
            Err(gpu) => {
                taken.push(gpu);
                false
            }
        });
        taken
    }

    fn claim_one(&mut self, gpu: &Gpu) -> Result<(), TakenGpu> {
        let Some(identity) = identity(gpu).filter(|identity| !self.held.contains_key(*identity))
        else {
            return Ok(());
        };

        // Every user can read the names, so they must not show the token.
        let prefix = |key: &String| {
            let digest = Digest::of(format!("{key} {identity}").as_bytes());
            format!("bonfire-gpu/{}", digest.hex())
        };
        let prefixes: Vec<String> = self.fleet_keys.iter().map(prefix).collect();
        let sockets: io::Result<Vec<UnixDatagram>> = prefixes
            .iter()
            .map(|prefix| bind_claim(prefix, self.may_share))
            .collect();

        match sockets {
            Ok(sockets) => {
                self.held.insert(identity.to_owned(), sockets);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(TakenGpu {
                device: gpu.device.clone(),
                prefixes,
                may_share: self.may_share,
            }),
            // A security policy may forbid abstract sockets. The machine must keep its GPUs.
            Err(error) => {
                let device = &gpu.device;
                tracing::warn!("cannot check whether another worker offers {device}: {error}");
                Ok(())
            }
        }
    }
}

impl TakenGpu {
    /// Whether the other worker has given up its claim.
    pub(super) fn is_free(&self) -> bool {
        let is_claimed =
            |prefix: &String| is_bound(prefix, EXCLUSIVE) || (!self.may_share && has_share(prefix));
        !self.prefixes.iter().any(is_claimed)
    }
}

/// What identifies a GPU on this machine. `None` for a mere number that no driver has confirmed:
/// Slurm gives each job's first GPU the number 0.
fn identity(gpu: &Gpu) -> Option<&str> {
    if gpu.id.contains('-') {
        Some(&gpu.id)
    } else if gpu.pci_address.is_some() {
        gpu.pci_address.as_deref()
    } else {
        gpu.card.as_ref().map(|_| gpu.device.as_str())
    }
}

fn bind_claim(prefix: &str, may_share: bool) -> io::Result<UnixDatagram> {
    let bind = |part: &str| UnixDatagram::bind_addr(&address(prefix, part)?);
    let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let conflict = || Err(io::ErrorKind::AddrInUse.into());

    if may_share {
        let socket = (0..SHARES_MAX)
            .map(|share| bind(&share.to_string()))
            .find(|socket| !socket.as_ref().is_err_and(is_in_use))
            .unwrap_or_else(conflict)?;
        if is_bound(prefix, EXCLUSIVE) {
            return conflict();
        }
        Ok(socket)
    } else {
        let socket = bind(EXCLUSIVE)?;
        if has_share(prefix) {
            return conflict();
        }
        Ok(socket)
    }
}

fn has_share(prefix: &str) -> bool {
    (0..SHARES_MAX).any(|share| is_bound(prefix, &share.to_string()))
}

fn is_bound(prefix: &str, part: &str) -> bool {
    let connect = || UnixDatagram::unbound()?.connect_addr(&address(prefix, part)?);
    connect().is_ok()
}

fn address(prefix: &str, part: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{prefix}/{part}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// A worker by whether it names its GPU, by its token, and by its coordinator.
    type Worker = (bool, u8, &'static str);

    /// Both workers claim one GPU. The second gets the GPU in any case once the first has ended.
    #[track_caller]
    fn check(first: Worker, second: Worker, is_shared: bool) {
        let name = format!("GPU-{}", bonfire_runtime::machine::random().unwrap());
        let start = |(is_named, token, address): Worker| {
            let selection = if is_named {
                Gpus::These(vec![name.clone()])
            } else {
                Gpus::Auto
            };
            let token = Token::from_bits([token; 32]);
            GpuClaims::new(&selection, &token, &[address.to_owned()])
        };
        let claim = |claims: &mut GpuClaims| claims.claim(&mut vec![Gpu::unlisted(&name)]);

        let mut first = start(first);
        assert!(claim(&mut first).is_empty());
        assert!(claim(&mut first).is_empty());

        let mut second = start(second);
        let taken = claim(&mut second);
        assert_eq!(taken.is_empty(), is_shared);
        assert!(!taken.iter().any(TakenGpu::is_free));

        drop(first);
        assert!(taken.iter().all(TakenGpu::is_free));
        assert!(claim(&mut second).is_empty());
    }

    #[test]
    fn only_workers_that_both_name_a_gpu_share_it() {
        for (first, second) in [(false, false), (false, true), (true, false), (true, true)] {
            check((first, 1, "a:1"), (second, 1, "a:1"), first && second);
        }
    }

    #[test]
    fn a_fleet_is_known_by_its_token_or_its_address() {
        check((false, 1, "a:1"), (false, 1, "b:1"), false);
        check((false, 1, "localhost:1"), (false, 2, "127.0.0.1:1"), false);
        check((false, 1, "a:1"), (false, 2, "a:2"), true);
    }
}
