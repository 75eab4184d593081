//! Shows the first member what the other members write for `checkpoint.files`, as if all had one
//! working directory.
//!
//! The first member lists and copies the remote files like local files, so the same rules decide
//! when a checkpoint is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use bonfire_domain::spec::Program;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::protocol::spool::{note_checkpoint, note_saved, note_source};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::listing::{CheckpointListing, FileFingerprint, FingerprintsByPath};
use super::{processes, start_hook};
use crate::folder::AttemptFolder;
use crate::report::hook::{HookRecord, PythonHook, now};
use crate::team::link::{decode, encode};
use crate::team::{QuestionHandler, TeamHandle};

/// Maximum number of bytes of a file in one answer.
const PIECE_BYTES: u64 = 4 << 20;

/// A request of the first member to the other members. Each answer is a `Result` with the text of
/// an error.
#[derive(Serialize, Deserialize)]
enum MemberFileRequest {
    /// Which files has the member written? `None` if nothing has changed since the last answer,
    /// else the listing and the member's time.
    ///
    /// A flag follows the question. If the flag is set, the hook's earlier records have been
    /// handled, and new records follow the answer.
    List,
    /// Does a process of the member have a matching file open for writing?
    Writers,
    /// These files are in a checkpoint, so they need not become artifacts, too.
    Saved(FingerprintsByPath),
    /// Does this member still have the file? The bytes follow the answer.
    Read {
        rank: usize,
        path: PathBuf,
        offset: u64,
        bytes: u64,
    },
}

/// Runs on the other members, instead of a [`Watcher`](super::CheckpointWatcher). Must be called
/// before the program starts.
///
/// - `owns_folder`: whether this is the first member that has its working directory.
///
/// # Errors
/// Too many files match.
pub fn serve(
    trial: &Trial<'_>,
    program: &Program,
    folder: &AttemptFolder,
    owns_folder: bool,
    is_detached: bool,
) -> io::Result<QuestionHandler> {
    let patterns = program.checkpoint_files.clone();
    let spool = trial.begin.spool.clone();
    let restored = owns_folder.then(|| CheckpointListing::read(&folder.work, &patterns));
    let (sender, records) = channel();
    // Fails only after the first member has left. The script then goes on.
    let hook = start_hook(trial, program, &folder.work, &[], move |record| {
        drop(sender.send(record))
    });
    let member = MemberFileServer {
        hook: hook.map(|hook| (hook, records)),
        sent: Vec::new(),
        rank: trial.id().attempt.member().into(),
        spool: spool.clone(),
        work: folder.work.clone(),
        restored: restored.transpose()?.map(|listing| listing.files),
        patterns,
        processes: Box::new(move || processes(&spool, is_detached)),
        listed: FingerprintsByPath::new(),
        noted: BTreeSet::new(),
        writers: BTreeSet::new(),
        has_listed_open_file: false,
    };
    Ok(member.serve())
}

/// Runs on each member but the first, and answers the first member's questions about checkpoint
/// files and hook records.
struct MemberFileServer {
    hook: Option<(PythonHook, Receiver<HookRecord>)>,
    /// The records that the first member is handling.
    sent: Vec<HookRecord>,
    rank: usize,
    spool: PathBuf,
    work: PathBuf,
    patterns: Vec<String>,
    /// The files before the program started. `None` if another member lists this folder.
    restored: Option<FingerprintsByPath>,
    processes: Box<dyn Fn() -> Vec<u32> + Send>,
    /// The files of the last answer.
    listed: FingerprintsByPath,
    /// The checkpoints whose names are noted.
    noted: BTreeSet<PathBuf>,
    /// The processes that were last seen writing.
    writers: BTreeSet<u32>,
    has_listed_open_file: bool,
}

impl MemberFileServer {
    fn serve(mut self) -> QuestionHandler {
        fn answer(result: io::Result<impl Serialize>) -> io::Result<Vec<u8>> {
            encode(&result.map_err(|error| error.to_string()))
        }
        Box::new(move |question| match decode(question)?.0 {
            MemberFileRequest::List => Ok([
                answer(self.list())?,
                self.records(decode::<MemberFileRequest>(question)?.1)?,
            ]
            .concat()),
            MemberFileRequest::Writers => answer(self.has_writers()),
            MemberFileRequest::Saved(files) => {
                self.note_saved(&files);
                answer(Ok(true))
            }
            MemberFileRequest::Read {
                rank,
                path,
                offset,
                bytes,
            } if rank == self.rank && self.listed.contains_key(&path) => {
                match read(&self.work.join(path), offset, bytes) {
                    Ok(piece) => Ok([answer(Ok(true))?, piece].concat()),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => answer(Ok(false)),
                    Err(error) => answer(Err::<bool, _>(error)),
                }
            }
            MemberFileRequest::Read { .. } => answer(Ok(false)),
        })
    }

    fn records(&mut self, flag: &[u8]) -> io::Result<Vec<u8>> {
        let Some((hook, records)) = self.hook.as_ref().filter(|_| flag != [0]) else {
            return Ok(Vec::new());
        };
        hook.catch_up();
        self.sent = records.try_iter().collect();
        encode(&(&self.sent, now()))
    }

    fn list(&mut self) -> io::Result<Option<(CheckpointListing, Duration)>> {
        let Some(restored) = &self.restored else {
            return Ok(None);
        };
        let mut listing =
            CheckpointListing::read_beside(&self.work, &self.patterns, &self.writers)?;
        self.has_listed_open_file = listing.has_open_file;
        let files = &mut listing.files;
        files.retain(|path, fingerprint| restored.get(path) != Some(&*fingerprint));
        // A restored file that is written in place was not created for its save.
        // The first member cannot tell, because the restored file there has another inode.
        for (path, fingerprint) in files.iter_mut() {
            if restored
                .get(path)
                .is_some_and(|old| old.inode == fingerprint.inode)
            {
                fingerprint.age = Duration::ZERO;
            }
        }
        if *files == self.listed {
            return Ok(None);
        }
        self.listed.clone_from(files);
        for path in &listing.checkpoints {
            if self.noted.insert(path.clone()) {
                note_checkpoint(&self.spool, path);
            }
        }
        Ok(Some((listing, now())))
    }

    fn note_saved(&self, files: &FingerprintsByPath) {
        let mut paths = Vec::new();
        for (path, saved) in files.iter().filter(|_| self.restored.is_some()) {
            let path = self.work.join(path);
            let file = std::fs::metadata(&path);
            if file.is_ok_and(|file| FileFingerprint::of(&file).version() == saved.version()) {
                note_source(&self.spool, &path);
                paths.push(path);
            }
        }
        note_saved(&self.spool, &paths, None);
    }

    fn has_writers(&mut self) -> io::Result<bool> {
        let listing = CheckpointListing::read_beside(&self.work, &self.patterns, &self.writers)?;
        self.writers = listing
            .writers(&self.work, (self.processes)())
            .into_iter()
            .collect();
        Ok(self.has_listed_open_file || !self.writers.is_empty())
    }
}

/// The first member's view of the other members: lists and reads the checkpoint files that they
/// write.
#[derive(Default)]
pub(super) struct OtherMembers {
    /// `None` if there are no other members.
    team: Option<TeamHandle>,
    /// The files of the first member before the program started.
    restored: FingerprintsByPath,
    /// By rank: what each member has written, and for each file the time of its change by this
    /// machine's clock.
    written: BTreeMap<usize, (CheckpointListing, BTreeMap<PathBuf, Duration>)>,
    /// For each path the lowest rank that has ever written the path. Only that rank's version
    /// counts, even after the rank deletes the file.
    owners: BTreeMap<PathBuf, usize>,
}

impl OtherMembers {
    pub fn new(team: Option<TeamHandle>, restored: FingerprintsByPath) -> OtherMembers {
        OtherMembers {
            team,
            restored,
            ..OtherMembers::default()
        }
    }

    /// Adds the other members' files to the first member's listing. Returns whether a file now
    /// comes from a lower rank than before.
    pub fn add_files(&mut self, all: &mut CheckpointListing) -> io::Result<bool> {
        if self.team.is_none() {
            return Ok(false);
        }

        self.refresh(None)?;
        let local = all
            .files
            .iter()
            .filter(|(path, fingerprint)| self.restored.get(*path) != Some(*fingerprint));
        let remote = self
            .written
            .iter()
            .flat_map(|(rank, (listing, _))| listing.files.keys().map(move |path| (path, *rank)));
        let mut is_replaced = false;
        for (path, rank) in local.map(|(path, _)| (path, 0)).chain(remote) {
            let owner = self.owners.entry(path.clone()).or_insert(rank);
            is_replaced |= rank < *owner;
            *owner = rank.min(*owner);
        }

        all.files.retain(|path, _| self.owner(path).is_none());
        for (rank, (listing, times)) in &self.written {
            let files = listing.files.iter();
            for (path, fingerprint) in files.filter(|(path, _)| self.owner(path) == Some(*rank)) {
                let changed = times.get(path).copied().unwrap_or(fingerprint.changed);
                all.files.insert(
                    path.clone(),
                    FileFingerprint {
                        changed,
                        ..*fingerprint
                    },
                );
                let above = |matches: &BTreeSet<PathBuf>| {
                    let above = path.ancestors().filter(|path| matches.contains(*path));
                    above.map(Path::to_owned).collect::<Vec<_>>()
                };
                all.checkpoints.extend(above(&listing.checkpoints));
                all.others.extend(above(&listing.others));
            }
        }

        Ok(is_replaced)
    }

    /// Fetches the listings. After a member has left, its last answer stays, so that a checkpoint
    /// that is already copied can still count.
    ///
    /// - `records`: gets the new records of the members' hooks. The scripts that wait for earlier
    ///   records go on.
    pub fn refresh(&mut self, mut records: Option<&mut Vec<HookRecord>>) -> io::Result<()> {
        let Some(answers) = self.ask(&(MemberFileRequest::List, records.is_some()))? else {
            return Ok(());
        };

        // An answer is not repeated, so the error of one member must not hide the answers of the
        // other members.
        let mut result = Ok(());
        for (rank, answer) in (1..).zip(answers) {
            let rest = decode::<Result<Option<(CheckpointListing, Duration)>, String>>(&answer)?.1;
            if let (Some(records), Ok(((new, remote_time), _))) =
                (&mut records, decode::<(Vec<HookRecord>, Duration)>(rest))
            {
                let local_time = now();
                records.extend(new.into_iter().map(|mut record| {
                    record.author.process.0 = rank;
                    for time in [&mut record.time, &mut record.author.began] {
                        *time = local_time.saturating_sub(remote_time.saturating_sub(*time));
                    }
                    record
                }));
            }

            match read_answer::<Option<(CheckpointListing, Duration)>>(rank, &answer) {
                Ok((Some((listing, remote_time)), _)) => {
                    let (old, old_times) = self.written.remove(&rank).unwrap_or_default();
                    let time = |(path, fingerprint): (&PathBuf, &FileFingerprint)| {
                        // Not the whole fingerprint: a file that is being emptied has its old time,
                        // which must not look like a new time.
                        let is_same =
                            old.files.get(path).map(|old| old.changed) == Some(fingerprint.changed);
                        let known = old_times.get(path).copied().filter(|_| is_same);
                        let age = remote_time.saturating_sub(fingerprint.changed);
                        (path.clone(), known.unwrap_or(now().saturating_sub(age)))
                    };
                    let times = listing.files.iter().map(time).collect();
                    self.written.insert(rank, (listing, times));
                }
                Ok((None, _)) => {}
                Err(error) => result = Err(error),
            }
        }

        result
    }

    /// Whether a member has failed, and so may not have written its part.
    pub fn misses_member(&self) -> bool {
        self.team.as_ref().is_some_and(TeamHandle::misses_member)
    }

    /// Whether the program of the first member has ended with exit code 0, while other members may
    /// still run.
    pub fn has_first_ended_well(&self) -> bool {
        self.team.as_ref().is_some_and(TeamHandle::has_ended_well)
    }

    pub fn has_signal(&self) -> bool {
        self.team.as_ref().is_some_and(TeamHandle::has_signal)
    }

    /// Whether a process of another member has a matching file open for writing.
    ///
    /// # Errors
    /// A member has left, and checkpoints need files from other folders.
    pub fn has_writers(&self) -> io::Result<bool> {
        let answers = match self.ask(&MemberFileRequest::Writers)? {
            None if self.owners.values().any(|rank| *rank > 0) => return Err(member_left_error()),
            answers => answers.unwrap_or_default(),
        };
        (1..).zip(answers).try_fold(false, |any, (rank, answer)| {
            Ok(any | read_answer::<bool>(rank, &answer)?.0)
        })
    }

    /// Must be called with the files of each complete checkpoint. Only the files in `parts` can be
    /// exported from the checkpoint.
    pub fn report_saved(&self, files: &FingerprintsByPath, parts: &[PathBuf]) {
        let mut remote = files.clone();
        let is_exported = |path: &Path| parts.iter().any(|part| path.starts_with(part));
        remote.retain(|path, _| self.owner(path).is_some() && is_exported(path));
        if !remote.is_empty() {
            // If the request fails, the members keep these files like any other files.
            let _ = self.ask(&MemberFileRequest::Saved(remote));
        }
    }

    /// The member that has a file, unless that is the first member.
    pub fn owner(&self, path: &Path) -> Option<usize> {
        self.owners.get(path).copied().filter(|rank| *rank > 0)
    }

    /// Up to `bytes` bytes of a file of any member. `work`: the working directory of the first
    /// member.
    pub fn read(&self, work: &Path, path: &Path, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
        let Some(rank) = self.owner(path) else {
            return read(&work.join(path), offset, bytes);
        };
        let question = MemberFileRequest::Read {
            rank,
            path: path.to_owned(),
            offset,
            bytes,
        };
        let answers = self.ask(&question)?.ok_or_else(member_left_error)?;
        match read_answer(rank, &answers[rank - 1])? {
            (true, piece) => Ok(piece.to_vec()),
            (false, _) => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Copies a file of any member.
    pub fn copy(&self, work: &Path, path: &Path, to: &Path) -> io::Result<()> {
        if self.owner(path).is_none() {
            return std::fs::copy(work.join(path), to).map(drop);
        }
        let mut copy = File::create(to)?;
        let mut offset = 0;
        loop {
            let piece = self.read(work, path, offset, PIECE_BYTES)?;
            copy.write_all(&piece)?;
            if (piece.len() as u64) < PIECE_BYTES {
                return Ok(());
            }
            offset += PIECE_BYTES;
        }
    }

    fn ask(&self, question: &impl Serialize) -> io::Result<Option<Vec<Vec<u8>>>> {
        let team = self.team.as_ref();
        let question = encode(question)?;
        Ok(team.and_then(|team| team.ask(question)))
    }
}

fn read_answer<T: DeserializeOwned>(rank: usize, answer: &[u8]) -> io::Result<(T, &[u8])> {
    let (result, rest) = decode::<Result<T, String>>(answer)?;
    let value = result.map_err(|error| io::Error::other(format!("worker {rank}: {error}")))?;
    Ok((value, rest))
}

fn member_left_error() -> io::Error {
    io::Error::other("a worker that has a part of the files has ended, or cannot be reached")
}

fn read(path: &Path, offset: u64, bytes: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut piece = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(bytes.min(PIECE_BYTES)).read_to_end(&mut piece)?;
    Ok(piece)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_save_into_a_restored_file_does_not_begin_with_the_restore() {
        let work = tempfile::tempdir().unwrap();
        let path = work.path().join("a.pt");
        let patterns = vec!["a.pt".to_owned()];
        std::fs::write(&path, "restored").unwrap();
        let mut member = MemberFileServer {
            hook: None,
            sent: Vec::new(),
            rank: 1,
            spool: work.path().to_owned(),
            work: work.path().to_owned(),
            restored: Some(
                CheckpointListing::read(work.path(), &patterns)
                    .unwrap()
                    .files,
            ),
            patterns,
            processes: Box::new(Vec::new),
            listed: FingerprintsByPath::new(),
            noted: BTreeSet::new(),
            writers: BTreeSet::new(),
            has_listed_open_file: false,
        };
        // The clock of file systems ticks every few milliseconds.
        std::thread::sleep(Duration::from_millis(20));
        std::fs::write(&path, "saved").unwrap();
        let (listing, _) = member.list().unwrap().unwrap();
        assert_eq!(listing.files[Path::new("a.pt")].age, Duration::ZERO);
    }
}
