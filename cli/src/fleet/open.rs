//! `open`: opens the web interface in the browser, and logs in.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use bonfire_store::AtomicFile;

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
        note("if the browser cannot read its login file, use bonfire open --print");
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
    if !has_screen {
        return false;
    }
    let Ok(file) = write_redirect(address) else {
        return false;
    };

    OPENERS.iter().any(|opener| {
        let mut command = Command::new(opener);
        command
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        command.status().is_ok_and(|status| status.success())
    })
}

/// Writes a private page that leads to `address`. Other accounts can read the arguments of a
/// browser, so the token must not be among them.
fn write_redirect(address: &str) -> io::Result<PathBuf> {
    let home = std::env::home_dir().ok_or(io::ErrorKind::NotFound)?;
    let folder = home.join(".cache/bonfire");
    std::fs::create_dir_all(&folder)?;

    let path = folder.join("login.html");
    let mut file = AtomicFile::create_private(&path)?;
    let address = serde_json::json!(address);
    write!(file, "<script>location.replace({address})</script>")?;
    file.finish()?;
    Ok(path)
}
