//! The command that runs a program in a container.
//!
//! The container shares the network and the process ids of the worker, and has the attempt's
//! folders at the same paths. So addresses and paths work as without it. With Docker and Podman,
//! the executor is not the program's parent, so a launcher in the container passes on signals and
//! reports the exit status (`launcher.sh`).

pub mod image;
mod owner;
pub mod paths;
pub mod runtime;
mod serving;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::{Gid, getgroups};

use self::image::Image;
use crate::container::runtime::{Engine, Runtime};
use crate::locked_memory;
use crate::variables::METRICS;

pub use self::owner::{Owner, launcher_folder};

pub const LAUNCHER: &str = include_str!("container/launcher.sh");
const START: &str = include_str!("container/start.sh");
/// The seconds that `docker stop` gives a trial to save.
const STOP_SECONDS: u32 = 120;
const INFINIBAND: &str = "/dev/infiniband";
/// Variables with these prefixes would also change what Docker and Podman do themselves.
const READ_BY_RUNTIME: [&str; 7] = [
    "HOME",
    "PATH",
    "TMPDIR",
    "LD_",
    "XDG_",
    "DOCKER_",
    "CONTAINER",
];

/// What a program gets in its container.
pub struct Container<'a> {
    pub engine: &'a Engine,
    pub image: &'a Image,
    pub variables: &'a BTreeMap<String, String>,
    /// Names of the variables whose values must not be in the arguments of a command.
    pub secrets: &'a [String],
    /// Files and folders of the machine, and whether the program may change them.
    pub mounts: Vec<(PathBuf, bool)>,
    pub work: &'a Path,
    pub home: &'a Path,
    /// The folder with the Python module.
    pub python: PathBuf,
    /// The first of its GPUs, such as `cuda:0`. The variables select among the GPUs of this kind.
    pub gpu: Option<&'a str>,
    /// Empty: all.
    pub cores: Vec<usize>,
    pub memory_bytes_max: Option<u64>,
    /// The ids of the worker's user and group.
    pub user: (u32, u32),
    /// Further options for Docker and Podman.
    pub options: Vec<String>,
}

/// The options with which a container of Docker or Podman may lock memory and use InfiniBand.
/// Apptainer needs none.
pub fn options_for_nccl(engine: &Engine, has_gpu: bool) -> Vec<String> {
    let mut options = Vec::new();
    // Without a daemon, the container inherits the limit. Also, any `--ulimit` makes Podman ignore
    // the limits in its configuration.
    if engine.has_daemon {
        // A daemon that cannot raise the limit would refuse to start the container.
        let may_raise = !engine.is_rootless && locked_memory::may_root_raise();
        let limit = locked_memory::bytes_max().filter(|_| !may_raise);
        let limit = limit.map_or("-1".to_owned(), |bytes| bytes.to_string());
        options.push(format!("--ulimit=memlock={limit}:{limit}"));
    }
    if has_gpu && Path::new(INFINIBAND).exists() {
        options.push(format!("--device={INFINIBAND}"));
    }
    options
}

/// A script without its comments. It becomes an argument, so `ps` shows all of it.
pub fn shortened(script: &str) -> String {
    let lines: Vec<&str> = script
        .lines()
        .map(str::trim_start)
        .filter(|line| !line.starts_with('#'))
        .collect();
    lines.join("\n")
}

impl Container<'_> {
    /// - `spool`: the folder of the attempt. `None` for a program that serves a model: it needs its
    ///   standard input, and has no launcher.
    pub fn command(&self, program: &[String], spool: Option<&Path>) -> Command {
        let mut command = self.engine.runtime.command();
        match self.engine.runtime {
            Runtime::Apptainer => self.add_for_apptainer(&mut command),
            Runtime::Podman | Runtime::Docker => self.add_for_docker(&mut command, spool),
        }
        command
            .args(["-c", &shortened(START), "sh"])
            .arg(&self.python);
        if self.variables.contains_key("HOME") {
            command.args(["", ""]);
        } else {
            command.args([&self.image.home, &self.image.user]);
        }
        command.args(program);
        command
    }

    fn add_for_apptainer(&self, command: &mut Command) {
        // If the executor is killed, Apptainer's own processes are found by this variable, too.
        command.envs(self.variables.get_key_value(METRICS));
        command.args(["--silent", "exec", "--cleanenv", "--no-eval"]);
        if self.user.0 == 0 {
            // Otherwise root needs all capabilities, which it lacks inside another container. For
            // other users, Apptainer decides.
            command.arg("--userns");
        }
        command.args(
            self.gpu
                .map(|gpu| if is_amd(gpu) { "--rocm" } else { "--nv" }),
        );
        self.add_mounts(command);
        command.arg("--home").arg(self.home);
        command.arg("--pwd").arg(self.work);
        for (name, value) in self.variables {
            command.env(format!("APPTAINERENV_{name}"), value);
        }
        command.args(&self.engine.options);
        command.args([&self.image.name, "/bin/sh"]);
    }

    fn add_for_docker(&self, command: &mut Command, spool: Option<&Path>) {
        let engine = self.engine;
        // The image's HEALTHCHECK would run in the container, and count as a process of the
        // program.
        command.args(["run", "--rm", "--no-healthcheck"]);

        // If the worker is itself in a container, the program joins the namespaces of that one.
        let around = engine.around.as_ref();
        let sharing = around.filter(|own| own.shares_ipc);
        for (kind, own) in [("network", around), ("ipc", sharing), ("pid", around)] {
            let place = own.map_or("host".to_owned(), |own| format!("container:{}", own.id));
            command.arg(format!("--{kind}={place}"));
        }

        match spool {
            Some(spool) => {
                let owner = Owner::of(spool.parent().unwrap_or(spool));
                command.arg(format!("--name={}", owner.name(spool)));
                command.arg(format!("--label={}", owner.label()));
                command.arg(format!("--stop-timeout={STOP_SECONDS}"));
                command.arg("--stop-signal=SIGWINCH")
            }
            None => command.arg("--interactive"),
        };

        // Otherwise SELinux would deny access to the mounted folders.
        command.arg("--security-opt=label=disable");
        self.add_user(command);
        if engine.has_daemon {
            command.args(
                self.memory_bytes_max
                    .map(|bytes| format!("--memory={bytes}")),
            );
            let cores: Vec<String> = self.cores.iter().map(usize::to_string).collect();
            // A rootless daemon rarely has the cpuset controller.
            let has_cores = !cores.is_empty() && !engine.is_rootless;
            command.args(has_cores.then(|| format!("--cpuset-cpus={}", cores.join(","))));
        }

        command.args::<&[&str], _>(match (self.gpu.map(is_amd), engine.runtime) {
            (None, _) => &[],
            (Some(false), Runtime::Docker) => &["--gpus=all"],
            (Some(false), _) => &["--device=nvidia.com/gpu=all"],
            (Some(true), Runtime::Docker) => &[
                "--device=/dev/kfd",
                "--device=/dev/dri",
                "--group-add=video",
            ],
            (Some(true), _) => &["--device=/dev/kfd", "--device=/dev/dri"],
        });

        command.args(&self.options);
        self.add_mounts(command);
        command.arg("--workdir").arg(self.work);
        command.arg(format!("--env=HOME={}", self.home.display()));
        for (name, value) in self.variables {
            let is_read = READ_BY_RUNTIME.iter().any(|start| name.starts_with(start));
            if is_read && !self.secrets.contains(name) {
                command.arg(format!("--env={name}={value}"));
            } else {
                // All users of the machine can read the arguments.
                command.arg(format!("--env={name}")).env(name, value);
            }
        }

        command.args(&engine.options);
        command.args(["--entrypoint=/bin/sh", &self.image.name]);
        if let Some(spool) = spool {
            command.args(["-c", &shortened(LAUNCHER), "sh"]);
            command.arg(launcher_folder(spool)).arg("/bin/sh");
        }
    }

    /// The program runs as the worker's user, with all its groups.
    fn add_user(&self, command: &mut Command) {
        let engine = self.engine;
        if engine.is_rootless {
            // In a rootless container, root is the worker's user. The worker's groups have no ids
            // there, so they can only be inherited.
            command.arg("--user=0:0");
            command.args((!engine.has_daemon).then_some("--group-add=keep-groups"));
            return;
        }
        let (user, group) = self.user;
        command.arg(format!("--user={user}:{group}"));
        command.args(own_groups().iter().map(|id| format!("--group-add={id}")));
        // The image's /etc/passwd may lack this id. Without the variable, `getpass.getuser` then
        // fails, which PyTorch calls.
        if user != 0 && !self.variables.contains_key("USER") {
            command.arg("--env=USER=bonfire");
        }
    }

    /// All three runtimes read the option as a row of CSV.
    fn add_mounts(&self, command: &mut Command) {
        for (path, is_writable) in &self.mounts {
            let source = self.engine.source_of(path).unwrap_or_else(|| path.clone());
            let quoted = |path: &Path| path.display().to_string().replace('"', "\"\"");
            let source = quoted(&source);
            let path = quoted(path);
            let access = if *is_writable { "" } else { ",ro" };
            command.arg(format!(
                "--mount=type=bind,\"source={source}\",\"destination={path}\"{access}"
            ));
        }
    }
}

/// The supplementary groups of this process.
fn own_groups() -> Vec<Gid> {
    getgroups().unwrap_or_default()
}

fn is_amd(gpu: &str) -> bool {
    gpu.starts_with("rocm:")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares the arguments up to the launcher, and the variables of the runtime.
    #[track_caller]
    fn check(runtime: Runtime, gpu: &str, arguments: &str, variables: &str) {
        let pairs = [("KEY", "hunter2"), ("PATH", "/app")];
        let container = Container {
            engine: &Engine {
                options: vec!["--own".to_owned()],
                ..Engine::plain(runtime)
            },
            image: &Image {
                name: "IMAGE".to_owned(),
                user: "app".to_owned(),
                ..Image::default()
            },
            variables: &pairs
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
            secrets: &["KEY".to_owned()],
            mounts: vec![("/s".into(), true), ("/a,\"b".into(), false)],
            work: Path::new("/s/work"),
            home: Path::new("/s/home"),
            python: "/py".into(),
            gpu: Some(gpu),
            cores: vec![2, 3],
            memory_bytes_max: Some(1 << 30),
            user: (1_000, 100),
            options: Vec::new(),
        };
        let command = container.command(&["train".to_owned(), "a b".to_owned()], None);
        let found: Vec<&str> = command.get_args().map(|a| a.to_str().unwrap()).collect();
        let (found, rest) = found.split_at(found.len() - 8);

        let start = shortened(START);
        assert_eq!(rest, ["-c", &start, "sh", "/py", "", "app", "train", "a b"]);
        let groups: Vec<String> = own_groups()
            .into_iter()
            .map(|id| format!(" --group-add={id}"))
            .collect();
        let arguments = arguments.replace(" GROUPS", &groups.concat());
        let mounts = r#"--mount=type=bind,"source=/s","destination=/s" --mount=type=bind,"source=/a,""b","destination=/a,""b",ro"#;
        assert_eq!(found.join(" "), arguments.replace("MOUNTS", mounts));
        let found = command
            .get_envs()
            .filter_map(|(name, value)| Some(format!("{}={}", name.display(), value?.display())));
        assert_eq!(found.collect::<Vec<_>>().join(" "), variables);
    }

    #[test]
    fn each_runtime_has_its_command() {
        check(
            Runtime::Apptainer,
            "rocm:0",
            "--silent exec --cleanenv --no-eval --rocm MOUNTS --home /s/home --pwd /s/work --own IMAGE /bin/sh",
            "APPTAINERENV_KEY=hunter2 APPTAINERENV_PATH=/app",
        );
        let start = "run --rm --no-healthcheck --network=host --ipc=host --pid=host --interactive --security-opt=label=disable --user=1000:100 GROUPS --env=USER=bonfire";
        let end = "MOUNTS --workdir /s/work --env=HOME=/s/home --env=KEY --env=PATH=/app --own --entrypoint=/bin/sh IMAGE";
        let docker = format!("{start} --memory=1073741824 --cpuset-cpus=2,3 --gpus=all {end}");
        check(Runtime::Docker, "cuda:0", &docker, "KEY=hunter2");
        let podman = format!("{start} --device=nvidia.com/gpu=all {end}");
        check(Runtime::Podman, "cuda:0", &podman, "KEY=hunter2");
    }

    #[test]
    fn a_rootless_daemon_allows_the_locked_memory_that_a_shell_may_have() {
        let shell = Command::new("sh").args(["-c", "ulimit -H -l"]).output();
        let kib = String::from_utf8(shell.unwrap().stdout).unwrap();
        let limit = kib.trim().parse::<i64>().map_or(-1, |kib| kib * 1_024);
        let expected = format!("--ulimit=memlock={limit}:{limit}");
        let mut docker = Engine::plain(Runtime::Docker);
        docker.is_rootless = true;
        assert_eq!(options_for_nccl(&docker, false), [expected]);
        assert!(options_for_nccl(&Engine::plain(Runtime::Podman), false).is_empty());
    }
}
