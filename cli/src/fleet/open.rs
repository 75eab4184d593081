//! `open`: opens the web interface in the browser, and logs in.

use std::process::{Command, Stdio};

use super::up::address_for_others;
use crate::args::{Global, Open};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{note, print};

/// Programs that open an address on Linux and macOS.
const OPENERS: [&str; 2] = ["xdg-open", "open"];

pub async fn run(global: &Global, args: &Open) -> Outcome {
    let mut signals = Signals::watch()?;
    let link = Link::open(global, IfMissing::Fail).await?;
    let address = address_for_others(link.fleet.address());
    let token = link.fleet.token();
    let scheme = match token.authority() {
        Some(_) => "https",
        None => "http",
    };
    // The part after # is not sent to the server.
    let page = format!("{scheme}://{address}/");
    let login = format!("{page}#token={}", token.expose());
    if args.print {
        print(&login);
    } else if start_browser(&login) {
        print(&format!("{page} is open in the browser"));
    } else {
        print(&format!(
            "no browser was found; open this address, which includes your token:\n{login}"
        ));
    }
    if let Some(local) = link.local() {
        // The web interface is served by this process.
        local.share();
        note("the web interface runs until you press Ctrl-C");
        signals.next().await;
    }
    Ok(Exit::Done)
}

fn start_browser(address: &str) -> bool {
    let has_screen = cfg!(target_os = "macos")
        || ["DISPLAY", "WAYLAND_DISPLAY"]
            .iter()
            .any(|name| std::env::var_os(name).is_some());
    has_screen
        && OPENERS.iter().any(|opener| {
            let mut command = Command::new(opener);
            command
                .arg(address)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command.status().is_ok_and(|status| status.success())
        })
}
