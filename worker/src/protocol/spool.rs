//! The files of a program that both the agent and its executor use. `spool` is the folder of an attempt.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// In the attempt's folder: the files from before the start of the program, and the names of those that it has saved as checkpoints.
const SENT: &str = "sent-files";
const SAVED: &str = "saved-names";

/// Size and time of the last change in nanoseconds, by relative path.
type Listing = BTreeMap<String, (u64, i128)>;

/// The file to which the program writes its metrics.
pub fn metrics_file(spool: &Path) -> PathBuf {
    spool.join("metrics.jsonl")
}

/// The working directory of the program.
pub fn work_folder(spool: &Path) -> PathBuf {
    spool.join("work")
}

/// The folder of an executor's preloader. `spool`: that of any attempt.
pub fn preloader_folder(spool: &Path, executor: u32) -> PathBuf {
    spool.with_file_name(format!("preloader-{executor}"))
}

/// The folder from which programs import the Python modules. `worker_dir`: the data folder of the worker.
pub fn python_dir(worker_dir: &Path) -> PathBuf {
    worker_dir.join("python")
}

/// Must be called before the program starts.
pub fn note_sent(spool: &Path) -> io::Result<()> {
    let listing = postcard::to_stdvec(&list(&work_folder(spool))).map_err(io::Error::other)?;
    fs::write(spool.join(SENT), listing)
}

/// The files that are new or have changed since [`note_sent`]. `None` if the program has not started.
pub fn written_files(spool: &Path) -> Option<Listing> {
    let sent: Listing = postcard::from_bytes(&fs::read(spool.join(SENT)).ok()?).ok()?;
    let mut files = list(&work_folder(spool));
    files.retain(|name, state| sent.get(name) != Some(&*state));
    Some(files)
}

/// Notes that a file or folder with the name of this one is in a checkpoint.
pub fn note_saved(spool: &Path, path: &Path) {
    let name = path.file_name().unwrap_or_default().display();
    let file = File::options()
        .create(true)
        .append(true)
        .open(spool.join(SAVED));
    // Without the note, it also becomes an artifact.
    let _ = file.and_then(|mut file| writeln!(file, "{name}"));
}

/// The names that [`note_saved`] has noted, one on each line.
pub fn saved_names(spool: &Path) -> String {
    fs::read_to_string(spool.join(SAVED)).unwrap_or_default()
}

/// The regular files below a folder. Links are not followed, since they may lead to large data or to other files of the worker.
fn list(root: &Path) -> Listing {
    let mut walk = ignore::WalkBuilder::new(root);
    walk.standard_filters(false);
    walk.filter_entry(|entry| entry.file_name() != "__pycache__");
    let files = walk.build().flatten().filter_map(|entry| {
        let file = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        let name = entry
            .path()
            .strip_prefix(root)
            .ok()?
            .to_string_lossy()
            .into_owned();
        let changed = i128::from(file.mtime()) * 1_000_000_000 + i128::from(file.mtime_nsec());
        Some((name, (file.len(), changed)))
    });
    files.collect()
}
