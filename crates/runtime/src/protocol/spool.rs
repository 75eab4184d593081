//! The files of a program that both the agent and its executor use. `spool` is the folder of an
//! attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use bonfire_domain::dataset::BlobRef;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// In the attempt's folder: the files from before the start of the program, the names of its
/// checkpoints, and the files in these.
const SENT: &str = "sent-files";
const NAMES: &str = "checkpoint-names";
const SAVED: &str = "saved-files";
/// The files in the last checkpoint of each training, if the program has had several.
const FINAL: &str = "final-files";
/// The links from before the start of the program.
const SENT_LINKS: &str = "sent-links";
/// The paths in the working directory from which checkpoints were made. `bonfire.save` writes to
/// this file, too.
const SOURCES: &str = "saved-paths";
/// The checkpoints of a program that have a manifest.
const PACKED: &str = "packed-checkpoints";
/// The files in a user's folder that lie beside the outputs of a program in place.
const UNCOPIED: &str = "uncopied-files";

/// Folders in the attempt's folder: copies that are to become checkpoints, the parts of shared
/// checkpoints, and a container's home.
pub const SAVES: &str = "saves";
pub const SHARDS: &str = "shards";
pub const HOME: &str = "home";
/// The start of the name of a folder with a checkpoint that waits for its upload.
pub const CHUNKS_PREFIX: &str = "checkpoint-";

/// The folder in the working directory with the checkpoint that is the best one if the others have
/// the wrong values.
pub const RIVAL: &str = "possibly-best";
/// The folder in [`RIVAL`] with the candidates that are not next to the best value. They are
/// ordinary outputs.
pub const FURTHER_RIVALS: &str = "further";

/// In the path of a checkpoint, a number after one of these words is the rank of a process.
pub const RANK_WORDS: [&str; 7] = ["rank", "shard", "part", "proc", "process", "worker", "gpu"];

/// A version of a file: its name without folders, its size, and the time of its last change in
/// nanoseconds. Copies have the same.
pub type Version = (String, u64, i128);

/// Size and time of the last change in nanoseconds, by relative path.
pub type Listing = BTreeMap<String, (u64, i128)>;

/// The file to which the program writes its metrics.
pub fn metrics_file(spool: &Path) -> PathBuf {
    spool.join("metrics.jsonl")
}

/// A link to the working directory of the program.
pub fn work_folder(spool: &Path) -> PathBuf {
    spool.join("work")
}

/// Each member that works in the folder of another one has a shared lock on this file. `trial_dir`:
/// see `LocalProgram`.
pub fn guest_lock(trial_dir: &Path) -> PathBuf {
    trial_dir.join("guests")
}

/// The folder of an executor's preloader. `spool`: that of any attempt.
pub fn preloader_folder(spool: &Path, executor: u32) -> PathBuf {
    spool.with_file_name(format!("preloader-{executor}"))
}

/// Must be called before the program starts.
pub fn note_sent(spool: &Path) -> io::Result<()> {
    let mut files = Listing::new();
    let mut links = Listing::new();
    for (name, entry) in entries(&work_folder(spool)) {
        if entry.is_file() {
            files.insert(name, stamp_of(&entry));
        } else if entry.is_symlink() {
            links.insert(name, stamp_of(&entry));
        }
    }
    let write = |name, listing| {
        fs::write(
            spool.join(name),
            postcard::to_vec(listing).map_err(io::Error::other)?,
        )
    };
    write(SENT_LINKS, &links)?;
    write(SENT, &files)
}

/// What [`note_sent`] has found; nothing if a crash has damaged its note. `None` if the program has
/// not started in this member's folder.
pub fn sent_files(spool: &Path) -> Option<Listing> {
    match fs::read(spool.join(SENT)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        read => Some(postcard::from_bytes(&read.unwrap_or_default()).unwrap_or_default()),
    }
}

/// The files that are new or have changed since [`note_sent`]. `None` if the program has not
/// started.
pub fn written_files(spool: &Path) -> Option<Listing> {
    let sent = sent_files(spool)?;
    let mut files = list(&work_folder(spool));
    files.retain(|name, state| sent.get(name) != Some(&*state));
    Some(files)
}

/// The versions of the files that [`note_sent`] has found.
pub fn sent_versions(spool: &Path) -> BTreeSet<Version> {
    let sent = sent_files(spool).unwrap_or_default();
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
    note_source(spool, path);
}

/// Notes that a checkpoint is made from this file or folder, if that is in the working directory.
pub fn note_source(spool: &Path, path: &Path) {
    let work = fs::read_link(work_folder(spool)).unwrap_or_default();
    let source = path.strip_prefix(work).unwrap_or(path);
    if source.is_relative() {
        append(&spool.join(SOURCES), &format!("{}\n", source.display()));
    }
}

/// Whether the path of a checkpoint has a number that may count epochs, as `epoch-3.pt` has and
/// `rank3.pt` has not.
pub fn is_numbered(path: &Path) -> bool {
    let text = path.to_string_lossy().to_lowercase();
    let mut texts_before_numbers = text.split(|c: char| c.is_ascii_digit()).rev().skip(1);
    let names_rank = |before: &str| {
        let before = before.trim_end_matches(['-', '_', '=', '.']);
        let word = before.rsplit(|c: char| !c.is_ascii_alphabetic()).next();
        word.is_some_and(|word| RANK_WORDS.contains(&word))
    };
    let begins_with_number = text.starts_with(|c: char| c.is_ascii_digit());
    begins_with_number || texts_before_numbers.any(|text| !text.is_empty() && !names_rank(text))
}

/// See [`SOURCES`].
pub fn checkpoint_sources(spool: &Path) -> BTreeSet<PathBuf> {
    let bytes = fs::read(spool.join(SOURCES)).unwrap_or_default();
    let plain = |line: &str| {
        Path::new(line)
            .components()
            .filter(|part| *part != Component::CurDir)
            .collect()
    };
    String::from_utf8_lossy(&bytes).lines().map(plain).collect()
}

/// A checkpoint of a program. What is not uploaded yet is in `folder`.
#[derive(Serialize, Deserialize)]
pub struct PackedCheckpoint {
    /// Relative to the attempt's folder.
    pub folder: PathBuf,
    pub step: u64,
    pub manifest: BlobRef,
}

/// `folder`: in the attempt's folder.
pub fn note_packed(folder: &Path, step: u64, manifest: BlobRef) {
    let checkpoint = PackedCheckpoint {
        folder: folder.file_name().unwrap_or_default().into(),
        step,
        manifest,
    };
    append_json(&folder.with_file_name(PACKED), &checkpoint);
}

/// What [`note_packed`] has noted.
pub fn packed_checkpoints(spool: &Path) -> Vec<PackedCheckpoint> {
    json_lines(&spool.join(PACKED))
}

fn append_json(path: &Path, value: &impl Serialize) {
    let json = serde_json::to_string(value).unwrap_or_default();
    append(path, &(json + "\n"));
}

fn json_lines<T: DeserializeOwned>(path: &Path) -> Vec<T> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

/// The names that [`note_checkpoint`] has noted, one on each line.
pub fn checkpoint_names(spool: &Path) -> String {
    fs::read_to_string(spool.join(NAMES)).unwrap_or_default()
}

/// The files that one save has put into a checkpoint.
#[derive(Serialize, Deserialize)]
pub struct SavedFiles {
    /// `None` if another worker reports the checkpoint.
    pub step: Option<u64>,
    pub versions: Vec<Version>,
}

/// Notes that these files, and the files below these folders, are one save. `step`: see
/// [`SavedFiles::step`].
pub fn note_saved(spool: &Path, paths: &[PathBuf], step: Option<u64>) {
    let mut versions = Vec::new();
    for path in paths {
        for (name, (bytes, changed)) in list(path) {
            // Below a file there is only the file itself, with an empty name.
            let file = path.join(name);
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            versions.push((name.into_owned(), bytes, changed));
        }
    }
    append_json(&spool.join(SAVED), &SavedFiles { step, versions });
}

/// What [`note_saved`] has noted, in that order.
pub fn saved_files(spool: &Path) -> Vec<SavedFiles> {
    json_lines(&spool.join(SAVED))
}

/// Notes the last files of a training, which no checkpoint of another training replaces.
pub fn note_final(spool: &Path, versions: &[Version]) {
    append_json(&spool.join(FINAL), &versions);
}

/// What [`note_final`] has noted.
pub fn final_versions(spool: &Path) -> BTreeSet<Version> {
    json_lines::<Vec<Version>>(&spool.join(FINAL))
        .into_iter()
        .flatten()
        .collect()
}

/// Notes files that lie beside the outputs of a program in place, but are no outputs.
pub fn note_uncopied(spool: &Path, names: &[String]) {
    append_json(&spool.join(UNCOPIED), &names);
}

/// What [`note_uncopied`] has noted.
pub fn uncopied_files(spool: &Path) -> Vec<String> {
    json_lines::<Vec<String>>(&spool.join(UNCOPIED)).concat()
}

/// The symbolic links that [`note_sent`] has found, by relative path. `None` if the program has not
/// started in this member's folder.
pub fn sent_links(spool: &Path) -> Option<Listing> {
    postcard::from_bytes(&fs::read(spool.join(SENT_LINKS)).ok()?).ok()
}

fn append(path: &Path, text: &str) {
    let file = File::options().create(true).append(true).open(path);
    // Without the note, the files are kept like any others.
    let _ = file.and_then(|mut file| file.write_all(text.as_bytes()));
}

/// The regular files below a folder. Links are not followed, since they may lead to large data or
/// to other files of the worker.
fn list(root: &Path) -> Listing {
    let files = entries(root).filter(|(_, entry)| entry.is_file());
    files.map(|(name, file)| (name, stamp_of(&file))).collect()
}

fn entries(root: &Path) -> impl Iterator<Item = (String, fs::Metadata)> {
    let mut walk = ignore::WalkBuilder::new(root);
    walk.standard_filters(false);
    walk.filter_entry(|entry| entry.file_name() != "__pycache__");
    walk.build().flatten().filter_map(move |entry| {
        let name = entry
            .path()
            .strip_prefix(root)
            .ok()?
            .to_string_lossy()
            .into_owned();
        Some((name, entry.metadata().ok()?))
    })
}

/// The size of a file, and the time of its last change in nanoseconds.
pub fn stamp_of(file: &fs::Metadata) -> (u64, i128) {
    (
        file.len(),
        i128::from(file.mtime()) * 1_000_000_000 + i128::from(file.mtime_nsec()),
    )
}
