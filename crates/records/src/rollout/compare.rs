//! Compares two versions of a model on the requests that both have answered.
//!
//! The test is sequential and anytime-valid, so checking after each request does not raise the
//! error rate: the mixture of binomial likelihoods of Howard et al. 2021,
//! <https://arxiv.org/abs/1810.08240>, section 3.

use serde::{Deserialize, Serialize};

/// False positive rate of a whole rollout: the probability that an equally good version is rolled
/// back.
const ALPHA: f64 = 0.05;
/// Number of comparisons: failures, time, predictions (Bonferroni correction).
const TESTS: f64 = 3.0;
/// Maximum share of requests that may fail only with the new version.
const FAILED_SHARE_MAX: f64 = 0.02;
/// Maximum share of requests that may take more than twice as long with the new version.
const SLOWER_SHARE_MAX: f64 = 0.2;
/// Maximum length of an error or an example that is stored.
const TEXT_CHARS_MAX: usize = 400;

/// A request on which only the new version has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedRequest {
    pub error: String,
    /// The beginning of one of its rows, as JSON.
    pub row: String,
}

impl FailedRequest {
    /// Keeps only the beginning of long texts.
    pub fn new(error: &str, row: &str) -> FailedRequest {
        FailedRequest {
            error: cut(error),
            row: cut(row),
        }
    }
}

pub(super) fn cut(text: &str) -> String {
    match text.char_indices().nth(TEXT_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Results of requests that both versions have answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The latest request that counts in `new_failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub example: Option<FailedRequest>,
}

impl Counts {
    pub fn add(&mut self, other: &Counts) {
        self.requests += other.requests;
        self.new_failed += other.new_failed;
        self.old_failed += other.old_failed;
        self.new_slower += other.new_slower;
        self.old_slower += other.old_slower;
        self.differed += other.differed;
        if let Some(FailedRequest { error, row }) = &other.example {
            self.example = Some(FailedRequest::new(error, row));
        }
    }
}

/// How the new version compares with the old one.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    /// Failures, slow requests and different predictions are significantly below their limits.
    Good,
    /// Contains the reason.
    Worse(String),
    /// About this many more requests are needed.
    Unclear(u64),
}

/// Log Bayes factor of an unknown rate (uniform prior) against `rate`, if `hits` of `all` requests
/// are hits.
fn log_bayes_factor(hits: u64, all: u64, rate: f64) -> f64 {
    let rest = all.saturating_sub(hits) as f64;
    let hits = hits as f64;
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

/// One of the things that a rollout tries to prove about the new version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Check {
    #[serde(rename = "name")]
    pub kind: CheckKind,
    /// Number of compared requests that count against the new version.
    pub count: u64,
    /// Maximum share of such requests.
    pub limit: f64,
    /// Whether the share is significantly below the limit.
    pub proven: bool,
}

/// What a [`Check`] compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckKind {
    Errors,
    Time,
    Predictions,
}

impl CheckKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            CheckKind::Errors => "errors",
            CheckKind::Time => "time",
            CheckKind::Predictions => "predictions",
        }
    }
}

/// What `counts` prove, and what they do not.
pub(super) fn checks(counts: &Counts, differ_max: f64) -> [Check; 3] {
    [
        (CheckKind::Errors, counts.new_failed, FAILED_SHARE_MAX),
        (CheckKind::Time, counts.new_slower, SLOWER_SHARE_MAX),
        (CheckKind::Predictions, counts.differed, differ_max),
    ]
    .map(|(kind, count, limit)| Check {
        kind,
        count,
        limit,
        proven: is_below(count, counts.requests, limit, ALPHA / TESTS),
    })
}

/// Whether errors or different predictions are above their limits, even if chance could explain
/// that. Time is left out, because the first requests of a version are often slow.
pub(super) fn looks_worse(counts: &Counts, differ_max: f64) -> bool {
    let is_over = |count: u64, limit: f64| count as f64 > limit * counts.requests as f64;
    let fails = counts.new_failed > counts.old_failed;
    (fails && is_over(counts.new_failed, FAILED_SHARE_MAX)) || is_over(counts.differed, differ_max)
}

/// Compares two versions.
///
/// - `all`: results since the start.
/// - `since_increase`: results since the share of requests was last increased.
/// - `differ_max`: maximum share of different predictions.
pub(super) fn judge(all: &Counts, since_increase: &Counts, differ_max: f64) -> Verdict {
    let alpha = ALPHA / TESTS;
    let example = all
        .example
        .as_ref()
        .map(|FailedRequest { error, row }| format!(". Its error: {error}. Example row: {row}"));
    let failed = (all.new_failed, all.old_failed);
    let slow = (all.new_slower, all.old_slower);
    let pairs = [
        (
            "fails more often",
            "failed",
            failed,
            example.unwrap_or_default(),
        ),
        ("is slower", "were slow", slow, String::new()),
    ];
    for (problem, result, (new, old), example) in pairs {
        if is_above(new, new + old, 0.5, alpha) {
            let text = format!(
                "the new version {problem}: of {} requests, {new} {result} only with the new version, {old} only with the old one{example}",
                all.requests
            );
            return Verdict::Worse(text);
        }
    }

    if is_above(all.differed, all.requests, differ_max, alpha) {
        let differed = all.differed;
        let requests = all.requests;
        let text = format!(
            "{differed} of {requests} predictions differ, more than {:.0} %",
            differ_max * 100.0
        );
        return Verdict::Worse(text);
    }

    let checks = checks(since_increase, differ_max);
    let requests = since_increase.requests;
    // Whether the version is good after `more` requests, if they have the same rates.
    let is_good_after = |more: &u64| {
        checks.iter().all(|check| {
            let expected_hits = check.count * (requests + more) / requests.max(1);
            is_below(expected_hits, requests + more, check.limit, alpha)
        })
    };

    if is_good_after(&0) {
        return Verdict::Good;
    }

    let requests_needed = (0..20).map(|power| 50u64 << power).find(is_good_after);
    Verdict::Unclear(requests_needed.unwrap_or(u64::from(u32::MAX)))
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
            let new_failed = a < new[0];
            let old_failed = b < old[0];
            let new_slower = c < new[1];
            let old_slower = d < old[1];
            counts.add(&Counts {
                requests: 1,
                new_failed: u64::from(new_failed && !old_failed),
                old_failed: u64::from(old_failed && !new_failed),
                new_slower: u64::from(new_slower && !old_slower),
                old_slower: u64::from(old_slower && !new_slower),
                differed: u64::from(e < differ),
                example: None,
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
