//! `fleet close`, `fleet drain`, `fleet resume` and `fleet remove`.

use std::time::Duration;

use bonfire_client::repair::{Target, describe_loss, describe_silence};
use bonfire_client::{Error, ErrorKind, documents, text};
use bonfire_domain::view::FleetDocument;
use bonfire_proto::wire::{Admit, SetAdmission};
use serde_json::json;

use crate::args::{Global, SetAside};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::{hint, is_json, note, print_result, warn, warn_always};

/// Time between two checks whether a worker still has trials.
const WAIT_PAUSE: Duration = Duration::from_millis(250);

/// Closes or drains. `is_dry_run`: only says what a drain would lose.
pub async fn set_aside(
    global: &Global,
    args: &SetAside,
    admit: Admit,
    is_dry_run: bool,
) -> Outcome {
    let mut link = Link::open(global, IfMissing::Fail).await?;
    let worker = args.worker.as_str();
    let gpu = args.gpu.as_deref();
    let target = Target { worker, gpu };
    let is_drain = admit == Admit::Drain;
    let fleet: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;

    let found = target.find(&fleet);
    let silent = found.as_ref().ok().and_then(describe_silence);
    silent.iter().for_each(|text| warn_always(text));
    if let Ok(found) = &found {
        let warnings = target.describe_sharing(found, &fleet);
        warnings.iter().for_each(|text| warn_always(text));
    }

    if is_dry_run {
        let found = found?;
        let unsaved = target.unsaved(&found)?;
        let lines: Vec<String> = unsaved.iter().map(describe_loss).collect();
        let result = json!({ "worker": found.worker, "unsaved": unsaved });
        return print_result(&result, || {
            if !lines.is_empty() {
                lines.join("\n")
            } else if silent.is_some() {
                "it is not known which trials lose work".to_owned()
            } else {
                format!("no trial on {} loses work", target.name(&found.worker))
            }
        });
    }

    let reason = args.reason.clone().unwrap_or_default();
    let name = send(&link, target, admit, reason).await?;
    // Only a drain that the coordinator has accepted loses anything.
    let unsaved = found.and_then(|found| target.unsaved(&found));
    for one in unsaved.iter().flatten().filter(|_| is_drain) {
        warn_always(&describe_loss(one));
    }

    if args.wait {
        wait_until_idle(&mut link, target, is_drain).await?;
    }

    let state = match (is_drain, args.wait) {
        (true, false) => "is draining",
        (true, true) => "is drained",
        (false, false) => "is closed: running trials finish, and no new ones start",
        (false, true) => "is closed, and runs no trials",
    };

    let outcome = print_result(&json!({ "worker": name }), || {
        format!("{} {state}", target.name(&name))
    });
    let gpu = target
        .gpu
        .map_or_else(String::new, |gpu| format!(" --gpu {}", text::quoted(gpu)));
    hint(&format!(
        "to undo that: bonfire fleet resume {}{gpu}{}",
        text::quoted(&name),
        link.flags()
    ));
    outcome
}

pub async fn resume(global: &Global, target: Target<'_>) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let name = send(&link, target, Admit::Open, String::new()).await?;
    let fleet: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;
    // The name may also be that of a pool.
    let found = target.find(&fleet).ok().filter(|one| one.worker == name);
    let holds = found.map(|one| target.holds(&one)).unwrap_or_default();
    for (line, _) in &holds {
        warn(&text::visible(line));
    }
    let state = if holds.iter().any(|(_, is_whole)| *is_whole) {
        "is resumed, but still gets no trials"
    } else {
        "runs trials again"
    };
    print_result(&json!({ "worker": name }), || {
        format!("{} {state}", target.name(&name))
    })
}

pub async fn remove(global: &Global, worker: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let target = Target { worker, gpu: None };
    let name = send(&link, target, Admit::Remove, String::new()).await?;
    print_result(&json!({ "worker": name }), || {
        format!("{} is removed", target.name(&name))
    })
}

/// Returns the full name of the worker.
async fn send(link: &Link, to: Target<'_>, admit: Admit, reason: String) -> Result<String, Error> {
    let request = SetAdmission {
        worker: to.worker.to_owned(),
        gpu: to.gpu.map(str::to_owned),
        admit,
        reason,
    };
    Ok(link.fleet.set_admission(request).await?)
}

/// Waits until the trials have left, or the worker is gone.
async fn wait_until_idle(link: &mut Link, target: Target<'_>, is_drain: bool) -> Result<(), Error> {
    let mut is_noted = false;
    loop {
        let fleet: FleetDocument = match documents::get(&link.fleet, documents::FLEET).await {
            Err(failure) if failure.kind == ErrorKind::Unreachable => {
                link.reconnect(false).await?;
                continue;
            }
            fleet => fleet?,
        };

        let Ok(worker) = target.find(&fleet) else {
            return Ok(());
        };

        let name = target.name(&worker.worker);
        let verb = if is_drain { "saved" } else { "finished" };
        match target.running(&worker) {
            None => {
                return Err(Error::failed(format!(
                    "{name} was resumed before it was idle"
                )));
            }
            Some([]) => return Ok(()),
            Some(trials) if !is_json() && !std::mem::replace(&mut is_noted, true) => {
                note(&format!(
                    "waiting until {name} has {verb} {}",
                    trials.join(", ")
                ));
            }
            Some(_) => {}
        }

        tokio::time::sleep(WAIT_PAUSE).await;
    }
}
