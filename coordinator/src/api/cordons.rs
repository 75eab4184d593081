//! Cordons, drains and uncordons workers and their GPUs, and removes workers that are gone.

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

/// A worker that a request can name. It need not be in the fleet now, so that a user can cordon an
/// unreachable worker before it comes back.
struct Target {
    worker: WorkerId,
    name: String,
    machine: String,
    gpus: BTreeSet<String>,
    /// `None` if only a cordon tells of the worker.
    info: Option<WorkerInfo>,
}

/// Cordons, drains, quarantines, uncordons or removes a worker, or resumes a pool. Returns the name
/// of the worker or of the pool.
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

    // The name may also be that of a pool, which is then resumed.
    if admit == Admit::Open && gpu.is_none() && context.pools.resume(&text) {
        return Ok(text);
    }

    let target = context
        .app
        .read(move |view| find_target(view, &text))
        .await??;
    let device = gpu.map(|gpu| find_gpu(&target, &gpu)).transpose()?;
    let worker = target.worker;
    let at = context.clock.wall();
    let drains_whole_worker = admit == Admit::Drain && device.is_none();

    let commands = match admit {
        Admit::Remove => return remove(context, target).await,
        Admit::Open => return reopen(context, target, device).await,
        Admit::Quarantine => vec![Command::Admit {
            worker,
            admission: Admission::Quarantined { reason },
            at,
        }],
        Admit::Close | Admit::Drain => {
            let cordon = Cordon {
                worker,
                name: target.name.clone(),
                machine: target.machine,
                device,
                drains: admit == Admit::Drain,
                reason,
                by: user(),
                since: at,
            };
            let decide = move |view: &View<'_>| close_commands(view, cordon, target.info.as_ref());
            context.app.read(decide).await?
        }
    };
    context.app.propose_all(commands).await?;

    if drains_whole_worker {
        context
            .app
            .send(Input::Leader(leader::Input::StopWaitingForWorker {
                worker,
            }))
            .await?;
    }

    Ok(target.name)
}

fn close_commands(view: &View<'_>, cordon: Cordon, info: Option<&WorkerInfo>) -> Vec<Command> {
    let record = info.and_then(|info| view.cluster.identify_cordoned_gpus(&cordon, info));
    let mut commands = vec![Command::Close(cordon)];
    commands.extend(record);
    commands
}

async fn reopen(
    context: &Context,
    target: Target,
    device: Option<String>,
) -> Result<String, CommandError> {
    reopen_worker(context, target.worker, device.clone()).await?;

    // The worker's next process may have joined since `target` was read, and taken the cordons.
    let name = target.name.clone();
    let found = context.app.read(move |view| find_target(view, &name));
    if let Ok(successor) = found.await?
        && successor.worker != target.worker
        && successor.name == target.name
        && successor.machine == target.machine
    {
        reopen_worker(context, successor.worker, device).await?;
    }
    Ok(target.name)
}

async fn reopen_worker(
    context: &Context,
    worker: WorkerId,
    device: Option<String>,
) -> Result<(), CommandError> {
    let decide = move |view: &View<'_>| {
        let mut commands = match &device {
            Some(device) => view.cluster.reopen_for_other_owners(worker, device),
            None => Vec::new(),
        };
        commands.push(Command::Reopen { worker, device });
        commands
    };
    let commands = context.app.read(decide).await?;
    context.app.propose_all(commands).await?;
    Ok(())
}

/// Forgets a worker that is lost or away, together with its cordons.
async fn remove(context: &Context, target: Target) -> Result<String, CommandError> {
    let Target { worker, name, .. } = target;
    let read = context.app.read(move |view| {
        let cordons = view.cluster.cordons().iter().filter(|c| c.worker == worker);
        let reopen = |cordon: &Cordon| Command::Reopen {
            worker,
            device: cordon.device.clone(),
        };
        let commands: Vec<Command> = cordons.map(reopen).collect();
        (view.cluster.worker(worker).is_some(), commands)
    });
    let (is_in_fleet, mut commands) = read.await?;
    if is_in_fleet {
        return Err(CommandError::InvalidRequest(format!(
            "{name} is still in the fleet: stop the worker, or, if it is silent, end the wait with bonfire fleet drain {name}"
        )));
    }

    commands.push(Command::ForgetLoss { worker });
    context.app.propose_all(commands).await?;
    let removed = leader::Input::WorkerRemoved { worker };
    context.app.send(Input::Leader(removed)).await?;
    Ok(name)
}

fn find_target(view: &View<'_>, text: &str) -> Result<Target, selector::SelectError> {
    let cluster = view.cluster;
    let to_target = |info: &WorkerInfo| Target {
        worker: info.worker,
        name: info.name.clone(),
        machine: machine_of(info).to_owned(),
        gpus: info.slots.iter().map(|slot| slot.device.clone()).collect(),
        info: Some(info.clone()),
    };

    let mut targets: Vec<Target> = cluster
        .workers()
        .map(|worker| to_target(&worker.info))
        .collect();
    if let Some(leader) = view.leader {
        let lost = leader.lost_workers(cluster).map(|lost| &lost.info);
        targets.extend(lost.chain(leader.absent_workers(cluster)).map(to_target));
    }

    for cordon in cluster.cordons() {
        match targets
            .iter_mut()
            .find(|target| target.worker == cordon.worker)
        {
            // A cordoned GPU may be missing from the worker's slots since the worker restarted.
            Some(target) => target.gpus.extend(cordon.device.clone()),
            None => targets.push(Target {
                worker: cordon.worker,
                name: cordon.name.clone(),
                machine: cordon.machine.clone(),
                gpus: cordon.device.iter().cloned().collect(),
                info: None,
            }),
        }
    }

    let id = match targets
        .iter()
        .find(|target| target.worker.to_string() == text)
    {
        Some(target) => target.worker,
        None => {
            let names: BTreeSet<&str> = targets.iter().map(|target| target.name.as_str()).collect();
            let name = selector::worker_name(text, names.into_iter())?;
            // Several workers may have this name. A worker outside the fleet is chosen only if none
            // in the fleet has the name: those in the fleet come first in `targets`.
            match targets.iter().find(|target| target.name == name) {
                Some(target) if cluster.worker(target.worker).is_none() => target.worker,
                _ => selector::worker(cluster, name)?,
            }
        }
    };

    targets
        .into_iter()
        .find(|target| target.worker == id)
        .ok_or_else(|| selector::SelectError::None {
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
    if let Some(gpu) = gpus.iter().find(|gpu| selector::names_gpu(text, gpu)) {
        return Ok((*gpu).to_owned());
    }

    let hint = if gpus.is_empty() {
        "none is known".to_owned()
    } else {
        format!("it has {}", gpus.join(", "))
    };
    Err(CommandError::InvalidRequest(format!(
        "{} has no GPU {text}: {hint}",
        target.name
    )))
}
