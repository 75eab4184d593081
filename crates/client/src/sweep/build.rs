//! Runs `build.command` of a spec's file, and checks its product.

mod elf;

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};

use bonfire_domain::spec::{Build, Platform, Problem};
use tokio::process::Command;
use tokio::sync::oneshot;

use crate::dataset::import::interrupted;
use crate::report::Reporter;
use crate::sweep::spec_file::SpecFile;
use crate::{Client, Error};

/// A daemon that the command has started, such as a compiler's cache, may keep the output open for
/// ever.
const OUTPUT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Returns what the product needs of a worker.
///
/// # Errors
/// The spec is no file, the command fails or makes no current product, Ctrl-C.
pub async fn run(
    client: &Client,
    file: &SpecFile,
    build: &Build,
) -> Result<Option<Platform>, Error> {
    let problem = |key, message: String| file.problems(vec![Problem::at_path(key, message)]);
    // A pipe may bring the stored spec of another user, which nobody here has read.
    if !file.path.is_file() {
        let message = "runs a command on this machine, so the spec must be a file: save the spec, and name that file";
        return Err(problem("build", message.to_owned()));
    }

    let folder = Path::new(".").join(file.folder());
    client
        .reporter
        .note(&format!("building: {}", build.command));
    let started = SystemTime::now();
    let status = tokio::select! {
        biased;
        () = client.stop.cancelled() => return Err(interrupted()),
        status = execute(&build.command, &folder, client.reporter) => status,
    };
    let status = status.map_err(|e| Error::failed(format!("cannot run build.command: {e}")))?;
    if !status.success() {
        return Err(Error::failed(format!(
            "build.command has failed ({status}), so nothing is submitted"
        )));
    }

    let product = folder.join(&build.product);
    let name = &build.product;
    let refuse = |why: String| {
        let remedy = "name the file that build.command makes; Cargo puts it below CARGO_TARGET_DIR, or else in the root of the workspace";
        problem("build.product", format!("{why}: {remedy}"))
    };
    let bytes = fs::read(&product).map_err(|e| refuse(format!("cannot read {name} ({e})")))?;

    if let Some(source) = newer_source(&product, started) {
        let source = source.display();
        return Err(refuse(format!(
            "{name} is still older than its source {source}"
        )));
    }

    Ok(elf::platform(&bytes).map(|platform| Platform {
        // An image has its own glibc.
        glibc: platform.glibc.filter(|_| !file.spec.has_image()),
        ..platform
    }))
}

async fn execute(command: &str, folder: &Path, reporter: Reporter) -> io::Result<ExitStatus> {
    let (output, input) = io::pipe()?;
    let mut child = Command::new("sh")
        .args(["-c", command])
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(input.try_clone()?)
        .stderr(input)
        .kill_on_drop(true)
        .spawn()?;
    let (relaying, relayed) = oneshot::channel::<()>();
    std::thread::Builder::new().spawn(move || {
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            reporter.relay(&String::from_utf8_lossy(&line));
        }
        drop(relaying);
    })?;
    let status = child.wait().await;
    let _ = tokio::time::timeout(OUTPUT_WAIT_MAX, relayed).await;
    status
}

/// Cargo lists the sources of `NAME` in `NAME.d`. If one has changed between the product's time and
/// the start of the build, the command has built another file, and the product is from an earlier
/// build.
fn newer_source(product: &Path, started: SystemTime) -> Option<PathBuf> {
    let modified = |path: &Path| fs::metadata(path).and_then(|found| found.modified()).ok();
    let built = modified(product)?;
    let rule = fs::read_to_string(product.with_added_extension("d")).ok()?;
    let sources = rule
        .lines()
        .next()?
        .split_once(": ")?
        .1
        .replace("\\ ", "\0");
    let mut sources = sources
        .split(' ')
        .map(|path| PathBuf::from(path.replace('\0', " ")));
    sources.find(|source| {
        source.is_absolute() && modified(source).is_some_and(|time| built < time && time < started)
    })
}
