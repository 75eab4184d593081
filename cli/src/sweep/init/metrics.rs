//! Guesses `metrics` and the objective from what a script has logged and printed. No I/O.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use regex::{Regex, escape};

use super::page::{has_word, words};
use super::survey::Survey;

const NUMBER: &str = r"([-+\d.eE]+)";
const VALIDATION: &str = "val valid validation validate eval evaluation dev";
const TO_MINIMIZE: &str = "loss nll perplexity ppl error err mse rmse mae wer cer fid bpc";
const TO_MAXIMIZE: &str =
    "accuracy acc top prec map auc auroc f r iou miou dice bleu rouge psnr score reward return";
const OTHERS_MAX: usize = 3;

/// A label, what stands between it and its number, the number, and a mean in brackets after it.
static LABELLED: LazyLock<Regex> = LazyLock::new(|| {
    let label = r"(?:(?i:train\w*|val\w*|test|eval\w*|dev|best|average|avg|mean) )*[A-Za-z][A-Za-z0-9_/@.-]*";
    let number = r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?";
    Regex::new(&format!(
        r#"({label})([ \t'":=\[]+(?:tensor\()?)({number})( +\( *{number}\))?"#
    ))
    .expect("the expression is constant")
});

#[derive(Clone, Default)]
pub(super) struct Metric {
    pub name: String,
    /// `tensorboard`, `wandb`, `mlflow` or `bonfire`; empty if it is printed.
    pub channel: String,
    pub pattern: String,
    /// A line or a value.
    pub evidence: String,
    pub count: usize,
    /// If it is printed: the number of each line, and the value there.
    found: Vec<(usize, f64)>,
}

impl Metric {
    pub fn is_maximized(&self) -> bool {
        !has_word(&self.name, TO_MINIMIZE)
    }

    pub fn is_of_validation(&self) -> bool {
        has_word(&self.name, VALIDATION) || has_word(&self.name, "test map")
    }

    /// Higher for a better objective. `None` for times, counts and summaries.
    fn rank(&self) -> Option<impl Ord + use<>> {
        let is = |wanted| has_word(&self.name, wanted);
        let is_quality =
            (is(TO_MINIMIZE) || is(TO_MAXIMIZE)) && !is("best time runtime second scale weight");
        // Logged values need no pattern that could break. The shortest name is the total of several losses.
        let rank = (
            self.count > 1,
            self.is_of_validation(),
            !is("train training step batch"),
            !is("test"),
            !self.channel.is_empty(),
            self.channel == "bonfire",
        );
        is_quality.then_some((
            rank,
            is("loss") && self.is_of_validation(),
            usize::MAX - self.count,
            usize::MAX - self.name.len(),
        ))
    }

    /// The different values, if they count up like epochs or steps.
    fn counted(&self) -> Option<Vec<f64>> {
        let mut values: Vec<_> = self.found.iter().map(|(_, value)| *value).collect();
        values.dedup();
        (values.len() > 1 && values.is_sorted()).then_some(values)
    }
}

/// The objective first. If it is printed, its position and further metrics follow. `saves`: how often the script has saved.
pub(super) fn guess(survey: &Survey, saves: usize) -> Vec<Metric> {
    let logged = survey
        .values
        .iter()
        .map(|((channel, name), (value, steps))| Metric {
            name: name.clone(),
            channel: channel.clone(),
            evidence: format!("{name} = {value}, from {channel}"),
            count: steps.len(),
            ..Metric::default()
        });
    let printed = printed(survey);
    let mut ranked: Vec<_> = logged
        .chain(printed.iter().cloned())
        .filter(|one| one.rank().is_some())
        .collect();
    ranked.sort_by_cached_key(|one| std::cmp::Reverse(one.rank()));
    let mut chosen: Vec<_> = ranked.first().cloned().into_iter().collect();
    let Some(objective) = ranked.first().filter(|one| one.channel.is_empty()) else {
        return chosen;
    };
    let is_beside = |one: &Metric| {
        one.found
            .iter()
            .any(|(line, _)| *line == objective.found[0].0)
    };
    let is_called = |one: &Metric, wanted| {
        words(&one.name)
            .last()
            .is_some_and(|last| has_word(last, wanted))
    };
    // A heading such as `Train: 3` counts the epochs without their name.
    let is_like_epoch = |values: Vec<f64>| {
        values[0] <= 1.0
            && values.len().abs_diff(saves) <= 1
            && values
                .windows(2)
                .all(|two| (two[1] - two[0] - 1.0).abs() < 1e-9)
    };
    let epochs = printed.iter().filter(|one| {
        one.found[0].0 <= objective.found[0].0 && !is_called(one, "step iter iteration")
    });
    let epochs = epochs.filter(|one| {
        one.counted()
            .is_some_and(|values| is_called(one, "epoch ep") || is_like_epoch(values))
    });
    let epoch = epochs.max_by_key(|one| (is_called(one, "epoch ep"), is_beside(one), one.count));
    let step = printed.iter().find(|one| {
        is_called(one, "step iter iteration") && is_beside(one) && one.counted().is_some()
    });
    for (name, position) in [("epoch", epoch), ("step", step)] {
        chosen.extend(position.map(|one| Metric {
            name: name.to_owned(),
            ..one.clone()
        }));
    }
    // Metrics from other lines could carry the position of an earlier evaluation.
    for other in ranked
        .iter()
        .skip(1)
        .filter(|one| is_beside(one))
        .take(OTHERS_MAX)
    {
        if chosen.iter().all(|known| known.name != other.name) {
            chosen.push(other.clone());
        }
    }
    chosen
}

/// All numbers with a label, and all columns of tables.
fn printed(survey: &Survey) -> Vec<Metric> {
    let mut all = BTreeMap::<String, Metric>::new();
    let mut above = "";
    for (number, line) in survey.lines.iter().enumerate() {
        for (name, pattern, value) in labelled(line).chain(cells(above, line)) {
            let name = name
                .split(|c: char| !c.is_alphanumeric())
                .filter(|word| !word.is_empty());
            let new = || Metric {
                name: name
                    .into_iter()
                    .collect::<Vec<_>>()
                    .join("_")
                    .to_lowercase(),
                pattern: pattern.clone(),
                evidence: line.clone(),
                ..Metric::default()
            };
            let metric = all.entry(pattern.clone()).or_insert_with(new);
            if metric.found.last().is_none_or(|last| last.0 < number) {
                metric.count += 1;
                metric.found.push((number, value));
            }
        }
        above = line;
    }
    all.into_values().collect()
}

/// The name, the pattern and the value of each.
fn labelled(line: &str) -> impl Iterator<Item = (String, String, f64)> {
    LABELLED.captures_iter(line).filter_map(move |found| {
        let label = &found[1];
        let before = &line[..found.get(0)?.start()];
        // An earlier word of the line tells it from other lines with this label, such as those of the training or a summary.
        let earlier = || {
            before
                .split(|c: char| !c.is_alphanumeric() && c != '_')
                .filter(|word| word.chars().all(char::is_alphabetic))
        };
        let is_part =
            |word: &&str| has_word(word, VALIDATION) || has_word(word, "test train training best");
        let part = earlier().rfind(is_part).filter(|_| !is_part(&label));
        let context = part
            .or_else(|| earlier().find(|word| word.len() >= 4))
            .filter(|_| !has_word(label, "epoch"));
        let between = escape(&found[2]);
        let between = format!("^{between}$")
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(r"\s*");
        let between = between[1..between.len() - 1].trim_end_matches(r"\s*");
        let space = if between.is_empty() { r"\s+" } else { r"\s*" };
        let mean = if found.get(4).is_some() {
            r"\S+ +\( *"
        } else {
            ""
        };
        let start = match context {
            Some(word) => format!(r"{word}\b.*?\b"),
            None if before.is_empty() && !has_word(label, "epoch") => r"(?:^|\]\W*)".to_owned(),
            None => r"\b".to_owned(),
        };
        // Only a pattern that begins with a digit leaves out `epoch ended`.
        let number = if has_word(label, TO_MINIMIZE) || has_word(label, TO_MAXIMIZE) {
            NUMBER
        } else {
            r"(\d[\d.]*)"
        };
        Some((
            format!("{} {label}", part.unwrap_or_default()),
            format!("{start}{}{between}{space}{mean}{number}", escape(label)),
            found[3].parse().ok()?,
        ))
    })
}

/// The same for a row of numbers below a row of names.
fn cells(above: &str, line: &str) -> Vec<(String, String, f64)> {
    let names: Vec<_> = above.split_whitespace().collect();
    let cells: Vec<_> = line.split_whitespace().collect();
    let is_name = |name: &&&str| name.starts_with(char::is_alphabetic);
    let width = names.iter().take_while(is_name).count().min(cells.len());
    if width < 3
        || !cells[1..width]
            .iter()
            .all(|cell| cell.starts_with(|c: char| c.is_ascii_digit() || c == '-'))
    {
        return Vec::new();
    }
    let first = if is_name(&&cells[0]) {
        escape(cells[0])
    } else {
        r"\d\S*".to_owned()
    };
    let cell = |column: usize| {
        let pattern = match column {
            0 => format!(r"^\s*(\d+)\S*(?:\s+[-\d]\S*){{{}}}", width - 1),
            _ => format!(r"^\s*{first}(?:\s+[-\d]\S*){{{}}}\s+{NUMBER}", column - 1),
        };
        Some((
            names[column].to_owned(),
            pattern,
            cells[column].split('/').next()?.parse().ok()?,
        ))
    };
    (0..width).filter_map(cell).collect()
}
