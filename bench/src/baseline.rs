//! Installs other programs when a benchmark needs them, and runs the scripts in `bench/peers` that
//! measure them.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use serde::de::DeserializeOwned;

use crate::testbed::output;

const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers");
/// Keeps MLflow and Ray from reporting their use to their makers.
const NO_TELEMETRY: [(&str, &str); 2] = [
    ("MLFLOW_DISABLE_TELEMETRY", "true"),
    ("RAY_USAGE_STATS_ENABLED", "0"),
];

/// A script in `bench/peers`, and a Python that has the packages for it.
#[derive(Clone, Debug)]
pub struct Script {
    pub python: PathBuf,
    pub path: PathBuf,
}

/// Installs a program or a Python environment with `bench/peers/install.sh`, unless it is there.
/// Returns the path of the program, or of the environment's Python.
///
/// # Errors
/// It cannot be installed. The reason is on standard error.
pub fn install(name: &str) -> anyhow::Result<PathBuf> {
    let mut command = Command::new(Path::new(PEERS).join("install.sh"));
    let installed = command
        .arg(name)
        .stderr(Stdio::inherit())
        .output()
        .context("cannot start bench/peers/install.sh")?;
    ensure!(installed.status.success(), "{name} is not installed");
    Ok(String::from_utf8(installed.stdout)?.trim_end().into())
}

/// Like [`install`], for a program that bonfire is compared with. Without it, bonfire is measured
/// alone.
pub fn install_peer(name: &str) -> Option<PathBuf> {
    let report = |error: &anyhow::Error| eprintln!("  no comparison: {error:#}");
    install(name).inspect_err(report).ok()
}

impl Script {
    pub fn new(python: impl Into<PathBuf>, name: &str) -> Script {
        Script {
            python: python.into(),
            path: Path::new(PEERS).join(name),
        }
    }

    /// The script with the packages of `bench/peers/requirements/ENVIRONMENT.txt`. `None` if they
    /// cannot be installed.
    pub fn of_peer(environment: &str, name: &str) -> Option<Script> {
        install_peer(environment).map(|python| Script::new(python, name))
    }

    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.python);
        command.arg(&self.path).envs(NO_TELEMETRY);
        command
    }

    /// Runs the script and returns its result.
    ///
    /// # Errors
    /// See [`result`].
    pub fn run<T: DeserializeOwned>(&self, arguments: &[impl AsRef<OsStr>]) -> anyhow::Result<T> {
        result(self.command().args(arguments))
    }
}

/// Runs a script and reads its result: JSON on the last line of its output, since the measured
/// programs print there, too.
///
/// # Errors
/// The script fails, or its last line is not such a result.
pub fn result<T: DeserializeOwned>(command: &mut Command) -> anyhow::Result<T> {
    let text = output(command)?;
    let last = text.lines().last().unwrap_or_default();
    let arguments = command.get_args();
    serde_json::from_str(last).with_context(|| format!("{arguments:?} printed {last:?}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_result_is_the_last_line() {
        let read = |script| result::<[f64; 2]>(Command::new("sh").args(["-c", script]));
        assert_eq!(read("echo started; echo [1.5, 2]").unwrap(), [1.5, 2.0]);
        assert!(read("echo [1.5]").is_err());
        assert!(read("true").is_err());
        assert!(read("echo [1.5, 2]; exit 1").is_err());
    }

    #[test]
    fn a_peer_that_cannot_be_installed_gives_no_comparison() {
        let error = install("unknown").unwrap_err();
        assert_eq!(error.to_string(), "unknown is not installed");
        assert!(Script::of_peer("unknown", "pytorch.py").is_none());
    }

    #[test]
    fn requirements_have_exact_versions() {
        for entry in std::fs::read_dir(Path::new(PEERS).join("requirements")).unwrap() {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            for line in text.lines().filter(|line| !line.starts_with('#')) {
                assert!(line.contains("=="), "{}: {line}", path.display());
            }
        }
    }
}
