//! What the hook reports. Further workers send these records to the first worker.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An event in a program, with the time and the thread or process that caused the event.
#[derive(Serialize, Deserialize)]
pub struct HookRecord {
    pub author: RecordAuthor,
    pub time: Duration,
    pub fact: HookEvent,
}

/// The process and the thread or task that a record comes from.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct RecordAuthor {
    /// The rank of the worker, and the process id on that worker.
    pub process: (usize, u32),
    /// The number of a thread, or of a task in a thread pool. 0 for the main thread, and for a
    /// thread that trains.
    pub job: u64,
    /// How many optimiser steps the process has begun. For a job: the count when the job started.
    pub steps: u64,
    /// When the job or the process began.
    pub began: Duration,
}

/// What the hook has seen a program do.
#[derive(Serialize, Deserialize)]
pub enum HookEvent {
    Step,
    /// A step of an optimiser that may train another model.
    Aside,
    /// A model gets other weights.
    Load,
    /// A thread or process that does not train prepares a model for an evaluation.
    Validation,

    /// A printed value of the objective, which the output has not shown yet.
    Value {
        number: Option<f64>,
        is_in_bar: bool,
    },
    /// A printed new epoch, or a line in the metrics file.
    Report,
    Write(AnnouncedWrite),
    JobRuns,
    JobEnds {
        /// The job has failed, or further jobs may add to the same save.
        may_be_partial: bool,
    },
}

/// A change to a file or folder that a script announces.
///
/// The script waits until this value is dropped.
#[derive(Serialize, Deserialize)]
pub struct AnnouncedWrite {
    pub change: FileChangeKind,
    /// Identifies the line of code and its callers.
    pub site: i64,
    /// In the working directory: the path, and for a rename the old path. `None` if no pattern can
    /// match the path.
    pub path: Option<PathBuf>,
    pub source: Option<PathBuf>,
    /// The absolute path without symbolic links.
    pub real: PathBuf,
    #[serde(skip)]
    answer: Option<PathBuf>,
}

/// How a [`AnnouncedWrite`] changes a file or folder.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum FileChangeKind {
    /// The file is emptied, and written again.
    Replace,
    /// Some of the file's bytes may stay.
    Edit,
    /// A file or folder gets this name.
    Name,
    Remove,
    /// The function that was writing the file has raised an exception.
    Failed,
}

impl HookEvent {
    /// `folder`: where scripts wait for answers.
    pub(super) fn parse(kind: &str, text: &str, folder: &Path) -> Option<HookEvent> {
        let change = match kind {
            "aside" => return Some(HookEvent::Aside),
            "load" => return Some(HookEvent::Load),
            "validation" => return Some(HookEvent::Validation),
            "job" => return Some(HookEvent::JobRuns),
            "done" | "partial" => {
                return Some(HookEvent::JobEnds {
                    may_be_partial: kind == "partial",
                });
            }
            "replace" => FileChangeKind::Replace,
            "edit" => FileChangeKind::Edit,
            "name" => FileChangeKind::Name,
            "remove" => FileChangeKind::Remove,
            "failed" => FileChangeKind::Failed,
            _ => return None,
        };

        let mut fields = text.split('\0');
        let answer = Some(folder.join(Path::new(fields.next()?).file_name()?));
        let site = fields.next()?.parse().ok()?;
        let mut next = || {
            fields
                .next()
                .filter(|path| !path.is_empty())
                .map(PathBuf::from)
        };
        let path = next();
        let source = next();
        let real = next().unwrap_or_default();

        Some(HookEvent::Write(AnnouncedWrite {
            change,
            site,
            path,
            source,
            real,
            answer,
        }))
    }
}

impl Drop for AnnouncedWrite {
    fn drop(&mut self) {
        if let Some(path) = &self.answer {
            let pipe = File::options()
                .write(true)
                .custom_flags(libc::O_NONBLOCK | libc::O_NOFOLLOW)
                .open(path);
            // Fails if the script no longer waits.
            let _ = (
                pipe.and_then(|mut pipe| pipe.write(b"\n")),
                fs::remove_file(path),
            );
        }
    }
}
