//! Parses the paths of documents.

use bonfire_domain::view::SUGGESTIONS_MAX;
use bonfire_proto::wire::PATH_BYTES_MAX;

use super::DocumentError;
use crate::access::paths::decode;
use crate::tracking::tracker::LogRange;

/// The document that a path names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Sweeps,
    OwnSweeps,
    Sweep(String),
    SweepSample(String),
    SweepSummary(String),
    SweepTrials(String),
    SweepSpec(String),
    SweepMlflow(String),
    SweepNext {
        name: String,
        count: u32,
    },
    SweepMetrics(String),
    SweepPoints(String),
    SweepDetails(String),
    SweepCheckpoints(String),
    SweepCurves {
        name: String,
        key: Option<String>,
        is_sample: bool,
    },
    SweepImportance(String),
    SweepSystem(String),
    Trial(String),
    TrialMetrics {
        trial: String,
        keys: Vec<String>,
    },
    TrialLogs {
        trial: String,
        range: LogRange,
    },
    TrialWhy(String),
    TrialStacks(String),
    TrialSystem(String),
    TrialCheckpoints(String),
    Checkpoint {
        text: String,
        best: bool,
    },
    Datasets,
    Dataset(String),
    DatasetManifest(String),
    DatasetSweeps(String),
    DatasetVersions(String),
    UsableName(String),
    Fleet,
    Queue,
    Machines,
    Hours {
        period: String,
    },
}

impl Request {
    /// The selector of the sweep, if the document is built from the replicated state of just one
    /// sweep.
    pub(super) fn sweep(&self) -> Option<&str> {
        match self {
            Request::Sweep(name)
            | Request::SweepSample(name)
            | Request::SweepSummary(name)
            | Request::SweepTrials(name)
            | Request::SweepCheckpoints(name)
            | Request::SweepSpec(name)
            | Request::SweepMlflow(name)
            | Request::SweepNext { name, .. } => Some(name),
            Request::TrialCheckpoints(text) | Request::Checkpoint { text, .. } => {
                Some(sweep_of_trial(text))
            }
            _ => None,
        }
    }
}

/// Extracts the sweep's selector from the selector of a trial or checkpoint.
pub(super) fn sweep_of_trial(text: &str) -> &str {
    text.rsplit_once('/').map_or("last", |(name, _)| name)
}

/// Parses a path with its query.
pub(super) fn parse(path: &str) -> Result<Request, DocumentError> {
    let unknown = || DocumentError::NotFound(format!("no document at {path}"));
    if path.len() > PATH_BYTES_MAX {
        return Err(DocumentError::InvalidRequest(format!(
            "the path has {} bytes, the limit is {PATH_BYTES_MAX}",
            path.len()
        )));
    }

    let rest = path.strip_prefix("/v1/").ok_or_else(unknown)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let decoded: Vec<String> = rest.split('/').map(decode).collect();
    let parts: Vec<&str> = decoded.iter().map(String::as_str).collect();
    let trial = |name: &str, number: &str| format!("{name}/{number}");

    Ok(match parts.as_slice() {
        ["sweeps"] if query == "own" => Request::OwnSweeps,
        ["sweeps"] => Request::Sweeps,
        ["sweeps", name] => Request::Sweep((*name).to_owned()),
        ["sweeps", name, "sample"] => Request::SweepSample((*name).to_owned()),
        ["sweeps", name, "summary"] => Request::SweepSummary((*name).to_owned()),
        ["sweeps", name, "trials"] => Request::SweepTrials((*name).to_owned()),
        ["sweeps", name, "next"] => Request::SweepNext {
            name: (*name).to_owned(),
            count: parse_count(query)?,
        },
        ["sweeps", name, "spec"] => Request::SweepSpec((*name).to_owned()),
        ["sweeps", name, "mlflow"] => Request::SweepMlflow((*name).to_owned()),
        ["sweeps", name, "metrics"] => Request::SweepMetrics((*name).to_owned()),
        ["sweeps", name, "points"] => Request::SweepPoints((*name).to_owned()),
        ["sweeps", name, "details"] => Request::SweepDetails((*name).to_owned()),
        ["sweeps", name, "checkpoints"] => Request::SweepCheckpoints((*name).to_owned()),
        ["sweeps", name, "curves"] | ["sweeps", name, "sample", "curves"] => Request::SweepCurves {
            is_sample: parts[2] == "sample",
            name: (*name).to_owned(),
            key: query.strip_prefix("key=").map(decode),
        },
        ["sweeps", name, "importance"] => Request::SweepImportance((*name).to_owned()),
        ["sweeps", name, "system"] => Request::SweepSystem((*name).to_owned()),
        ["trials", name @ ("last" | "best")] => Request::Trial((*name).to_owned()),
        ["trials", name, number] => Request::Trial(trial(name, number)),
        ["trials", name, number, "metrics"] => {
            let keys = query
                .split('&')
                .filter_map(|part| part.strip_prefix("key="))
                .map(decode)
                .collect();
            let trial = trial(name, number);
            Request::TrialMetrics { trial, keys }
        }
        ["trials", name, number, "logs"] => Request::TrialLogs {
            trial: trial(name, number),
            range: parse_log_range(query)?,
        },
        ["trials", name, number, "why"] => Request::TrialWhy(trial(name, number)),
        ["trials", name, number, "stacks"] => Request::TrialStacks(trial(name, number)),
        ["trials", name, number, "system"] => Request::TrialSystem(trial(name, number)),
        ["trials", name, number, "checkpoints"] => Request::TrialCheckpoints(trial(name, number)),
        ["checkpoints", name, number] => Request::Checkpoint {
            text: trial(name, number),
            best: query == "best",
        },
        ["datasets"] => Request::Datasets,
        ["datasets", name] => Request::Dataset((*name).to_owned()),
        ["datasets", name, "manifest"] => Request::DatasetManifest((*name).to_owned()),
        ["datasets", name, "sweeps"] => Request::DatasetSweeps((*name).to_owned()),
        ["datasets", name, "versions"] => Request::DatasetVersions((*name).to_owned()),
        ["datasets", name, "usable"] => Request::UsableName((*name).to_owned()),
        ["fleet"] => Request::Fleet,
        ["queue"] => Request::Queue,
        ["fleet", "machines"] => Request::Machines,
        ["queue", "hours"] => Request::Hours {
            period: decode(query.strip_prefix("period=").unwrap_or(query)),
        },
        _ => return Err(unknown()),
    })
}

/// Parses the number of suggestions from a query string.
fn parse_count(query: &str) -> Result<u32, DocumentError> {
    let count = match query {
        "" => Some(1),
        query => query.strip_prefix("count=").and_then(|n| n.parse().ok()),
    };
    let count = count.filter(|count| (1..=SUGGESTIONS_MAX).contains(count));
    let problem = || format!("count must be from 1 to {SUGGESTIONS_MAX}, found {query:?}");
    count.ok_or_else(|| DocumentError::InvalidRequest(problem()))
}

fn parse_log_range(query: &str) -> Result<LogRange, DocumentError> {
    let position = |text: &str| {
        let (attempt, line) = text.split_once(':')?;
        Some((
            bonfire_domain::Attempt(attempt.parse().ok()?),
            line.parse().ok()?,
        ))
    };

    let range = match query.split_once('=') {
        Some(("from", count)) => count.parse().ok().map(LogRange::From),
        Some(("tail", count)) => count.parse().ok().map(LogRange::Tail),
        Some(("after", list)) => list
            .split_terminator(',')
            .map(position)
            .collect::<Option<_>>()
            .map(LogRange::After),
        _ => query.is_empty().then_some(LogRange::From(0)),
    };
    range.ok_or_else(|| {
        DocumentError::InvalidRequest(format!(
            "expected from=LINES, tail=LINES or after=ATTEMPT:LINE,..., found {query:?}"
        ))
    })
}
