//! `bonfire top`: reads the machines and the queue again and again, and shows them on the whole
//! terminal.

mod screen;

use std::io::{self, IsTerminal};
use std::time::Duration;

use bonfire_client::{Error, ErrorKind, documents};
use bonfire_domain::view::alerts::AlertDocument;
use bonfire_domain::view::{FleetDocument, MachineDocument, QueueDocument};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::args::Global;
use crate::connect::console::{RawMode, read_input, window_size};
use crate::connect::local::is_listening;
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, print_result, write};

const REFRESH_EVERY: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(8);
/// For a pipe or a file.
const WIDTH_WITHOUT_TERMINAL: u16 = 250;

/// `top -o json`.
#[derive(Serialize)]
struct Fleet {
    machines: Vec<MachineDocument>,
    queue: QueueDocument,
    attention: Vec<AlertDocument>,
    /// The last request had no answer.
    #[serde(skip)]
    is_stale: bool,
}

/// The terminal's alternate screen, without a cursor and without wrapping, until this is dropped.
struct WholeScreen {
    _raw: Option<RawMode>,
}

pub async fn run(global: &Global) -> Outcome {
    let fleet = Fleet::read(global).await?;
    if is_json() || !io::stdout().is_terminal() {
        return print_result(&fleet, || {
            screen::lines(&fleet, WIDTH_WITHOUT_TERMINAL, usize::MAX).join("\n")
        });
    }
    let mut signals = Signals::watch()?;
    let (latest, shown) = watch::channel(fleet);
    tokio::select! {
        () = signals.next() => Ok(Exit::Done),
        failure = refresh(global, latest) => Err(failure),
        outcome = show(shown) => outcome,
    }
}

impl Fleet {
    /// Connects each time, and so follows a new leader, and keeps no data directory from other
    /// commands.
    async fn read(global: &Global) -> Result<Fleet, Error> {
        let link = Link::open(global, IfMissing::Fail).await?;
        // In its data directory, this process stands in for a stopped coordinator, but hears no
        // worker.
        if let Some(stranded) = link.stranded_workers().await? {
            return Err(Error::unreachable(stranded.to_string()));
        }
        let fleet: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;
        Ok(Fleet {
            attention: fleet.attention,
            machines: documents::get(&link.fleet, "/v1/fleet/machines").await?,
            queue: documents::get(&link.fleet, "/v1/queue").await?,
            is_stale: false,
        })
    }
}

async fn refresh(global: &Global, latest: watch::Sender<Fleet>) -> Error {
    loop {
        tokio::time::sleep(REFRESH_EVERY).await;
        // Opening the data directory would get in the way of the coordinator that is to be started
        // there.
        if global.addresses().is_empty() && !is_listening(&global.data_dir()).await {
            latest.send_modify(|shown| shown.is_stale = true);
            continue;
        }
        match tokio::time::timeout(ANSWER_TIMEOUT, Fleet::read(global)).await {
            Ok(Ok(fleet)) => latest.send_modify(|shown| *shown = fleet),
            Ok(Err(failure)) if failure.kind != ErrorKind::Unreachable => return failure,
            _ => latest.send_modify(|shown| shown.is_stale = true),
        }
    }
}

async fn show(mut fleet: watch::Receiver<Fleet>) -> Outcome {
    let mut resized = signal(SignalKind::window_change())
        .map_err(|error| Error::failed(format!("cannot watch the terminal: {error}")))?;
    let _screen = WholeScreen::enter();
    let mut keys = read_input(io::stdin().is_terminal());
    let mut first = 0_usize;
    let mut lists_all = false;

    loop {
        let size = window_size(io::stdout());
        // A terminal that does not know its size says 0.
        let width = if size.ws_col == 0 { 80 } else { size.ws_col };
        let height = usize::from(size.ws_row.checked_sub(1).unwrap_or(23));
        let lines = screen::lines(
            &fleet.borrow(),
            width,
            if lists_all { usize::MAX } else { height },
        );
        first = first.min(lines.len().saturating_sub(height));
        draw(&lines, first, height, fleet.borrow().is_stale);
        let key = tokio::select! {
            Ok(()) = fleet.changed() => continue,
            _ = resized.recv() => continue,
            Some(key) = keys.recv() => key,
        };
        match key.as_slice() {
            [.., b'q' | b'\x03'] => return Ok(Exit::Done),
            b"g" => lists_all = !lists_all,
            b"j" | b"\x1b[B" => first += 1,
            b"k" | b"\x1b[A" => first = first.saturating_sub(1),
            b" " | b"\x1b[6~" => first += height,
            b"b" | b"\x1b[5~" => first = first.saturating_sub(height),
            _ => {}
        }
    }
}

fn draw(lines: &[String], first: usize, height: usize, is_stale: bool) {
    let last = lines.len().min(first + height);
    let status = if is_stale {
        "OUTDATED: the coordinator does not answer; q quits".to_owned()
    } else {
        format!(
            "lines {}-{last} of {}; arrows, space and b scroll; g lists each GPU; q quits",
            first + 1,
            lines.len()
        )
    };
    let body = lines[first..last].join("\r\n\x1b[K");
    write(&[&format!(
        "\x1b[H\x1b[K{body}\r\n\x1b[J\x1b[{};1H\x1b[7m{status}\x1b[m",
        height + 1
    )]);
}

impl WholeScreen {
    fn enter() -> WholeScreen {
        write(&["\x1b[?1049h\x1b[?25l\x1b[?7l"]);
        WholeScreen {
            _raw: RawMode::enter().ok(),
        }
    }
}

impl Drop for WholeScreen {
    fn drop(&mut self) {
        write(&["\x1b[?7h\x1b[?25h\x1b[?1049l"]);
    }
}
