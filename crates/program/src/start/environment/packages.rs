//! What `setup` has installed into virtual environments: editable packages, and the packages of a
//! uv project.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bonfire_launch::files::paths_in;
use bonfire_launch::python::EDITABLE;

/// Python reads `.pth` files in name order. This prefix sorts bonfire's files after the files of
/// the packages.
const LAST_PTH: &str = "zzz_bonfire";

/// The virtual environments that `setup` has made among the files, such as `.venv`.
pub fn environments_in(files: &Path) -> Vec<PathBuf> {
    let mut folders = entries(files);
    folders.retain(|folder| !folder.is_symlink() && folder.join("pyvenv.cfg").exists());
    folders
}

/// The environment that `uv sync` has made for the project.
pub fn uv_environment(files: &Path) -> Option<PathBuf> {
    let venv = files.join(".venv");
    let settings = fs::read_to_string(venv.join("pyvenv.cfg")).ok()?;
    let is_made_by_uv = settings.lines().any(|line| line.starts_with("uv ="));
    (is_made_by_uv && files.join("uv.lock").exists()).then_some(venv)
}

/// Lets `venv` also find the packages installed into `fallback`, if both have the same version of
/// Python. This excludes the worker's packages, which may not fit the versions in a lock file.
pub fn add_fallback(venv: &Path, fallback: &Path) -> io::Result<()> {
    for folder in site_folders(venv) {
        let fallback_folder = fallback.join(folder.strip_prefix(venv).unwrap_or(&folder));
        let line = format!("{}\n", fallback_folder.display());
        fs::write(folder.join(format!("{LAST_PTH}_fallback.pth")), line)?;
    }
    Ok(())
}

/// If an environment imports packages from `files`, makes each trial import these packages from its
/// own copy.
pub fn redirect_editable(venv: &Path, files: &Path) -> io::Result<()> {
    let files = files.canonicalize()?.display().to_string();
    let mentions_files = |path: &PathBuf| {
        let is_read = path.extension().is_some_and(|e| e == "pth" || e == "py");
        is_read && fs::read_to_string(path).is_ok_and(|text| text.contains(&files))
    };
    for folder in site_folders(venv) {
        if entries(&folder).iter().any(mentions_files) {
            // A JSON string is also a valid Python string.
            let module = format!("{EDITABLE}\n\ninstall({})\n", serde_json::json!(files));
            fs::write(folder.join("_bonfire_editable.py"), module)?;
            let pth = folder.join(format!("{LAST_PTH}_editable.pth"));
            fs::write(pth, "import _bonfire_editable\n")?;
        }
    }
    Ok(())
}

/// The packages of an environment that has no pip, each as `name==version`.
pub fn installed(venv: &Path) -> Vec<String> {
    let entries = site_folders(venv)
        .into_iter()
        .flat_map(|folder| entries(&folder));
    let package = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".dist-info")?;
        Some(name.replacen('-', "==", 1))
    };
    entries.filter_map(package).collect()
}

fn site_folders(venv: &Path) -> Vec<PathBuf> {
    let versions = entries(&venv.join("lib")).into_iter();
    let folders = versions.map(|version| version.join("site-packages"));
    folders.filter(|folder| folder.is_dir()).collect()
}

/// The entries of a folder, sorted by name. Empty if the folder cannot be read.
fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = paths_in(folder).collect();
    paths.sort();
    paths
}
