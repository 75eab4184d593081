//! Requirements of a search: expressions over parameters and metrics, one per entry of
//! `search.require`.
//!
//! Examples are `a >= b`, `metrics.latency_ms <= 20` and
//! `optimizer.kind == 'sgd' or optimizer.lr < 0.1`. An expression consists of numbers, texts in
//! quotes, `true` and `false`, names of parameters, `metrics.` with the name of a metric,
//! `+ - * / %`, comparisons, `and`, `or`, `not` and parentheses. A parameter whose name contains
//! other characters than letters, digits, `_`, `.` and an index such as `[0]` must be in
//! backquotes. All calculations use floats.
//!
//! A comparison with an inactive parameter or an unreported metric is unknown, neither true nor
//! false (Kleene's strong logic). A requirement refuses a trial only if it would be false for every
//! result of the unknown comparisons.

mod check;
mod eval;
mod parse;
mod problem;
mod token;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use problem::{RequireError, RequireProblem};

use crate::{Assignment, Space};
use parse::{ExpressionNode, Kind};

/// Maximum number of expressions of a search.
pub const REQUIREMENTS_MAX: usize = 64;

/// An expression. It is saved as its text.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Requirement {
    text: String,
    root: ExpressionNode,
}

/// All requirements of a search.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Requirements(Vec<Requirement>);

/// Whether a trial meets the requirements on metrics.
#[derive(Clone, Debug, PartialEq)]
pub enum Feasibility {
    Feasible,
    /// Contains the sum of all violations, which is above 0. It is infinite if a value is NaN.
    Infeasible(f64),
    /// This metric has not been reported.
    Unknown(String),
}

impl Requirement {
    /// # Errors
    /// The first syntax error, with its position.
    pub fn parse(text: &str) -> Result<Requirement, RequireError> {
        let root = parse::parse(text)?;
        let text = text.to_owned();
        Ok(Requirement { text, root })
    }

    /// Checks that names and types fit a space. Metrics are numbers; the caller checks their names.
    ///
    /// # Errors
    /// All names and types that do not fit, in the order of the text.
    pub fn check(&self, space: &Space) -> Result<(), Vec<RequireError>> {
        check::check(&self.root, space)
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    /// The metrics in the expression, each with the position of its first use, in characters
    /// from 1.
    pub fn metrics(&self) -> BTreeMap<&str, usize> {
        let mut found = BTreeMap::new();
        self.root.visit(&mut |node| {
            if let Kind::Metric(name) = &node.kind {
                found.entry(name.as_str()).or_insert(node.at);
            }
        });
        found
    }

    /// The parameters in the expression.
    pub fn parameters(&self) -> BTreeSet<&str> {
        let mut found = BTreeSet::new();
        self.root.visit(&mut |node| {
            if let Kind::Parameter(name) = &node.kind {
                found.insert(name.as_str());
            }
        });
        found
    }
}

impl Requirements {
    pub fn new(all: Vec<Requirement>) -> Requirements {
        Requirements(all)
    }

    pub fn all(&self) -> &[Requirement] {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a trial with these parameters may be tried: they alone make no requirement false.
    /// Comparisons with missing parameters are unknown.
    pub fn allow(&self, parameters: &Assignment) -> bool {
        self.first_violated(parameters).is_none()
    }

    /// The first requirement that these parameters violate.
    pub fn first_violated(&self, parameters: &Assignment) -> Option<&str> {
        let is_violated = |requirement: &&Requirement| {
            let violation = eval::violation(&requirement.root, parameters, &BTreeMap::new());
            violation.is_some_and(|violation| violation > 0.0)
        };
        self.0.iter().find(is_violated).map(Requirement::text)
    }

    /// Whether a requirement depends on parameters, and not only on metrics.
    pub fn constrain_parameters(&self) -> bool {
        self.0
            .iter()
            .any(|requirement| !requirement.parameters().is_empty())
    }

    /// The metrics in all requirements.
    pub fn metrics(&self) -> BTreeSet<&str> {
        self.0
            .iter()
            .flat_map(|requirement| requirement.metrics().into_keys())
            .collect()
    }

    /// Whether a trial meets the requirements that contain metrics. Violations are added up, as in
    /// Deb et al. 2002 (NSGA-II, section VI), <https://doi.org/10.1109/4235.996017>.
    pub fn feasibility(
        &self,
        parameters: &Assignment,
        metrics: &BTreeMap<String, f64>,
    ) -> Feasibility {
        let mut total = 0.0;
        let mut unknown = None;
        for requirement in &self.0 {
            let metric_names = requirement.metrics();
            if metric_names.is_empty() {
                continue;
            }
            let missing = metric_names
                .into_keys()
                .find(|name| !metrics.contains_key(*name));
            match (
                eval::violation(&requirement.root, parameters, metrics),
                missing,
            ) {
                (Some(violation), _) => total += violation,
                (None, Some(name)) => unknown = unknown.or(Some(name)),
                (None, None) => {} // a parameter is not active
            }
        }
        match unknown {
            _ if total > 0.0 => Feasibility::Infeasible(total),
            Some(name) => Feasibility::Unknown(name.to_owned()),
            None => Feasibility::Feasible,
        }
    }
}

impl PartialEq for Requirement {
    fn eq(&self, other: &Requirement) -> bool {
        self.text == other.text
    }
}

impl Eq for Requirement {}

impl TryFrom<String> for Requirement {
    type Error = RequireError;

    fn try_from(text: String) -> Result<Requirement, RequireError> {
        Requirement::parse(&text)
    }
}

impl From<Requirement> for String {
    fn from(requirement: Requirement) -> String {
        requirement.text
    }
}

#[cfg(test)]
mod tests;
