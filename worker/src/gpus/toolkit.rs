//! Finds what CUDA needs beside the driver: the compiler NVRTC and some headers. They come with the
//! CUDA toolkit and with NVIDIA's wheels.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bonfire_engine::CudaGpu;

/// A header or a folder from each of the packages that kernels include.
const HEADERS: [&str; 3] = ["cuda_runtime.h", "crt/mma.h", "cuda/std"];
/// Where a toolkit has its libraries and headers: as NVIDIA, conda or Debian installs it, or as a
/// wheel of CUDA 13.
const LAYOUTS: [(&str, &str); 6] = [
    ("lib64", "include"),
    ("targets/x86_64-linux/lib", "targets/x86_64-linux/include"),
    ("targets/sbsa-linux/lib", "targets/sbsa-linux/include"),
    ("lib/x86_64-linux-gnu", "include"),
    ("lib/aarch64-linux-gnu", "include"),
    ("lib", "include"),
];

/// The file in the folder `nvvm` from which burn's default compiler takes functions such as `exp`.
/// NVRTC does not need the file.
const LIBDEVICE: &str = "libdevice/libdevice.10.bc";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Toolkit {
    /// Major and minor version of NVRTC.
    pub version: (u32, u32),
    libraries: PathBuf,
    headers: Vec<PathBuf>,
    /// The folder with [`LIBDEVICE`], for users' burn projects.
    nvvm: Option<PathBuf>,
}

/// The complete toolkits of this machine, in the order in which they are tried: the toolkit that an
/// environment variable names, the wheels in the Python environment, and the toolkits in the usual
/// places.
pub(super) fn find_all() -> Vec<Toolkit> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let named: Vec<_> = ["CUDA_PATH", "CUDA_HOME"]
        .into_iter()
        .filter_map(variable)
        .collect();
    let mut usual: Vec<_> = variable("CONDA_PREFIX").into_iter().collect();
    usual.extend(children(Path::new("/usr/local"), "cuda"));
    usual.extend(["/opt/cuda", "/usr"].map(PathBuf::from));
    find_in(&named, &python_folders(), &usual)
}

fn find_in(named: &[PathBuf], packages: &[PathBuf], usual: &[PathBuf]) -> Vec<Toolkit> {
    let mut found: Vec<Toolkit> = named.iter().flat_map(|root| in_folder(root)).collect();
    found.extend(packages.iter().flat_map(|folder| in_wheels(folder)));
    found.extend(usual.iter().flat_map(|root| in_folder(root)));
    // Wheels may lack `nvvm`. A burn project run by hand would find the machine's `nvvm` folder,
    // but with our `CUDA_PATH` burn looks nowhere else.
    let of_machine = named.iter().chain(usual).find_map(|root| nvvm_in(root));
    for toolkit in found.iter_mut().filter(|toolkit| toolkit.nvvm.is_none()) {
        toolkit.nvvm.clone_from(&of_machine);
    }
    found
}

/// Finds the `nvvm` folder under `root`. The second layout is Debian's.
fn nvvm_in(root: &Path) -> Option<PathBuf> {
    let folders = ["nvvm", "lib/cuda/nvvm"].map(|name| root.join(name));
    folders
        .into_iter()
        .find(|nvvm| nvvm.join(LIBDEVICE).exists())
}

/// The Python package folders of the environment in which this binary is installed, and of
/// `python3`.
fn python_folders() -> Vec<PathBuf> {
    let binary = std::env::current_exe().unwrap_or_default();
    let libraries = binary.ancestors().nth(2).map(|prefix| prefix.join("lib"));
    let versions = libraries.iter().flat_map(|lib| children(lib, "python3"));
    let mut folders: Vec<PathBuf> = versions.map(|v| v.join("site-packages")).collect();
    let mut python = Command::new("python3");
    python.args(["-c", "import sys; print(*sys.path, sep='\\n')"]);
    if let Ok(output) = python.stdin(Stdio::null()).output() {
        let paths = String::from_utf8_lossy(&output.stdout);
        let paths = paths.lines().map(PathBuf::from);
        folders.extend(paths.filter(|path| path.is_absolute()));
    }
    folders
}

fn in_folder(root: &Path) -> Option<Toolkit> {
    let complete =
        |(lib, include)| Toolkit::new(root.join(lib), vec![root.join(include)], nvvm_in(root));
    LAYOUTS.into_iter().find_map(complete)
}

/// The wheels of CUDA 13 and later share a folder. The wheels of CUDA 12 have one folder each.
fn in_wheels(packages: &Path) -> Vec<Toolkit> {
    let nvidia = packages.join("nvidia");
    let shared = children(&nvidia, "cu1").into_iter();
    let headers =
        ["cuda_runtime", "cuda_nvcc", "cuda_cccl"].map(|wheel| nvidia.join(wheel).join("include"));
    let nvvm = nvvm_in(&nvidia.join("cuda_nvcc"));
    let separate = Toolkit::new(nvidia.join("cuda_nvrtc/lib"), headers.into(), nvvm);
    let shared = shared.filter_map(|root| in_folder(&root));
    shared.chain(separate).collect()
}

/// The entries of a folder whose names begin with `prefix`, sorted.
fn children(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let named = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix));
    let mut paths: Vec<PathBuf> = named.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

impl Toolkit {
    /// `None` if something is missing.
    fn new(libraries: PathBuf, headers: Vec<PathBuf>, nvvm: Option<PathBuf>) -> Option<Toolkit> {
        // Only the name of this library has the minor version.
        let prefix = "libnvrtc-builtins.so.";
        let version = children(&libraries, prefix).iter().find_map(|path| {
            let mut numbers = path.file_name()?.to_str()?[prefix.len()..].split('.');
            Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
        })?;
        let toolkit = Toolkit {
            version,
            libraries,
            headers,
            nvvm,
        };
        let has = |header: &&str| {
            let mut folders = toolkit.headers.iter();
            folders.any(|f| f.join(header).exists() || f.join("cccl").join(header).exists())
        };
        (toolkit.nvrtc().exists() && HEADERS.iter().all(has)).then_some(toolkit)
    }

    pub fn nvrtc(&self) -> PathBuf {
        let major = self.version.0;
        self.libraries.join(format!("libnvrtc.so.{major}"))
    }

    /// A driver cannot load kernels from a compiler that is newer than itself.
    pub fn fits(&self, gpu: &CudaGpu) -> bool {
        (12, 0) <= self.version && self.version <= gpu.driver
    }

    /// Fills `folder` with links in the layout that the tensor library expects: all headers in
    /// `include`, NVRTC in `lib` under the name that is tried first, and `nvvm`.
    ///
    /// # Errors
    /// Errors of the file system.
    pub fn link_into(&self, folder: &Path) -> io::Result<()> {
        let _ = fs::remove_dir_all(folder); // links from an earlier start
        let lib = folder.join("lib");
        let include = folder.join("include");
        let link = |original: &Path, folder: &Path| {
            fs::create_dir_all(folder)?;
            let link = folder.join(original.file_name().unwrap_or_default());
            match symlink(std::path::absolute(original)?, link) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
                _ => Ok(()),
            }
        };
        for header in self.headers.iter().flat_map(|folder| children(folder, "")) {
            link(&header, &include)?;
        }
        for library in children(&self.libraries, "libnvrtc-builtins.so.") {
            link(&library, &lib)?;
        }
        if let Some(nvvm) = &self.nvvm {
            link(nvvm, folder)?;
        }
        symlink(std::path::absolute(self.nvrtc())?, lib.join("libnvrtc.so"))
    }
}

/// Says what is missing if none of the toolkits that were `found` fits a GPU, and how to install
/// it.
pub(super) fn explain_missing(gpu: &CudaGpu, found: &[Toolkit]) -> String {
    let (major, minor) = gpu.driver;
    let (packages, version) = match gpu.driver {
        (..12, _) => {
            return format!(
                "NVIDIA's driver supports only CUDA {major}.{minor}; install driver 525 or newer"
            );
        }
        (13.., _) if gpu.capability >= 75 => (["nvrtc", "runtime", "crt", "cccl"], (13, 0)),
        (12, 7) => (CUDA_12, (12, 6)), // 12.7 was only a driver
        driver => (CUDA_12, driver.min((12, 8))),
    };
    let package = |name| format!("nvidia-cuda-{name}~={}.{}.0", version.0, version.1);
    let packages = packages.map(package).join(" ");
    let what = match found.first() {
        Some(Toolkit { version, .. }) => format!(
            "NVRTC {}.{} does not fit the driver, which supports CUDA 12.0 to {major}.{minor}",
            version.0, version.1
        ),
        None => "CUDA's compiler NVRTC or its headers are missing".to_owned(),
    };
    format!("{what}; run this, and restart the worker: pip install {packages}")
}

const CUDA_12: [&str; 4] = ["nvrtc-cu12", "runtime-cu12", "nvcc-cu12", "cccl-cu12"];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn folder_with(files: &[&str]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for path in files.iter().map(|file| root.path().join(file)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        root
    }

    #[test]
    fn only_complete_toolkits_are_found() {
        let files = [
            "lib64/libnvrtc.so.13",
            "lib64/libnvrtc-builtins.so.13.1",
            "include/cuda_runtime.h",
            "include/crt/mma.h",
            "include/cccl/cuda/std",
        ];
        let version = |files: &[&str]| Some(in_folder(folder_with(files).path())?.version);
        assert_eq!(version(&files), Some((13, 1)));
        for missing in 0..files.len() {
            let rest = [&files[..missing], &files[missing + 1..]].concat();
            assert_eq!(version(&rest), None, "{}", files[missing]);
        }
    }

    #[test]
    fn debians_toolkit_is_found_on_x86_and_on_arm() {
        for processor in ["x86_64", "aarch64"] {
            let root = folder_with(&[
                &format!("lib/{processor}-linux-gnu/libnvrtc.so.12"),
                &format!("lib/{processor}-linux-gnu/libnvrtc-builtins.so.12.4"),
                "include/cuda_runtime.h",
                "include/crt/mma.h",
                "include/cuda/std",
            ]);
            assert_eq!(in_folder(root.path()).unwrap().version, (12, 4));
        }
    }

    #[test]
    fn separate_wheels_are_linked_into_one_toolkit() {
        let root = folder_with(&[
            "nvidia/cuda_nvrtc/lib/libnvrtc.so.12",
            "nvidia/cuda_nvrtc/lib/libnvrtc-builtins.so.12.8",
            "nvidia/cuda_runtime/include/cuda_runtime.h",
            "nvidia/cuda_runtime/include/__init__.py",
            "nvidia/cuda_nvcc/include/crt/mma.h",
            "nvidia/cuda_nvcc/include/__init__.py",
            "nvidia/cuda_cccl/include/cuda/std",
        ]);
        let linked = root.path().join("linked");
        in_wheels(root.path())[0].link_into(&linked).unwrap();
        assert!(
            HEADERS
                .iter()
                .all(|h| linked.join("include").join(h).exists())
        );
        assert!(linked.join("lib/libnvrtc.so").exists());
    }

    #[test]
    fn the_links_do_not_hide_libdevice() {
        // The first folder of each row must win.
        for folders in [
            &["nvidia/cu13/nvvm", "named/nvvm"][..],
            &["named/nvvm", "usr/nvvm"],
            &["usr/lib/cuda/nvvm"],
        ] {
            let mut files = vec![
                "nvidia/cu13/lib/libnvrtc.so.13",
                "nvidia/cu13/lib/libnvrtc-builtins.so.13.0",
                "nvidia/cu13/include/cuda_runtime.h",
                "nvidia/cu13/include/crt/mma.h",
                "nvidia/cu13/include/cuda/std",
            ];
            let libraries: Vec<_> = folders
                .iter()
                .map(|nvvm| format!("{nvvm}/{LIBDEVICE}"))
                .collect();
            files.extend(libraries.iter().map(String::as_str));
            let root = folder_with(&files);
            let at = |name: &str| root.path().join(name);
            let found = find_in(&[at("named")], &[at("")], &[at("usr")]);
            // A second start replaces the links, and must leave their targets alone.
            for _ in 0..2 {
                found[0].link_into(&at("linked")).unwrap();
            }
            let linked = at("linked/nvvm/libdevice/libdevice.10.bc");
            assert_eq!(
                linked.canonicalize().unwrap(),
                at(&libraries[0]).canonicalize().unwrap()
            );
        }
    }

    #[test]
    fn the_command_installs_a_compiler_that_fits_driver_and_gpu() {
        for (capability, driver, expected) in [
            (80, (11, 8), "install driver 525 or newer"),
            (80, (12, 2), "pip install nvidia-cuda-nvrtc-cu12~=12.2.0 "),
            (80, (12, 7), "pip install nvidia-cuda-nvrtc-cu12~=12.6.0 "),
            (70, (13, 0), "pip install nvidia-cuda-nvrtc-cu12~=12.8.0 "),
            (90, (13, 2), "pip install nvidia-cuda-nvrtc~=13.0.0 "),
        ] {
            let gpu = CudaGpu {
                name: String::new(),
                capability,
                driver,
            };
            let text = explain_missing(&gpu, &[]);
            assert!(text.contains(expected), "{text}");
        }
    }
}
