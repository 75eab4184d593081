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
use std::time::Duration;

use bonfire_domain::Digest;
use bonfire_proto::Token;

use super::{Gpu, Gpus};

const PREFIX: &str = "bonfire-gpu";
const TURN_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// A worker that was stopped during its turn must not hold up the others for ever.
const TURN_TRIES_MAX: u32 = 500;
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

    /// Claims GPUs. Removes the GPUs that another worker has claimed from `gpus`, and returns their
    /// names in the fleet.
    pub(super) async fn claim(&mut self, gpus: &mut Vec<Gpu>) -> Vec<String> {
        if gpus.is_empty() {
            return Vec::new();
        }
        let _turn = wait_for_turn().await;
        let taken = gpus.extract_if(.., |gpu| !self.try_claim(gpu));
        taken.map(|gpu| gpu.device).collect()
    }

    fn try_claim(&mut self, gpu: &Gpu) -> bool {
        let Some(identity) = gpu
            .local_id()
            .filter(|identity| !self.held.contains_key(*identity))
        else {
            return true;
        };

        // Every user can read the names, so they must not show the token.
        let prefix = |key: &str| {
            let digest = Digest::of(format!("{key} {identity}").as_bytes());
            format!("{PREFIX}/{}", digest.hex())
        };
        let sockets: io::Result<Vec<UnixDatagram>> = self
            .fleet_keys
            .iter()
            .map(|key| bind_claim(&prefix(key), self.may_share))
            .collect();

        match sockets {
            Ok(sockets) => {
                self.held.insert(identity.to_owned(), sockets);
                true
            }
            Err(error) if is_in_use(&error) => false,
            // A security policy may forbid abstract sockets. The machine must keep its GPUs.
            Err(error) => {
                let device = &gpu.device;
                tracing::warn!("cannot check whether another worker offers {device}: {error}");
                true
            }
        }
    }
}

/// Lets one worker claim at a time. Otherwise workers that start together would each get some of
/// the GPUs, and none could run a trial that needs all. `None` if the turn has not come in time.
async fn wait_for_turn() -> Option<UnixDatagram> {
    for _ in 0..TURN_TRIES_MAX {
        match bind(PREFIX, "turn") {
            Err(error) if is_in_use(&error) => tokio::time::sleep(TURN_RETRY_INTERVAL).await,
            result => return result.ok(),
        }
    }
    None
}

fn bind_claim(prefix: &str, may_share: bool) -> io::Result<UnixDatagram> {
    let conflict = || Err(io::ErrorKind::AddrInUse.into());

    if may_share {
        let socket = (0..SHARES_MAX)
            .map(|share| bind(prefix, &share.to_string()))
            .find(|socket| !socket.as_ref().is_err_and(is_in_use))
            .unwrap_or_else(conflict)?;
        if is_bound(prefix, EXCLUSIVE) {
            return conflict();
        }
        Ok(socket)
    } else {
        let socket = bind(prefix, EXCLUSIVE)?;
        if (0..SHARES_MAX).any(|share| is_bound(prefix, &share.to_string())) {
            return conflict();
        }
        Ok(socket)
    }
}

pub(super) fn bind(prefix: &str, part: &str) -> io::Result<UnixDatagram> {
    UnixDatagram::bind_addr(&address(prefix, part)?)
}

pub(super) fn is_in_use(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

pub(super) fn is_bound(prefix: &str, part: &str) -> bool {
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
        let gpu = Gpu::unlisted(&name);

        let mut first = start(first);
        assert!(first.try_claim(&gpu));
        assert!(first.try_claim(&gpu));

        let mut second = start(second);
        assert_eq!(second.try_claim(&gpu), is_shared);
        drop(first);
        assert!(second.try_claim(&gpu));
    }

    #[test]
    fn only_workers_that_both_name_a_gpu_share_it() {
        for (first, second) in [(false, false), (false, true), (true, false), (true, true)] {
            check((first, 1, "a:1"), (second, 1, "a:1"), first && second);
        }
    }

    #[test]
    fn one_of_the_workers_that_start_together_gets_all_gpus() {
        let machine = bonfire_runtime::machine::random().unwrap();
        let start = std::sync::Barrier::new(8);
        let work = || {
            let mut claims = GpuClaims::new(&Gpus::Auto, &Token::from_bits([1; 32]), &[]);
            let name = |number| Gpu::unlisted(&format!("GPU-{machine}-{number}"));
            let mut gpus: Vec<Gpu> = (0..64).map(name).collect();
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .build();
            start.wait();
            runtime.unwrap().block_on(claims.claim(&mut gpus));
            start.wait();
            gpus.len()
        };
        let mut counts = std::thread::scope(|scope| {
            let workers = [work; 8].map(|work| scope.spawn(work));
            workers.map(|worker| worker.join().unwrap())
        });
        counts.sort_unstable();
        assert_eq!(counts, [0, 0, 0, 0, 0, 0, 0, 64]);
    }

    #[test]
    fn a_fleet_is_known_by_its_token_or_its_address() {
        check((false, 1, "a:1"), (false, 1, "b:1"), false);
        check((false, 1, "localhost:1"), (false, 2, "127.0.0.1:1"), false);
        check((false, 1, "a:1"), (false, 2, "a:2"), true);
    }
}
