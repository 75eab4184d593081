//! `bonfire worker install-nvrtc`: downloads NVIDIA's wheels into a folder of bonfire's own. No
//! Python environment changes, because PyTorch pins its own versions of the same wheels.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use bonfire_domain::spec::DeviceSpec;
use bonfire_store::Lock;
use serde::Serialize;
use tempfile::TempDir;
use tokio::process::Command;

use super::nvrtc::{self, Version};
use super::{BUILD_WITH_CUDA, Gpu, Gpus, HAS_CUDA, find, probe, toolkit};

/// The commands that can download wheels, in the order in which they are tried. An environment of
/// uv has no pip.
const INSTALLERS: [&[&str]; 3] = [&["python3", "-m", "pip"], &["pip3"], &["uv", "pip"]];
const NO_INSTALLER: &str =
    "downloading NVRTC needs pip or uv; on Debian or Ubuntu, first run: apt install python3-pip";
const STAGING_PREFIX: &str = ".tmp";
/// The number of lines from the end of an installer's errors that are shown.
const ERROR_LINES_MAX: usize = 5;

#[derive(Clone, Debug, Serialize)]
pub struct InstallReport {
    /// The new folders. Empty if all GPUs already had a working compiler.
    pub installed: Vec<PathBuf>,
    pub gpus: Vec<CudaStatus>,
}

/// Whether built-in models can use CUDA on a GPU.
#[derive(Clone, Debug, Serialize)]
pub struct CudaStatus {
    pub device: String,
    /// The GPU's model and the compiler of its kernels.
    pub numerics: Option<String>,
    /// Why CUDA does not work.
    pub problem: Option<String>,
}

/// Installs a fitting NVRTC for each of NVIDIA's GPUs on which CUDA does not work, and tests the
/// GPUs again.
///
/// - `scratch`: a folder for temporary files.
/// - `progress`: gets a message before each download.
///
/// # Errors
/// The machine or this build cannot use CUDA, or a download has failed.
pub async fn install_nvrtc(
    scratch: &Path,
    progress: impl Fn(&str),
) -> Result<InstallReport, String> {
    let mut gpus = test_nvidia_gpus(scratch).await?;

    let mut versions = BTreeSet::new();
    for gpu in gpus.iter().filter(|gpu| !uses_cuda(gpu)) {
        // A GPU that no compiler can help does not stop the others. The report has its problem.
        if let Ok(cuda) = probe::describe_cuda(gpu).await {
            versions.extend(nvrtc::choose(&cuda).ok());
        }
    }

    let mut installed = Vec::new();
    for version in versions {
        let no_home = "there is no home folder for NVRTC; set XDG_DATA_HOME";
        let name = nvrtc::text(version);
        let folder = toolkit::own_folder().ok_or(no_home)?.join(&name);
        progress(&format!(
            "downloading NVRTC {name} into {}",
            folder.display()
        ));
        download(version, &folder).await?;
        installed.push(folder);
    }
    if !installed.is_empty() {
        gpus = test_nvidia_gpus(scratch).await?;
    }

    let status = |gpu: Gpu| CudaStatus {
        device: gpu.device,
        numerics: gpu.support.numerics,
        problem: gpu.support.problem,
    };
    Ok(InstallReport {
        installed,
        gpus: gpus.into_iter().map(status).collect(),
    })
}

async fn test_nvidia_gpus(scratch: &Path) -> Result<Vec<Gpu>, String> {
    let mut discovered = find(&Gpus::Auto, scratch).await?;
    discovered.gpus.retain(Gpu::is_nvidia);
    if discovered.gpus.is_empty() {
        let none =
            "this machine has no NVIDIA GPU that bonfire may use; check that with nvidia-smi";
        Err(discovered.driver_error.unwrap_or_else(|| none.to_owned()))
    } else if HAS_CUDA {
        Ok(discovered.gpus)
    } else {
        Err(BUILD_WITH_CUDA.to_owned())
    }
}

fn uses_cuda(gpu: &Gpu) -> bool {
    let local = gpu.for_builtin_models.as_ref();
    local.is_some_and(|local| matches!(local.device, DeviceSpec::Cuda(_)))
}

/// Puts the wheels of a version into `folder`. Workers never see a part of the files.
async fn download(version: Version, folder: &Path) -> Result<(), String> {
    let cannot_write = |error| format!("cannot write {}: {error}", folder.display());
    let installer = find_installer().await.ok_or(NO_INSTALLER)?;
    let parent = folder.parent().unwrap_or(folder);
    fs::create_dir_all(parent).map_err(cannot_write)?;
    let _lock = lock_and_tidy(parent).map_err(cannot_write)?;
    let staging = TempDir::with_prefix_in(STAGING_PREFIX, parent).map_err(cannot_write)?;
    let wheels = staging.path().join("wheels");

    let mut command = command_of(installer);
    command
        .args(["install", "--quiet", "--no-deps", "--only-binary", ":all:"])
        .arg("--target")
        .arg(&wheels)
        .args(nvrtc::requirements(version))
        // Either setting in the user's configuration of pip would make pip refuse `--target`.
        .env("PIP_USER", "false")
        .env("PIP_REQUIRE_VIRTUALENV", "false")
        // After Ctrl-C, the installer's own temporary files go away with the staging folder.
        .env("TMPDIR", staging.path());
    let name = installer.join(" ");
    let output = command.output().await;
    let output = output.map_err(|error| format!("cannot start {name}: {error}"))?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        let lines: Vec<&str> = errors.trim().lines().collect();
        let last_lines = lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join("\n  ");
        return Err(format!(
            "{name} could not download NVRTC; check the network, and the index that {name} uses\n  {last_lines}"
        ));
    }

    // An existing folder has failed the test, so its files may be damaged.
    if folder.exists() {
        fs::rename(folder, staging.path().join("replaced")).map_err(cannot_write)?;
    }
    fs::rename(&wheels, folder).map_err(cannot_write)
}

/// Deletes the staging folders of killed installations, unless another installation is running.
/// Returns the lock that shows others that this installation is running.
fn lock_and_tidy(parent: &Path) -> io::Result<File> {
    if let Ok(_alone) = Lock::EXCLUSIVE.take(parent) {
        for staging in toolkit::children(parent, STAGING_PREFIX) {
            fs::remove_dir_all(staging)?;
        }
    }
    Lock::SHARED.waiting().take(parent)
}

async fn find_installer() -> Option<&'static [&'static str]> {
    for installer in INSTALLERS {
        let output = command_of(installer).arg("--help").output().await;
        if output.is_ok_and(|output| output.status.success()) {
            return Some(installer);
        }
    }
    None
}

fn command_of(words: &[&str]) -> Command {
    let mut command = Command::new(words[0]);
    command
        .args(&words[1..])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}
