//! Starts programs for benchmarks, above all the release binary in a temporary directory.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use bonfire_domain::messages::command::SweepAction;
use bonfire_domain::spec::{check, render_problems};
use bonfire_domain::view::{SweepDocument, SweepRow, SweepStatus};
use bonfire_proto::Token;
use bonfire_proto::client::Fleet;
use bonfire_proto::wire::{ControlSweep, Submit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A process must answer within this time.
const START_MAX: Duration = Duration::from_secs(30);
/// A process must end within this time after it was asked to.
const END_MAX: Duration = Duration::from_secs(10);

/// A running coordinator, with workers if requested, and a client for it. Ends the process when
/// dropped.
pub struct TestBed {
    child: Child,
    /// Removed after the process has ended.
    folder: TempDir,
    pub fleet: Fleet,
    pub runtime: Runtime,
}

/// The path of the binary: `$BONFIRE_BIN`, or the one next to this program.
///
/// # Errors
/// It does not exist.
pub fn binary() -> anyhow::Result<PathBuf> {
    let path = match std::env::var_os("BONFIRE_BIN") {
        Some(path) => PathBuf::from(path),
        None => std::env::current_exe()?.with_file_name("bonfire"),
    };
    ensure!(
        path.is_file(),
        "{} does not exist: build it with `cargo build --release -p bonfire`, or correct BONFIRE_BIN",
        path.display()
    );
    Ok(path)
}

/// A command that starts the binary.
///
/// # Errors
/// See [`binary`].
pub fn bonfire(arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command = Command::new(binary()?);
    command
        .args(arguments)
        .env_remove("BONFIRE_COORDINATOR")
        .stdin(Stdio::null());
    Ok(command)
}

/// Runs a program to its end and returns what it wrote to standard output.
///
/// # Errors
/// It cannot be started, or it fails. The error contains what it wrote to standard error.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.output();
    let program = command.get_program().display();
    let output = output.with_context(|| format!("cannot start {program}"))?;
    let arguments = command.get_args();
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{program} {arguments:?}: {}\n{error}",
        output.status
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Creates the runtime for the clients of a benchmark.
///
/// # Errors
/// The system has no thread left.
pub fn runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
}

impl TestBed {
    /// Starts a coordinator and a worker with this many slots, and runs a few trials, so that the
    /// executors have started.
    ///
    /// # Errors
    /// It does not answer in time.
    pub fn up(slots: u16) -> anyhow::Result<TestBed> {
        let slots = slots.to_string();
        let bed = TestBed::start(&["up", "--workers", "1", "--slots", &slots, "--port", "0"])?;
        bed.run(NOOP, &[("search.limit.trials", 20)])?;
        Ok(bed)
    }

    /// Starts the binary with these arguments and a data directory, and waits until its coordinator
    /// answers.
    ///
    /// # Errors
    /// It ends or does not answer in time. The error contains its output.
    pub fn start(arguments: &[&str]) -> anyhow::Result<TestBed> {
        let folder = tempfile::tempdir()?;
        let runtime = runtime()?;
        let (child, fleet) = start(folder.path(), arguments, &runtime)?;
        Ok(TestBed {
            child,
            folder,
            fleet,
            runtime,
        })
    }

    /// Kills the process and starts the binary again in the same directory. Returns the seconds
    /// until its coordinator answered.
    ///
    /// # Errors
    /// See [`TestBed::start`].
    pub fn restart(&mut self, arguments: &[&str]) -> anyhow::Result<f64> {
        self.child.kill()?;
        self.child.wait()?;
        std::fs::remove_file(self.folder.path().join("data/address"))?;
        let began = Instant::now();
        (self.child, self.fleet) = start(self.folder.path(), arguments, &self.runtime)?;
        Ok(began.elapsed().as_secs_f64())
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Submits a spec and returns the sweep's name.
    ///
    /// # Errors
    /// The spec is invalid or refused.
    pub fn submit(&self, text: &str) -> anyhow::Result<String> {
        self.wait(self.fleet.submit(submission(text, &[])?))
    }

    /// Runs a spec, with some of its values replaced, to its end. Returns the sweep's name and the
    /// seconds from its submission until a client saw that it had ended.
    ///
    /// # Errors
    /// The sweep does not complete.
    pub fn run(&self, text: &str, values: &[(&str, u32)]) -> anyhow::Result<(String, f64)> {
        let submit = submission(text, values)?;
        let began = Instant::now();
        let name = self.wait(self.fleet.submit(submit))?;
        let path = format!("/v1/sweeps/{name}/summary");
        loop {
            let row: SweepRow = self.get(&path)?;
            match row.state {
                SweepStatus::Running => std::thread::sleep(Duration::from_millis(2)),
                SweepStatus::Completed => return Ok((name, began.elapsed().as_secs_f64())),
                state => bail!("sweep {name} is {state}: {:?}", row.reason),
            }
        }
    }

    /// The coordinator's address and token.
    ///
    /// # Errors
    /// Its files are gone.
    pub fn address_and_token(&self) -> anyhow::Result<(String, String)> {
        let read = |name: &str| std::fs::read_to_string(self.data().join(name));
        Ok((
            read("address")?.trim().to_owned(),
            read("token")?.trim().to_owned(),
        ))
    }

    /// Cancels a sweep without saving anything.
    ///
    /// # Errors
    /// There is no such sweep.
    pub fn cancel(&self, name: &str) -> anyhow::Result<()> {
        let control = ControlSweep::new(name, SweepAction::Cancel { save: false });
        self.wait(self.fleet.control_sweep(control)).map(|_| ())
    }

    /// The sweep with all its trials.
    ///
    /// # Errors
    /// There is no such sweep.
    pub fn sweep(&self, name: &str) -> anyhow::Result<SweepDocument> {
        self.get(&format!("/v1/sweeps/{name}"))
    }

    /// The document at a path.
    ///
    /// # Errors
    /// There is none, or it cannot be read.
    pub fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        let document = self.wait(self.fleet.get(path))?;
        Ok(serde_json::from_slice(&document.json)?)
    }

    fn wait<T, E: Into<anyhow::Error>>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> anyhow::Result<T> {
        self.runtime.block_on(request).map_err(Into::into)
    }
}

impl Drop for TestBed {
    fn drop(&mut self) {
        end(&mut self.child);
    }
}

fn start(folder: &Path, arguments: &[&str], runtime: &Runtime) -> anyhow::Result<(Child, Fleet)> {
    let data = folder.join("data");
    let log_path = folder.join("log");
    let log = std::fs::File::create(&log_path)?;
    let mut child = bonfire(arguments)?
        .arg("--data")
        .arg(&data)
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    let began = Instant::now();
    loop {
        if let Some(fleet) = runtime.block_on(answering(&data)) {
            return Ok((child, fleet));
        }
        let problem = match child.try_wait()? {
            Some(status) => format!("ended with {status}"),
            None if began.elapsed() > START_MAX => format!("did not answer within {START_MAX:?}"),
            None => {
                std::thread::sleep(Duration::from_millis(2));
                continue;
            }
        };
        end(&mut child);
        let log = std::fs::read_to_string(&log_path).unwrap_or_default();
        bail!("bonfire {arguments:?} {problem}:\n{log}");
    }
}

/// Asks a process to end, and kills it if it does not.
fn end(child: &mut Child) {
    let began = Instant::now();
    if let Ok(pid) = i32::try_from(child.id()) {
        // This only fails if the process has already ended.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    while began.elapsed() < END_MAX {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let _ = child.kill();
    let _ = child.wait();
}

async fn answering(data: &Path) -> Option<Fleet> {
    let address = std::fs::read_to_string(data.join("address")).ok()?;
    let token = Token::read(&data.join("token")).ok()?;
    let fleet = Fleet::at(address.trim(), &token).ok()?;
    fleet.hello().await.ok().map(|_| fleet)
}

/// Prepares a spec for submission, with some of its values replaced.
///
/// # Errors
/// The spec is invalid.
pub fn submission(text: &str, values: &[(&str, u32)]) -> anyhow::Result<Submit> {
    let values = values
        .iter()
        .map(|(path, v)| (path.to_string(), v.to_string()));
    let spec = match check(text.as_bytes(), &values.collect::<Vec<_>>()) {
        Ok(spec) => spec,
        Err(problems) => bail!("{}", render_problems(&problems, "spec", text.as_bytes())),
    };
    // The time in nanoseconds makes each submission unique.
    let request = SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos() as u64;
    Ok(Submit {
        request_id: request,
        name: spec.name.clone(),
        spec: spec.canonical(),
        dataset: None,
        fixed_name: false,
        origin: bonfire_domain::model::origin::Origin::default(),
    })
}

/// 1,000 trials that train nothing.
pub const NOOP: &str = include_str!("../specs/noop.yaml");
/// A single trial that trains nothing.
pub const ONE_NOOP: &str = include_str!("../specs/one-noop.yaml");
/// 1,000 programs that each end immediately.
pub const PROGRAM: &str = include_str!("../specs/program.yaml");
/// One trial that a benchmark takes as if it were a worker.
pub const HELD_TRIAL: &str = include_str!("../specs/held-trial.yaml");

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_specs_are_valid() {
        for text in [NOOP, ONE_NOOP, HELD_TRIAL, PROGRAM] {
            assert!(submission(text, &[]).is_ok(), "{text}");
        }
        let values = [("search.limit.trials", 40), ("env.SECONDS_EACH", 1)];
        let spec = submission(PROGRAM, &values).unwrap().spec;
        for replaced in [r#""trials":40"#, r#""SECONDS_EACH":"1""#] {
            assert!(spec.contains(replaced), "{spec}");
        }
        assert!(submission("kind: sweep", &[]).is_err());
    }
}
