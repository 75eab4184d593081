//! Closes, drains and resumes a worker or one of its GPUs, and says what that means for its trials.

use std::collections::BTreeSet;

use bonfire_domain::placement::gpu_id;
use bonfire_domain::view::selector;
use bonfire_domain::view::{FleetDocument, HoldDocument, UnsavedDocument, WorkerDocument};
use itertools::Itertools;

use crate::Error;

/// A worker, or one of its GPUs, as a user has named it.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub worker: &'a str,
    pub gpu: Option<&'a str>,
}

/// The workers that `fleet list` shows.
pub fn listed(fleet: &FleetDocument) -> Vec<WorkerDocument> {
    [&fleet.workers[..], &fleet.lost[..], &fleet.closed[..]].concat()
}

/// What a program loses if it is told to stop.
pub fn describe_loss(one: &UnsavedDocument) -> String {
    let trial = &one.trial;
    let time = one.since.get(..19).unwrap_or_default();
    let time = time.replace('T', " ");
    if one.never_resumes {
        format!(
            "{trial} has checkpoint.resume: false, so it will repeat all its work since {time} UTC"
        )
    } else if one.has_checkpoint {
        format!("{trial} loses its work since {time} UTC, unless it saves when it is told to stop")
    } else {
        format!(
            "{trial} has no checkpoint: unless it saves when it is told to stop, it loses all its work since {time} UTC"
        )
    }
}

/// What the running programs of a sweep lose if it is paused. Call it before the pause. Empty if
/// the coordinator does not answer.
pub async fn losses_of_pause(fleet: &bonfire_proto::client::Fleet, sweep: &str) -> Vec<String> {
    const SHOWN_MAX: usize = 5;
    let document = crate::documents::get::<FleetDocument>(fleet, "/v1/fleet").await;
    let all = document
        .into_iter()
        .flat_map(|fleet| fleet.workers)
        .flat_map(|worker| worker.unsaved);
    let mut own: Vec<UnsavedDocument> = all
        .filter(|one| {
            one.trial
                .rsplit_once('/')
                .is_some_and(|(of, _)| of == sweep)
        })
        .collect();
    own.sort_by_key(|one| (one.has_checkpoint, one.trial.clone()));
    own.dedup_by_key(|one| one.trial.clone());
    let more = own.len().saturating_sub(SHOWN_MAX);
    let rest = (more > 0).then(|| {
        format!(
            "{} may lose work, too",
            crate::text::count(more as u64, "more trial")
        )
    });
    own.iter()
        .take(SHOWN_MAX)
        .map(describe_loss)
        .chain(rest)
        .collect()
}

/// A warning if the coordinator cannot know what runs on a worker.
pub fn describe_silence(worker: &WorkerDocument) -> Option<String> {
    let name = &worker.worker;
    matches!(worker.state.as_str(), "lost" | "unreachable").then(|| {
        format!("{name} does not answer: programs may still run there, and cannot be told to save until it is back")
    })
}

fn is_closed(state: &str) -> bool {
    matches!(state, "closed" | "draining")
}

impl Target<'_> {
    /// Finds the worker as the coordinator does.
    ///
    /// # Errors
    /// No worker has this name, or several have names that begin with it.
    pub fn find(self, fleet: &FleetDocument) -> Result<WorkerDocument, Error> {
        let mut all = listed(fleet);
        all.extend(fleet.away.iter().cloned());
        if let Some(found) = all.iter().find(|one| one.id == self.worker) {
            return Ok(found.clone());
        }
        let names = all.iter().map(|one| one.worker.as_str()).sorted().dedup();
        let name = selector::worker_name(self.worker, names).map_err(|error| {
            if error.is_wrong_request() {
                Error::invalid(error.to_string())
            } else {
                Error::not_found(error.to_string())
            }
        })?;
        let found = all.iter().find(|one| one.worker == name).cloned();
        found.ok_or_else(|| Error::not_found(format!("no worker is named {name}")))
    }

    /// Such as `GPU 1 of node7`.
    pub fn name(self, worker: &str) -> String {
        match self.gpu {
            Some(gpu) => format!("GPU {gpu} of {worker}"),
            None => worker.to_owned(),
        }
    }

    /// The programs that a drain would interrupt.
    ///
    /// # Errors
    /// The worker has no such GPU.
    pub fn unsaved(self, worker: &WorkerDocument) -> Result<Vec<UnsavedDocument>, Error> {
        let has_any = |devices: &[String]| devices.iter().any(|device| self.includes(device));
        if let Some(gpu) = self.gpu.filter(|_| !has_any(&worker.devices)) {
            let text = format!("{} has no GPU {gpu}", worker.worker);
            return Err(Error::invalid(text).hint_command("see bonfire fleet list -o json"));
        }
        let all = worker.unsaved.iter();
        Ok(all.filter(|one| has_any(&one.devices)).cloned().collect())
    }

    /// A warning for each other worker that shares one of these GPUs, and still uses the GPU.
    pub fn describe_sharing(self, worker: &WorkerDocument, fleet: &FleetDocument) -> Vec<String> {
        let devices = worker.devices.iter().filter(|device| self.includes(device));
        let ids: BTreeSet<&str> = devices
            .filter_map(|device| gpu_id(&worker.labels, device))
            .collect();

        let mut warnings = Vec::new();
        for other in fleet.workers.iter().filter(|other| other.id != worker.id) {
            let is_open = |device: &String| {
                let mut holds = other.set_aside.iter().filter(|hold| is_closed(&hold.state));
                holds.all(|hold| hold.device.as_ref().is_some_and(|held| held != device))
            };
            let is_shared =
                |device: &String| gpu_id(&other.labels, device).is_some_and(|id| ids.contains(id));
            let devices = other.devices.iter();
            let shared: Vec<&String> = devices
                .filter(|device| is_shared(device) && is_open(device))
                .dedup()
                .collect();

            if !shared.is_empty() {
                let name = &other.worker;
                let gpus = shared.iter().join(", ");
                warnings.push(format!(
                    "the worker {name} shares {gpus}, and still starts trials there; for a repair, run this command also for {name}"
                ));
            }
        }
        warnings
    }

    /// The trials that still run there; `None` if it is neither closed nor draining.
    pub fn running(self, worker: &WorkerDocument) -> Option<&[String]> {
        if self.gpu.is_none() {
            return (is_closed(&worker.state) || worker.running.is_empty())
                .then_some(&worker.running[..]);
        }
        let mut holds = worker.set_aside.iter();
        let hold = holds.find(|hold| is_closed(&hold.state) && self.is_part(hold))?;
        Some(&hold.running)
    }

    /// The holds on it or on a part of it, each as a line, and whether it bars all of it.
    pub fn holds(self, worker: &WorkerDocument) -> Vec<(String, bool)> {
        let mut holds = Vec::new();
        for hold in &worker.set_aside {
            let bars = !matches!(hold.state.as_str(), "checking" | "no-driver" | "no-engine");
            if bars && (hold.device.is_none() || self.is_part(hold)) {
                let is_whole = hold.device.is_none() || self.gpu.is_some();
                holds.push((hold.line(&worker.worker), is_whole));
            }
        }
        holds
    }

    fn is_part(self, hold: &HoldDocument) -> bool {
        hold.device.as_ref().is_some_and(|one| self.includes(one))
    }

    fn includes(self, device: &str) -> bool {
        self.gpu.is_none_or(|gpu| selector::names_gpu(gpu, device))
    }
}
