//! Watches the files that `checkpoint.files` names, on a thread of its own, and hands over a copy of each complete checkpoint.

mod announced;
mod copies;
mod listing;
mod others;
mod pairing;
mod progress;
mod publish;
mod ranks;
mod rivals;
mod timeline;
mod writes;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bonfire_domain::search::Goal;
use bonfire_domain::spec::Program;
use bonfire_runtime::executor::outbox::Outbox;
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::process::tree::descendants;
use bonfire_runtime::protocol::container;
use bonfire_runtime::protocol::spool::{Version, note_checkpoint};

use self::announced::Announced;
use self::copies::Copies;
use self::listing::Listing;
use self::others::Others;
use self::progress::Progress;
use self::publish::{Snapshot, Spare};
use self::rivals::Rivals;
use self::timeline::Timeline;
use self::writes::{Told, Writes};
use super::shards::delete;
use crate::folder::{Folder, Origin};
use crate::report::hook::{self, Hook, Record, now};
use crate::team::Handle;

pub use self::listing::checkpoint_above;
pub use self::others::serve;
pub use self::pairing::Place;
pub use self::timeline::Evaluation;

/// Minimum time between two looks at the files.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);
/// With many files, the pause is this many times as long as it takes to list them, up to `LOOK_INTERVAL_MAX`.
const PAUSE_FACTOR: u32 = 10;
const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The copy of a complete checkpoint.
pub struct Found {
    /// In a folder of its own in `BONFIRE_SAVES`.
    pub copy: PathBuf,
    /// The files in that folder when the checkpoint was complete.
    pub versions: Vec<(String, Version)>,
    pub place: Place,
    /// When the program began to write it, counted from 1970.
    pub start: Duration,
    /// Whether the program has ended well, and left it behind.
    pub is_last: bool,
}

/// How a program has ended.
#[derive(Clone, Copy, PartialEq)]
pub enum Exit {
    /// It has done its work, or that of its handler for SIGTERM.
    Clean,
    /// In another way after SIGTERM, but in time. A launcher or a shell may hide that the script has saved.
    AfterSignal,
    Failed,
}

enum Event {
    Evaluated(Evaluation),
    Moved(Duration),
    Read(Duration),
    Told(Record),
    Hurried,
    Signalled,
    Ended(Exit),
}

/// What a program is doing with its checkpoint.
#[derive(Clone, Copy, Default)]
pub struct Activity {
    /// Whether it has begun one that is not known to be complete.
    pub is_pending: bool,
    /// Whether its saves in the background have not passed the rung. The save of the rung may then still wait in a queue.
    pub is_in_background: bool,
    /// When it was last seen to write that, or was expected to go on with it.
    pub last_write: Option<Instant>,
}

pub struct Watcher {
    pub hook: Option<Hook>,
    events: Sender<Event>,
    found: Receiver<Found>,
    activity: Arc<Mutex<Activity>>,
}

impl Watcher {
    /// Must be called before the program starts.
    ///
    /// - `restored`: the checkpoint from which it continues.
    /// - `is_detached`: whether its processes may not be descendants of this one.
    /// - `team`: the other members; `processes`: the number of ranks on all members together.
    ///
    /// # Errors
    /// Too many files match, or no thread can be started.
    pub fn start(
        trial: &Trial<'_>,
        program: &Program,
        folder: &Folder,
        restored: Option<Origin>,
        is_detached: bool,
        team: Option<Handle>,
        processes: u32,
    ) -> io::Result<Watcher> {
        let Listing {
            files, checkpoints, ..
        } = Listing::read(&folder.work, &program.checkpoint_files)?;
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
        let mut timeline = Timeline::default();
        timeline.has_objective = !trial.spec.objective.metric.is_empty();
        timeline.started = now();
        timeline.loop_sites = earlier.loop_sites;
        timeline.usual_values = earlier.usual_values;
        let mut folders = earlier.folders;
        let told = events.clone();
        // Fails only after the program's end.
        let on_record = move |record| drop(told.send(Event::Told(record)));
        let hook = start_hook(
            trial,
            program,
            &folder.work,
            &folders.clone().into_iter().collect::<Vec<_>>(),
            on_record,
        );
        folders.insert(folder.work.canonicalize()?);
        let watch = Watch {
            patterns: program.checkpoint_files.clone(),
            spool: trial.begin.spool.clone(),
            work: folder.work.clone(),
            private: folder.private.clone(),
            saves: folder.saves.clone(),
            goal,
            is_detached,
            folders,
            listing: Listing::default(),
            announced: Announced::new(files.clone()),
            writes: Writes::new(program.checkpoint_files[0].clone(), processes),
            is_polling: false,
            others: Others::new(team, files.clone()),
            progress: Progress::new(files, path, timeline)
                .with_processes(processes)
                .with_delays(earlier.delays),
            copies: Copies::new(
                folder.work.clone(),
                trial.begin.spool.join("copies"),
                processes,
            ),
            best: earlier.best,
            writers: BTreeSet::new(),
            count: 0,
            snapshots: VecDeque::new(),
            rivals: Rivals::new(goal),
            has_inherited_doubt: earlier.has_assumed,
            has_continued: trial.begin.order.from.is_some(),
            last_seen: None,
            problem: String::new(),
            found: sender,
            outbox: trial.outbox.clone(),
            activity: Arc::default(),
        };
        let activity = Arc::clone(&watch.activity);
        std::thread::Builder::new()
            .name("watch".to_owned())
            .spawn(move || watch.run(&received))?;
        Ok(Watcher {
            hook,
            events,
            found,
            activity,
        })
    }

    pub fn add_evaluation(&self, evaluation: Evaluation) {
        self.send(Event::Evaluated(evaluation));
    }

    /// The program has printed a new epoch or step. `time`: counted from 1970.
    pub fn add_move(&self, time: Duration) {
        self.send(Event::Moved(time));
    }

    /// All that the program had reported at this time has been added.
    pub fn set_read(&self, time: Duration) {
        self.send(Event::Read(time));
    }

    /// There is an order to end the program.
    pub fn hurry(&self) {
        self.send(Event::Hurried);
    }

    /// Must be called before the program gets a signal.
    pub fn interrupt(&self) {
        self.send(Event::Signalled);
    }

    pub fn activity(&self) -> Activity {
        *self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn take(&self) -> Vec<Found> {
        self.found.try_iter().collect()
    }

    /// The remaining checkpoints of a program that has ended.
    pub fn finish(&self, exit: Exit) -> Vec<Found> {
        self.send(Event::Ended(exit));
        self.found.iter().collect()
    }

    fn send(&self, event: Event) {
        self.hook.iter().for_each(Hook::catch_up);
        // Fails only if the thread has panicked, which the log shows.
        let _ = self.events.send(event);
    }
}

/// `None` if the program runs without the hook. `earlier`: see [`Hook::start`].
fn start_hook(
    trial: &Trial<'_>,
    program: &Program,
    work: &Path,
    earlier: &[PathBuf],
    on_record: impl Fn(Record) + Send + 'static,
) -> Option<Hook> {
    let started =
        hook::is_wanted(program).then(|| Hook::start(trial, program, work, earlier, on_record))?;
    started
        .inspect_err(|error| eprintln!("Python's steps and saves cannot be followed: {error}"))
        .ok()
}

/// Those of the program on this member.
fn processes(spool: &Path, is_detached: bool) -> Vec<u32> {
    if is_detached {
        container::processes(spool)
    } else {
        descendants(std::process::id())
    }
}

struct Watch {
    patterns: Vec<String>,
    spool: PathBuf,
    work: PathBuf,
    /// See [`Folder::private`].
    private: PathBuf,
    saves: PathBuf,
    goal: Goal,
    is_detached: bool,
    /// The working directories of this start and of the earlier ones.
    folders: BTreeSet<PathBuf>,
    /// The files at the last look.
    listing: Listing,
    announced: Announced,
    writes: Writes,
    /// Set if the hook misses writes, and no steps show when a save is over.
    is_polling: bool,
    others: Others,
    progress: Progress,
    copies: Copies,
    best: Option<(PathBuf, f64)>,
    /// The processes that were seen writing the pending checkpoint.
    writers: BTreeSet<u32>,
    /// Number of complete checkpoints.
    count: u64,
    snapshots: VecDeque<Snapshot>,
    rivals: Rivals<Spare>,
    /// Whether an earlier start has assumed values. Its warning may have been lost with its worker.
    has_inherited_doubt: bool,
    has_continued: bool,
    /// The last checkpoint that the program has begun.
    last_seen: Option<PathBuf>,
    /// The last error that was logged.
    problem: String,
    found: Sender<Found>,
    outbox: Outbox,
    activity: Arc<Mutex<Activity>>,
}

impl Watch {
    fn run(mut self, events: &Receiver<Event>) {
        let mut next_look = Instant::now();
        loop {
            match events.recv_timeout(next_look.saturating_duration_since(Instant::now())) {
                Ok(Event::Evaluated(mut evaluation)) => {
                    evaluation.may_be_late |= self.progress.timeline.may_lag(evaluation.time);
                    self.rivals.add_evaluation(evaluation);
                    self.progress.add_evaluation(evaluation);
                }
                Ok(Event::Moved(time)) => self.progress.timeline.add_heading(time),
                Ok(Event::Read(time)) => self.progress.timeline.read_until = time,
                Ok(Event::Told(record)) => self.add_record(&record),
                Ok(Event::Hurried) => self.progress.hurry(),
                Ok(Event::Signalled) => self.progress.interrupt(),
                Ok(Event::Ended(exit)) => return self.finish(exit),
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    self.add_records_of_others();
                    let time = now();
                    let pause = self.look(true);
                    self.publish(time);
                    next_look = Instant::now() + pause;
                }
            }
        }
    }

    fn add_records_of_others(&mut self) {
        let mut records = Vec::new();
        if let Err(error) = self.others.renew(Some(&mut records)) {
            self.log(&error);
        }
        records.iter().for_each(|record| self.add_record(record));
    }

    fn told(&self) -> Option<Told> {
        self.writes.oldest().filter(|_| !self.is_polling)
    }

    /// Returns the pause before the next look.
    fn look(&mut self, is_running: bool) -> Duration {
        self.try_look(is_running).unwrap_or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                return LOOK_INTERVAL; // the program has deleted a file, which the next look shows
            }
            self.log(&error);
            LOOK_INTERVAL_MAX
        })
    }

    fn try_look(&mut self, is_running: bool) -> io::Result<Duration> {
        let since = Instant::now();
        let mut listing = Listing::read_beside(&self.work, &self.patterns, &self.writers)?;
        let pause = (since.elapsed() * PAUSE_FACTOR).clamp(LOOK_INTERVAL, LOOK_INTERVAL_MAX);
        if self.others.add_files(&mut listing)? {
            self.progress.discard_copy();
        }
        // Only the worker of another member may be shut down.
        if !self.progress.is_signalled() && self.others.has_signal() {
            self.progress.interrupt();
        }
        self.announced.set_times(&mut listing);
        let told = self.told();
        for later in self
            .writes
            .later_checkpoints()
            .into_iter()
            .filter(|_| told.is_some())
        {
            listing.remove(later);
        }
        self.listing = listing;
        self.progress.told = told;
        let is_alive = |pid: &u32| Path::new(&format!("/proc/{pid}")).exists();
        let has_no_failed_writer =
            self.writers.iter().all(is_alive) || self.others.has_first_ended_well();
        let may_wait = is_running && has_no_failed_writer && !self.others.misses_member();
        let copies = &self.copies;
        let others = &self.others;
        if let Some(complete) = self.progress.look(
            &self.listing,
            now(),
            |path| copies.is_prefix(path, others),
            may_wait,
        ) {
            self.take_snapshot(complete);
        } else if let Some(told) = told {
            if self.progress.pending().is_none()
                && (told.is_over || told.has_stepped)
                && !told.is_unfinished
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
            self.show_activity(self.progress.has_just_changed());
            return Ok(pause);
        }
        // An announced save stays as it is until the script's next write is answered, so it is only linked when it is complete.
        if self.told().is_none() {
            self.update_copies(&path)?;
        }
        self.progress.set_copied();
        Ok(Duration::ZERO)
    }

    fn show_activity(&self, is_writing: bool) {
        let mut shown = self.activity.lock().unwrap_or_else(PoisonError::into_inner);
        shown.is_pending = self.progress.pending().is_some() || self.told().is_some();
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
