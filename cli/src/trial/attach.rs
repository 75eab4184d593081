//! `trial exec` and `trial forward`.

use std::time::Duration;

use bonfire_client::{Error, documents};
use bonfire_proto::client::Fleet;
use bonfire_runtime::protocol::attach::{Open, relay};
use serde_json::json;
use tokio::io::DuplexStream;
use tokio::net::TcpListener;

use crate::args::{Exec, Forward, Global};
use crate::connect::console::{self, Console};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{note, print_result, warn};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Returns the exit code of the command.
pub async fn exec(global: &Global, args: &Exec) -> Outcome {
    let mut console = Console::new(args.console)?;
    let link = Link::open(global, IfMissing::Fail).await?;
    if !args.console.has_input() {
        console::note_unused_input(false);
    }
    // It is not tried again, because the command may have started before the answer was lost.
    let stream = console::open(
        &link.fleet,
        &args.trial,
        &Open::Exec(args.program.clone(), console.terminal()),
    )
    .await?
    .ok_or_else(|| {
        Error::failed("its program has not started yet, or has just ended").context(&args.trial)
    })?;
    let mut signals = Signals::watch()?;
    tokio::select! {
        code = console.talk(stream) => code?.map(Exit::Program).ok_or_else(|| Error::unreachable("the trial has ended, or the connection was lost")),
        () = signals.next() => Err(Error::failed("interrupted")),
    }
}

/// Runs until a signal, or until the trial has ended.
pub async fn forward(global: &Global, args: &Forward) -> Outcome {
    let (local, port) = args.ports;
    let mut link = Link::open(global, IfMissing::Fail).await?;
    // `last` may mean another sweep later.
    let trial = documents::trial(&link.fleet, &args.trial).await?.row.trial;
    link.fleet.attach(&trial).await?;
    let listener = TcpListener::bind(("127.0.0.1", local))
        .await
        .and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = listener.map_err(|error| {
        Error::failed(format!("cannot listen on port {local}: {error}")).hint(format!(
            "choose another local port, or a free one with 0:{port}"
        ))
    })?;

    let mut signals = Signals::watch()?;
    let mut check = tokio::time::interval(CHECK_INTERVAL);
    print_result(
        &json!({ "trial": trial, "port": port, "address": address }),
        || format!("port {port} of {trial} is at http://{address}"),
    )?;

    loop {
        tokio::select! {
            () = signals.next() => return Ok(Exit::Done),
            Ok((client, _)) = listener.accept() => {
                let fleet = link.fleet.clone();
                let trial = trial.clone();
                let _ = client.set_nodelay(true);
                tokio::spawn(async move {
                    match connect(&fleet, &trial, port).await {
                        Ok(stream) => relay(client, stream).await,
                        Err(error) => warn(&error.text),
                    }
                });
            }
            _ = check.tick() => match documents::trial(&link.fleet, &trial).await {
                Ok(found) if !found.row.state.is_open() => {
                    note(&format!("{trial} is {}", found.row.state));
                    return Ok(Exit::Done);
                }
                Err(error) if error.kind == bonfire_client::ErrorKind::Unreachable => link = Link::open(global, IfMissing::Fail).await.unwrap_or(link),
                found => _ = found?,
            },
        }
    }
}

async fn connect(fleet: &Fleet, trial: &str, port: u16) -> Result<DuplexStream, Error> {
    loop {
        match console::open(fleet, trial, &Open::Port(port)).await? {
            Some(stream) => return Ok(stream),
            None => tokio::time::sleep(RETRY_PAUSE).await,
        }
    }
}
