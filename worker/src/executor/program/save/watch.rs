//! Watches the files that `checkpoint.files` names, on a thread of its own, and hands over a copy of each complete checkpoint.

mod copies;
mod delayed;
mod end;
mod evaluations;
mod listing;
mod others;
mod progress;
mod ranks;
mod rival;
mod stall;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bonfire_domain::search::Goal;
use bonfire_domain::spec::Program;

use self::copies::Copies;
use self::delayed::Delayed;
use self::end::{Holder, Spare};
use self::listing::Listing;
use self::others::Others;
use self::progress::{Complete, Progress};
use self::rival::Rival;
use self::stall::Stalls;
use super::shards::delete;
use crate::executor::outbox::Outbox;
use crate::executor::program::folder::{Folder, Origin};
use crate::executor::program::report::log::{OnWait, Wait};
use crate::executor::program::team::Handle;
use crate::executor::trial::Trial;
use crate::machine::process::buffer::Trainer;
use crate::machine::process::tree::descendants;
use crate::protocol::container;
use crate::protocol::spool::{note_checkpoint, note_source};

pub use self::evaluations::{Doubt, Evaluation, Place};
pub use self::others::serve;

/// Minimum time between two looks at the files.
const LOOK_INTERVAL: Duration = Duration::from_millis(25);
/// With many files, the pause is this many times as long as it takes to list them, up to `LOOK_INTERVAL_MAX`.
const PAUSE_FACTOR: u32 = 10;
const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long a scalar may take from its event file to this thread.
const SCALAR_DELAY_MAX: Duration = Duration::from_secs(3);

/// The copy of a complete checkpoint.
pub struct Found {
    /// In a folder of its own in `BONFIRE_SAVES`.
    pub copy: PathBuf,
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
    Waited(Wait),
    Hurried,
    Signalled,
    Ended(Exit),
}

/// What a program is doing with its checkpoint.
#[derive(Clone, Copy, Default)]
pub struct Activity {
    /// Whether it has begun one that is not known to be complete.
    pub is_pending: bool,
    /// When it was last seen to write that, or was expected to go on with it.
    pub last_write: Option<Instant>,
}

pub struct Watcher {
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
        (team, processes): (Option<Handle>, u32),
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
        let started = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let watch = Watch {
            patterns: program.checkpoint_files.clone(),
            spool: trial.begin.spool.clone(),
            work: folder.work.clone(),
            saves: folder.saves.clone(),
            goal,
            is_detached,
            reads_event_files: program.tensorboard,
            prints_values: program.metrics.contains_key(&trial.spec.objective.metric),
            postponed: None,
            others: Others::new(team, files.clone()),
            progress: Progress::new(files, path, !trial.spec.objective.metric.is_empty())
                .with_processes(processes)
                .with_delays(restored.as_ref().and_then(|origin| origin.delays))
                .with_start(started),
            copies: Copies::new(
                folder.work.clone(),
                trial.begin.spool.join("copies"),
                processes,
            ),
            delayed: Delayed::new(goal, started),
            best: restored.and_then(|origin| origin.best),
            writers: BTreeSet::new(),
            holder: None,
            trainer: Trainer::default(),
            count: 0,
            held: None,
            rival: Rival::new(),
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

    /// For the reader of the program's output.
    pub fn on_wait(&self) -> OnWait {
        let events = self.events.clone();
        // Fails only after the program's end.
        Box::new(move |wait| drop(events.send(Event::Waited(wait))))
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
        // Fails only if the thread has panicked, which the log shows.
        let _ = self.events.send(event);
    }
}

/// Those of the program on this member.
fn processes(spool: &Path, is_detached: bool) -> Vec<u32> {
    match is_detached {
        true => container::processes(spool),
        false => descendants(std::process::id()),
    }
}

struct Watch {
    patterns: Vec<String>,
    spool: PathBuf,
    work: PathBuf,
    saves: PathBuf,
    goal: Goal,
    is_detached: bool,
    reads_event_files: bool,
    prints_values: bool,
    /// The files at a time when the next save had begun, while the value of the last one was still on its way.
    postponed: Option<(Listing, Duration)>,
    others: Others,
    progress: Progress,
    copies: Copies,
    best: Option<(PathBuf, f64)>,
    /// The processes that were seen writing the pending checkpoint.
    writers: BTreeSet<u32>,
    holder: Option<Holder>,
    trainer: Trainer,
    delayed: Delayed<Arc<Spare>>,
    /// Number of complete checkpoints.
    count: u64,
    /// See [`Progress::take_doubtful`].
    held: Option<(Found, Range<Duration>)>,
    rival: Rival<PathBuf>,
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
        let started = Instant::now();
        let mut next_look = started;
        let mut stalls = Stalls::default();
        let clock = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let mut awake = clock();
        loop {
            // It also wakes up during a long pause, to tell that from a stall.
            let pause = next_look.saturating_duration_since(Instant::now());
            let event = events.recv_timeout(pause.min(LOOK_INTERVAL));
            stalls.add_delay(next_look.elapsed());
            let asleep = std::mem::replace(&mut awake, clock());
            self.progress.add_stall(asleep..awake);
            match event {
                Ok(Event::Evaluated(evaluation)) => {
                    if self.prints_values {
                        self.delayed.add_value(&evaluation);
                    }
                    if !evaluation.is_repeat {
                        stalls.add_evaluation();
                    }
                    self.add_evaluation(evaluation);
                }
                Ok(Event::Moved(time)) => self.progress.add_move(time),
                Ok(Event::Waited(Wait::Stall(times))) => self.progress.add_stall(times),
                Ok(Event::Waited(Wait::Block(time))) => self.delayed.add_block(time),
                Ok(Event::Hurried) => self.progress.hurry(),
                Ok(Event::Signalled) => self.progress.interrupt(),
                Ok(Event::Ended(exit)) => {
                    if let Some(warning) = stalls.warning(started.elapsed()) {
                        self.outbox.warn("checkpoint-stall", &warning);
                    }
                    return self.finish(exit);
                }
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) if Instant::now() < next_look => {}
                Err(RecvTimeoutError::Timeout) => {
                    let pause = self.look(true);
                    next_look = Instant::now() + pause;
                }
            }
        }
    }

    fn add_evaluation(&mut self, evaluation: Evaluation) {
        self.progress.add_evaluation(evaluation);
        let is_due = |held: &mut (Found, Range<Duration>)| held.1.contains(&evaluation.time);
        if let Some((found, _)) = self.held.take_if(is_due) {
            // Fails only if the attempt has ended.
            let _ = self.found.send(found);
        }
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
        let clock = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (listing, now) = self.postponed.take().unwrap_or((listing, clock));
        let may_postpone = self.reads_event_files && is_running && clock < now + SCALAR_DELAY_MAX;
        if may_postpone && self.progress.ends_before_its_value(&listing) {
            self.postponed = Some((listing, now));
            return Ok(pause);
        }
        let is_alive = |pid: &u32| Path::new(&format!("/proc/{pid}")).exists();
        let has_no_failed_writer =
            self.writers.iter().all(is_alive) || self.others.has_first_ended_well();
        let may_wait = is_running && has_no_failed_writer && !self.others.misses_member();
        let (copies, others) = (&self.copies, &self.others);
        if let Some(complete) = self.progress.look(
            &listing,
            now,
            |path| copies.is_prefix(path, others),
            may_wait,
        ) {
            self.hand_over(complete, false, None);
        }
        if let Some((complete, times)) = self.progress.take_doubtful() {
            self.hand_over(complete, false, Some(times));
        }
        self.show_activity(self.progress.expects_more());
        let Some(path) = self.progress.to_copy() else {
            return Ok(pause);
        };
        if self.last_seen.as_deref() != Some(path) {
            note_checkpoint(&self.spool, path);
            self.last_seen = Some(path.to_owned());
        }
        let processes = processes(&self.spool, self.is_detached);
        let writers = listing.writers(&self.work, processes.clone());
        if listing.has_open_file || !writers.is_empty() || self.others.has_writers()? {
            self.writers.extend(writers);
            self.show_activity(self.progress.has_just_changed());
            return Ok(pause);
        }
        if self.prints_values && self.holder.is_none() {
            self.holder = Holder::find(&self.writers, &processes, &mut self.trainer);
        }
        let best = self.best.as_ref().map(|(path, _)| path.as_path());
        self.copies.update(&listing, path, best, &self.others)?;
        self.progress.set_copied();
        Ok(Duration::ZERO)
    }

    fn show_activity(&self, is_writing: bool) {
        let mut shown = self.activity.lock().unwrap_or_else(PoisonError::into_inner);
        shown.is_pending = self.progress.pending().is_some();
        shown.last_write = is_writing.then(Instant::now).or(shown.last_write);
    }

    /// `awaited`: the checkpoint is held back until a value from these times has come.
    fn hand_over(
        &mut self,
        Complete { path, place, start }: Complete,
        is_last: bool,
        awaited: Option<Range<Duration>>,
    ) {
        if let Some((held, _)) = self.held.take() {
            held.copy.parent().into_iter().for_each(delete);
        }
        self.writers.clear();
        self.count += 1;
        let mut is_best = false;
        if let Place::At(Evaluation {
            value: Some(value), ..
        }) = place
            && self
                .best
                .as_ref()
                .is_none_or(|(_, best)| self.goal.order(value, *best).is_lt())
        {
            self.best = Some((path.clone(), value));
            is_best = true;
        }
        let parts = self.progress.last_parts().to_vec();
        parts.iter().for_each(|part| note_source(&self.spool, part));
        let has_all = |folder: &&Path| parts.iter().all(|part| part.starts_with(folder));
        let parent = path.ancestors().find(has_all).filter(|_| parts.len() > 1);
        let origin = Origin {
            parent: parent.map(Path::to_owned),
            path,
            best: self.best.clone(),
            delays: self.progress.delays(),
        };
        let folder = self.saves.join(format!("watched-{}", self.count));
        let spare = self.saves.join(format!("rival-{}", self.count));
        let keep = || self.copies.arrange(&origin, &parts, &spare).ok();
        for unused in self.rival.add(&place, is_best, keep) {
            unused.parent().into_iter().for_each(delete);
        }
        let spare = self.saves.join(format!("delayed-{}", self.count));
        let keep = || self.copies.arrange(&origin, &parts, &spare).ok();
        let keep = || keep().map(Spare).map(Arc::new);
        if self.prints_values {
            let has_holder = self.holder.as_ref().is_some_and(Holder::is_likely);
            self.delayed.add_save(start, has_holder, keep);
        }
        match self.copies.arrange(&origin, &parts, &folder) {
            Ok(copy) => {
                let found = Found {
                    copy,
                    place,
                    start,
                    is_last,
                };
                if let Some(times) = awaited {
                    self.held = Some((found, times));
                    return;
                }
                self.others.report_saved(self.copies.files(), &parts);
                // Fails only if the attempt has ended.
                let _ = self.found.send(found);
            }
            Err(error) => self.log(&error),
        }
    }

    fn log(&mut self, error: &io::Error) {
        let problem = format!("cannot save checkpoint.files: {error}");
        if problem != self.problem {
            eprintln!("{problem}");
            self.problem = problem;
        }
    }
}
