//! The files of a program that both the agent and its executor use. `spool` is the folder of an attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// In the attempt's folder: the files from before the start of the program, the names of its checkpoints, and the files in these.
const SENT: &str = "sent-files";
const NAMES: &str = "checkpoint-names";
const SAVED: &str = "saved-files";

/// The folder in the working directory with the checkpoint that is the best one if the others have the wrong values.
pub const RIVAL: &str = "possibly-best";

/// A version of a file: its name without folders, its size, and the time of its last change in nanoseconds. Copies have the same.
pub type Version = (String, u64, i128);

/// Size and time of the last change in nanoseconds, by relative path.
type Listing = BTreeMap<String, (u64, i128)>;

/// The file to which the program writes its metrics.
pub fn metrics_file(spool: &Path) -> PathBuf {
    spool.join("metrics.jsonl")
}

/// A link to the working directory of the program.
pub fn work_folder(spool: &Path) -> PathBuf {
    spool.join("work")
}

/// Each member that works in the folder of another one has a shared lock on this file. `trial_dir`: see `LocalProgram`.
pub fn guest_lock(trial_dir: &Path) -> PathBuf {
    trial_dir.join("guests")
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

/// The versions of the files that [`note_sent`] has found.
pub fn sent_versions(spool: &Path) -> BTreeSet<Version> {
    let bytes = fs::read(spool.join(SENT)).unwrap_or_default();
    let sent: Listing = postcard::from_bytes(&bytes).unwrap_or_default();
    sent.into_iter().map(version).collect()
}

/// The files below a folder with their versions, by relative path.
pub fn versions_below(folder: &Path) -> Vec<(String, Version)> {
    let files = list(folder).into_iter();
    files.map(|file| (file.0.clone(), version(file))).collect()
}

fn version((path, (bytes, changed)): (String, (u64, i128))) -> Version {
    let name = path.rsplit('/').next().unwrap_or_default();
    (name.to_owned(), bytes, changed)
}

/// Notes that the program uses the name of this file or folder for checkpoints.
pub fn note_checkpoint(spool: &Path, path: &Path) {
    let name = path.file_name().unwrap_or_default().display();
    append(&spool.join(NAMES), &format!("{name}\n"));
}

/// The names that [`note_checkpoint`] has noted, one on each line.
pub fn checkpoint_names(spool: &Path) -> String {
    fs::read_to_string(spool.join(NAMES)).unwrap_or_default()
}

/// Notes that a file, or the files below a folder, are in the checkpoint of `step`. `None`: in one that another worker reports.
pub fn note_saved(spool: &Path, path: &Path, step: Option<u64>) {
    let mut lines = String::new();
    for (name, (bytes, changed)) in list(path) {
        // Below a file there is only the file itself, with an empty name.
        let file = path.join(name);
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        lines += &serde_json::to_string(&((name, bytes, changed), step)).unwrap_or_default();
        lines.push('\n');
    }
    append(&spool.join(SAVED), &lines);
}

/// What [`note_saved`] has noted.
pub fn saved_versions(spool: &Path) -> Vec<(Version, Option<u64>)> {
    let text = fs::read_to_string(spool.join(SAVED)).unwrap_or_default();
    let versions = text.lines().map(serde_json::from_str);
    versions.filter_map(Result::ok).collect()
}

fn append(path: &Path, text: &str) {
    let file = File::options().create(true).append(true).open(path);
    // Without the note, the files are kept like any others.
    let _ = file.and_then(|mut file| file.write_all(text.as_bytes()));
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
