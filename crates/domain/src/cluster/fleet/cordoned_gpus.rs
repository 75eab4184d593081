//! Keeps a GPU cordoned when another worker of its machine becomes its owner.
//!
//! A cordon belongs to a worker, so the state also records which GPUs each cordon covers. A worker
//! that joins with one of these GPUs gets a copy of the cordon. The functions here decide on the
//! commands for that.

use std::collections::BTreeSet;

use crate::cluster::{Cluster, WorkerState};
use crate::id::WorkerId;
use crate::messages::command::Command;
use crate::model::hold::{Cordon, CordonedGpus, machine_of};
use crate::model::worker::WorkerInfo;
use crate::placement::gpu_id;

/// A worker that is about to join.
pub(crate) struct Joining<'a> {
    pub info: &'a WorkerInfo,
    /// The earlier process whose cordons the worker inherits.
    pub predecessor: Option<WorkerId>,
    /// Whether another process has used the worker's data directory before.
    pub is_restart: bool,
}

impl Joining<'_> {
    fn owns(&self, cordon: &Cordon) -> bool {
        cordon.worker == self.info.worker || Some(cordon.worker) == self.predecessor
    }
}

impl Cluster {
    /// The command that records the GPUs under a cordon of the worker `info`. `None` if none of
    /// the GPUs is known.
    pub fn identify_cordoned_gpus(&self, cordon: &Cordon, info: &WorkerInfo) -> Option<Command> {
        let gpus = gpus_of(info).filter(|(device, id)| {
            cordon.hold().covers(&[device]) && !self.is_open_elsewhere(cordon.worker, id)
        });
        let ids: BTreeSet<String> = gpus.map(|(_, id)| id.to_owned()).collect();
        if ids.is_empty() {
            return None;
        }

        Some(Command::RecordCordonedGpus(CordonedGpus {
            worker: info.worker,
            device: cordon.device.clone(),
            ids,
            copied_from: None,
        }))
    }

    /// The commands that reopen a GPU for the other workers that have owned the GPU.
    pub fn reopen_for_other_owners(&self, worker: WorkerId, device: &str) -> Vec<Command> {
        let Some(own) = self.cordoned_gpus(worker, Some(device)) else {
            return Vec::new();
        };

        let others = self.cordoned_gpus.iter().filter(|other| {
            other.device.is_some() && other.ids == own.ids && !other.is_of(worker, Some(device))
        });
        let reopen = |other: &CordonedGpus| Command::Reopen {
            worker: other.worker,
            device: other.device.clone(),
        };
        others.map(reopen).collect()
    }

    /// The commands that follow a worker's `Join` and `InheritCordons`.
    pub(crate) fn cordon_gpus_of(&self, joining: &Joining<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        let mut cordoned_devices = BTreeSet::new();
        for cordon in self.cordons().iter().filter(|cordon| joining.owns(cordon)) {
            let device = cordon.device.as_deref();
            cordoned_devices.extend(device);
            // The cordon was set while the GPU was lost, or before an upgrade.
            if device.is_some() && self.cordoned_gpus(cordon.worker, device).is_none() {
                commands.extend(self.identify_cordoned_gpus(cordon, joining.info));
            }
        }

        // A cordon of a single GPU comes first, because its copy outlasts the resume of a worker.
        let mut cordons: Vec<&Cordon> = self.cordons().iter().collect();
        cordons.sort_by_key(|cordon| cordon.device.is_none());

        for cordon in cordons {
            let Some(covered) = self.cordoned_gpus(cordon.worker, cordon.device.as_deref()) else {
                continue;
            };
            let is_whole = cordon.device.is_none();
            if is_whole && joining.owns(cordon) {
                continue;
            }

            let mut rest = covered.clone();
            for (device, id) in gpus_of(joining.info) {
                // A new worker replaces a drained worker on purpose, as when a pod is upgraded. A
                // restarted worker gets the GPUs only because it has started first.
                let follows = !is_whole || joining.is_restart;
                if rest.ids.remove(id) && follows && cordoned_devices.insert(device) {
                    commands.extend(copy(cordon, covered, joining.info, device, id));
                }
            }

            // Otherwise the next restart would undo a replacement, or the resume of a copy.
            if is_whole && rest != *covered {
                commands.push(Command::RecordCordonedGpus(rest));
            }
        }
        commands
    }

    pub(in crate::cluster) fn record_cordoned_gpus(&mut self, gpus: CordonedGpus) {
        let device = gpus.device.as_deref();
        // A user may have lifted the cordon since the command was proposed.
        if self.cordon(gpus.worker, device).is_some() {
            let all = &mut self.cordoned_gpus;
            all.retain(|earlier| !earlier.is_of(gpus.worker, device));
            all.push(gpus);
        }
    }

    /// Forgets the GPUs of a lifted cordon. Returns the copies of that cordon, if it was on a whole
    /// worker.
    pub(super) fn forget_cordoned_gpus(
        &mut self,
        worker: WorkerId,
        device: Option<&str>,
    ) -> Vec<CordonedGpus> {
        let all = &mut self.cordoned_gpus;
        all.retain(|gpus| !gpus.is_of(worker, device));
        let is_copy =
            |gpus: &mut CordonedGpus| device.is_none() && gpus.copied_from == Some(worker);
        all.extract_if(.., is_copy).collect()
    }

    pub(super) fn move_cordoned_gpus(&mut self, from: WorkerId, to: WorkerId) {
        for gpus in &mut self.cordoned_gpus {
            let workers = [Some(&mut gpus.worker), gpus.copied_from.as_mut()];
            for worker in workers.into_iter().flatten().filter(|id| **id == from) {
                *worker = to;
            }
        }
    }

    fn cordoned_gpus(&self, worker: WorkerId, device: Option<&str>) -> Option<&CordonedGpus> {
        let mut all = self.cordoned_gpus.iter();
        all.find(|gpus| gpus.is_of(worker, device))
    }

    /// Whether another worker shares the GPU, and has no cordon on it. The user may then want to
    /// leave the GPU to that worker.
    fn is_open_elsewhere(&self, worker: WorkerId, id: &str) -> bool {
        let is_open = |other: &WorkerState, device| {
            self.cordon(other.id(), None).is_none()
                && self.cordon(other.id(), Some(device)).is_none()
        };
        let mut others = self.workers().filter(|other| other.id() != worker);
        others.any(|other| {
            gpus_of(&other.info).any(|(device, offered)| offered == id && is_open(other, device))
        })
    }
}

/// The device names and the ids of a worker's GPUs. Leaves out the GPUs without an id.
fn gpus_of(info: &WorkerInfo) -> impl Iterator<Item = (&str, &str)> {
    let devices: BTreeSet<&str> = info.slots.iter().map(|slot| &*slot.device).collect();
    let with_id = |device| Some((device, gpu_id(&info.labels, device)?));
    devices.into_iter().filter_map(with_id)
}

/// The commands that copy a cordon to one GPU of the worker `to`.
fn copy(
    cordon: &Cordon,
    covered: &CordonedGpus,
    to: &WorkerInfo,
    device: &str,
    id: &str,
) -> [Command; 2] {
    let gpus = CordonedGpus {
        worker: to.worker,
        device: Some(device.to_owned()),
        ids: BTreeSet::from([id.to_owned()]),
        copied_from: match cordon.device {
            None => Some(cordon.worker),
            Some(_) => covered.copied_from,
        },
    };
    let copied = Cordon {
        worker: to.worker,
        name: to.name.clone(),
        machine: machine_of(to).to_owned(),
        device: Some(device.to_owned()),
        ..cordon.clone()
    };
    [Command::Close(copied), Command::RecordCordonedGpus(gpus)]
}
