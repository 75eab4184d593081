//! Gradual rollout of a new model version, while its predictions are compared with those of the old one.
//!
//! A growing share of the requests is answered by both versions, the rest only by the old one. The versions are compared with an
//! anytime-valid sequential test, so checking after each request does not raise the error rate: the mixture of binomial likelihoods of
//! Howard et al. 2021, <https://arxiv.org/abs/1810.08240>, section 3.

use rusqlite::Connection;
use serde::{Deserialize, Serialize};

use crate::error::{RunsError, invalid, not_found};
use crate::read;
use crate::registry::{self, ModelWrite, Version};
use crate::write::WriteResult;

/// False positive rate of a whole rollout: the probability that an equally good version is rolled back.
const ALPHA: f64 = 0.05;
/// Number of comparisons: failures, time, predictions (Bonferroni correction).
const TESTS: f64 = 3.0;
/// Maximum share of requests that may fail only with the new version.
const FAILED_SHARE_MAX: f64 = 0.02;
/// Maximum share of requests that may take more than twice as long with the new version.
const SLOWER_SHARE_MAX: f64 = 0.2;

/// Results of requests that both versions have answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    pub requests: u64,
    /// Only the new version failed.
    pub new_failed: u64,
    /// Only the old version failed.
    pub old_failed: u64,
    /// The new version took more than twice as long.
    pub new_slower: u64,
    /// The old version took more than twice as long.
    pub old_slower: u64,
    /// The predictions were different.
    pub differed: u64,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        self.requests += other.requests;
        self.new_failed += other.new_failed;
        self.old_failed += other.old_failed;
        self.new_slower += other.new_slower;
        self.old_slower += other.old_slower;
        self.differed += other.differed;
    }
}

/// How the new version compares with the old one.
#[derive(Clone, Debug, PartialEq)]
enum Verdict {
    /// Failures, slow requests and different predictions are significantly below their limits.
    Good,
    /// Contains the reason.
    Worse(String),
    /// About this many more requests are needed.
    Unclear(u64),
}

/// Log Bayes factor of an unknown rate (uniform prior) against `rate`, if `hits` of `all` requests are hits.
fn log_bayes_factor(hits: u64, all: u64, rate: f64) -> f64 {
    let (hits, rest) = (hits as f64, all.saturating_sub(hits) as f64);
    let unknown_rate =
        libm::lgamma(hits + 1.0) + libm::lgamma(rest + 1.0) - libm::lgamma(hits + rest + 2.0);
    let term = |count: f64, share: f64| {
        if count == 0.0 {
            0.0
        } else {
            count * share.ln()
        }
    };
    unknown_rate - term(hits, rate) - term(rest, 1.0 - rate)
}

/// Whether the rate of hits is significantly above `rate`.
fn is_above(hits: u64, all: u64, rate: f64, alpha: f64) -> bool {
    hits as f64 > rate * all as f64 && log_bayes_factor(hits, all, rate) >= -alpha.ln()
}

/// Whether the rate of hits is significantly below `rate`.
fn is_below(hits: u64, all: u64, rate: f64, alpha: f64) -> bool {
    (hits as f64) < rate * all as f64 && log_bayes_factor(hits, all, rate) >= -alpha.ln()
}

/// Compares two versions.
///
/// - `all`: results since the start.
/// - `since_increase`: results since the share of requests was last increased.
/// - `differ_max`: maximum share of different predictions.
fn judge(all: &Counts, since_increase: &Counts, differ_max: f64) -> Verdict {
    let alpha = ALPHA / TESTS;
    let pairs = [
        ("fails more often", "failed", all.new_failed, all.old_failed),
        ("is slower", "were slow", all.new_slower, all.old_slower),
    ];
    for (problem, result, new, old) in pairs {
        if is_above(new, new + old, 0.5, alpha) {
            let text = format!(
                "the new version {problem}: of {} requests, {new} {result} only with the new version, {old} only with the old one",
                all.requests
            );
            return Verdict::Worse(text);
        }
    }
    if is_above(all.differed, all.requests, differ_max, alpha) {
        let (differed, requests) = (all.differed, all.requests);
        let text = format!(
            "{differed} of {requests} predictions differ, more than {:.0} %",
            differ_max * 100.0
        );
        return Verdict::Worse(text);
    }
    let limits = [
        (since_increase.new_failed, FAILED_SHARE_MAX),
        (since_increase.new_slower, SLOWER_SHARE_MAX),
        (since_increase.differed, differ_max),
    ];
    let requests = since_increase.requests;
    // Whether the version is good after `more` requests, if they have the same rates.
    let is_good_after = |more: &u64| {
        limits.iter().all(|(hits, limit)| {
            let expected_hits = hits * (requests + more) / requests.max(1);
            is_below(expected_hits, requests + more, *limit, alpha)
        })
    };
    if is_good_after(&0) {
        return Verdict::Good;
    }
    let requests_needed = (0..20).map(|power| 50u64 << power).find(is_good_after);
    Verdict::Unclear(requests_needed.unwrap_or(u64::from(u32::MAX)))
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Milliseconds since 1970.
    pub time: i64,
    pub what: String,
    /// Name of the user's token, or empty.
    pub by: String,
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
    /// Whether clients only get the predictions of the old version, also for requests that are compared.
    pub shadow: bool,
    /// Maximum share of different predictions.
    #[serde(rename = "differ")]
    pub differ_max: f64,
    /// `running`, `paused`, `promoted`, `rolled back` or `aborted`.
    pub state: String,
    /// Results since the start.
    pub all: Counts,
    /// Results since the share of requests was last increased.
    #[serde(rename = "now")]
    pub since_increase: Counts,
    /// About this many more requests are needed for a decision.
    #[serde(rename = "missing")]
    pub requests_needed: u64,
    pub events: Vec<Event>,
}

impl Rollout {
    /// Percentage of the requests that the new version gets.
    pub fn share(&self) -> u8 {
        match self.state.as_str() {
            "running" => self.steps.get(self.step).copied().unwrap_or(100),
            _ => 0,
        }
    }

    /// Whether it has not ended yet.
    pub fn is_open(&self) -> bool {
        matches!(self.state.as_str(), "running" | "paused")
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
        "aborted".clone_into(&mut rollout.state);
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
    "promoted".clone_into(&mut rollout.state);
    let what = format!(
        "{} now points to version {}",
        rollout.alias, rollout.version
    );
    rollout.note(time, what, user.to_owned());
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
                state: "running".to_owned(),
                all: Counts::default(),
                since_increase: Counts::default(),
                requests_needed: 0,
                events: Vec::new(),
            };
            let share = new.share();
            let what = match shadow {
                true => format!(
                    "version {version} is compared on {share} % of the requests; clients get the predictions of version {old_version}"
                ),
                false => format!("version {version} answers {share} % of the requests"),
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
            if found.version != version || found.state != "running" {
                return Ok(WriteResult::Nothing); // the server did not know yet that the rollout has ended or is paused
            }
            found.all.add(&counts);
            found.since_increase.add(&counts);
            match judge(&found.all, &found.since_increase, found.differ_max) {
                Verdict::Worse(reason) => {
                    "rolled back".clone_into(&mut found.state);
                    found.note(time, reason, String::new());
                }
                Verdict::Unclear(more) => found.requests_needed = more,
                Verdict::Good if found.step + 1 < found.steps.len() => {
                    let requests = found.since_increase.requests;
                    found.step += 1;
                    found.since_increase = Counts::default();
                    if let Verdict::Unclear(more) =
                        judge(&found.all, &found.since_increase, found.differ_max)
                    {
                        found.requests_needed = more;
                    }
                    let share = found.share();
                    let what = match found.shadow {
                        true => format!(
                            "no worse in {requests} requests; now {share} % of all requests are compared"
                        ),
                        false => format!(
                            "no worse in {requests} requests; the new version now gets {share} % of all requests"
                        ),
                    };
                    found.note(time, what, String::new());
                }
                // Only `promote` lets the new version take over.
                Verdict::Good if found.shadow => found.requests_needed = 0,
                Verdict::Good => promote(connection, &mut found, time, "")?,
            }
            found
        }
        RolloutWrite::Act {
            model,
            action,
            time,
            user,
        } => {
            let mut found = rollout(connection, &model)?;
            let state = found.state.clone();
            match (action.as_str(), state.as_str()) {
                ("pause", "running") => "paused".clone_into(&mut found.state),
                ("resume", "paused") => "running".clone_into(&mut found.state),
                ("abort", "running" | "paused") => "aborted".clone_into(&mut found.state),
                ("promote", "running" | "paused") => {
                    promote(connection, &mut found, time, &user)?;
                    put(connection, &found)?;
                    return Ok(WriteResult::Nothing);
                }
                ("pause" | "resume" | "abort" | "promote", state) => {
                    return Err(invalid(format!(
                        "the rollout of {model} is {state}: {action} is not possible"
                    )));
                }
                _ => {
                    return Err(invalid(format!(
                        "unknown action {action:?}; use pause, resume, promote or abort"
                    )));
                }
            }
            found.note(time, found.state.clone(), user);
            found
        }
    };
    put(connection, &changed)?;
    Ok(WriteResult::Nothing)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pseudo-random number from 0 to 1.
    fn random(state: &mut u64) -> f64 {
        *state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (*state >> 11) as f64 / (1u64 << 53) as f64
    }

    /// Compares two versions after each request until there is a decision.
    ///
    /// - `new`, `old`: their rates of failed and slow requests.
    fn simulate(seed: u64, new: [f64; 2], old: [f64; 2], differ: f64) -> (Verdict, u64) {
        let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut counts = Counts::default();
        for _ in 0..3_000 {
            let [a, b, c, d, e] = std::array::from_fn(|_| random(&mut state));
            let (new_failed, old_failed) = (a < new[0], b < old[0]);
            let (new_slower, old_slower) = (c < new[1], d < old[1]);
            counts.add(&Counts {
                requests: 1,
                new_failed: u64::from(new_failed && !old_failed),
                old_failed: u64::from(old_failed && !new_failed),
                new_slower: u64::from(new_slower && !old_slower),
                old_slower: u64::from(old_slower && !new_slower),
                differed: u64::from(e < differ),
            });
            match judge(&counts, &Counts::default(), 0.1) {
                Verdict::Unclear(_) => {}
                verdict => return (verdict, counts.requests),
            }
        }
        (judge(&counts, &counts, 0.1), counts.requests)
    }

    #[test]
    fn equal_versions_are_rarely_rolled_back() {
        let rates = [0.01, 0.05];
        let is_worse =
            |seed: &u64| matches!(simulate(*seed, rates, rates, 0.02).0, Verdict::Worse(_));
        let rolled_back = (0..1_000).filter(is_worse).count();
        assert!(rolled_back <= 50, "{rolled_back} of 1,000");
    }

    #[test]
    fn worse_versions_are_found_quickly() {
        for (new, differ) in [([0.3, 0.05], 0.0), ([0.0, 0.9], 0.0), ([0.0, 0.05], 0.5)] {
            let (verdict, requests) = simulate(7, new, [0.0, 0.05], differ);
            assert!(
                matches!(verdict, Verdict::Worse(_)) && requests < 200,
                "{verdict:?} {requests}"
            );
        }
    }

    #[test]
    fn without_requests_the_verdict_is_unclear() {
        let none = Counts::default();
        assert!(matches!(judge(&none, &none, 0.1), Verdict::Unclear(missing) if missing > 0));
        let some = Counts {
            requests: 2_000,
            ..Counts::default()
        };
        assert_eq!(judge(&some, &some, 0.1), Verdict::Good);
    }
}
