//! `sweep preview`: shows the number of trials, their epochs and the expected time, without running
//! the sweep.

use bonfire_client::{Error, text};
use bonfire_domain::validate::{Cost, Preview, Size, cost, preview};
use serde_json::json;

use crate::args::{Global, SpecArgs};
use crate::output::errors::Outcome;
use crate::output::print_result;
use crate::output::table::{self, Right};
use crate::sweep::{spec, validate};

/// # Errors
/// All problems of the spec, alone and with its data.
pub async fn run(global: &Global, args: &SpecArgs) -> Outcome {
    let file = spec::read(args)?;
    let plan = preview(&file.spec);
    let dataset = validate::check_data(global, &file).await?;
    let size = dataset.as_ref().map(|dataset| Size {
        rows: dataset.rows,
        bytes: dataset.bytes,
    });
    let columns = dataset.map(|dataset| dataset.columns).unwrap_or_default();
    let speed = bonfire_engine::operations_per_second(&file.spec)
        .map_err(|e| Error::failed(e.to_string()))?;
    let cost = cost(&file.spec, &plan, &columns, size, speed);
    let slots = std::thread::available_parallelism().map_or(1, usize::from);
    let slots = u16::try_from(slots).unwrap_or(u16::MAX);
    print_result(&document(&plan, cost, slots), || {
        describe(&plan, cost, slots)
    })
}

fn document(plan: &Preview, cost: Option<Cost>, slots: u16) -> serde_json::Value {
    let rungs: Vec<_> = plan
        .rungs
        .iter()
        .map(|r| json!({ "epochs": r.target, "trials": r.trials }))
        .collect();
    // Numbers beyond 64 bits are null, as for continuous spaces.
    let points = plan.points.and_then(|p| u64::try_from(p).ok());
    json!({
        "trials": plan.trials, "forks": plan.forks, "points": points, "parameters": plan.parameters, "rungs": rungs, "epochs": plan.epochs,
        "epochs_full": plan.epochs_full, "time": plan.time.map(|t| t.0 as f64 / 1e3),
        "cost": cost.map(|cost| json!({
            "weights": { "min": cost.weights.0, "max": cost.weights.1 }, "samples": cost.samples, "operations": cost.operations,
            "slot_seconds": cost.slot_seconds, "slots": slots, "seconds": cost.seconds(slots),
        })),
    })
}

fn describe(plan: &Preview, cost: Option<Cost>, slots: u16) -> String {
    let or_unlimited =
        |n: Option<u64>| n.map_or_else(|| "limited only by time".to_owned(), |n| n.to_string());
    let mut facts = vec![
        ("trials", or_unlimited(plan.trials)),
        ("parameters", plan.parameters.to_string()),
        (
            "possible configurations",
            plan.points
                .map_or_else(|| "continuous".to_owned(), |p| p.to_string()),
        ),
    ];
    if let Some(forks) = plan.forks {
        facts.insert(1, ("copies of good trials", format!("about {forks}")));
    }

    if !plan.rungs.is_empty() {
        facts.push(("total epochs", or_unlimited(plan.epochs)));
    }

    if plan.epochs != plan.epochs_full {
        facts.push((
            "total epochs without early stopping",
            or_unlimited(plan.epochs_full),
        ));
    }

    if let Some(time) = plan.time {
        facts.push(("time limit", text::seconds(time.0 as f64 / 1e3)));
    }

    if let Some(cost) = cost {
        let (least, most) = cost.weights;
        if most > 0 {
            let weights = if least == most {
                least.to_string()
            } else {
                format!("{least} to {most}")
            };
            facts.push(("parameters of the model", weights));
            facts.push(("training samples", format!("{:.0}", cost.samples)));
        }
        let seconds = cost.seconds(slots);
        let exceeds_limit = plan.time.is_some_and(|time| seconds > time.0 as f64 / 1e3);
        let time = format!(
            "roughly {} on {} of this machine's processor{}",
            text::seconds(seconds),
            text::count(slots.into(), "slot"),
            if exceeds_limit {
                ", more than the time limit"
            } else {
                ""
            }
        );
        facts.push(("expected time", time));
    }

    let mut out = table::facts(&facts);
    if plan.rungs.len() > 1 {
        out.push('\n');
        out.push_str(&table::of(
            &plan.rungs,
            &[
                ("rung at epoch", Right, &|r| r.target.to_string()),
                ("trials that reach it", Right, &|r| r.trials.to_string()),
            ],
        ));
    }

    out
}
