//! `sweep suggest`: shows the next suggestions of the sampler with predicted results.

use bonfire_client::{documents, text};
use bonfire_domain::search::{Expected, Method};
use bonfire_domain::view::{SuggestionDocument, SuggestionsDocument};

use crate::args::{Global, Suggest};
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::{is_json, json, note, print};

pub async fn run(global: &Global, args: &Suggest) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let path = documents::next_path(&args.sweep, args.number);
    let document: SuggestionsDocument = documents::get(&link.fleet, &path).await?;
    if is_json() {
        json::print(&document);
        return Ok(Exit::Done);
    }
    let lines: Vec<String> = document
        .suggestions
        .iter()
        .map(|suggestion| describe(&document.sweep, suggestion))
        .collect();
    if !lines.is_empty() {
        print(&lines.join("\n"));
    }
    if let Some(reason) = &document.reason {
        let what = match lines.len() {
            0 => "no suggestions",
            count if count < args.number as usize => "no further suggestions",
            _ => "these trials will not run",
        };
        note(&format!("{what}: {reason}"));
    }
    Ok(Exit::Done)
}

/// A suggestion with its reasons.
fn describe(sweep: &str, suggestion: &SuggestionDocument) -> String {
    let (name, why) = sampler(suggestion.by);
    let parameters = text::parameters(&suggestion.parameters);
    let mut lines = vec![
        format!("{sweep}/{}  {parameters}", suggestion.number),
        format!("  chosen by {name}: {why}"),
    ];
    if let Some(expected) = &suggestion.expected {
        lines.push(format!("  {}", prediction(expected)));
    }
    let similar: Vec<String> = suggestion
        .neighbours
        .iter()
        .map(|similar| {
            let value = text::number(similar.value);
            format!(
                "{} ({value}, similarity {:.2})",
                similar.trial, similar.likeness
            )
        })
        .collect();
    if !similar.is_empty() {
        lines.push(format!("  most similar trials: {}", similar.join(", ")));
    }
    lines.push(String::new());
    lines.join("\n")
}

fn prediction(expected: &Expected) -> String {
    let [value, low, high, gain] = [
        expected.value,
        expected.low,
        expected.high,
        expected.improvement,
    ]
    .map(text::number);
    let chance = expected.chance * 100.0;
    format!(
        "predicted value {value}, 90 % interval {low} to {high}; chance to beat the best trial {chance:.0} %, expected improvement {gain}"
    )
}

/// The name of a sampler, and how it chooses.
fn sampler(by: Method) -> (&'static str, &'static str) {
    match by {
        Method::Start => ("search.start", "listed in the spec"),
        Method::Grid => ("grid", "next untried combination"),
        Method::Random => ("random", "random sample"),
        Method::Sobol => ("sobol", "spreads trials evenly over the search space"),
        Method::From => ("tpe", "similar to good trials of earlier sweeps"),
        Method::Tpe => ("tpe", "similar to the best trials so far"),
        Method::Gp => ("gp", "highest expected improvement"),
        Method::Cmaes => ("cmaes", "sampled around the best trials"),
        Method::Nsga2 => ("nsga2", "combines two good trials"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    #[test]
    fn a_suggestion_is_shown_with_its_reasons() {
        let suggestion = json!({
            "number": 12, "parameters": { "optimizer.lr": 0.01 }, "by": "gp",
            "expected": { "value": 0.97, "low": 0.95, "high": 0.99, "chance": 0.235, "improvement": 0.0012 },
            "neighbours": [ { "trial": "a-1/3", "likeness": 0.914, "value": 0.96 } ]
        });
        let suggestion: SuggestionDocument = serde_json::from_value(suggestion).unwrap();
        let text = describe("a-1", &suggestion);
        let expected = "a-1/12  lr=0.01\n  chosen by gp: highest expected improvement\n  predicted value 0.97, 90 % interval 0.95 to 0.99; \
                        chance to beat the best trial 24 %, expected improvement 0.0012\n  most similar trials: a-1/3 (0.96, similarity 0.91)\n";
        assert_eq!(text, expected);
    }
}
