//! The programs that run containers. The agent chooses one and checks that it answers, and the
//! executor uses it.

mod nested;

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::nested::OwnContainer;

const ENGINE_VARIABLE: &str = "BONFIRE_CONTAINER_ENGINE";
const OPTIONS_VARIABLE: &str = "BONFIRE_CONTAINER_OPTIONS";
/// The timeout for all commands that do not pull or load an image.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// Time between two checks whether a command has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// A program that runs containers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Runtime {
    Apptainer,
    Podman,
    Docker,
}

/// A runtime that has answered, and how it is set up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Engine {
    pub runtime: Runtime,
    /// The operator's options for each container.
    pub options: Vec<String>,
    /// Whether it runs without root. Root in its containers is then the worker's user.
    pub is_rootless: bool,
    /// Whether another process starts the containers, so that they inherit nothing from this one.
    pub has_daemon: bool,
    /// Set if this process runs in one of its containers.
    pub around: Option<OwnContainer>,
}

/// What a command has printed if it has succeeded, and otherwise its error.
pub type Answer = Result<String, String>;

impl Runtime {
    /// The operator's choice, or else the first that this machine has.
    fn choose(chosen: &str, is_installed: impl Fn(&str) -> bool) -> Result<Runtime, String> {
        let mut all = [Runtime::Apptainer, Runtime::Podman, Runtime::Docker].into_iter();
        if chosen.is_empty() {
            let none =
                "image needs apptainer, podman or docker, and none of them is in the PATH here";
            return all
                .find(|one| is_installed(one.program()))
                .ok_or_else(|| none.to_owned());
        }
        match all.find(|one| one.program() == chosen) {
            Some(runtime) if is_installed(chosen) => Ok(runtime),
            Some(_) => Err(format!("{ENGINE_VARIABLE}: {chosen} is not in the PATH")),
            None => Err(format!(
                "{ENGINE_VARIABLE} is {chosen:?}: write apptainer, podman or docker"
            )),
        }
    }

    /// Whether the processes in a container are not descendants of the one that has started it.
    pub fn is_detached(self) -> bool {
        self != Runtime::Apptainer
    }

    pub fn program(self) -> &'static str {
        match self {
            Runtime::Apptainer => "apptainer",
            Runtime::Podman => "podman",
            Runtime::Docker => "docker",
        }
    }

    /// The runtime gets the worker's environment, which has its settings and the passwords of
    /// registries.
    pub fn command(self) -> Command {
        let mut command = Command::new(self.program());
        command.env_remove("BONFIRE_TOKEN").stdin(Stdio::null());
        command
    }

    /// Runs a command that takes only a moment.
    ///
    /// # Errors
    /// It cannot be started, or does not end.
    pub fn ask(self, arguments: &[impl AsRef<OsStr>]) -> Result<Answer, String> {
        let mut command = self.command();
        let began = Instant::now();
        command.args(arguments);
        let program = self.program();
        let seconds = ANSWER_MAX.as_secs();
        let answer = run(command, &|| began.elapsed() < ANSWER_MAX);
        answer.map_err(|error| match error.kind() {
            io::ErrorKind::TimedOut => format!("{program} has not answered within {seconds} s"),
            _ => format!("cannot start {program}: {error}"),
        })
    }

    /// Like [`Runtime::ask`], for a command that only fails if the engine does not work.
    pub fn expect_answer(self, arguments: &[&str]) -> Result<String, String> {
        let failed = |error| format!("{} does not work: {error}", self.program());
        self.ask(arguments)?.map_err(failed)
    }

    /// Removes a container at once, also one that runs or is paused.
    pub fn remove(self, name: &str) -> Result<Answer, String> {
        // Podman's `rm --force` would wait for the stop timeout. `kill` fails for a container that
        // is not running, which does no harm.
        let _ = self.ask(&["kill", name])?;
        self.ask(&["rm", "--force", "--volumes", name])
    }
}

impl Engine {
    /// Chooses the runtime, checks that it answers, and reads its setup. Blocks until the timeout
    /// if it hangs.
    ///
    /// # Errors
    /// Why no container can run here.
    pub fn connect() -> Result<Engine, String> {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let path = std::env::var_os("PATH").unwrap_or_default();
        let is_installed =
            |name: &str| std::env::split_paths(&path).any(|folder| folder.join(name).is_file());
        let runtime = Runtime::choose(&variable(ENGINE_VARIABLE), is_installed)?;
        let options = shlex::split(&variable(OPTIONS_VARIABLE));
        let mut engine = Engine {
            options: options
                .ok_or_else(|| format!("{OPTIONS_VARIABLE} has a quote that is not closed"))?,
            ..Engine::plain(runtime)
        };
        if runtime.is_detached() {
            // Without a daemon, `docker info` with a format succeeds in some versions.
            runtime.expect_answer(&["ps", "--quiet"])?;
            let info = runtime.expect_answer(&["info", "--format", "{{json .}}"])?;
            engine.read_info(&serde_json::from_str(&info).unwrap_or_default());
            engine.around = OwnContainer::find(runtime)?;
        }
        Ok(engine)
    }

    /// The default setup: run by root, directly on the machine, and without options.
    pub fn plain(runtime: Runtime) -> Engine {
        Engine {
            runtime,
            options: Vec::new(),
            is_rootless: false,
            has_daemon: runtime == Runtime::Docker,
            around: None,
        }
    }

    fn read_info(&mut self, info: &Value) {
        // The command `docker` may be Podman, too.
        if let Some(podman) = info.get("host") {
            self.is_rootless = podman["security"]["rootless"] == true;
            self.has_daemon = podman["serviceIsRemote"] == true;
        } else if let Some(options) = info["SecurityOptions"].as_array() {
            self.is_rootless = options.iter().any(|option| option == "name=rootless");
        }
    }

    /// The engine's path for a path of this process; `None` if the engine cannot reach it.
    pub fn source_of(&self, path: &Path) -> Option<PathBuf> {
        match &self.around {
            Some(around) => around.outside(&path.canonicalize().ok()?),
            None => Some(path.to_owned()),
        }
    }
}

/// Runs a command, and kills it if `may_wait` returns false.
///
/// # Errors
/// It cannot be started, or was killed ([`io::ErrorKind::TimedOut`]).
#[allow(unsafe_code)]
pub fn run(mut command: Command, may_wait: &dyn Fn() -> bool) -> io::Result<Answer> {
    // Files instead of pipes, which a process that the command leaves behind would keep open.
    let file = || memfd_create(c"output", MFdFlags::MFD_CLOEXEC).map(File::from);
    let mut printed = file()?;
    let mut errors = file()?;
    command.stdout(printed.try_clone()?);
    command.stderr(errors.try_clone()?).process_group(0);

    // SAFETY: the closure only makes a system call. It kills the command when this thread ends.
    unsafe { command.pre_exec(|| Ok(set_pdeathsig(Signal::SIGKILL)?)) };
    let mut child = command.spawn()?;
    drop(command); // closes this copy of its input
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if !may_wait() {
            let _ = child.kill().and_then(|()| child.wait()); // it may have just ended
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(CHECK_INTERVAL);
    };

    let read = |file: &mut File| {
        let mut bytes = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut bytes)?;
        io::Result::Ok(String::from_utf8_lossy(&bytes).into_owned())
    };

    if status.success() {
        return read(&mut printed).map(Ok);
    }

    let errors = read(&mut errors)?;
    let words: Vec<&str> = errors.split_whitespace().collect();
    Ok(Err(if words.is_empty() {
        status.to_string()
    } else {
        words.join(" ")
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_operator_chooses_among_the_installed_runtimes() {
        let choose = |chosen| Runtime::choose(chosen, |name| name != "apptainer");
        assert_eq!(choose(""), Ok(Runtime::Podman));
        assert_eq!(choose("docker"), Ok(Runtime::Docker));
        assert!(choose("apptainer").unwrap_err().contains("not in the PATH"));
        assert!(choose("Docker").unwrap_err().contains(ENGINE_VARIABLE));
    }

    #[test]
    fn rootless_engines_are_recognised() {
        let podman = json!({ "host": { "security": { "rootless": true } } });
        let docker = json!({ "SecurityOptions": ["name=seccomp", "name=rootless"] });
        for (info, expected) in [
            (podman, (true, false)),
            (docker, (true, true)),
            (json!({ "SecurityOptions": null }), (false, true)),
        ] {
            let mut engine = Engine::plain(Runtime::Docker);
            engine.read_info(&info);
            assert_eq!((engine.is_rootless, engine.has_daemon), expected);
        }
    }

    #[test]
    fn a_command_that_hangs_is_given_up() {
        let mut command = Command::new("sleep");
        command.arg("900");
        let error = run(command, &|| false).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
