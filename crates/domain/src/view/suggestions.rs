//! `sweep suggest`: the next trials and the reasons for them.

use std::collections::BTreeMap;

use bonfire_search::{Expected, Explanation, Method, Neighbour};
use serde::{Deserialize, Serialize};

use super::parameters_json;
use crate::cluster::{Cluster, Sweep};
use crate::id::SweepId;
use crate::leader::suggester::explain;

/// Maximum number of suggestions in a document.
pub const SUGGESTIONS_MAX: u32 = 64;

/// The output of `sweep suggest -o json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SuggestionsDocument {
    pub sweep: String,
    pub suggestions: Vec<SuggestionDocument>,
    /// Why the sweep will not create these trials, or why there are no further suggestions.
    pub reason: Option<String>,
}

/// A trial that would be created next.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SuggestionDocument {
    pub number: u32,
    pub parameters: BTreeMap<String, serde_json::Value>,
    /// The search method that suggests the trial.
    pub by: Method,
    pub expected: Option<Expected>,
    pub neighbours: Vec<NeighbourDocument>,
}

/// An existing trial that is similar to a suggested trial.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NeighbourDocument {
    pub trial: String,
    /// How similar the two trials are, from 0 to 1.
    pub likeness: f64,
    pub value: f64,
}

/// The next suggestions of the sampler; `None` if the sweep does not exist.
pub fn suggestions(cluster: &Cluster, id: SweepId, count: u32) -> Option<SuggestionsDocument> {
    let sweep = cluster.sweep(id)?;
    let search = sweep.spec.search.as_ref();
    let limit = search.and_then(|search| search.limit.trials);
    let remaining = limit.map(|limit| limit.saturating_sub(sweep.sampled));
    let population = sweep.scheduler.kind().population();
    let new_members = population.map(|size| size.saturating_sub(sweep.next));
    let requested = count.min(SUGGESTIONS_MAX);

    // At the limit, further suggestions are still shown, because a user can raise the limit.
    let maxima = [remaining.filter(|remaining| *remaining > 0), new_members];
    let count = maxima.into_iter().flatten().fold(requested, u32::min);
    let (explained, exhausted) = explain(cluster, sweep, count);

    let reason = if sweep.state.is_terminal() {
        Some(format!("the sweep has ended ({})", sweep.state.name()))
    } else if let Some(size) = population
        && new_members < Some(requested)
    {
        Some(format!(
            "pbt starts {size} trials; further ones are copies of the best and depend on results"
        ))
    } else {
        exhausted.or_else(|| match (limit?, remaining?) {
            (limit, 0) => Some(format!("the sweep has reached its limit of {limit} trials")),
            (limit, remaining) if remaining < requested => {
                Some(format!("the sweep is limited to {limit} trials"))
            }
            _ => None,
        })
    };

    Some(SuggestionsDocument {
        sweep: sweep.name.clone(),
        suggestions: explained
            .into_iter()
            .map(|explanation| document(sweep, explanation))
            .collect(),
        reason,
    })
}

fn document(sweep: &Sweep, explained: Explanation) -> SuggestionDocument {
    let neighbour = |neighbour: Neighbour| NeighbourDocument {
        trial: sweep.label_of(neighbour.number),
        likeness: neighbour.likeness,
        value: neighbour.value,
    };
    SuggestionDocument {
        number: explained.number,
        parameters: parameters_json(&explained.parameters),
        by: explained.method,
        expected: explained.expected,
        neighbours: explained.neighbours.into_iter().map(neighbour).collect(),
    }
}
