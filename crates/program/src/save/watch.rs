//! Watches the files that `checkpoint.files` names, on a separate thread, and hands over a copy of
//! each complete checkpoint.

mod announced;
mod candidates;
mod copies;
mod listing;
mod members;
mod pairing;
mod progress;
mod publish;
mod ranks;
mod timeline;
mod trainings;
mod unfollowed;
mod writes;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use bonfire_domain::search::Goal;
use bonfire_domain::spec::Program;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::tree::descendants;
use bonfire_runtime::protocol::container;
use bonfire_runtime::protocol::spool::{Version, note_checkpoint};
use parking_lot::Mutex;

use self::announced::AnnouncedFileVersions;
use self::candidates::CheckpointCandidates;
use self::copies::CheckpointFileCopies;
use self::listing::CheckpointListing;
use self::members::OtherMembers;
use self::progress::SaveTracker;
use self::publish::{CandidateCopy, UnpairedCheckpoint};
use self::timeline::TrainingTimeline;
use self::writes::{AnnouncedSaveQueue, AnnouncedSaveStatus};
use super::shards::delete;
use crate::folder::{AttemptFolder, CheckpointOrigin};
use crate::report::hook::{self, HookRecord, PythonHook, now};
use crate::team::TeamHandle;

pub use self::listing::checkpoint_above;
pub use self::members::serve;
pub use self::pairing::PairedPosition;
pub use self::timeline::ReportedEvaluation;

/// Minimum time between two scans of the files.
const SCAN_INTERVAL: Duration = Duration::from_millis(25);
/// With many files, the pause is this many times as long as the listing takes, up to
/// `SCAN_INTERVAL_MAX`.
const PAUSE_FACTOR: u32 = 10;
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The copy of a complete checkpoint.
pub struct CompleteCheckpointCopy {
    /// The path of the copy, in a separate folder in `BONFIRE_SAVES`.
    pub copy: PathBuf,
    /// The files in that folder when the checkpoint was complete.
    pub versions: Vec<(String, Version)>,
    /// The paths in that folder of earlier checkpoints, which are only there because their values
    /// were not known yet.
    pub earlier: Vec<PathBuf>,
    pub position: PairedPosition,
    /// When the program began to write the checkpoint, counted from 1970.
    pub start: Duration,
    /// The optimiser steps of this attempt that are behind the checkpoint's weights.
    pub steps: u64,
    /// Whether the program has ended well and left this checkpoint behind.
    pub is_last: bool,
    /// Whether the checkpoint before this one may be the last of another training.
    pub begins_training: bool,
    pub has_earlier_trainings: bool,
}

/// How a program has ended.
#[derive(Clone, Copy, PartialEq)]
pub enum ProgramExitKind {
    /// The program has finished its work, or its SIGTERM handler has finished.
    Clean,
    /// The program has ended in another way after SIGTERM, but in time. A launcher or a shell may
    /// hide that the script has saved.
    AfterSignal,
    Failed,
}

/// A message to the watcher's thread. Times are counted from 1970.
pub enum WatcherEvent {
    Evaluated(ReportedEvaluation),
    /// The program has printed a new epoch or step.
    Heading(Duration),
    /// The program's epochs have begun again.
    NewTraining(Duration),
    /// Everything that the program had reported by this time has been sent.
    Read(Duration),
    HookRecord(HookRecord),
    /// A pattern may have read a value that belongs to other weights, or to none.
    Misread,
    /// There is an order to end the program.
    Hurried,
    /// Must be sent before the program gets a signal.
    Signalled,
    Ended(ProgramExitKind),
}

/// What a program is doing with its checkpoint.
#[derive(Clone, Copy, Default)]
pub struct CheckpointActivity {
    /// Whether the program has begun a checkpoint that is not known to be complete.
    pub is_pending: bool,
    /// Whether the background saves have not passed the rung. The save of the rung may then still
    /// wait in a queue.
    pub is_in_background: bool,
    /// When the program was last seen writing the pending checkpoint, or was last expected to write
    /// more.
    pub last_write: Option<Instant>,
}

/// The handle of the thread that watches the files. Sends the program's events to the thread, and
/// receives complete checkpoints.
pub struct CheckpointWatcher {
    pub hook: Option<PythonHook>,
    events: Sender<WatcherEvent>,
    found: Receiver<CompleteCheckpointCopy>,
    activity: Arc<Mutex<CheckpointActivity>>,
}

impl CheckpointWatcher {
    /// Must be called before the program starts.
    ///
    /// - `restored`: the checkpoint from which the program continues.
    /// - `is_detached`: whether the program's processes might not be descendants of this process.
    /// - `team`: the other members; `processes`: the number of ranks on all members together.
    ///
    /// # Errors
    /// Too many files match, or no thread can be started.
    pub fn start(
        trial: &Trial<'_>,
        program: &Program,
        folder: &AttemptFolder,
        restored: Option<CheckpointOrigin>,
        is_detached: bool,
        team: Option<TeamHandle>,
        processes: u32,
    ) -> io::Result<CheckpointWatcher> {
        let CheckpointListing {
            files, checkpoints, ..
        } = CheckpointListing::read(&folder.work, &program.checkpoint_files)?;
        let is_part = |other: &PathBuf| {
            let split = restored.as_ref().filter(|origin| origin.parent.is_some());
            split.is_some_and(|origin| ranks::compare(&origin.path, other, processes).is_some())
        };
        let parts: Vec<PathBuf> = checkpoints.into_iter().filter(is_part).collect();
        let path = restored.as_ref().map(|origin| (&*origin.path, &*parts));
        let (events, received) = channel();
        let (sender, found) = channel();
        let goal = trial.spec.objective.goal;

        let earlier = restored.clone().unwrap_or_default();
        let mut timeline = TrainingTimeline::default();
        timeline.has_objective = trial.spec.has_objective();
        timeline.started = now();
        timeline.loop_sites = earlier.loop_sites;
        timeline.usual_values = earlier.usual_values;
        let mut folders = earlier.folders;
        let hook_events = events.clone();
        // Fails only after the program's end.
        let on_record = move |record| drop(hook_events.send(WatcherEvent::HookRecord(record)));
        let hook = start_hook(
            trial,
            program,
            &folder.work,
            &folders.clone().into_iter().collect::<Vec<_>>(),
            on_record,
        );

        folders.insert(folder.work.canonicalize()?);
        let watch = WatcherThread {
            patterns: program.checkpoint_files.clone(),
            spool: trial.begin.spool.clone(),
            work: folder.work.clone(),
            private: folder.private.clone(),
            saves: folder.saves.clone(),
            goal,
            is_detached,
            folders,
            listing: CheckpointListing::default(),
            announced: AnnouncedFileVersions::new(files.clone()),
            writes: AnnouncedSaveQueue::new(program.checkpoint_files[0].clone(), processes),
            is_polling: false,
            others: OtherMembers::new(team, files.clone()),
            progress: SaveTracker::new(files, path, timeline)
                .with_processes(processes)
                .with_delays(earlier.delays),
            copies: CheckpointFileCopies::new(
                folder.work.clone(),
                trial.begin.spool.join("copies"),
                processes,
            ),
            best: earlier.best,
            writers: BTreeSet::new(),
            count: 0,
            snapshots: VecDeque::new(),
            candidates: CheckpointCandidates::new(goal),
            has_assumed_earlier: earlier.has_assumed,
            has_continued: trial.begin.order.from.is_some(),
            last_seen: None,
            trainings: trainings::EarlierTrainings::new(restored.as_ref()),
            unfollowed: unfollowed::Unfollowed::default(),
            problem: String::new(),
            found: sender,
            outbox: trial.outbox.clone(),
            activity: Arc::default(),
        };
        let activity = Arc::clone(&watch.activity);

        std::thread::Builder::new()
            .name("watch".to_owned())
            .spawn(move || watch.run(&received))?;
        Ok(CheckpointWatcher {
            hook,
            events,
            found,
            activity,
        })
    }

    pub fn activity(&self) -> CheckpointActivity {
        *self.activity.lock()
    }

    pub fn take(&self) -> Vec<CompleteCheckpointCopy> {
        self.found.try_iter().collect()
    }

    /// The remaining checkpoints of a program that has ended.
    pub fn finish(&self, exit: ProgramExitKind) -> Vec<CompleteCheckpointCopy> {
        self.send(WatcherEvent::Ended(exit));
        self.found.iter().collect()
    }

    pub fn send(&self, event: WatcherEvent) {
        self.hook.iter().for_each(PythonHook::catch_up);
        // Fails only if the thread has panicked, which the log shows.
        let _ = self.events.send(event);
    }
}

/// `None` if the program runs without the hook. `earlier`: see [`PythonHook::start`].
fn start_hook(
    trial: &Trial<'_>,
    program: &Program,
    work: &Path,
    earlier: &[PathBuf],
    on_record: impl Fn(HookRecord) + Send + 'static,
) -> Option<PythonHook> {
    let started = hook::is_wanted(program)
        .then(|| PythonHook::start(trial, program, work, earlier, on_record))?;
    started
        .inspect_err(|error| eprintln!("Python's steps and saves cannot be followed: {error}"))
        .ok()
}

/// The IDs of the program's processes on this member.
fn processes(spool: &Path, is_detached: bool) -> Vec<u32> {
    if is_detached {
        container::processes(spool)
    } else {
        descendants(std::process::id())
    }
}

/// The state of the thread that scans the files, copies each checkpoint and pairs the checkpoint
/// with an evaluation.
struct WatcherThread {
    patterns: Vec<String>,
    spool: PathBuf,
    work: PathBuf,
    /// See [`AttemptFolder::private`].
    private: PathBuf,
    saves: PathBuf,
    goal: Goal,
    is_detached: bool,
    /// The working directories of this start of the program and of earlier starts.
    folders: BTreeSet<PathBuf>,
    /// The files at the last scan.
    listing: CheckpointListing,
    announced: AnnouncedFileVersions,
    writes: AnnouncedSaveQueue,
    /// Set if the hook misses writes, and no steps show when a save is over.
    is_polling: bool,
    others: OtherMembers,
    progress: SaveTracker,
    copies: CheckpointFileCopies,
    best: Option<(PathBuf, f64)>,
    /// The processes that were seen writing the pending checkpoint.
    writers: BTreeSet<u32>,
    /// Number of complete checkpoints.
    count: u64,
    snapshots: VecDeque<UnpairedCheckpoint>,
    candidates: CheckpointCandidates<CandidateCopy>,
    /// Whether an earlier start has assumed values. The warning about that may have been lost with
    /// the earlier worker.
    has_assumed_earlier: bool,
    has_continued: bool,
    /// The last checkpoint that the program has begun.
    last_seen: Option<PathBuf>,
    trainings: trainings::EarlierTrainings,
    unfollowed: unfollowed::Unfollowed,
    /// The last error that was logged.
    problem: String,
    found: Sender<CompleteCheckpointCopy>,
    outbox: Outbox,
    activity: Arc<Mutex<CheckpointActivity>>,
}

impl WatcherThread {
    fn run(mut self, events: &Receiver<WatcherEvent>) {
        let mut next_scan = Instant::now();
        loop {
            match events.recv_timeout(next_scan.saturating_duration_since(Instant::now())) {
                Ok(WatcherEvent::Evaluated(mut evaluation)) => {
                    evaluation.may_be_late |= self.progress.timeline.may_lag(evaluation.time);
                    self.check_delay(&evaluation);
                    self.candidates.add_evaluation(evaluation);
                    self.progress.add_evaluation(evaluation);
                }
                Ok(WatcherEvent::Heading(time)) => self.progress.timeline.add_heading(time),
                Ok(WatcherEvent::NewTraining(time)) => self.progress.timeline.trainings.add(time),
                Ok(WatcherEvent::Read(time)) => self.progress.timeline.read_until = time,
                Ok(WatcherEvent::HookRecord(record)) => self.add_record(&record),
                Ok(WatcherEvent::Misread) => self.candidates.has_misread = true,
                Ok(WatcherEvent::Hurried) => self.progress.hurry(),
                Ok(WatcherEvent::Signalled) => self.progress.interrupt(),
                Ok(WatcherEvent::Ended(exit)) => return self.finish(exit),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    self.add_remote_records();
                    let time = now();
                    let pause = self.scan(true);
                    self.publish(time);
                    next_scan = Instant::now() + pause;
                }
            }
        }
    }

    fn add_remote_records(&mut self) {
        let mut records = Vec::new();
        if let Err(error) = self.others.refresh(Some(&mut records)) {
            self.log(&error);
        }
        records.iter().for_each(|record| self.add_record(record));
    }

    fn announced_save(&self) -> Option<AnnouncedSaveStatus> {
        self.writes.oldest().filter(|_| !self.is_polling)
    }

    /// Returns the pause before the next scan.
    fn scan(&mut self, is_running: bool) -> Duration {
        self.try_scan(is_running).unwrap_or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                return SCAN_INTERVAL; // the program has deleted a file, which the next scan shows
            }
            self.log(&error);
            SCAN_INTERVAL_MAX
        })
    }

    fn try_scan(&mut self, is_running: bool) -> io::Result<Duration> {
        let since = Instant::now();
        let mut listing =
            CheckpointListing::read_beside(&self.work, &self.patterns, &self.writers)?;
        let pause = (since.elapsed() * PAUSE_FACTOR).clamp(SCAN_INTERVAL, SCAN_INTERVAL_MAX);
        if self.others.add_files(&mut listing)? {
            self.progress.discard_copy();
        }

        // Only the worker of another member may be shut down.
        if !self.progress.is_signalled() && self.others.has_signal() {
            self.progress.interrupt();
        }

        self.announced.set_times(&mut listing);
        let status = self.announced_save();
        for later in self
            .writes
            .later_checkpoints()
            .into_iter()
            .filter(|_| status.is_some())
        {
            listing.remove(later);
        }

        self.listing = listing;
        self.progress.announced_save = status;
        let is_alive = |pid: &u32| Path::new(&format!("/proc/{pid}")).exists();
        let has_no_failed_writer =
            self.writers.iter().all(is_alive) || self.others.has_first_ended_well();
        let trusts_quiet_time = is_running && has_no_failed_writer && !self.others.misses_member();
        let copies = &self.copies;
        let others = &self.others;

        if let Some(complete) = self.progress.scan(
            &self.listing,
            now(),
            |path| copies.is_prefix(path, others),
            trusts_quiet_time,
        ) {
            self.take_snapshot(complete);
        } else if let Some(status) = status {
            if self.progress.pending().is_none()
                && (status.has_next_save || status.has_stepped)
                && !status.is_unfinished
            {
                // The script has opened a file without changing it, or has deleted its save.
                self.skip_save();
            } else if self.progress.timeline.step_count() == 0
                && self
                    .progress
                    .written()
                    .any(|path| !self.announced.has(path))
            {
                self.is_polling = true;
                self.progress.discard_copy();
            }
        }

        self.show_activity(self.progress.expects_more());
        let Some(path) = self.progress.to_copy().map(Path::to_owned) else {
            return Ok(pause);
        };

        if self.last_seen.as_ref() != Some(&path) {
            note_checkpoint(&self.spool, &path);
            self.last_seen = Some(path.clone());
        }

        let processes = processes(&self.spool, self.is_detached);
        let writers = self.listing.writers(&self.work, processes);
        if self.listing.has_open_file || !writers.is_empty() || self.others.has_writers()? {
            self.writers.extend(writers);
            self.check_open_file(&path);
            self.show_activity(self.progress.has_just_changed());
            return Ok(pause);
        }

        // An announced save cannot change until the script's next write is answered, so the files
        // are only linked once the save is complete.
        if self.announced_save().is_none() {
            self.update_copies(&path)?;
        }

        self.progress.set_copied();
        Ok(Duration::ZERO)
    }

    fn show_activity(&self, is_writing: bool) {
        let mut shown = self.activity.lock();
        shown.is_pending = self.progress.pending().is_some() || self.announced_save().is_some();
        let values = &self.progress.timeline.values;
        let is_wanted = |start| {
            values
                .iter()
                .rfind(|value| value.time <= start)
                .is_none_or(|value| !value.is_after_rung)
        };
        shown.is_in_background =
            !self.is_polling && self.writes.background_start().is_some_and(is_wanted);
        shown.last_write = is_writing.then(Instant::now).or(shown.last_write);
    }

    fn log(&mut self, error: &io::Error) {
        let problem = format!("cannot save checkpoint.files: {error}");
        if problem != self.problem {
            eprintln!("{problem}");
            self.problem = problem;
        }
    }
}
