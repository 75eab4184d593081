//! `sweep importance`: how much each parameter affects the objective.

use std::time::Duration;

use bonfire_client::{Error, documents, text};
use bonfire_domain::search::{Importance, ImportanceError, PairImportance};
use bonfire_domain::view::importance::{ImportanceResult, importance};

use crate::args::{Global, ImportanceArgs};
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::progress::Transfer;
use crate::output::table::{self, Left, Right};
use crate::output::{note, print_list, print_result};

/// Time between two progress updates.
const UPDATE_EVERY: Duration = Duration::from_millis(200);

pub async fn run(global: &Global, args: &ImportanceArgs) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let result = compute(&link, &args.sweep).await?;
    if let Some(at) = result.at {
        let trials = text::count(result.trials.into(), "trial");
        note(&format!(
            "based on {trials}, compared by their values after epoch {at}"
        ));
    }
    let parameters = result.importances.parameters;
    let pairs = result.importances.pairs;
    if args.pairs {
        print_list(&pairs, "no interactions between parameters found", || {
            pairs_table(&pairs)
        })
    } else {
        print_result(&parameters, || parameters_table(&parameters))
    }
}

async fn compute(link: &Link, selector: &str) -> Result<ImportanceResult, Error> {
    let document = documents::sweep(&link.fleet, selector).await?;
    let spec = documents::spec(&link.fleet, &document.sweep).await?;
    let count = document.trials.len() as u64;
    let trials = document.trials;
    let mut task = tokio::task::spawn_blocking(move || importance(&spec, &trials));
    let mut transfer = Transfer::new("comparing", "trials");

    let result = loop {
        match tokio::time::timeout(UPDATE_EVERY, &mut task).await {
            Ok(result) => break result,
            Err(_) => transfer.update(count, None),
        }
    };
    let result = result.map_err(|error| Error::failed(error.to_string()))?;
    result.map_err(|error| {
        let failure = Error::failed(error.to_string()).context(&document.sweep);
        let hint = match &error {
            ImportanceError::TooFew { .. } => {
                format!(
                    "see how far it is with bonfire sweep show {}",
                    document.sweep
                )
            }
            ImportanceError::NoParameters => {
                "add search.parameters to the spec to search".to_owned()
            }
            ImportanceError::Constant { .. } | ImportanceError::Unexplained { .. } => {
                return failure.hint_command(format!("see bonfire sweep top {}", document.sweep));
            }
        };
        failure.hint(hint)
    })
}

/// For example `0.6249`.
fn share(importance: f64) -> String {
    format!("{importance:.4}")
}

fn parameters_table(rows: &[Importance]) -> String {
    table::of(
        rows,
        &[
            ("parameter", Left, &|row| row.parameter.clone()),
            ("importance", Right, &|row| share(row.importance)),
        ],
    )
}

fn pairs_table(rows: &[PairImportance]) -> String {
    table::of(
        rows,
        &[
            ("parameter", Left, &|row| row.parameters[0].clone()),
            ("with", Left, &|row| row.parameters[1].clone()),
            ("importance", Right, &|row| share(row.importance)),
        ],
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_shares() {
        let rows =
            [("optimizer.lr", 0.75), ("model.dropout", 0.25)].map(|(parameter, importance)| {
                Importance {
                    parameter: parameter.to_owned(),
                    importance,
                }
            });
        let text = parameters_table(&rows);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|l| l.split_whitespace().collect())
            .collect();
        assert_eq!(lines[0], ["parameter", "importance"]);
        assert_eq!(lines[1], ["optimizer.lr", "0.7500"]);
        assert_eq!(lines[2], ["model.dropout", "0.2500"]);
    }
}
