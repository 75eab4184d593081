//! Keeps the files that a program has written, as artifacts of its trial. The agent does this, so it also works after the executor was killed.

mod choose;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use bonfire_domain::Digest;
use bonfire_domain::dataset::BlobRef;

pub use self::choose::LargeFiles;
use self::choose::{Choice, Rules, WrittenFile};
use crate::executor::{has_secret, work_folder};
use crate::fetcher::BlobFetcher;

/// In the attempt's folder: the files from before the start of the program, and the names of those that it has saved as checkpoints.
const SENT: &str = "sent-files";
const SAVED: &str = "saved-names";
/// Larger files are not searched for secrets.
const SEARCHED_BYTES_MAX: u64 = 16 << 20;

/// Size and time of the last change in nanoseconds, by relative path.
type Listing = BTreeMap<String, (u64, i128)>;

/// The files of an attempt.
pub struct KeepJob {
    pub spool: PathBuf,
    /// `keep` in the spec.
    pub patterns: Option<Vec<String>>,
    pub large: LargeFiles,
    /// The start of the names of its artifacts.
    pub prefix: String,
    pub secrets: Vec<String>,
}

/// Uploaded files by name, and lines for the trial's log.
#[derive(Default)]
pub struct KeptFiles {
    pub files: Vec<(String, BlobRef)>,
    /// The names of those that are beyond the usual limit.
    pub large: Vec<String>,
    pub messages: Vec<String>,
    /// The messages about files that the user has not chosen to leave out.
    pub lost: Vec<String>,
}

/// Must be called before the program starts.
pub fn note_sent(spool: &Path) -> io::Result<()> {
    let listing = postcard::to_stdvec(&list(&work_folder(spool))).map_err(io::Error::other)?;
    fs::write(spool.join(SENT), listing)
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

pub fn blob_of(path: &Path) -> io::Result<BlobRef> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(path)?)?;
    Ok(BlobRef {
        digest: Digest(*hasher.finalize().as_bytes()),
        bytes: hasher.count(),
    })
}

impl KeepJob {
    /// Chooses the files and uploads them. The program must have ended.
    pub async fn run(self, fetcher: &BlobFetcher) -> KeptFiles {
        let (work, prefix) = (work_folder(&self.spool), self.prefix.clone());
        let read = tokio::task::spawn_blocking(move || self.read()).await;
        let Ok(Some((blobs, mut choice))) = read else {
            return KeptFiles::default();
        };
        let mut files = Vec::new();
        for (name, blob) in blobs {
            match fetcher.upload(blob.digest, &work.join(&name)).await {
                Ok(()) => files.push((format!("{prefix}{name}"), blob)),
                Err(error) => choice.lose(name, &format!("the upload failed: {error}")),
            }
        }
        KeptFiles {
            files,
            large: choice
                .large
                .iter()
                .map(|name| format!("{prefix}{name}"))
                .collect(),
            lost: choice.losses(),
            messages: choice.messages(),
        }
    }

    /// The chosen files with their digests. `None` if the program has not started.
    fn read(&self) -> Option<(Vec<(String, BlobRef)>, Choice)> {
        let sent: Listing = postcard::from_bytes(&fs::read(self.spool.join(SENT)).ok()?).ok()?;
        let work = work_folder(&self.spool);
        let written = list(&work)
            .into_iter()
            .filter(|(name, state)| sent.get(name) != Some(state));
        let written = written.map(|(name, (bytes, changed))| WrittenFile {
            name,
            bytes,
            changed,
        });
        let saved = fs::read_to_string(self.spool.join(SAVED)).unwrap_or_default();
        let rules = Rules {
            patterns: self.patterns.as_deref(),
            saved: saved.lines().collect(),
            prefix: &self.prefix,
            large: self.large,
        };
        let (chosen, mut choice) = rules.choose(written.collect());
        let mut blobs = Vec::new();
        for file in chosen {
            let path = work.join(&file.name);
            let is_searched = !self.secrets.is_empty() && file.bytes <= SEARCHED_BYTES_MAX;
            let bytes = is_searched.then(|| fs::read(&path).ok()).flatten();
            if bytes
                .is_some_and(|bytes| has_secret(&String::from_utf8_lossy(&bytes), &self.secrets))
            {
                choice.lose(file.name, "contains a secret");
                continue;
            }
            match blob_of(&path) {
                Ok(blob) => blobs.push((file.name, blob)),
                Err(error) => choice.lose(file.name, &format!("cannot be read: {error}")),
            }
        }
        Some((blobs, choice))
    }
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
