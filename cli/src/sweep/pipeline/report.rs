//! What `run` prints when the steps or variants of a file have ended.

use std::collections::BTreeSet;

use bonfire_client::{Error, documents, text};
use bonfire_domain::view::{SweepDocument, SweepStatus};
use serde_json::json;

use crate::output::errors::{Exit, Outcome};
use crate::output::leaderboard::{BEST_MAX, leaderboard};
use crate::output::table::{self, Left};
use crate::output::{note, print_result};
use crate::sweep::compare;
use crate::sweep::foreground::Foreground;

pub(super) async fn read_steps(
    front: &Foreground,
    names: &[String],
) -> Result<Vec<SweepDocument>, Error> {
    let mut steps = Vec::new();
    for name in names {
        steps.push(documents::sweep(&front.link.fleet, name).await?);
    }
    Ok(steps)
}

/// - `variants`: those of the sweeps that are compared at the end.
pub(super) async fn report(
    front: &Foreground,
    names: &[String],
    variants: &[String],
    again: String,
) -> Outcome {
    let steps = read_steps(front, names).await?;
    let comparison = match variants {
        [] => None,
        _ => compare::read(&front.link, variants, &[])
            .await
            .inspect_err(|failure| note(&failure.text))
            .ok(),
    };
    let is_complete = steps
        .iter()
        .all(|step| step.state == SweepStatus::Completed);
    let mut document = json!({ "completed": is_complete, "steps": steps });
    if let Some(comparison) = &comparison {
        document["comparison"] = json!(comparison);
    }
    print_result(&document, || {
        let has_ranking =
            |step: &SweepDocument| step.best.is_some() && !variants.contains(&step.sweep);
        let notable = steps
            .iter()
            .filter(|step| has_ranking(step) || step.state == SweepStatus::Failed);
        let mut parts: Vec<String> = notable.map(|step| leaderboard(step, BEST_MAX)).collect();
        parts.push(table::of(
            &steps,
            &[
                ("step", Left, &|step| step.sweep.clone()),
                ("state", Left, &|step| {
                    table::sweep_state(&step.state, step.waiting).to_owned()
                }),
                ("time", Left, &|step| text::seconds(step.seconds)),
            ],
        ));
        let blocked: BTreeSet<&String> = steps
            .iter()
            .filter_map(|step| step.step.as_ref()?.blocked.as_ref())
            .collect();
        parts.extend(blocked.into_iter().map(|why| text::visible(why) + "\n"));
        let flags = front.link.flags();
        let mut commands = vec![
            ("show a step", format!("bonfire sweep show STEP{flags}")),
            (
                "get its outputs",
                format!("bonfire trial artifact get STEP . FOLDER{flags}"),
            ),
        ];
        let write_report = format!(
            "bonfire compare {} --file report.html{flags}",
            variants.join(" ")
        );
        commands.extend(
            comparison
                .is_some()
                .then_some(("write a report", write_report)),
        );
        commands.extend((!is_complete).then_some(("continue", again)));
        parts.push(format!(
            "The results are in {}\n{}",
            front.link.place(),
            table::facts(&commands)
        ));
        parts.extend(comparison.as_ref().map(compare::describe));
        parts.join("\n")
    })?;

    Ok(Exit::done_if(is_complete))
}
