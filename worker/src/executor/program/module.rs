//! The Python module `bonfire` for users' scripts. Programs always get the version that belongs to their worker.

use std::io;
use std::path::{Path, PathBuf};

use super::variables::Variables;

/// Names and contents of the files in `python/bonfire`.
const FILES: [(&str, &str); 14] = [
    ("__init__.py", include_str!("module/__init__.py")),
    ("_command.py", include_str!("module/_command.py")),
    ("_fingerprint.py", include_str!("module/_fingerprint.py")),
    ("_function.py", include_str!("module/_function.py")),
    ("_optimizers.py", include_str!("module/_optimizers.py")),
    ("_preload.py", include_str!("module/_preload.py")),
    ("_progress.py", include_str!("module/_progress.py")),
    ("_results.py", include_str!("module/_results.py")),
    ("_space.py", include_str!("module/_space.py")),
    ("_sweep.py", include_str!("module/_sweep.py")),
    ("_trial.py", include_str!("module/_trial.py")),
    ("_tune.py", include_str!("module/_tune.py")),
    ("lightning.py", include_str!("module/lightning.py")),
    ("transformers.py", include_str!("module/transformers.py")),
];
const PYTHONPATH: &str = "PYTHONPATH";

/// The folder from which programs import the module. `worker_dir`: the data folder of the worker.
fn import_path(worker_dir: &Path) -> PathBuf {
    worker_dir.join("python")
}

/// Writes the module once for all programs of a worker.
pub fn install(worker_dir: &Path) -> io::Result<()> {
    let package = import_path(worker_dir).join("bonfire");
    std::fs::create_dir_all(&package)?;
    for (name, text) in FILES {
        std::fs::write(package.join(name), text)?;
    }
    // `sitecustomize` imports this one.
    std::fs::write(
        import_path(worker_dir).join("bonfire_restored_paths.py"),
        include_str!("restored_paths.py"),
    )
}

/// Lets a program import the module. A module of the program with the same name takes precedence.
pub(super) fn add_import_path(worker_dir: &Path, variables: &mut Variables) {
    let added = import_path(worker_dir).display().to_string();
    let path = match variables.0.get(PYTHONPATH) {
        Some(before) if !before.is_empty() => format!("{before}:{added}"),
        _ => added,
    };
    variables.0.insert(PYTHONPATH.to_owned(), path);
}
