//! `trial audit`: checks that each row was used exactly once in each epoch, whichever worker
//! trained on it.

use std::collections::BTreeMap;

use bonfire_client::{Error, documents, text};
use bonfire_domain::model::metric::{ROWS_COMPLETE, ROWS_COUNTED};
use serde::Serialize;

use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::{Exit, Outcome};
use crate::output::print_result;
use crate::output::table::{self, Left, Right};

#[derive(Debug, Default, Serialize)]
struct Epoch {
    epoch: u64,
    rows: u64,
    /// Whether each training row was used exactly once.
    complete: bool,
}

pub async fn run(global: &Global, trial: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let epochs = read(&link, trial).await?;
    if epochs.is_empty() {
        let text = format!(
            "no rows were counted for {trial}: it trains no built-in model, or its first epoch has not ended"
        );
        return Err(Error::not_found(text));
    }

    print_result(&epochs, || {
        let verdict = |epoch: &Epoch| {
            if epoch.complete {
                "each once".to_owned()
            } else {
                "NOT each once".to_owned()
            }
        };
        table::of(
            &epochs,
            &[
                ("epoch", Right, &|epoch| epoch.epoch.to_string()),
                ("rows", Right, &|epoch| epoch.rows.to_string()),
                ("train rows", Left, &verdict),
            ],
        )
    })?;

    match epochs.iter().filter(|epoch| !epoch.complete).count() {
        0 => Ok(Exit::Done),
        incomplete => {
            let epochs = text::count(incomplete as u64, "epoch");
            let text = format!("{epochs} did not use each row exactly once");
            Err(Error::failed(text).hint("this is a fault in bonfire, please report it"))
        }
    }
}

async fn read(link: &Link, trial: &str) -> Result<Vec<Epoch>, Error> {
    let keys = [ROWS_COUNTED, ROWS_COMPLETE].map(str::to_owned);
    let mut pieces = documents::metrics(&link.fleet, trial, &keys).await?;
    let mut epochs: BTreeMap<u64, Epoch> = BTreeMap::new();
    while let Some(points) = pieces.next().await? {
        for point in points {
            let epoch = epochs.entry(point.step).or_default();
            epoch.epoch = point.epoch.round() as u64;
            match point.key.as_str() {
                ROWS_COUNTED => epoch.rows = point.value.unwrap_or_default() as u64,
                _ => epoch.complete = point.value == Some(1.0),
            }
        }
    }
    Ok(epochs.into_values().collect())
}
