//! The GPUs that a worker found at startup, and what may have changed since: a driver that starts
//! late, a lost GPU that returns, and CUDA's numbering of the GPUs.

use std::time::Duration;

use super::{Gpu, nvidia, variables};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The GPUs of a worker.
#[derive(Clone, Debug, Default)]
pub struct DiscoveredGpus {
    pub gpus: Vec<Gpu>,
    /// Set if a driver is installed, but does not start.
    pub driver_error: Option<String>,
    /// The fleet names of the selected GPUs that another worker of the fleet offers.
    pub of_other_workers: Vec<String>,
}

impl DiscoveredGpus {
    /// Waits until the driver describes a GPU that it could not describe at startup. If the driver
    /// did not start back then, calls `on_error` with the driver's error after each try.
    pub async fn wait_for_new_gpu(&self, on_error: impl Fn(Option<String>)) {
        let lost: Vec<&Gpu> = self.gpus.iter().filter(|gpu| gpu.was_lost).collect();
        let had_error = self.driver_error.is_some();
        if lost.is_empty() && !had_error {
            return std::future::pending().await;
        }

        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let listed = nvidia::list().await;
            if had_error {
                on_error(listed.as_ref().err().cloned());
            }
            let is_new =
                |current: &Gpu| had_error || lost.iter().any(|gpu| is_same_gpu(gpu, current));
            if listed.iter().flatten().any(is_new) {
                return;
            }
        }
    }
}

/// Like [`variables`], but queries the driver again if the listing from startup may be outdated.
///
/// With `wants_numbers`, the variables select GPUs by number instead of by UUID, but only if all
/// numbers are certain. The second result is `false` if numbers were wanted and are not certain.
pub async fn current_variables(
    devices: &[&str],
    all: &[Gpu],
    wants_numbers: bool,
) -> (Vec<(String, String)>, bool) {
    let mut all = all.to_vec();
    // Only NVIDIA's GPUs need an update: with AMD's, `CUDA_VISIBLE_DEVICES` always has numbers.
    let is_chosen = |gpu: &&mut Gpu| gpu.is_nvidia() && devices.contains(&gpu.device.as_str());
    let mut chosen: Vec<&mut Gpu> = all.iter_mut().filter(is_chosen).collect();

    let mut is_fulfilled = true;
    if chosen.iter().any(|gpu| wants_numbers || gpu.was_lost) {
        let listed = nvidia::list_with_timeout().await.unwrap_or_default();
        is_fulfilled = update_ids(&mut chosen, &listed, wants_numbers);
    }
    (variables(devices, &all), is_fulfilled)
}

/// Gives GPUs the ids that currently select them. Returns `false` if numeric ids were wanted but
/// could not be given.
fn update_ids(chosen: &mut [&mut Gpu], listed: &[Gpu], wants_numbers: bool) -> bool {
    let mut numbers: Vec<Option<usize>> = Vec::new();
    for gpu in chosen.iter_mut() {
        match listed.iter().find(|current| is_same_gpu(gpu, current)) {
            Some(current) => {
                gpu.id.clone_from(&current.id);
                numbers.push(current.cuda_number);
            }
            // If no driver can tell, use the numbers from the configuration.
            None => numbers.push(gpu.id.parse().ok()),
        }
    }

    if !wants_numbers {
        return true;
    }
    let Some(numbers) = numbers.into_iter().collect::<Option<Vec<usize>>>() else {
        return false;
    };
    for (gpu, number) in chosen.iter_mut().zip(numbers) {
        gpu.id = number.to_string();
    }
    true
}

/// Whether `gpu`, which was listed at startup, is the GPU that the driver now describes as
/// `current`. Only a GPU that had no UUID is matched by number.
fn is_same_gpu(gpu: &Gpu, current: &Gpu) -> bool {
    let had_uuid = gpu.card.is_some() && !gpu.was_lost;
    !current.was_lost && (current.id == gpu.id || (!had_uuid && current.has_name(&gpu.id)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gpus::Card;

    fn gpu(index: usize, uuid: &str, cuda_number: Option<usize>) -> Gpu {
        Gpu {
            id: uuid.to_owned(),
            card: Some(Card {
                number: index,
                uuid: uuid.to_owned(),
            }),
            cuda_number,
            ..Gpu::unlisted(&index.to_string())
        }
    }

    #[track_caller]
    fn check(mut chosen: Vec<Gpu>, listed: &[Gpu], wants_numbers: bool, expected: (&str, bool)) {
        let mut each: Vec<&mut Gpu> = chosen.iter_mut().collect();
        let is_fulfilled = update_ids(&mut each, listed, wants_numbers);
        let ids: Vec<&str> = chosen.iter().map(|gpu| gpu.id.as_str()).collect();
        assert_eq!((ids.join(",").as_str(), is_fulfilled), expected);
    }

    #[test]
    fn numbers_are_those_of_now_or_none() {
        let b = gpu(1, "GPU-b", Some(1));
        let c = gpu(2, "GPU-c", Some(2));
        let both = || vec![b.clone(), c.clone()];
        check(both(), &both(), true, ("1,2", true));
        let moved_up = [gpu(0, "GPU-b", Some(0)), gpu(1, "GPU-c", Some(1))];
        check(both(), &moved_up, true, ("0,1", true));
        let unsure = [b.clone(), gpu(2, "GPU-c", None)];
        check(both(), &unsure, true, ("GPU-b,GPU-c", false));
        check(both(), &[], true, ("GPU-b,GPU-c", false));
        check(vec![Gpu::unlisted("4")], &[], true, ("4", true));
    }

    #[test]
    fn a_gpu_that_was_lost_gets_its_uuid() {
        let lost = Gpu {
            was_lost: true,
            ..gpu(1, "1", None)
        };
        check(vec![lost], &[gpu(1, "GPU-b", None)], false, ("GPU-b", true));
    }
}
