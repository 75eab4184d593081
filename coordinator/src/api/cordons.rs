//! Cordons, drains and uncordons workers and their GPUs.

use std::collections::BTreeSet;

use bonfire_domain::messages::command::{Admission, Command};
use bonfire_domain::model::hold::{Cordon, machine_of};
use bonfire_domain::model::worker::WorkerInfo;
use bonfire_domain::placement::CPU;
use bonfire_domain::view::selector;
use bonfire_domain::{WorkerId, leader};
use bonfire_proto::wire::{Admit, SetAdmission};

use crate::access::caller::user;
use crate::api::commands::CommandError;
use crate::api::context::Context;
use crate::app::{Input, View};

/// A worker that a request can name. An unreachable worker can be cordoned before it comes back.
struct Target {
    worker: WorkerId,
    name: String,
    machine: String,
    gpus: BTreeSet<String>,
}

/// Cordons, drains, quarantines or uncordons a worker, or resumes a pool. Returns the name of the
/// worker or of the pool.
pub(crate) async fn set_admission(
    context: &Context,
    request: SetAdmission,
) -> Result<String, CommandError> {
    let SetAdmission {
        worker: text,
        gpu,
        admit,
        reason,
    } = request;

    if admit == Admit::Open && gpu.is_none() && context.pools.resume(&text) {
        return Ok(text);
    }

    let target = context.app.read(move |view| find(view, &text)).await??;
    let device = gpu.map(|gpu| find_gpu(&target, &gpu)).transpose()?;
    let worker = target.worker;
    let at = context.clock.wall();
    let ends_wait = admit == Admit::Drain && device.is_none();

    let command = match admit {
        Admit::Open => Command::Reopen { worker, device },
        Admit::Quarantine => Command::Admit {
            worker,
            admission: Admission::Quarantined { reason },
            at,
        },
        Admit::Close | Admit::Drain => Command::Close(Cordon {
            worker,
            name: target.name.clone(),
            machine: target.machine,
            device,
            drains: admit == Admit::Drain,
            reason,
            by: user(),
            since: at,
        }),
    };
    context.app.propose(command).await?;

    if ends_wait {
        context
            .app
            .send(Input::Leader(leader::Input::GiveUp { worker }))
            .await?;
    }

    Ok(target.name)
}

fn find(view: &View<'_>, text: &str) -> Result<Target, selector::SelectError> {
    let cluster = view.cluster;
    let of_info = |info: &WorkerInfo| Target {
        worker: info.worker,
        name: info.name.clone(),
        machine: machine_of(info).to_owned(),
        gpus: info.slots.iter().map(|slot| slot.device.clone()).collect(),
    };

    let mut all: Vec<Target> = cluster.workers().map(|one| of_info(&one.info)).collect();
    let away = view
        .leader
        .into_iter()
        .flat_map(|l| l.unreachable_workers(cluster));
    all.extend(away.map(of_info));

    for cordon in cluster.cordons() {
        match all.iter_mut().find(|one| one.worker == cordon.worker) {
            // A cordoned GPU may be missing from the worker's slots since the worker restarted.
            Some(known) => known.gpus.extend(cordon.device.clone()),
            None => all.push(Target {
                worker: cordon.worker,
                name: cordon.name.clone(),
                machine: cordon.machine.clone(),
                gpus: cordon.device.iter().cloned().collect(),
            }),
        }
    }

    let id = match all.iter().find(|one| one.worker.to_string() == text) {
        Some(one) => one.worker,
        None => {
            let names: BTreeSet<&str> = all.iter().map(|one| one.name.as_str()).collect();
            let name = selector::worker_name(text, names.into_iter())?;
            // Workers that are in the fleet come first in `all`, and several workers may have this
            // name.
            match all.iter().find(|one| one.name == name) {
                Some(one) if cluster.worker(one.worker).is_none() => one.worker,
                _ => selector::worker(cluster, name)?,
            }
        }
    };

    let found = all.into_iter().find(|one| one.worker == id);
    found.ok_or_else(|| selector::SelectError::None {
        kind: "worker",
        text: text.to_owned(),
    })
}

fn find_gpu(target: &Target, text: &str) -> Result<String, CommandError> {
    let gpus: Vec<&str> = target
        .gpus
        .iter()
        .map(String::as_str)
        .filter(|device| *device != CPU)
        .collect();
    let found = gpus.iter().find(|gpu| selector::names_gpu(text, gpu));
    found.map(|gpu| (*gpu).to_owned()).ok_or_else(|| {
        let known = if gpus.is_empty() {
            "none is known".to_owned()
        } else {
            format!("it has {}", gpus.join(", "))
        };
        CommandError::InvalidRequest(format!("{} has no GPU {text}: {known}", target.name))
    })
}
