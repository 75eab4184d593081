//! The Python module `bonfire` for users' scripts. Programs always get the version that belongs to their worker.

use std::io;
use std::path::Path;

use crate::protocol::spool::python_dir;

/// Names and contents of the files in `python/bonfire`.
const FILES: &[(&str, &str)] = &[
    ("__init__.py", include_str!("module/__init__.py")),
    ("_charts.py", include_str!("module/_charts.py")),
    ("_command.py", include_str!("module/_command.py")),
    ("_connection.py", include_str!("module/_connection.py")),
    ("_dataset.py", include_str!("module/_dataset.py")),
    ("_differences.py", include_str!("module/_differences.py")),
    ("_earlier.py", include_str!("module/_earlier.py")),
    ("_ending.py", include_str!("module/_ending.py")),
    ("_files.py", include_str!("module/_files.py")),
    ("_fingerprint.py", include_str!("module/_fingerprint.py")),
    ("_frames.py", include_str!("module/_frames.py")),
    ("_function.py", include_str!("module/_function.py")),
    ("_import_again.py", include_str!("module/_import_again.py")),
    ("_in_process.py", include_str!("module/_in_process.py")),
    ("_layout.py", include_str!("module/_layout.py")),
    ("_loader.py", include_str!("module/_loader.py")),
    ("_mirror.py", include_str!("module/_mirror.py")),
    ("_modules.py", include_str!("module/_modules.py")),
    ("_needs.py", include_str!("module/_needs.py")),
    ("_optimizers.py", include_str!("module/_optimizers.py")),
    ("_order.py", include_str!("module/_order.py")),
    ("_payload.py", include_str!("module/_payload.py")),
    ("_pickling.py", include_str!("module/_pickling.py")),
    ("_preload.py", include_str!("module/_preload.py")),
    ("_progress.py", include_str!("module/_progress.py")),
    ("_released.py", include_str!("module/_released.py")),
    ("_results.py", include_str!("module/_results.py")),
    ("_rows.py", include_str!("module/_rows.py")),
    ("_running.py", include_str!("module/_running.py")),
    ("_space.py", include_str!("module/_space.py")),
    ("_state.py", include_str!("module/_state.py")),
    ("_stored.py", include_str!("module/_stored.py")),
    ("_summary.py", include_str!("module/_summary.py")),
    ("_sweep.py", include_str!("module/_sweep.py")),
    ("_tar.py", include_str!("module/_tar.py")),
    ("_trial.py", include_str!("module/_trial.py")),
    ("_tune.py", include_str!("module/_tune.py")),
    ("_values.py", include_str!("module/_values.py")),
    ("lightning.py", include_str!("module/lightning.py")),
    ("transformers.py", include_str!("module/transformers.py")),
];

/// Writes the module once for all programs of a worker.
pub fn install(worker_dir: &Path) -> io::Result<()> {
    let package = python_dir(worker_dir).join("bonfire");
    std::fs::create_dir_all(&package)?;
    for (name, text) in FILES {
        std::fs::write(package.join(name), text)?;
    }
    // `sitecustomize` imports these.
    let write = |name: &str, text: &str| std::fs::write(python_dir(worker_dir).join(name), text);
    write("bonfire_observe.py", include_str!("observe.py"))?;
    write(
        "bonfire_restored_paths.py",
        include_str!("restored_paths.py"),
    )?;
    write(
        "bonfire_accelerate_launch.py",
        include_str!("accelerate_launch.py"),
    )
}
