//! Reads what `bonfire_hook.py` reports from all Python processes of a program on this worker.
//!
//! The pipe defines the order of the records. Times are adjusted to increase strictly, so a time
//! also names a position in that order.

mod lines;
mod record;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bonfire_domain::spec::{PrintedMetrics, Program};
use bonfire_runtime::executor::trial::Trial;
use nix::poll::{PollFd, PollFlags, poll};
use nix::sys::stat::Mode;
use parking_lot::{Mutex, MutexGuard};

use self::lines::PrintedLineMatcher;

pub use self::lines::HookCounts;
pub use self::record::{AnnouncedWrite, FileChangeKind, HookEvent, HookRecord, RecordAuthor};

/// With this variable set to `off`, a program runs without the hook.
const SWITCH_VARIABLE: &str = "BONFIRE_HOOK";
const TICK: Duration = Duration::from_nanos(1);
/// How often the reading thread checks whether the attempt has ended.
const POLL_MS: u16 = 100;
/// How long the reading thread sleeps while the script trains. Waking a waiting reader would cost
/// each step more than writing the record.
const STEP_PAUSE: Duration = Duration::from_millis(20);
const GROWTHS_MAX: usize = 100_000;

pub fn is_wanted(program: &Program) -> bool {
    let is_off = program
        .env
        .get(SWITCH_VARIABLE)
        .is_some_and(|value| ["off", "false", "0"].contains(&value.as_str()));
    !program.checkpoint_files.is_empty() && !is_off
}

/// Counted from 1970.
pub fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// A handle to the records that `bonfire_hook.py` sends from a program's Python processes.
///
/// Cheap to clone.
#[derive(Clone)]
pub struct PythonHook(Arc<Mutex<HookPipeReader>>);

/// Parses the records in the hook's pipe, and tracks the program's progress.
struct HookPipeReader {
    folder: PathBuf,
    pipe: File,
    unfinished: Vec<u8>,
    on_record: Box<dyn Fn(HookRecord) + Send>,
    /// The time of the last record. Zero before the first record.
    last_time: Duration,
    counts: HookCounts,
    /// The last record is a new step.
    is_training: bool,
    /// By process id. Ranks begin together, and so count the same steps.
    process_starts: BTreeMap<u32, ProcessStart>,
    growths: VecDeque<MetricsFileGrowth>,
    lines: PrintedLineMatcher,
    /// A path in an earlier working directory that the program has written, and whether the path
    /// matches `checkpoint.files`.
    stray: Option<(bool, String)>,
}

/// When a process began, and how many steps the program had begun by then.
#[derive(Clone, Copy, Default)]
struct ProcessStart {
    steps: u64,
    time: Duration,
}

/// A size of the metrics file, with the times of the two records between which the file has reached
/// that size.
struct MetricsFileGrowth {
    bytes: u64,
    after: Duration,
    before: Duration,
}

impl PythonHook {
    /// `earlier`: the working directories of earlier starts.
    ///
    /// # Errors
    /// The attempt's folder cannot have named pipes, or no thread can be started.
    pub fn start(
        trial: &Trial<'_>,
        program: &Program,
        work: &Path,
        earlier: &[PathBuf],
        on_record: impl Fn(HookRecord) + Send + 'static,
    ) -> io::Result<PythonHook> {
        let folder = trial.begin.spool.join("hook");
        fs::create_dir_all(&folder)?;
        let work = [work.canonicalize()?, work.to_owned()];
        let earlier: Vec<_> = earlier
            .iter()
            .filter(|path| !work.contains(path))
            .cloned()
            .collect();

        let join = |paths: &[PathBuf]| {
            paths
                .iter()
                .map(|path| path.to_string_lossy())
                .collect::<Vec<_>>()
                .join("\0")
        };

        fs::write(
            folder.join("plan"),
            [
                program.checkpoint_files.join("\0"),
                join(&work),
                join(&earlier),
            ]
            .join("\n"),
        )?;
        nix::unistd::mkfifo(&folder.join("records"), Mode::S_IRUSR | Mode::S_IWUSR)?;

        // As a writer, this process keeps the pipe from ending between two processes of the
        // program.
        let pipe = File::options()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(folder.join("records"))?;
        let metrics = PrintedMetrics::new(&program.metrics).map_err(io::Error::other)?;

        let hook = PythonHook(Arc::new(Mutex::new(HookPipeReader {
            folder,
            pipe: pipe.try_clone()?,
            unfinished: Vec::new(),
            on_record: Box::new(on_record),
            last_time: Duration::ZERO,
            counts: HookCounts::default(),
            is_training: false,
            process_starts: BTreeMap::new(),
            growths: VecDeque::new(),
            lines: PrintedLineMatcher::new(metrics, &trial.spec.objective.metric),
            stray: None,
        })));
        let reader = Arc::downgrade(&hook.0);

        std::thread::Builder::new()
            .name("hook".to_owned())
            .spawn(move || {
                while let Some(reader) = reader.upgrade() {
                    let is_training = std::mem::take(&mut PythonHook(reader).reader().is_training);
                    if is_training {
                        std::thread::sleep(STEP_PAUSE);
                        continue;
                    }
                    // After an interruption, the loop only polls again.
                    let _ = poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], POLL_MS);
                }
            })?;

        Ok(hook)
    }

    /// Passes on all records that were written before this call.
    pub fn catch_up(&self) {
        drop(self.reader());
    }

    /// When the script has printed a line that the output shows now.
    pub fn time_of_line(&self, line: &str) -> Option<Duration> {
        self.reader().lines.take(line)
    }

    /// How far the script was when it drew this state of a progress bar.
    pub fn counts_at(&self, state: &str) -> Option<HookCounts> {
        self.reader().lines.counts_at(state)
    }

    /// The time of the line that ends at this offset of the metrics file. `None` if no process has
    /// the hook.
    pub fn time_of_offset(&self, offset: u64, estimate: Duration) -> Option<Duration> {
        let mut reader = self.reader();
        if reader.last_time.is_zero() {
            return None;
        }
        let index = reader
            .growths
            .partition_point(|growth| growth.bytes < offset);
        Some(match reader.growths.get(index) {
            Some(MetricsFileGrowth { after, before, .. }) => {
                estimate.max(*after + TICK).min(before.saturating_sub(TICK))
            }
            None => reader.advance(estimate),
        })
    }

    /// The optimiser steps that the program has begun so far.
    pub fn steps(&self) -> u64 {
        self.reader().counts.steps
    }

    pub fn has_stepped_or_written(&self) -> bool {
        self.reader().counts != HookCounts::default()
    }

    /// See [`HookPipeReader::stray`].
    pub fn stray(&self) -> Option<(bool, String)> {
        self.reader().stray.clone()
    }

    fn reader(&self) -> MutexGuard<'_, HookPipeReader> {
        let mut reader = self.0.lock();
        let mut bytes = std::mem::take(&mut reader.unfinished);
        // The read ends with an error when the pipe is empty. No pipe holds more than the limit.
        let _ = (&reader.pipe).take(1 << 20).read_to_end(&mut bytes);
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            match line.strip_suffix(b"\n") {
                Some(line) => _ = reader.add(&String::from_utf8_lossy(line)),
                None => reader.unfinished = line.to_vec(),
            }
        }
        reader
    }
}

impl HookPipeReader {
    /// Moves `last_time` forward to at least `time`. Leaves a gap, so that another timestamp fits
    /// between two records.
    fn advance(&mut self, time: Duration) -> Duration {
        self.last_time = time.max(self.last_time + 2 * TICK);
        self.last_time
    }

    /// See `_tell` in `bonfire_hook.py`.
    fn add(&mut self, record: &str) -> Option<()> {
        let mut fields = record.splitn(8, ' ');
        let kind = fields.next()?;
        let mut number = || fields.next()?.parse::<u64>().ok();
        let pid = u32::try_from(number()?).ok()?;
        let job = number()?;
        let steps = number()?;
        let began = number()?;
        let previous = self.last_time;
        let time = self.advance(Duration::from_nanos(number()?));
        let bytes = number()?;
        let text = fields.next()?;

        if kind == "start" {
            // Only a forked child begins with steps, inherited from the parent.
            let parent = self
                .process_starts
                .get(&text.parse().ok()?)
                .filter(|_| steps > 0);
            let earlier = parent.map_or(self.counts.steps, |parent| {
                parent.steps.saturating_add(steps)
            });
            self.process_starts.insert(
                pid,
                ProcessStart {
                    steps: earlier,
                    time,
                },
            );
        }

        let start = self.process_starts.get(&pid).copied().unwrap_or_default();
        let author = RecordAuthor {
            process: (0, pid),
            job,
            steps: start.steps.saturating_add(steps),
            began: if job == 0 {
                start.time
            } else {
                Duration::from_nanos(began)
            },
        };
        let emit = |fact| (self.on_record)(HookRecord { author, time, fact });

        if bytes > self.growths.back().map_or(0, |last| last.bytes) {
            self.growths
                .drain(..self.growths.len().saturating_sub(GROWTHS_MAX));
            self.growths.push_back(MetricsFileGrowth {
                bytes,
                after: previous,
                before: time,
            });
            // Printed lines reach the metrics file at any later time.
            if !self.lines.has_patterns() {
                emit(HookEvent::Report);
            }
        }

        self.is_training = kind == "step";
        match kind {
            "step" => {
                self.counts.steps = self.counts.steps.max(author.steps);
                emit(HookEvent::Step);
            }
            "line" => text
                .split('\r')
                .filter_map(|line| self.lines.add(line, time, self.counts))
                .for_each(emit),
            "stray" => {
                let (name, path) = text.split_once('\0')?;
                self.stray = self
                    .stray
                    .take()
                    .max(Some((!name.is_empty(), path.to_owned())));
            }
            _ => {
                let fact = HookEvent::parse(kind, text, &self.folder)?;
                self.counts.writes += u64::from(matches!(fact, HookEvent::Write(_)));
                emit(fact);
            }
        }

        Some(())
    }
}
