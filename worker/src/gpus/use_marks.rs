//! Keeps the fleets of one machine on different GPUs. Each of them offers all GPUs, and the driver
//! shows a new trial only when that has filled memory. So a worker marks a GPU from the moment at
//! which it gets a trial for it. Like a claim, a mark is a socket with an abstract name.
//!
//! A worker leaves a marked GPU to the other worker, unless others have marked all of its GPUs.
//! Workers that have both named their GPUs share them on purpose, and ignore each other's marks.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;

use bonfire_domain::Digest;

use super::claims::{bind, is_bound, is_in_use};
use super::{Gpu, Gpus};

const PREFIX: &str = "bonfire-gpu-use";
/// The last part of a mark's name, by how its worker has selected its GPUs.
const AUTO: &str = "auto";
const NAMED: &str = "named";

/// The marks of one worker, and its view of the others' marks.
pub struct UseMarks {
    /// The start of the marks' names, by the name of the GPU in the fleet.
    prefixes: BTreeMap<String, String>,
    is_named: bool,
    /// The GPUs for which this worker has trials. `None` while another worker holds the mark.
    taken: BTreeMap<String, Option<UnixDatagram>>,
    /// Whether this worker ignores all marks of others.
    shares_all: bool,
}

impl UseMarks {
    pub fn new(selection: &Gpus, gpus: &[Gpu], shares_all: bool) -> UseMarks {
        let with_prefix = |gpu: &Gpu| {
            let digest = Digest::of(gpu.local_id()?.as_bytes());
            Some((gpu.device.clone(), format!("{PREFIX}/{}", digest.hex())))
        };
        UseMarks {
            prefixes: gpus.iter().filter_map(with_prefix).collect(),
            is_named: *selection != Gpus::Auto,
            taken: BTreeMap::new(),
            shares_all,
        }
    }

    /// Marks all of these GPUs, or none.
    ///
    /// # Errors
    /// The name of a GPU that is left to another worker.
    pub fn take(&mut self, devices: &[String]) -> Result<(), String> {
        let mut marks = BTreeMap::new();
        for device in devices {
            let Some(prefix) = self.prefixes.get(device) else {
                continue;
            };
            if self.taken.contains_key(device) {
                continue;
            }

            // Binding comes first, so that of two workers at least one sees the other.
            let mark = bind(prefix, self.own_kind());
            let has_lost = !self.is_named && mark.as_ref().is_err_and(is_in_use);
            let has_rival = has_lost || is_bound(prefix, self.other_kind());
            if has_rival && self.has_alternative_to(device) {
                return Err(device.clone());
            }
            marks.insert(device.clone(), mark.ok());
        }
        self.taken.append(&mut marks);
        Ok(())
    }

    /// Frees the GPUs for which this worker has no trial any more.
    pub fn retain(&mut self, has_trial: impl Fn(&String) -> bool) {
        self.taken.retain(|device, _| has_trial(device));
    }

    /// Takes over the marks of shared GPUs that the other worker has left.
    pub fn renew(&mut self) {
        let kind = self.own_kind();
        for (device, mark) in &mut self.taken {
            if mark.is_none() {
                *mark = bind(&self.prefixes[device], kind).ok();
            }
        }
    }

    /// Whether this worker must not start trials on a GPU.
    pub fn is_left_to_others(&self, device: &str) -> bool {
        !self.taken.contains_key(device)
            && self.is_marked_by_others(device)
            && self.has_alternative_to(device)
    }

    fn has_alternative_to(&self, device: &str) -> bool {
        let mut others = self.prefixes.keys().filter(|other| *other != device);
        !self.shares_all && others.any(|other| !self.is_marked_by_others(other))
    }

    fn is_marked_by_others(&self, device: &str) -> bool {
        let Some(prefix) = self.prefixes.get(device) else {
            return false;
        };
        let holds_mark = matches!(self.taken.get(device), Some(Some(_)));
        is_bound(prefix, self.other_kind())
            || (!self.is_named && !holds_mark && is_bound(prefix, AUTO))
    }

    fn own_kind(&self) -> &'static str {
        if self.is_named { NAMED } else { AUTO }
    }

    fn other_kind(&self) -> &'static str {
        if self.is_named { AUTO } else { NAMED }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Two GPUs that no other test uses, and their names in the fleet.
    fn machine() -> (Vec<Gpu>, Vec<String>) {
        let id = bonfire_runtime::machine::random().unwrap();
        let gpus: Vec<Gpu> = (0..2)
            .map(|number| Gpu::unlisted(&format!("GPU-{id}-{number}")))
            .collect();
        let devices = gpus.iter().map(|gpu| gpu.device.clone()).collect();
        (gpus, devices)
    }

    fn worker(gpus: &[Gpu], is_named: bool) -> UseMarks {
        let selection = if is_named {
            Gpus::These(Vec::new())
        } else {
            Gpus::Auto
        };
        UseMarks::new(&selection, gpus, false)
    }

    #[test]
    fn only_workers_that_both_name_a_gpu_share_it_while_another_is_free() {
        for names in [(false, false), (false, true), (true, false), (true, true)] {
            let (gpus, devices) = machine();
            let mut first = worker(&gpus, names.0);
            let mut second = worker(&gpus, names.1);
            first.take(&devices[..1]).unwrap();
            assert!(!first.is_left_to_others(&devices[0]));

            let is_shared = names.0 && names.1;
            assert_eq!(second.is_left_to_others(&devices[0]), !is_shared);
            assert_eq!(second.take(&devices).is_ok(), is_shared);
            assert!(!first.is_left_to_others(&devices[1]), "all or none");
            first.retain(|_| false);
            second.take(&devices).unwrap();
        }
    }

    #[test]
    fn a_shared_gpu_stays_marked_when_its_first_user_leaves() {
        let (gpus, devices) = machine();
        let mut first = worker(&gpus, false);
        let mut second = worker(&gpus, false);
        first.take(&devices).unwrap();
        second.take(&devices[..1]).unwrap();

        first.retain(|_| false);
        second.renew();
        assert!(first.is_left_to_others(&devices[0]));
        assert!(!second.is_left_to_others(&devices[0]));
    }
}
