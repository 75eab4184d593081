//! The Python modules that programs import: `bonfire`, and `sitecustomize` with its helpers. A
//! program always gets the version that belongs to its worker.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::files::remove;

/// Paths and contents of the files in this crate's folder `python`. `build.rs` lists them.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/python.rs"));

/// The folder from which programs import the Python modules. `worker_dir`: the data folder of the
/// worker.
pub fn python_dir(worker_dir: &Path) -> PathBuf {
    worker_dir.join("python")
}

/// Writes the modules once for all programs of a worker.
pub fn install_module(worker_dir: &Path) -> io::Result<()> {
    let folder = python_dir(worker_dir);
    // Python would still import the files that only an earlier version had.
    remove(&folder.join("bonfire"))?;
    for (name, text) in FILES {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap_or(&folder))?;
        fs::write(path, text)?;
    }
    Ok(())
}

/// The module that redirects imports to a trial's copy, and the variable that gives this module the
/// user's folder.
pub const EDITABLE: &str = include_str!("../python/bonfire_editable.py");
pub const PROJECT_VARIABLE: &str = "BONFIRE_PROJECT";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_an_earlier_version_are_replaced() {
        let worker_dir = tempfile::tempdir().unwrap();
        let package = python_dir(worker_dir.path()).join("bonfire");
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("_earlier_version.py"), "").unwrap();
        install_module(worker_dir.path()).unwrap();
        assert!(package.join("__init__.py").exists());
        assert!(!package.join("_earlier_version.py").exists());
    }
}
