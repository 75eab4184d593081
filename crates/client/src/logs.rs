//! Reads the log of a trial piece by piece.

use std::collections::BTreeMap;

use bonfire_proto::client::Fleet;
use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::documents::{get, resolve_trial, trial_path};

/// An entry of `trial logs ID -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LogEntry {
    pub attempt: u32,
    pub time: String,
    pub text: String,
    /// Its number among the lines of its attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<usize>,
}

/// How far a log was read. The members of an attempt write at the same time, so each has its own
/// position.
#[derive(Default)]
pub struct LogReader {
    /// If set, reading begins with so many of the newest lines.
    tail: Option<usize>,
    last_lines: BTreeMap<u32, usize>,
    /// That of the trial's document, once it is known. So `last` stays the same trial.
    path: Option<String>,
}

impl LogReader {
    pub fn new(tail: Option<usize>) -> LogReader {
        LogReader {
            tail,
            ..LogReader::default()
        }
    }

    /// Some of the lines that were not read yet; none if all were.
    ///
    /// # Errors
    /// There is no such trial, or the coordinator cannot be reached.
    pub async fn next(&mut self, fleet: &Fleet, trial: &str) -> Result<Vec<LogEntry>, Error> {
        let path = match &self.path {
            Some(path) => path,
            None => self
                .path
                .insert(trial_path(&resolve_trial(fleet, trial).await?)?),
        };

        let position = |(attempt, line)| format!("{attempt}:{line}");
        let positions = self.last_lines.iter().map(position).join(",");
        // At least one line of each attempt, for its position.
        let query = self.tail.map_or_else(
            || format!("after={positions}"),
            |count| format!("tail={}", count.max(1)),
        );
        let mut lines: Vec<LogEntry> = get(fleet, &format!("{path}/logs?{query}")).await?;
        self.last_lines.extend(
            lines
                .iter()
                .filter_map(|entry| Some((entry.attempt, entry.line?))),
        );

        if let Some(count) = self.tail.take() {
            // Times have one format, so they compare as text. Within an attempt, the numbers
            // decide, since a clock may be set back.
            let mut latest = BTreeMap::new();
            lines.sort_by_cached_key(|entry| {
                let time: &mut String = latest.entry(entry.attempt).or_default();
                *time = entry.time.clone().max(std::mem::take(time));
                time.clone()
            });
            lines.drain(..lines.len().saturating_sub(count));
        }

        Ok(lines)
    }

    /// The whole log as it is now, or its tail.
    ///
    /// # Errors
    /// Those of [`LogReader::next`].
    pub async fn all(mut self, fleet: &Fleet, trial: &str) -> Result<Vec<LogEntry>, Error> {
        let is_tail = self.tail.is_some();
        let mut lines = Vec::new();
        loop {
            let page = self.next(fleet, trial).await?;
            let is_last = is_tail || page.len() != bonfire_proto::wire::LOG_PAGE_LINES;
            lines.extend(page);
            if is_last {
                return Ok(lines);
            }
        }
    }
}
