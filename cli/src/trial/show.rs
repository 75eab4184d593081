//! `trial show`.

use bonfire_client::{documents, text};
use bonfire_domain::cluster::DROPPED;
use bonfire_domain::view::{Provenance, TrialDocument};
use itertools::Itertools;
use serde::Serialize;

use super::{artifact, provenance};
use crate::args::Global;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;
use crate::output::print_result;
use crate::output::table::{self, Left, Right};
use crate::output::usage::{self, SystemUsage};

/// Maximum number of metrics in the text.
const RESULTS_MAX: usize = 20;
/// Maximum number of artifacts in `trial show`.
const ARTIFACTS_MAX: usize = 20;

/// `trial show ID -o json`.
#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    document: TrialDocument,
    #[serde(skip_serializing_if = "SystemUsage::is_empty")]
    system: SystemUsage,
    #[serde(skip_serializing_if = "Option::is_none")]
    slow_member: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    provenance: Option<Provenance>,
}

pub async fn show(global: &Global, selector: &str) -> Outcome {
    let link = Link::open(global, IfMissing::Fail).await?;
    let document = documents::trial(&link.fleet, selector).await?;
    // The rest is useful without this document.
    let mut system: SystemUsage = documents::of_trial(&link.fleet, &document.row.trial, "system")
        .await
        .unwrap_or_default();
    // `trial why` has the sums of these metrics, whose means would say nothing.
    system.retain(|key, _| !key.starts_with(bonfire_domain::model::time_use::PREFIX));
    let shown = Shown {
        provenance: provenance::read(&link, &document.row.trial).await.ok(),
        document,
        slow_member: bonfire_domain::model::pace::slow_member(&system),
        system,
    };
    print_result(&shown, || {
        let mut out = describe(&shown.document, shown.provenance.as_ref());
        if !shown.system.is_empty() {
            out.push_str(&format!("\n{}", usage::rows(&shown.system)));
        }
        if let Some(slow) = &shown.slow_member {
            out.push_str(&format!("\n{}\n", text::visible(slow)));
        }
        out
    })
}

fn standing_facts(document: &TrialDocument) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    if !document.forks.is_empty() {
        facts.push(("forks", document.forks.join(", ")));
    }
    facts.extend(document.row.excluded.clone().map(|why| ("cannot win", why)));
    if let Some(confirmed) = document.row.confirmed {
        let mean = text::number(confirmed.mean);
        facts.push((
            "confirmed",
            format!("{mean}, the mean of {} seeds", confirmed.seeds),
        ));
    }
    if let Some(best) = &document.as_best {
        let test = best.test.iter();
        facts.extend(test.map(|(name, value)| {
            (
                "on the test rows",
                format!("{name} {}", text::number(*value)),
            )
        }));
        facts.extend(
            best.caveats
                .iter()
                .map(|caveat| ("not as asked for", text::visible(caveat))),
        );
    }
    facts
}

pub fn describe(document: &TrialDocument, provenance: Option<&Provenance>) -> String {
    let row = &document.row;
    let mut facts = vec![
        ("trial", row.trial.clone()),
        ("state", row.state.to_string()),
        ("value", text::optional(row.value)),
        match row.steps {
            Some(steps) => ("steps", steps.to_string()),
            // The program may not report its epochs.
            None if row.epochs == 0 && document.command.is_some() => ("epochs", String::new()),
            None => ("epochs", row.epochs.to_string()),
        },
        ("parameters", text::parameters(&row.parameters)),
        (
            "dataset",
            document
                .dataset
                .as_ref()
                .map_or_else(String::new, |d| d.chars().take(12).collect()),
        ),
    ];
    facts.extend(
        document
            .outline()
            .time_limit
            .map(|limit| ("time limit", limit.to_owned())),
    );

    let positive = document.outline().positive;
    facts.extend(positive.map(|class| ("positive class", text::visible(class))));
    if let Some(command) = &document.command {
        let line = command.iter().map(|word| text::quoted(word)).join(" ");
        facts.push(("command", text::visible(&line)));
    }

    if let Some(files) = &document.files {
        facts.push(("files", files.chars().take(12).collect()));
    }

    facts.extend(document.image.clone().map(|digest| ("image", digest)));
    if let Some(provenance) = provenance {
        add_provenance(&mut facts, provenance);
    }

    if let Some(feasible) = row.feasible {
        let violation = text::optional(row.violation);
        facts.push((
            "meets search.require",
            if feasible {
                "yes".to_owned()
            } else {
                format!("no, violated by {violation}")
            },
        ));
    }

    for (name, value) in &row.metrics {
        // The value of the trial may be that of an earlier evaluation.
        let when = if row.epochs > 1 {
            " at the last evaluation"
        } else {
            ""
        };
        facts.push((name.as_str(), format!("{}{when}", text::number(*value))));
    }

    if let Some(reason) = &row.reason {
        facts.insert(2, ("reason", reason.clone()));
    }
    if let Some(parent) = &row.parent {
        facts.push(("forked from", parent.clone()));
    }
    facts.extend(standing_facts(document));

    facts.extend(
        row.not_kept
            .iter()
            .map(|note| ("files", text::visible(note))),
    );

    // Without a restart, the count says no more than the epochs.
    if row.attempts > 1 {
        facts.extend(row.trained.map(|count| ("trained", table::training(count))));
    }
    if let Some(extra) = row.extra_training {
        let text = format!("{}, because of a restart", extra.describe());
        facts.push(("trained longer", text));
    }
    if let Some(earlier) = &document.earlier_checkpoint {
        let text = format!(
            "does not rank, but its checkpoint of epoch {} is kept as {}",
            earlier.epoch, earlier.checkpoint
        );
        facts.push(("earlier attempt", text));
    }

    if row.checkpoints_dropped {
        facts.push(("checkpoints", DROPPED.to_owned()));
    }

    if !document.exact {
        facts.push((
            "exact",
            "no: the hardware, the version, the virtual shards or the rows changed after it began, or its weights differed between workers or after a restart"
                .to_owned(),
        ));
    }
    if let Some(unchecked) = &document.exact_unchecked {
        facts.push(("exact", format!("not fully checked: {unchecked}")));
    }

    facts.retain(|(_, value)| !value.is_empty());
    let mut out = table::facts(&facts);
    if !document.attempt_history.is_empty() {
        out.push('\n');
        out.push_str(&table::of(
            &document.attempt_history,
            &[
                ("attempt", Right, &|a| a.attempt.to_string()),
                ("worker", Left, &|a| a.place()),
                ("from step", Right, &|a| a.from_step.to_string()),
                ("started", Left, &|a| table::short_time(&a.started)),
                ("end", Left, &|a| {
                    let end = text::attempt_end(a.end.as_deref().unwrap_or("running"));
                    let note = a.not_counted.as_ref().map_or("", |_| "not counted: ");
                    text::cut(&format!("{note}{}", end.replace('\n', " ")), 40)
                }),
            ],
        ));
    }

    if !document.checkpoints.is_empty() {
        out.push('\n');
        out.push_str(&table::checkpoints(&document.checkpoints));
    }

    if !document.artifacts.is_empty() {
        out.push('\n');
        let count = document.artifacts.len();
        out.push_str(&artifact::rows(
            &document.artifacts[..count.min(ARTIFACTS_MAX)],
        ));
        if count > ARTIFACTS_MAX {
            out.push_str(&format!(
                "all {count}: bonfire trial artifact list {}\n",
                row.trial
            ));
        }
    }

    out
}

fn add_provenance<'a>(facts: &mut Vec<(&'a str, String)>, provenance: &'a Provenance) {
    // After a retry, the trial's document has the files and the image of the later trials.
    facts.retain(|(name, _)| !["command", "files", "image"].contains(name));
    facts.extend(
        provenance
            .source
            .iter()
            .chain(&provenance.data)
            .map(|(name, value)| (name.as_str(), value.clone())),
    );
    let packages: Vec<_> = provenance
        .packages
        .iter()
        .map(|(name, version)| format!("{name}=={version}"))
        .collect();

    let mut results: Vec<_> = provenance
        .results
        .iter()
        .map(|(name, value)| format!("{name} {}", text::optional(value.parse().ok())))
        .collect();
    if results.len() > RESULTS_MAX {
        let more = results.drain(RESULTS_MAX..).count();
        results.push(format!("and {more} more in -o json"));
    }

    for (mut title, parts) in [("packages", packages), ("results", results)] {
        let lines = text::wrap(
            &parts
                .iter()
                .map(|part| text::visible(part))
                .collect::<Vec<_>>(),
            ", ",
            76,
        );
        facts.extend(
            lines
                .lines()
                .map(|line| (std::mem::take(&mut title), line.trim().to_owned())),
        );
    }
}
