//! Finds the event files that a program writes for TensorBoard, and reads scalars while the files
//! grow.

mod event;
mod lines;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bonfire_domain::spec::Program;
use bonfire_runtime::executor::trial::Trial;
use bonfire_store::event_file::read_record;

use self::event::EventDecoder;
use self::lines::{EventScalar, ScalarGrouper};
use super::hook::now;
use super::metrics::{MetricsLine, ProgramNote};

/// Maximum number of files that are read.
const FILES_MAX: usize = 1_000;
/// Minimum time between two searches for new files. In a large folder, the pause is `PAUSE_FACTOR`
/// times as long as a search.
const SEARCH_INTERVAL: Duration = Duration::from_millis(250);
const PAUSE_FACTOR: u32 = 20;
/// Folders with many files, but no event files.
const SKIPPED_FOLDERS: [&str; 4] = [".git", "__pycache__", "site-packages", "node_modules"];
/// A value that reaches its file later than this may miss its checkpoint.
const DELAY_MAX: Duration = Duration::from_secs(5);
/// How long the thread of a writer may take to bring a scalar to its file.
const WRITER_DELAY: Duration = Duration::from_secs(1);

/// Uses the same rule as TensorBoard.
pub fn is_event_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.contains("tfevents") && !name.ends_with(".profile-empty")
}

/// Finds and follows the TensorBoard event files of a running program.
///
/// Times are counted from 1970.
pub struct EventFiles {
    /// The working directory, without links.
    work: PathBuf,
    /// The folder to scan. A user's folder has event files of other runs, so there only the files
    /// that the program announces count.
    search_root: PathBuf,
    /// The sizes of the files that were uploaded or restored.
    initial_sizes: BTreeMap<PathBuf, u64>,
    files: BTreeMap<PathBuf, EventFile>,
    started: Duration,
    next_search: Instant,
    lines: ScalarGrouper,
    /// Whether checkpoints are paired with values by time.
    needs_times: bool,
}

/// The state of reading one event file.
#[derive(Default)]
struct EventFile {
    number: usize,
    /// The end of the last complete record.
    offset: u64,
    decoder: EventDecoder,
    /// The time of the first event.
    began: Option<Duration>,
    /// When the file was last read to the end.
    last_read: Option<Duration>,
    is_damaged: bool,
}

impl EventFiles {
    /// Must be called before the program starts.
    pub fn new(
        trial: &Trial<'_>,
        program: &Program,
        work: &Path,
        search_root: &Path,
    ) -> EventFiles {
        let [work, search_root] =
            [work, search_root].map(|path| path.canonicalize().unwrap_or_else(|_| path.to_owned()));
        let order = &trial.begin.order;
        let objective = &trial.spec.objective.metric;
        let judged = &trial.judged_metrics;
        EventFiles {
            initial_sizes: search(&search_root).collect(),
            search_root,
            work,
            files: BTreeMap::new(),
            started: now(),
            next_search: Instant::now(),
            lines: ScalarGrouper::new(objective, judged, order.first_epoch, order.from.as_ref()),
            needs_times: !program.checkpoint_files.is_empty(),
        }
    }

    /// Adds a file that the program has opened. The file may be outside the working directory.
    pub fn add(&mut self, path: &Path) {
        let number = self.files.len();
        if let Some(path) = path.canonicalize().ok().filter(|_| number < FILES_MAX) {
            let offset = self.initial_sizes.get(&path).copied().unwrap_or(0);
            self.files.entry(path).or_insert_with(|| EventFile {
                number,
                offset,
                ..EventFile::default()
            });
        }
    }

    /// See [`Sources::read_until`](super::sources::ReportSources::read_until).
    pub fn read_until(&self, began: Duration) -> Duration {
        self.lines
            .oldest_time()
            .unwrap_or(began)
            .min(began.saturating_sub(WRITER_DELAY))
    }

    /// The new scalars. `is_urgent`: do not wait for further scalars of the same step.
    pub fn read(&mut self, has_ended: bool, is_urgent: bool) -> Vec<MetricsLine> {
        let since = Instant::now();
        if has_ended || (is_urgent && self.files.is_empty()) || since >= self.next_search {
            for (path, bytes) in search(&self.search_root) {
                if !self.files.contains_key(&path) && self.initial_sizes.get(&path) != Some(&bytes)
                {
                    self.add(&path);
                }
            }
            let pause = (since.elapsed() * PAUSE_FACTOR).max(SEARCH_INTERVAL);
            self.next_search = Instant::now() + pause;
        }

        let mut scalars = Vec::new();
        let mut delay = Duration::ZERO;
        for (path, file) in self.files.iter_mut().filter(|(_, file)| !file.is_damaged) {
            let count = scalars.len();
            let last_read = file.last_read.replace(now());
            let folder = path
                .strip_prefix(&self.work)
                .unwrap_or(path)
                .parent()
                .unwrap_or(Path::new(""));
            // Other errors may be temporary, and programs may delete their files.
            if let Err(error) = file.read(path, folder, self.started, &mut scalars)
                && error.kind() == io::ErrorKind::InvalidData
            {
                let path = path.display();
                let offset = file.offset;
                eprintln!("{path} is not read after byte {offset}: {error}");
                file.is_damaged = true;
            }
            if let Some((first, last_read)) = scalars.get(count).zip(last_read) {
                delay = delay.max(last_read.saturating_sub(first.time));
            }
        }

        scalars.sort_by_key(|scalar| scalar.time);
        let now = Instant::now();
        for scalar in scalars {
            self.lines.add(scalar, now);
        }

        let mut lines = self.lines.take(now, has_ended || is_urgent);
        if self.needs_times && delay > DELAY_MAX {
            let text = format!(
                "scalars reach their event file {} s late, so checkpoints may get the wrong epoch and value, or none: call flush() on the writer after each evaluation",
                delay.as_secs()
            );
            lines.push(ProgramNote::Warning("late-events".to_owned(), text).into());
        }

        lines
    }
}

impl EventFile {
    /// Adds the scalars of new complete records. `started`: when the program started.
    fn read(
        &mut self,
        path: &Path,
        folder: &Path,
        started: Duration,
        scalars: &mut Vec<EventScalar>,
    ) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        let bytes = metadata.len();
        if bytes < self.offset {
            self.offset = 0;
            self.began = None; // the program has started a new file
        }

        if bytes == self.offset || !metadata.is_file() {
            return Ok(());
        }

        let mut reader = BufReader::new(File::open(path)?);
        reader.seek(SeekFrom::Start(self.offset))?;
        while let Some((record, length)) = read_record(&mut reader, bytes - self.offset)? {
            self.offset += length;
            let Some(event) = self.decoder.decode(&record) else {
                continue;
            };
            let began = *self.began.get_or_insert(event.time);
            // The program has copied or unpacked a file of an earlier run. TensorFlow rounds the
            // time of the first event down, and scripts may give a scalar any time, so neither time
            // alone proves that.
            if began < started && event.time < started {
                continue;
            }
            scalars.extend(event.scalars.into_iter().map(|(tag, value)| EventScalar {
                folder: folder.to_owned(),
                file: (self.number, began),
                tag,
                step: event.step,
                value,
                time: event.time,
            }));
        }

        Ok(())
    }
}

/// The event files below a folder, with their sizes. Links are not followed, since a link may lead
/// to the files of other runs.
fn search(root: &Path) -> impl Iterator<Item = (PathBuf, u64)> + use<> {
    let mut walk = ignore::WalkBuilder::new(root);
    walk.standard_filters(false);
    walk.filter_entry(|entry| {
        !SKIPPED_FOLDERS
            .iter()
            .any(|name| entry.file_name() == *name)
    });
    let entries = walk
        .build()
        .flatten()
        .filter(|entry| is_event_file(entry.path()));
    entries.filter_map(|entry| {
        let file = entry.metadata().ok().filter(fs::Metadata::is_file)?;
        Some((entry.into_path(), file.len()))
    })
}
