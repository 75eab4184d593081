//! Finds what CUDA needs besides the driver: the compiler NVRTC and some headers. Both the CUDA
//! toolkit and NVIDIA's Python wheels provide these files.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bonfire_engine::CudaGpu;
use bonfire_launch::files::entries_in;

use super::nvrtc::{self, Version};

/// A header or a folder from each of the packages that kernels include.
const HEADERS: [&str; 3] = ["cuda_runtime.h", "crt/mma.h", "cuda/std"];
/// The folders of a toolkit's libraries and headers, in the installations of NVIDIA, conda and
/// Debian, and in a wheel of CUDA 13.
const LAYOUTS: [(&str, &str); 6] = [
    ("lib64", "include"),
    ("targets/x86_64-linux/lib", "targets/x86_64-linux/include"),
    ("targets/sbsa-linux/lib", "targets/sbsa-linux/include"),
    ("lib/x86_64-linux-gnu", "include"),
    ("lib/aarch64-linux-gnu", "include"),
    ("lib", "include"),
];

/// A file in the folder `nvvm`. Burn's default compiler takes functions such as `exp` from this
/// file. NVRTC does not need the file.
const LIBDEVICE: &str = "libdevice/libdevice.10.bc";

pub(super) const INSTALL_ADVICE: &str =
    "run this, and restart the worker: bonfire worker install-nvrtc";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Toolkit {
    /// The version of NVRTC.
    pub version: Version,
    libraries: PathBuf,
    headers: Vec<PathBuf>,
    /// The folder with [`LIBDEVICE`], for users' burn projects.
    nvvm: Option<PathBuf>,
}

/// The complete toolkits of this machine, in the order in which they are tried: the toolkit that an
/// environment variable names, the wheels in [`own_folder`], the wheels in the Python environment,
/// and the toolkits in the usual places.
pub(super) fn find_all() -> Vec<Toolkit> {
    let variable = |name| std::env::var_os(name).map(PathBuf::from);
    let explicit_roots: Vec<_> = ["CUDA_PATH", "CUDA_HOME"]
        .into_iter()
        .filter_map(variable)
        .collect();
    let mut default_roots: Vec<_> = variable("CONDA_PREFIX").into_iter().collect();
    default_roots.extend(children(Path::new("/usr/local"), "cuda"));
    default_roots.extend(["/opt/cuda", "/usr"].map(PathBuf::from));

    let mut packages = own_folder().map_or_else(Vec::new, |folder| children(&folder, ""));
    packages.extend(python_folders());
    find_in(&explicit_roots, &packages, &default_roots)
}

/// The folder that has a subfolder with NVIDIA's wheels for each version that bonfire has
/// installed. Machines with different processors may share a home folder.
pub(super) fn own_folder() -> Option<PathBuf> {
    let data_home = match std::env::var_os("XDG_DATA_HOME").map(PathBuf::from) {
        Some(folder) if folder.is_absolute() => folder,
        _ => std::env::home_dir()?.join(".local/share"),
    };
    Some(data_home.join("bonfire/nvrtc").join(std::env::consts::ARCH))
}

fn find_in(
    explicit_roots: &[PathBuf],
    packages: &[PathBuf],
    default_roots: &[PathBuf],
) -> Vec<Toolkit> {
    let mut toolkits: Vec<Toolkit> = explicit_roots
        .iter()
        .flat_map(|root| in_folder(root))
        .collect();
    toolkits.extend(packages.iter().flat_map(|folder| in_wheels(folder)));
    toolkits.extend(default_roots.iter().flat_map(|root| in_folder(root)));

    // Wheels may lack `nvvm`, so use the machine's. A burn project that is run by hand would find
    // that folder itself. But the worker sets `CUDA_PATH`, and burn then looks nowhere else.
    let system_nvvm = explicit_roots
        .iter()
        .chain(default_roots)
        .find_map(|root| nvvm_in(root));
    for toolkit in toolkits.iter_mut().filter(|toolkit| toolkit.nvvm.is_none()) {
        toolkit.nvvm.clone_from(&system_nvvm);
    }
    toolkits
}

/// Finds the `nvvm` folder under `root`. The second layout is Debian's.
fn nvvm_in(root: &Path) -> Option<PathBuf> {
    let folders = ["nvvm", "lib/cuda/nvvm"].map(|name| root.join(name));
    folders
        .into_iter()
        .find(|nvvm| nvvm.join(LIBDEVICE).exists())
}

/// The folders with Python packages: those of the environment in which this binary is installed,
/// and those that `python3` searches.
fn python_folders() -> Vec<PathBuf> {
    let binary = std::env::current_exe().unwrap_or_default();
    let libraries = binary.ancestors().nth(2).map(|prefix| prefix.join("lib"));
    let versions = libraries.iter().flat_map(|lib| children(lib, "python3"));
    let mut folders: Vec<PathBuf> = versions
        .map(|version| version.join("site-packages"))
        .collect();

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
    LAYOUTS.into_iter().find_map(|(lib, include)| {
        Toolkit::new(root.join(lib), vec![root.join(include)], nvvm_in(root))
    })
}

/// The wheels of CUDA 13 and later share a folder. The wheels of CUDA 12 have one folder each.
fn in_wheels(packages: &Path) -> Vec<Toolkit> {
    let nvidia = packages.join("nvidia");
    let shared_roots = children(&nvidia, "cu1");

    let headers =
        ["cuda_runtime", "cuda_nvcc", "cuda_cccl"].map(|wheel| nvidia.join(wheel).join("include"));
    let nvvm = nvvm_in(&nvidia.join("cuda_nvcc"));
    let cuda_12 = Toolkit::new(nvidia.join("cuda_nvrtc/lib"), headers.into(), nvvm);

    shared_roots
        .into_iter()
        .filter_map(|root| in_folder(&root))
        .chain(cuda_12)
        .collect()
}

/// The entries of a folder whose names begin with `prefix`, sorted.
pub(super) fn children(folder: &Path, prefix: &str) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = entries_in(folder)
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| entry.path())
        .collect();
    paths.sort();
    paths
}

impl Toolkit {
    /// `None` if something is missing.
    fn new(libraries: PathBuf, headers: Vec<PathBuf>, nvvm: Option<PathBuf>) -> Option<Toolkit> {
        // NVRTC's minor version appears only in the name of this library.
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
        let is_complete =
            toolkit.nvrtc().exists() && HEADERS.iter().all(|header| toolkit.has_header(header));
        is_complete.then_some(toolkit)
    }

    fn has_header(&self, header: &str) -> bool {
        self.headers
            .iter()
            .any(|folder| folder.join(header).exists() || folder.join("cccl").join(header).exists())
    }

    pub fn nvrtc(&self) -> PathBuf {
        let (major, _) = self.version;
        self.libraries.join(format!("libnvrtc.so.{major}"))
    }

    /// Whether [`install_nvrtc`](super::install_nvrtc) has installed this toolkit.
    pub fn is_own(&self) -> bool {
        own_folder().is_some_and(|folder| self.libraries.starts_with(folder))
    }

    /// Fills `folder` with symlinks in the layout that burn expects: all headers in `include`,
    /// NVRTC in `lib` under the name that burn tries first, and `nvvm`.
    ///
    /// # Errors
    /// Errors of the file system.
    pub fn link_into(&self, folder: &Path) -> io::Result<()> {
        let _ = fs::remove_dir_all(folder); // may hold symlinks from an earlier start
        let lib = folder.join("lib");
        let include = folder.join("include");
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

/// Creates a symlink to `original` in `folder`, unless `folder` already has an entry of that name.
fn link(original: &Path, folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let link = folder.join(original.file_name().unwrap_or_default());
    match symlink(std::path::absolute(original)?, link) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

/// Says what is missing if none of the installed `toolkits` fits a GPU, and how to install it.
pub(super) fn explain_missing(gpu: &CudaGpu, toolkits: &[Toolkit]) -> String {
    if let Err(old_driver) = nvrtc::choose(gpu) {
        return old_driver;
    }
    let problem = toolkits
        .iter()
        .find_map(|toolkit| nvrtc::mismatch(toolkit.version, gpu))
        .unwrap_or_else(|| "CUDA's compiler NVRTC or its headers are missing".to_owned());
    format!("{problem}; {INSTALL_ADVICE}")
}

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
}
