//! The command that runs a program in a container.
//!
//! The container shares the network and the process ids of the machine, and has the attempt's folders at the same paths. So addresses,
//! signals and paths work as without it.

mod image;
mod serving;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::machine::locked_memory;
use crate::protocol::leftovers::METRICS;
use crate::protocol::runtime::Runtime;

pub use image::{ImageSource, Images};

/// Adds its first argument to the `PYTHONPATH` of the image, and runs the others.
const LAUNCHER: &str = r#"export PYTHONPATH="${PYTHONPATH:+$PYTHONPATH:}$1"; shift; exec "$@""#;
/// Folders that an image has itself. Paths in them are not mounted.
const SYSTEM_FOLDERS: [&str; 12] = [
    "/bin", "/dev", "/etc", "/lib", "/lib64", "/opt", "/proc", "/run", "/sbin", "/sys", "/usr",
    "/var",
];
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
    pub runtime: Runtime,
    /// What the runtime calls the image.
    pub image: &'a str,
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

impl Runtime {
    /// The runtime gets the worker's environment, which has its settings and the passwords of registries.
    fn command(self) -> Command {
        Command::new(self.program())
    }

    /// The options with which a container of Docker or Podman may lock memory and use InfiniBand. Apptainer needs none.
    pub(super) fn options_for_nccl(self, has_gpu: bool) -> Vec<String> {
        let variable = |name: &str| std::env::var(name).unwrap_or_default();
        let own_socket = format!("{}/docker.sock", variable("XDG_RUNTIME_DIR"));
        let is_rootless =
            variable("DOCKER_HOST").contains("/run/user/") || Path::new(&own_socket).exists();
        // In a user namespace, as in an unprivileged LXC container, not even root may raise a limit.
        let users = std::fs::read_to_string("/proc/self/uid_map");
        let is_in_namespace = users.is_ok_and(|map| !map.contains(&u32::MAX.to_string()));
        // Only a daemon of root can allow more than the worker has. Other runtimes would refuse to start the container.
        let has_daemon = self == Runtime::Docker && !is_rootless && !is_in_namespace;
        let limit = locked_memory::bytes_max().filter(|_| !has_daemon);
        let limit = limit.map_or("-1".to_owned(), |bytes| bytes.to_string());
        let mut options = vec![format!("--ulimit=memlock={limit}:{limit}")];
        if has_gpu && Path::new(INFINIBAND).exists() {
            options.push(format!("--device={INFINIBAND}"));
        }
        options
    }
}

/// The files and folders of this machine that the values of variables name.
pub fn named_paths<'a>(values: impl Iterator<Item = &'a String>) -> Vec<PathBuf> {
    let is_mounted = |path: &PathBuf| {
        let is_of_system = SYSTEM_FOLDERS.iter().any(|folder| path.starts_with(folder));
        path.is_absolute() && path.parent().is_some() && !is_of_system && path.exists()
    };
    let mut paths: Vec<PathBuf> = values.map(PathBuf::from).filter(is_mounted).collect();
    paths.sort();
    paths.dedup();
    paths
}

impl Container<'_> {
    pub fn command(&self, program: &[String]) -> Command {
        self.build(program, false)
    }

    /// - `has_input`: whether the program reads its standard input.
    fn build(&self, program: &[String], has_input: bool) -> Command {
        let mut command = self.runtime.command();
        // If the executor is killed, the runtime's own processes are found by this variable, too.
        command.envs(self.variables.get_key_value(METRICS));
        match self.runtime {
            Runtime::Apptainer => self.add_for_apptainer(&mut command),
            Runtime::Podman | Runtime::Docker => self.add_for_docker(&mut command, has_input),
        }
        command.args(["-c", LAUNCHER, "sh"]).arg(&self.python);
        command.args(program);
        command
    }

    fn add_for_apptainer(&self, command: &mut Command) {
        command.args(["--silent", "exec", "--cleanenv", "--no-eval"]);
        if self.user.0 == 0 {
            // Otherwise root needs all capabilities, which it lacks inside another container. For other users, Apptainer decides.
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
        command.args([self.image, "/bin/sh"]);
    }

    fn add_for_docker(&self, command: &mut Command, has_input: bool) {
        let is_docker = self.runtime == Runtime::Docker;
        command.args(["run", "--rm", "--network=host", "--ipc=host", "--pid=host"]);
        command.args(has_input.then_some("--interactive"));
        // Otherwise SELinux would deny access to the mounted folders.
        command.arg("--security-opt=label=disable");
        if is_docker {
            // A daemon starts the container, so it inherits nothing from the executor. In Podman's, root is the worker's user.
            command.arg(format!("--user={}:{}", self.user.0, self.user.1));
            command.args(
                self.memory_bytes_max
                    .map(|bytes| format!("--memory={bytes}")),
            );
            let cores: Vec<String> = self.cores.iter().map(usize::to_string).collect();
            command.args((!cores.is_empty()).then(|| format!("--cpuset-cpus={}", cores.join(","))));
        }
        command.args::<&[&str], _>(match (self.gpu.map(is_amd), is_docker) {
            (None, _) => &[],
            (Some(false), true) => &["--gpus=all"],
            (Some(false), false) => &["--device=nvidia.com/gpu=all"],
            (Some(true), true) => &[
                "--device=/dev/kfd",
                "--device=/dev/dri",
                "--group-add=video",
            ],
            (Some(true), false) => &[
                "--device=/dev/kfd",
                "--device=/dev/dri",
                "--group-add=keep-groups",
            ],
        });
        command.args(&self.options);
        self.add_mounts(command);
        command.arg("--workdir").arg(self.work);
        command.arg(format!("--env=HOME={}", self.home.display()));
        for (name, value) in self.variables {
            let is_read = READ_BY_RUNTIME.iter().any(|start| name.starts_with(start));
            match is_read && !self.secrets.contains(name) {
                true => command.arg(format!("--env={name}={value}")),
                // All users of the machine can read the arguments.
                false => command.arg(format!("--env={name}")).env(name, value),
            };
        }
        command.args(["--entrypoint=/bin/sh", self.image]);
    }

    /// All three runtimes read the option as a row of CSV.
    fn add_mounts(&self, command: &mut Command) {
        for (path, is_writable) in &self.mounts {
            let path = path.display().to_string().replace('"', "\"\"");
            let access = if *is_writable { "" } else { ",ro" };
            command.arg(format!(
                "--mount=type=bind,\"source={path}\",\"destination={path}\"{access}"
            ));
        }
    }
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
            runtime,
            image: "IMAGE",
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
        let command = container.command(&["train".to_owned(), "a b".to_owned()]);
        let found: Vec<&str> = command.get_args().map(|a| a.to_str().unwrap()).collect();
        let (found, rest) = found.split_at(found.len() - 6);
        assert_eq!(rest, ["-c", LAUNCHER, "sh", "/py", "train", "a b"]);
        let mounts = r#"--mount=type=bind,"source=/s","destination=/s" --mount=type=bind,"source=/a,""b","destination=/a,""b",ro"#;
        assert_eq!(found.join(" "), arguments.replace("MOUNTS", mounts));
        let found = command.get_envs();
        let found =
            found.map(|(name, value)| format!("{}={}", name.display(), value.unwrap().display()));
        assert_eq!(found.collect::<Vec<_>>().join(" "), variables);
    }

    #[test]
    fn each_runtime_has_its_command() {
        check(
            Runtime::Apptainer,
            "rocm:0",
            "--silent exec --cleanenv --no-eval --rocm MOUNTS --home /s/home --pwd /s/work IMAGE /bin/sh",
            "APPTAINERENV_KEY=hunter2 APPTAINERENV_PATH=/app",
        );
        let start = "run --rm --network=host --ipc=host --pid=host --security-opt=label=disable";
        let end = "MOUNTS --workdir /s/work --env=HOME=/s/home --env=KEY --env=PATH=/app --entrypoint=/bin/sh IMAGE";
        let docker = format!(
            "{start} --user=1000:100 --memory=1073741824 --cpuset-cpus=2,3 --gpus=all {end}"
        );
        check(Runtime::Docker, "cuda:0", &docker, "KEY=hunter2");
        let podman = format!("{start} --device=nvidia.com/gpu=all {end}");
        check(Runtime::Podman, "cuda:0", &podman, "KEY=hunter2");
    }

    #[test]
    fn podman_allows_the_locked_memory_that_a_shell_may_have() {
        let shell = Command::new("sh").args(["-c", "ulimit -H -l"]).output();
        let kib = String::from_utf8(shell.unwrap().stdout).unwrap();
        let limit = kib.trim().parse::<i64>().map_or(-1, |kib| kib * 1_024);
        let expected = format!("--ulimit=memlock={limit}:{limit}");
        assert_eq!(Runtime::Podman.options_for_nccl(false), [expected]);
    }

    #[test]
    fn folders_of_the_system_are_not_mounted() {
        let data = tempfile::tempdir_in("/tmp").unwrap();
        let named = data.path().to_str().unwrap();
        let values = [named, "/", "/usr/lib", "src", "/no/such/folder", named].map(str::to_owned);
        assert_eq!(named_paths(values.iter()), [data.path()]);
    }
}
