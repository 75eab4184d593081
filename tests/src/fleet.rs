//! A fleet of real processes in a temporary directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::hold::Hold;
use crate::procs::{LIMIT, children, marked, wait_for};

/// The binary under test.
///
/// # Panics
/// `BONFIRE_BIN` is not set. `scripts/test.sh` builds the binary and sets it.
pub fn bonfire() -> PathBuf {
    let path = std::env::var_os("BONFIRE_BIN").expect("BONFIRE_BIN names the binary under test");
    PathBuf::from(path)
}

/// The root of the repository, found from the working directory, which is the package's folder in
/// tests. The path at compile time may be that of another checkout, because checkouts can share a
/// target folder.
///
/// # Panics
/// The working directory does not exist.
pub fn repository() -> PathBuf {
    let here = std::env::current_dir().expect("the working directory is there");
    here.parent().map(Path::to_path_buf).unwrap_or_default()
}

/// Writes a spec into a directory and returns its path.
pub fn spec_file(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("the temporary directory is writable");
    path
}

/// The result of a command.
#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Outcome {
    fn from(output: Output) -> Outcome {
        Outcome {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// The document on stdout.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }

    /// Checks the exit code.
    #[track_caller]
    pub fn exits(self, code: i32) -> Outcome {
        assert_eq!(self.code, Some(code), "{self:?}");
        self
    }
}

const CONFIGURATION: &str = "coordinator.toml";
/// Environment variable by which the processes of a fleet are found.
const MARK: &str = "BONFIRE_TEST_FLEET";

/// A coordinator and workers as separate processes. All of them are ended when it is dropped.
pub struct Fleet {
    pub dir: TempDir,
    /// Value of [`MARK`].
    mark: String,
    port: Option<u16>,
    coordinator: Option<Child>,
    /// `None` for workers that are not running.
    workers: Vec<Option<Child>>,
    /// Number of slots of each worker.
    slots: u16,
    /// An environment variable of the next process.
    variable: Option<(&'static str, String)>,
}

impl Fleet {
    /// An empty directory, without processes.
    pub fn new() -> Fleet {
        let dir = tempfile::tempdir().expect("a temporary directory can be made");
        let mark = dir.path().display().to_string();
        Fleet {
            dir,
            mark,
            port: None,
            coordinator: None,
            workers: Vec::new(),
            slots: 1,
            variable: None,
        }
    }

    /// Starts a coordinator and `workers` workers with `slots` slots each.
    pub fn start(workers: usize, slots: u16) -> Fleet {
        Fleet::configured("", workers, slots)
    }

    /// Same as [`Fleet::start`], with `text` as the configuration file of the coordinator.
    pub fn configured(text: &str, workers: usize, slots: u16) -> Fleet {
        Fleet::prepared(text, workers, slots, |_| {})
    }

    /// Same as [`Fleet::configured`], but calls `prepare` with the path of the data directory
    /// first.
    pub fn prepared(text: &str, workers: usize, slots: u16, prepare: impl FnOnce(&Path)) -> Fleet {
        let mut fleet = Fleet::new();
        prepare(&fleet.data());
        fleet.slots = slots;
        spec_file(fleet.dir.path(), CONFIGURATION, text);
        fleet.start_coordinator();
        for at in 0..workers {
            fleet.workers.push(None);
            fleet.start_worker(at);
        }
        fleet
    }

    pub fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// A command for this fleet's data directory, marked so that its processes can be found.
    pub fn command<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Command {
        let mut command = Command::new(bonfire());
        command
            .args(arguments)
            .arg("--data")
            .arg(self.data())
            .current_dir(self.dir.path())
            .env(MARK, &self.mark)
            .env("BONFIRE_HOLD", self.dir.path())
            .env_remove("BONFIRE_COORDINATOR")
            .stdin(Stdio::null());
        command
    }

    /// Runs a command to its end.
    #[track_caller]
    pub fn run<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> Outcome {
        let output = self.command(arguments).output();
        Outcome::from(output.expect("the binary under test starts"))
    }

    fn spawn(&self, arguments: &[&str]) -> Child {
        let log = |name: &str| {
            let path = self.dir.path().join(format!("{}-{name}.log", arguments[0]));
            let file = std::fs::OpenOptions::new()
                .create(true)
                .append(true)
                .open(path);
            Stdio::from(file.expect("the temporary directory is writable"))
        };
        self.command(arguments)
            .envs(self.variable.clone())
            .stdout(log("out"))
            .stderr(log("err"))
            .spawn()
            .expect("the binary under test starts")
    }

    pub fn start_coordinator(&mut self) {
        // The first start picks a free port. A restart uses the same one, as a service would.
        let port = self.port.unwrap_or(0).to_string();
        let address = self.data().join("address");
        let _ = std::fs::remove_file(&address);
        let mut arguments = vec!["coordinator", "--port", &port];
        if self.dir.path().join(CONFIGURATION).exists() {
            arguments.extend(["--config", CONFIGURATION]);
        }
        self.coordinator = Some(self.spawn(&arguments));
        let text = wait_for("the coordinator's address", LIMIT, || {
            std::fs::read_to_string(&address)
                .ok()
                .filter(|t| t.contains(':'))
        });
        self.port = text.trim().rsplit(':').next().and_then(|p| p.parse().ok());
    }

    /// Same as [`Fleet::start_coordinator`], with an environment variable.
    pub fn start_coordinator_with(&mut self, name: &'static str, value: &str) {
        self.variable = Some((name, value.to_owned()));
        self.start_coordinator();
        self.variable = None;
    }

    /// The process id of the coordinator.
    ///
    /// # Panics
    /// There is none.
    pub fn coordinator(&self) -> u32 {
        let child = self.coordinator.as_ref();
        child.expect("the coordinator was started").id()
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port.unwrap_or(0))
    }

    /// Starts the worker with the index `at`. Its executors end at a given phase and step
    /// (`HalfSent@30`), as if they were killed.
    pub fn start_failing_worker(&mut self, at: usize, point: &str) {
        self.variable = Some(("BONFIRE_FAILPOINT", point.to_owned()));
        self.start_worker(at);
        self.variable = None;
    }

    /// Starts the worker with the index `at`.
    pub fn start_worker(&mut self, at: usize) {
        let address = self.address();
        let slots = self.slots.to_string();
        let token = self.data().join("token").display().to_string();
        let arguments = [
            "worker",
            "--coordinator",
            &address,
            "--token-file",
            &token,
            "--slots",
            &slots,
        ];
        self.workers[at] = Some(self.spawn(&arguments));
    }

    /// The stderr output of processes started with this command.
    pub fn log(&self, verb: &str) -> String {
        let path = self.dir.path().join(format!("{verb}-err.log"));
        std::fs::read_to_string(path).unwrap_or_default()
    }

    /// The names of the files in the coordinator's blob store, including unfinished ones.
    pub fn blobs(&self) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let mut folders = vec![self.data().join("blobs")];
        while let Some(folder) = folders.pop() {
            // Files may appear and disappear while they are listed.
            for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
                match entry.file_type() {
                    Ok(kind) if kind.is_dir() => folders.push(entry.path()),
                    _ => drop(names.insert(entry.file_name().to_string_lossy().into_owned())),
                }
            }
        }
        names
    }

    /// Lets no built-in model train beyond `step`.
    pub fn hold(&self, step: u64) -> Hold {
        Hold::new(self.dir.path(), step)
    }

    /// Kills the coordinator with `kill -9` and starts a new one.
    pub fn kill_coordinator(&mut self) {
        self.coordinator.iter_mut().for_each(kill_child);
        self.start_coordinator();
    }

    /// Kills a worker with `kill -9` and starts a new one.
    pub fn kill_worker(&mut self, at: usize) {
        self.workers[at].iter_mut().for_each(kill_child);
        self.start_worker(at);
    }

    /// Kills an executor of a worker with `kill -9`: number `which`, counted in a circle. Returns
    /// false if there is none.
    pub fn kill_executor(&self, at: usize, which: usize) -> bool {
        let Some(worker) = &self.workers[at] else {
            return false;
        };
        let executors = children(worker.id() as i32);
        let Some(pid) = executors.get(which % executors.len().max(1)) else {
            return false;
        };
        kill(Pid::from_raw(*pid), Signal::SIGKILL).is_ok()
    }

    /// Sends SIGTERM to a worker and waits for its end.
    #[track_caller]
    pub fn end_worker(&mut self, at: usize) {
        if let Some(child) = self.workers[at].take() {
            end(child);
        }
    }

    /// The document of `sweep show`.
    #[track_caller]
    pub fn sweep(&self, name: &str) -> Value {
        let found = self.run(["sweep", "show", name, "-o", "json"]);
        found.exits(0).json()
    }

    /// All metrics of a trial by key and step, except times.
    ///
    /// # Panics
    /// A point is there twice.
    #[track_caller]
    pub fn series(&self, trial: &str) -> BTreeMap<(String, u64), String> {
        let found = self.run(["trial", "metrics", trial, "-o", "json"]).exits(0);
        let mut all = BTreeMap::new();
        for point in found.json().as_array().expect("a list") {
            let key = point["key"].as_str().unwrap_or_default().to_owned();
            if !bonfire_domain::model::metric::measures_time_or_memory(&key) {
                let step = point["step"].as_u64().expect("a step");
                let old = all.insert((key.clone(), step), point["value"].to_string());
                assert_eq!(old, None, "{trial} has {key} at {step} twice");
            }
        }
        all
    }

    /// Waits until a sweep has ended, and returns its document.
    #[track_caller]
    pub fn finished(&self, name: &str, limit: Duration) -> Value {
        wait_for(&format!("the end of {name}"), limit, || {
            let found = self.run(["sweep", "show", name, "-o", "json"]);
            if found.code != Some(0) {
                return None;
            }
            let document = found.json();
            let state = document["state"].as_str().unwrap_or_default().to_owned();
            ["completed", "failed", "cancelled"]
                .contains(&state.as_str())
                .then_some(document)
        })
    }

    /// Ends the workers and then the coordinator, and checks that no process is left.
    #[track_caller]
    pub fn stop(mut self) {
        for at in 0..self.workers.len() {
            self.end_worker(at);
        }
        if let Some(child) = self.coordinator.take() {
            end(child);
        }
        self.nothing_left();
    }

    /// Checks that no process of this fleet is alive.
    #[track_caller]
    pub fn nothing_left(&self) {
        let mine = std::process::id() as i32;
        wait_for("every process to be gone", LIMIT, || {
            let left: Vec<i32> = marked(MARK, &self.mark)
                .into_iter()
                .filter(|p| *p != mine)
                .collect();
            left.is_empty().then_some(())
        });
    }
}

impl Default for Fleet {
    fn default() -> Fleet {
        Fleet::new()
    }
}

/// Kills a process with `kill -9` and waits for its end.
fn kill_child(child: &mut Child) {
    let _ = child.kill();
    let _ = child.wait();
}

/// Ends a process with SIGTERM.
#[track_caller]
fn end(mut child: Child) {
    let pid = Pid::from_raw(child.id() as i32);
    let _ = kill(pid, Signal::SIGTERM);
    wait_for("a process to end", LIMIT, || {
        child.try_wait().ok().flatten()
    });
}

impl Drop for Fleet {
    fn drop(&mut self) {
        let children = self.workers.iter_mut().chain([&mut self.coordinator]);
        children.flatten().for_each(kill_child);
        for pid in marked(MARK, &self.mark) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}
