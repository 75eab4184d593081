//! Chooses the objectives to offer, and writes them with their `metrics`. No I/O.

use bonfire_client::text;
use bonfire_domain::cluster::list_names;

use super::page::{Page, quoted};
use crate::survey::Survey;
use crate::survey::metrics::{CHECKED_MAX, Metric, positions};

const OFFERED_MAX: usize = 3;
/// The first value may be from before the training.
pub(super) const COMPARED_VALUES_MAX: usize = 3;
/// Of the script's line, so that the comment has room for the values.
const LINE_CHARS_MAX: usize = 96;

/// A start in which one parameter was multiplied by `factor`, so that the weights differ.
pub(super) struct Varied {
    pub survey: Survey,
    pub factor: f64,
}

/// How a number behaves in a start with another parameter.
#[derive(PartialEq)]
enum Response {
    TooFewValues,
    /// It is constant so far, as an accuracy may be in the first epochs.
    Flat,
    /// It has the same values, as a counter has, or only repeats the parameter.
    Independent,
    Differs,
}

fn response(metric: &Metric, survey: &Survey, factor: f64) -> Response {
    let mut old = metric.values();
    old.truncate(COMPARED_VALUES_MAX);
    let new = metric.in_run(survey).values();
    let pairs = || old.iter().zip(&new);
    let is_same = pairs().all(|(old, new)| old.total_cmp(new).is_eq());
    // A printed rate has few digits.
    let is_scaled = pairs().all(|(old, new)| (old * factor - new).abs() <= 0.02 * new.abs());

    if !is_same && !is_scaled {
        Response::Differs
    } else if new.len() < old.len() {
        Response::TooFewValues
    } else if old.iter().all(|value| value.total_cmp(&old[0]).is_eq()) {
        Response::Flat
    } else {
        Response::Independent
    }
}

/// The numbers that may be the objective, the likeliest first, and each series only once.
pub(super) struct Objectives<'a>(Vec<&'a Metric>);

impl<'a> Objectives<'a> {
    pub fn new(all: &'a [Metric]) -> Objectives<'a> {
        let is_likely = |one: &Metric| one.may_be_validation || one.known_goal().is_some();
        let mut kept: Vec<&Metric> = Vec::new();
        for one in all.iter().take(CHECKED_MAX).filter(|one| one.is_measure()) {
            let is_outdone = !is_likely(one) && kept.iter().any(|other| is_likely(other));
            if !is_outdone && !kept.iter().any(|other| one.repeats(other)) {
                kept.push(one);
            }
        }
        Objectives(kept)
    }

    /// Whether there is a choice, and only a further start can show that a choice is a result.
    pub fn has_unproven(&self) -> bool {
        let mut offered = self.0.iter().take(OFFERED_MAX);
        self.0.len() > 1 && offered.any(|one| one.known_goal().is_none())
    }

    pub fn are_decided_by(&self, survey: &Survey, factor: f64) -> bool {
        self.0
            .iter()
            .all(|one| response(one, survey, factor) != Response::TooFewValues)
    }

    /// Leaves out the numbers that do not change with the weights.
    pub fn keep_results(&mut self, varied: &Varied) {
        let response = |one: &Metric| response(one, &varied.survey, varied.factor);
        // Within a fixed warm-up, the weights are still the same.
        if self.0.iter().any(|one| response(one) == Response::Differs) {
            self.0
                .retain(|one| one.known_goal().is_some() || response(one) != Response::Independent);
        }
    }

    /// Ends within `search`, if there is an objective. `saves`: how often the script has saved.
    pub fn describe(&self, all: &[Metric], saves: usize, page: &mut Page) {
        let offered = &self.0[..self.0.len().min(OFFERED_MAX)];
        let Some((objective, others)) = offered.split_first() else {
            return describe_lack(all, page);
        };

        match objective.channel.as_str() {
            "" => {
                page.line("metrics:");
                let line =
                    |one: &Metric| format!("  {}: {}", quoted(&one.name), quoted(&one.pattern));
                for one in offered.iter().filter(|one| one.channel.is_empty()) {
                    page.line(line(one));
                }
                for one in positions(all, objective, saves) {
                    page.seen(line(&one), &one.evidence);
                }
            }
            "tensorboard" | "wandb" => page.line(source_of(objective)),
            _ => {}
        }

        page.line("search:");
        let doubts = doubts(objective, others);
        if !doubts.is_empty() {
            page.todo(format!("choose the objective: {}", doubts.join("; ")));
        }

        for (at, one) in offered.iter().enumerate() {
            let off = if at == 0 { "" } else { "# " };
            let name = quoted(&one.name);
            let line = format!(
                "  {off}objective: {{ metric: {name}, goal: {} }}",
                one.goal()
            );
            page.seen(line, &seen_of(one));

            if one.goal_by_saves.is_some() {
                page.comment("  ", "  the script saves when this value improves");
            }
            // The objective's own doubt is in the OPEN line.
            if at > 0
                && let Some(doubt) = &one.doubt
            {
                page.comment("  ", &format!("  {doubt}"));
            }
            if one.channel != objective.channel
                && ["", "tensorboard", "wandb"].contains(&one.channel.as_str())
            {
                page.line(format!("  #   with {}", source_of(one)));
            }
        }
    }
}

fn describe_lack(all: &[Metric], page: &mut Page) {
    page.todo("no number that changes was printed or logged under a name. To search, print the validation's result, and adapt these lines");
    let printed = all.iter().filter(|one| one.channel.is_empty());
    for one in printed.take(OFFERED_MAX) {
        page.seen(format!("# {}", source_of(one)), &one.evidence);
    }
    page.line("# metrics: { loss: 'loss (\\S+)' }\n# search:\n  # objective: { metric: loss, goal: minimize }");
}

/// What the starts have left open about the objective.
fn doubts(objective: &Metric, others: &[&Metric]) -> Vec<String> {
    // A script may also save by its training loss, so the saves alone do not decide.
    let is_chosen_by_script = objective.goal_by_saves.is_some() && objective.is_named_validation();
    let rivals: Vec<_> = others
        .iter()
        .filter(|one| {
            one.may_be_validation
                && (one.readings.len() > 1 || objective.readings.len() == 1)
                && (one.doubt.is_none() || objective.doubt.is_some())
                && (one.goal_by_saves.is_some() || !is_chosen_by_script)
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
        objective
            .known_goal()
            .is_none()
            .then(|| "its goal only follows from the way that the values went".to_owned()),
        (!rivals.is_empty()).then(|| {
            format!(
                "{} could also be the validation's result",
                list_names(&rivals)
            )
        }),
    ];
    doubts.into_iter().flatten().collect()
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

/// The script's own line, and how the values went.
fn seen_of(metric: &Metric) -> String {
    // Of a long line, the beginning and the part with the number are shown.
    let mut line = metric.evidence.clone();
    let column = metric.readings.first().map_or(0, |first| first.column);
    if metric.channel.is_empty()
        && line.chars().count() > LINE_CHARS_MAX
        && let Some(length) = line.get(column..).and_then(|rest| rest.find(' '))
    {
        line.replace_range(column + length.., " …");
    }
    let line = text::cut_middle(&line, LINE_CHARS_MAX, LINE_CHARS_MAX / 2);

    match &metric.values()[..] {
        [first, .., last] => format!(
            "{line} ({} values, from {} to {})",
            metric.readings.len(),
            text::number(*first),
            text::number(*last)
        ),
        _ => line,
    }
}
