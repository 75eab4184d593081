//! Writes `metrics` and the objective, with the other candidates as comments. No I/O.

use bonfire_client::text;
use bonfire_domain::cluster::list_names;

use super::page::{Page, quoted};
use crate::sweep::survey::metrics::{Metric, SHOWN_MAX, goal_by_name, positions};

/// Ends within `search`, if there is an objective. `saves`: how often the script has saved.
pub(super) fn describe(all: &[Metric], saves: usize, page: &mut Page) {
    let shown: Vec<_> = all
        .iter()
        .take(SHOWN_MAX)
        .filter(|one| one.is_measure())
        .collect();
    let Some((objective, others)) = shown.split_first() else {
        page.todo("no number that changes was printed or logged under a name. To search, print the validation's result, and adapt these lines");
        for one in all
            .iter()
            .filter(|one| one.channel.is_empty())
            .take(SHOWN_MAX)
        {
            page.seen(format!("# {}", source_of(one)), &one.evidence);
        }
        return page.line("# metrics: { loss: 'loss (\\S+)' }\n# search:\n  # objective: { metric: loss, goal: minimize }");
    };

    let others: Vec<_> = others
        .iter()
        .filter(|one| !one.repeats(objective) || one.channel == objective.channel)
        .collect();

    // Any number is a candidate, but trials only record those that look like results.
    let is_read = |one: &Metric| {
        one.channel == objective.channel
            && (!one.channel.is_empty()
                || one.may_be_validation
                || goal_by_name(&one.name).is_some())
    };

    match objective.channel.as_str() {
        "" => {
            page.line("metrics:");
            let positions = positions(all, objective, saves);
            let printed = others.iter().map(|one| **one).filter(|one| is_read(one));
            for one in [*objective].into_iter().chain(&positions).chain(printed) {
                page.seen(
                    format!("  {}: {}", quoted(&one.name), quoted(&one.pattern)),
                    &one.evidence,
                );
            }
        }
        "tensorboard" | "wandb" => page.line(source_of(objective)),
        _ => {}
    }

    page.line("search:");
    let rivals: Vec<_> = others
        .iter()
        .filter(|one| {
            one.may_be_validation && (one.readings.len() > 1 || objective.readings.len() == 1)
        })
        .map(|one| one.name.clone())
        .collect();
    let name = &objective.name;
    let doubts = [
        objective
            .doubt
            .as_ref()
            .map(|doubt| format!("{name} {doubt}")),
        (!objective.is_named_validation())
            .then(|| format!("{name} may be of the training rows, or of one batch")),
        (objective.readings.len() == 1).then(|| format!("{name} came only once")),
        goal_by_name(name)
            .is_none()
            .then(|| "its goal only follows from the way that the values went".to_owned()),
        (!rivals.is_empty()).then(|| {
            format!(
                "{} could also be the validation's result",
                list_names(&rivals)
            )
        }),
    ];
    let doubts: Vec<_> = doubts.into_iter().flatten().collect();
    if !doubts.is_empty() {
        page.todo(format!("choose the objective: {}", doubts.join("; ")));
    }

    page.seen(format!("  {}", line_of(objective)), &seen_of(objective));
    for other in others {
        page.seen(format!("  # {}", line_of(other)), &seen_of(other));
        if !is_read(other) && ["", "tensorboard", "wandb"].contains(&other.channel.as_str()) {
            page.line(format!("  #   with {}", source_of(other)));
        }
    }

    let rest: Vec<_> = all
        .iter()
        .skip(SHOWN_MAX)
        .filter(|one| one.is_measure())
        .map(|one| one.name.clone())
        .collect();
    if !rest.is_empty() {
        page.line(format!("  # also seen: {}", list_names(&rest)));
    }
}

fn source_of(metric: &Metric) -> String {
    match metric.channel.as_str() {
        "" => format!(
            "metrics: {{ {}: {} }}",
            quoted(&metric.name),
            quoted(&metric.pattern)
        ),
        channel => format!("metrics: {channel}"),
    }
}

fn line_of(metric: &Metric) -> String {
    format!(
        "objective: {{ metric: {}, goal: {} }}",
        quoted(&metric.name),
        metric.goal()
    )
}

fn seen_of(metric: &Metric) -> String {
    let values = match &metric.values()[..] {
        [first, .., last] => format!(
            "{} values, from {} to {}",
            metric.readings.len(),
            text::number(*first),
            text::number(*last)
        ),
        _ => format!("only {}", metric.evidence),
    };
    [Some(values), metric.doubt.clone()]
        .into_iter()
        .flatten()
        .collect::<Vec<_>>()
        .join("; ")
}
