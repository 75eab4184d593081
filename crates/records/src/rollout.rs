//! Gradual rollout of a new model version, while its predictions are compared with those of the old
//! one.
//!
//! A growing share of the requests is answered by both versions, the rest only by the old one. A
//! step ends when the new version is proven good enough, or when the time of the step is over. Only
//! reports of servers end steps, so a version that no server runs is never promoted.

mod compare;

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

pub use self::compare::{Check, CheckKind, Counts, FailedRequest};
use self::compare::{Verdict, checks, cut, judge, looks_worse};
use crate::error::{RunsError, invalid, not_found};
use crate::read;
use crate::registry::{self, ModelWrite, Version};
use crate::write::WriteResult;

/// Limits of the time of a step: a second and a year.
const STEP_TIME_MS: std::ops::RangeInclusive<i64> = 1_000..=365 * 24 * 3_600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since 1970.
    pub time: i64,
    pub what: String,
    /// Name of the user's token, or empty.
    pub by: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RolloutState {
    Running,
    Paused,
    Promoted,
    #[serde(rename = "rolled back")]
    RolledBack,
    Aborted,
}

impl RolloutState {
    pub fn name(self) -> &'static str {
        match self {
            RolloutState::Running => "running",
            RolloutState::Paused => "paused",
            RolloutState::Promoted => "promoted",
            RolloutState::RolledBack => "rolled back",
            RolloutState::Aborted => "aborted",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rollout {
    pub model: String,
    pub alias: String,
    /// The new version.
    pub version: i64,
    /// The old version, to which the alias points.
    #[serde(rename = "before")]
    pub old_version: i64,
    /// Shares of the requests in percent, in ascending order.
    pub steps: Vec<u8>,
    /// Index of the current share.
    pub step: usize,
    /// Whether clients only get the predictions of the old version, also for requests that are
    /// compared.
    pub shadow: bool,
    /// Maximum share of different predictions.
    #[serde(rename = "differ")]
    pub differ_max: f64,
    pub state: RolloutState,
    /// Results since the start.
    pub all: Counts,
    /// Results since the share of requests was last increased.
    #[serde(rename = "now")]
    pub since_increase: Counts,
    /// About this many more requests are needed for a decision.
    #[serde(rename = "missing")]
    pub requests_needed: u64,
    pub events: Vec<Event>,
    /// After this time, a step also ends without proof.
    #[serde(default, rename = "step_time")]
    pub step_time_ms: Option<i64>,
    /// When the time of this step is over, in milliseconds since 1970. `None` until a server
    /// reports that it runs the new version.
    #[serde(default, rename = "step_ends")]
    pub step_ends_ms: Option<i64>,
}

impl Rollout {
    /// Percentage of the requests that the new version gets.
    pub fn share(&self) -> u8 {
        match self.state {
            RolloutState::Running => self.steps.get(self.step).copied().unwrap_or(100),
            _ => 0,
        }
    }

    /// Whether it has not ended yet.
    pub fn is_open(&self) -> bool {
        matches!(self.state, RolloutState::Running | RolloutState::Paused)
    }

    /// What all requests so far prove, and what they do not.
    pub fn checks(&self) -> [Check; 3] {
        checks(&self.all, self.differ_max)
    }

    /// Whether the time of the step is over, but the step goes on because the new version looks
    /// worse.
    pub fn is_extended(&self, time: i64) -> bool {
        self.is_time_over(time) && looks_worse(&self.since_increase, self.differ_max)
    }

    /// Whether a report would start or end the time of a step. Servers then send one even without
    /// requests.
    pub fn is_report_due(&self, time: i64) -> bool {
        let starts = self.step_end_from(time).is_some() && self.step_ends_ms.is_none();
        starts || (self.is_time_over(time) && !self.is_extended(time))
    }

    fn is_time_over(&self, time: i64) -> bool {
        self.step_ends_ms.is_some_and(|end| end <= time)
    }

    /// When the step ends if its time starts now. `None` if time does not end it.
    fn step_end_from(&self, time: i64) -> Option<i64> {
        let ends = self.state == RolloutState::Running && !self.waits_for_user();
        let step_time = self.step_time_ms.filter(|_| ends)?;
        Some(time.saturating_add(step_time))
    }

    fn is_last_step(&self) -> bool {
        self.step + 1 >= self.steps.len()
    }

    /// In shadow mode, only `promote` lets the new version take over.
    fn waits_for_user(&self) -> bool {
        self.shadow && self.is_last_step()
    }

    /// Changes the state. After a pause, the time of the step starts again.
    pub(crate) fn set_state(&mut self, state: RolloutState) {
        self.state = state;
        self.step_ends_ms = None;
    }

    /// Gives the new version its next share. `reason`: why the step has ended.
    fn next_step(&mut self, time: i64, reason: &str) {
        self.step += 1;
        self.since_increase = Counts::default();
        self.step_ends_ms = self.step_end_from(time);
        if let Verdict::Unclear(more) = judge(&self.all, &self.since_increase, self.differ_max) {
            self.requests_needed = more;
        }
        let share = self.share();
        let what = if self.shadow {
            format!("{reason}; now {share} % of all requests are compared")
        } else {
            format!("{reason}; the new version now gets {share} % of all requests")
        };
        self.note(time, what, String::new());
    }

    /// Describes a step that ends because its time is over.
    fn describe_timed_step(&self) -> String {
        let checks = checks(&self.since_increase, self.differ_max);
        let open: Vec<&str> = checks
            .iter()
            .filter(|check| !check.proven)
            .map(|check| check.kind.name())
            .collect();
        format!(
            "the time of the step is over (requests compared: {}; not proven: {})",
            self.since_increase.requests,
            open.join(", ")
        )
    }

    pub(crate) fn note(&mut self, time: i64, what: String, by: String) {
        self.events.push(Event { time, what, by });
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RolloutWrite {
    Start {
        model: String,
        alias: String,
        version: i64,
        steps: Vec<u8>,
        shadow: bool,
        differ: f64,
        #[serde(default)]
        step_time_ms: Option<i64>,
        time: i64,
        user: String,
    },
    /// Results that a server has counted since its last report.
    Count {
        model: String,
        version: i64,
        counts: Counts,
        time: i64,
    },
    /// `pause`, `resume`, `promote` or `abort`.
    Act {
        model: String,
        action: String,
        time: i64,
        user: String,
    },
    /// A server cannot start the new version.
    Fail {
        model: String,
        version: i64,
        error: String,
        time: i64,
    },
}

/// The newest rollout of a model.
///
/// # Errors
/// [`RunsError::Refused`]: there is none.
pub fn rollout(connection: &Connection, model: &str) -> Result<Rollout, RunsError> {
    let sql = "SELECT json FROM rollouts WHERE model = ?1";
    let found: Option<Rollout> = read::query_json(connection, sql, [model])?;
    let mut rollout = found.ok_or_else(|| {
        not_found(format!(
            "there is no rollout of {model}; start one with bonfire deploy {model}@VERSION"
        ))
    })?;
    // The model may have been renamed since the rollout was stored.
    model.clone_into(&mut rollout.model);
    Ok(rollout)
}

pub(crate) fn put(connection: &Connection, rollout: &Rollout) -> Result<(), RunsError> {
    let json = serde_json::to_string(rollout).unwrap_or_default();
    let sql = "INSERT OR REPLACE INTO rollouts VALUES (?1, ?2)";
    connection
        .prepare_cached(sql)?
        .execute((&rollout.model, json))?;
    Ok(())
}

fn promote(
    connection: &Connection,
    rollout: &mut Rollout,
    time: i64,
    user: &str,
) -> Result<(), RunsError> {
    let current = Version::by_alias(connection, &rollout.model, &rollout.alias).ok();
    if current.is_none_or(|current| current.version != rollout.old_version.to_string()) {
        rollout.set_state(RolloutState::Aborted);
        let what = format!(
            "{} no longer points to version {}, so it was not changed",
            rollout.alias, rollout.old_version
        );
        rollout.note(time, what, user.to_owned());
        return Ok(());
    }
    let alias = ModelWrite::Alias {
        name: rollout.model.clone(),
        alias: rollout.alias.clone(),
        version: Some(rollout.version),
        expected: None,
        time,
        user: user.to_owned(),
    };
    registry::apply(connection, alias)?;
    rollout.set_state(RolloutState::Promoted);
    let what = format!(
        "{} now points to version {}",
        rollout.alias, rollout.version
    );
    rollout.note(time, what, user.to_owned());
    Ok(())
}

/// Adds the report of a server, and ends the step or the rollout if that is due.
fn count(
    connection: &Connection,
    rollout: &mut Rollout,
    counts: &Counts,
    time: i64,
) -> Result<(), RunsError> {
    rollout.all.add(counts);
    rollout.since_increase.add(counts);
    rollout.step_ends_ms = rollout.step_ends_ms.or(rollout.step_end_from(time));
    match judge(&rollout.all, &rollout.since_increase, rollout.differ_max) {
        Verdict::Worse(reason) => {
            rollout.set_state(RolloutState::RolledBack);
            rollout.note(time, reason, String::new());
        }
        Verdict::Unclear(more) if !rollout.is_time_over(time) || rollout.is_extended(time) => {
            rollout.requests_needed = more;
        }
        Verdict::Unclear(_) if rollout.is_last_step() => {
            rollout.note(time, rollout.describe_timed_step(), String::new());
            promote(connection, rollout, time, "")?;
        }
        Verdict::Unclear(_) => rollout.next_step(time, &rollout.describe_timed_step()),
        Verdict::Good if rollout.waits_for_user() => rollout.requests_needed = 0,
        Verdict::Good if rollout.is_last_step() => promote(connection, rollout, time, "")?,
        Verdict::Good => {
            let reason = format!("no worse in {} requests", rollout.since_increase.requests);
            rollout.next_step(time, &reason);
        }
    }
    Ok(())
}

pub(crate) fn apply(
    connection: &Connection,
    write: RolloutWrite,
) -> Result<WriteResult, RunsError> {
    let changed = match write {
        RolloutWrite::Start {
            model,
            alias,
            version,
            steps,
            shadow,
            differ,
            step_time_ms,
            time,
            user,
        } => {
            Version::open(connection, &model, version)?;
            let current = Version::by_alias(connection, &model, &alias)?;
            let old_version: i64 = current.version.parse().unwrap_or(0);
            if old_version == version {
                return Err(invalid(format!(
                    "{alias} of {model} already points to version {version}"
                )));
            }
            if steps.is_empty()
                || !steps.is_sorted()
                || steps.iter().any(|share| !(1..=100).contains(share))
            {
                return Err(invalid(
                    "the steps must be percentages between 1 and 100, in ascending order",
                ));
            }
            if step_time_ms.is_some_and(|ms| !STEP_TIME_MS.contains(&ms)) {
                return Err(invalid(
                    "the time of a step must be from 1 second to 365 days",
                ));
            }
            if let Ok(old) = rollout(connection, &model)
                && old.is_open()
            {
                let version = old.version;
                return Err(invalid(format!(
                    "version {version} of {model} is being rolled out; abort that rollout first"
                )));
            }
            let mut new = Rollout {
                model,
                alias,
                version,
                old_version,
                steps,
                step: 0,
                shadow,
                differ_max: differ,
                state: RolloutState::Running,
                all: Counts::default(),
                since_increase: Counts::default(),
                requests_needed: 0,
                events: Vec::new(),
                step_time_ms,
                step_ends_ms: None,
            };
            let share = new.share();
            let what = if shadow {
                format!(
                    "version {version} is compared on {share} % of the requests; clients get the predictions of version {old_version}"
                )
            } else {
                format!("version {version} answers {share} % of the requests")
            };
            new.note(time, what, user);
            new
        }
        RolloutWrite::Count {
            model,
            version,
            counts,
            time,
        } => {
            let mut found = rollout(connection, &model)?;
            if found.version != version || found.state != RolloutState::Running {
                // The server did not know yet that the rollout has ended or is paused.
                return Ok(WriteResult::Nothing);
            }
            count(connection, &mut found, &counts, time)?;
            found
        }
        RolloutWrite::Fail {
            model,
            version,
            error,
            time,
        } => {
            let mut found = rollout(connection, &model)?;
            if found.version != version || !found.is_open() {
                return Ok(WriteResult::Nothing);
            }
            found.set_state(RolloutState::RolledBack);
            let reason = format!("a server cannot start the new version: {}", cut(&error));
            found.note(time, reason, String::new());
            found
        }
        RolloutWrite::Act {
            model,
            action,
            time,
            user,
        } => {
            let mut found = rollout(connection, &model)?;
            match (action.as_str(), found.state) {
                ("pause", RolloutState::Running) => found.set_state(RolloutState::Paused),
                ("resume", RolloutState::Paused) => found.set_state(RolloutState::Running),
                ("abort", RolloutState::Running | RolloutState::Paused) => {
                    found.set_state(RolloutState::Aborted)
                }
                ("promote", RolloutState::Running | RolloutState::Paused) => {
                    promote(connection, &mut found, time, &user)?;
                    put(connection, &found)?;
                    return Ok(WriteResult::Nothing);
                }
                ("pause" | "resume" | "abort" | "promote", state) => {
                    return Err(invalid(format!(
                        "the rollout of {model} is {}: {action} is not possible",
                        state.name()
                    )));
                }
                _ => {
                    return Err(invalid(format!(
                        "unknown action {action:?}; use pause, resume, promote or abort"
                    )));
                }
            }
            found.note(time, found.state.name().to_owned(), user);
            found
        }
    };
    put(connection, &changed)?;
    Ok(WriteResult::Nothing)
}
