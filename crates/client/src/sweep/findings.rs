//! Notes on what the result of a search will mean: columns that give the label away, copies of
//! training rows, labels that look like several, the baseline, and dates.

use bonfire_data::RowSample;
use bonfire_domain::admission;
use bonfire_domain::classes::Positive;
use bonfire_domain::dataset::{Column, DatasetManifest, OutputShape, total_bytes};
use bonfire_domain::draft::quoted;
use bonfire_domain::scoring::Metric;
use bonfire_domain::spec::{DataSpec, Separate, Spec, Task};
use bonfire_domain::validate::{feature_columns, several_labels};
use itertools::Itertools;

use crate::dataset::copies::{self, Copies, Equality, MEDIA_BYTES_MAX};
use crate::dataset::files;
use crate::sweep::baseline::Baseline;
use crate::sweep::cut;
use crate::sweep::time_notes::Times;
use crate::{Client, Error, documents, text};

/// Of a larger dataset, only some files are read, at least one.
const BYTES_MAX: u64 = 64 << 20;
/// The share of `data.test` that may be copies. Many public datasets have a few.
const TEST_COPIES_MAX: f64 = 0.05;
/// Maximum number of columns that a note names.
const NAMED_MAX: usize = 10;

/// The notes for a spec and a dataset in the fleet.
///
/// - `spec`: as the user has written it.
///
/// # Errors
/// The files of the dataset cannot be read.
pub async fn of_dataset(
    client: &Client,
    spec: &Spec,
    dataset: &DatasetManifest,
) -> Result<Vec<String>, Error> {
    let completed = admission::completed(spec, &dataset.columns, dataset.rows);
    if spec.program.is_some() {
        return Ok(Vec::new());
    }
    let (folder, _lock) = client.scratch()?;
    let mut notes = Vec::new();
    let Some((data, label)) = labelled(&completed) else {
        return Ok(notes);
    };
    let features = feature_columns(data, &dataset.columns).into_iter();
    let names: Vec<&str> = features
        .map(|c| c.name.as_str())
        .chain([label])
        .chain(data.split.column.as_deref())
        .collect();
    let part = part_of(dataset, BYTES_MAX);
    files::fetch(client, &part, folder.path()).await?;
    notes.extend(cut::of_dataset(client, &completed, &part, dataset.rows, folder.path()).await?);
    let sample = RowSample::read(&part, &names, &|digest| files::path(folder.path(), digest))?;
    match sample {
        // The result of the sweep has the baseline of its validation rows, from which an estimate
        // would differ.
        Some(sample) => {
            notes.extend(notes_and_baseline(spec, &dataset.columns, dataset.rows, &sample).0)
        }
        None => notes.extend(label_note(spec, &dataset.columns, &[])),
    }
    Ok(notes)
}

/// Some files from all over a version, with about `bytes` together.
fn part_of(dataset: &DatasetManifest, bytes: u64) -> DatasetManifest {
    let step = total_bytes(&dataset.files).div_ceil(bytes).max(1) as usize;
    DatasetManifest {
        files: dataset.files.iter().copied().step_by(step).collect(),
        ..dataset.clone()
    }
}

/// Looks for validation rows that are copies of training rows, and makes a random split keep them
/// together. Returns a note if there are some, and one for such rows in `data.test`. If the rows
/// cannot be divided, the trials say why.
///
/// - `spec`: with the settings that depend on the data.
///
/// # Errors
/// So many rows of `data.test` are copies that it tests nothing new.
pub async fn keep_copies_together(
    client: &Client,
    spec: &mut Spec,
    dataset: &DatasetManifest,
    separate: Separate<&DatasetManifest>,
) -> Result<Vec<String>, Error> {
    let equality = Equality::of(spec, dataset);
    // In one dataset, such rows repeat as often across the split as among the training rows.
    let checks_validation = equality != Equality::Common || separate.valid.is_some();
    if spec.program.is_some() || (!checks_validation && separate.test.is_none()) {
        return Ok(Vec::new());
    }
    let Ok((folder, _lock)) = client.scratch() else {
        return Ok(Vec::new());
    };
    let bytes = match equality {
        Equality::Copy => MEDIA_BYTES_MAX,
        _ => BYTES_MAX,
    };
    let part = part_of(dataset, bytes);
    let separate_parts = separate.map(|one| part_of(one, bytes));
    let found =
        copies::fingerprints(client, spec, &part, separate_parts.as_ref(), folder.path()).await;
    let Ok(found) = found else {
        return Ok(Vec::new());
    };
    let within = if part == *dataset && separate_parts.as_ref() == separate {
        ""
    } else {
        "in a part of the data, "
    };
    let copies_among = |rows: &[u64], known: Vec<u64>| {
        let mut copies = Copies::new(known, equality);
        copies.add(rows.iter().copied());
        copies.found()
    };

    let mut notes = Vec::new();
    if checks_validation
        && let Some((known, rows)) = copies_among(&found.validation, found.training.clone())
    {
        // A checkpoint continues with the split that it began with.
        let can_change = spec.has_random_split() && spec.continuation.checkpoint.is_none();
        let advice = match separate.valid {
            Some(_) => "remove them from data.dataset or data.valid",
            None => "remove repeated rows",
        };
        notes.push(if can_change && let Some(data) = &mut spec.data {
            data.split.copies_together = true;
            format!("{within}{known} of {rows} validation rows would be copies of training rows, so the split keeps equal rows together")
        } else {
            format!("{within}{known} of {rows} validation rows are copies of training rows, so the results will be too good: {advice}")
        });
    }
    if separate.test.is_some()
        && let Some((known, rows)) =
            copies_among(&found.test, [found.training, found.validation].concat())
    {
        let text = format!(
            "{within}{known} of {rows} rows of data.test are copies of training or validation rows, so its scores are too good: remove them from one side"
        );
        if known as f64 > TEST_COPIES_MAX * rows as f64 {
            return Err(Error::invalid(text).context(&spec.name));
        }
        notes.push(text);
    }
    Ok(notes)
}

/// A note if classes look like several labels.
///
/// - `sampled`: classes beside the most common ones, which the statistics have.
pub fn label_note(spec: &Spec, columns: &[Column], sampled: &[String]) -> Option<String> {
    let (_, label) = labelled(spec).filter(|_| spec.task == Some(Task::Classification))?;
    let common = &columns.iter().find(|column| column.name == label)?.top;
    let classes = common.iter().map(|(class, _)| class).chain(sampled);
    several_labels(label, classes.map(String::as_str))
}

/// The notes for a spec and some of its rows.
///
/// - `columns`: with their statistics over `rows` rows.
pub fn of_sample(spec: &Spec, columns: &[Column], rows: u64, sample: &RowSample) -> Vec<String> {
    let (mut notes, baseline) = notes_and_baseline(spec, columns, rows, sample);
    notes.extend(baseline);
    notes
}

fn notes_and_baseline(
    spec: &Spec,
    columns: &[Column],
    rows: u64,
    sample: &RowSample,
) -> (Vec<String>, Option<String>) {
    let completed = admission::completed(spec, columns, rows);
    let (Some((data, label)), Some(written)) = (labelled(&completed), &spec.data) else {
        return (Vec::new(), None);
    };

    let features = feature_columns(data, columns);
    let names: Vec<&str> = features.iter().map(|c| c.name.as_str()).collect();
    let labels = spec.task.and_then(|task| sample.labels(label, task));
    let leaks = labels
        .as_ref()
        .map(|labels| sample.leaks(labels, &names))
        .unwrap_or_default();
    let mut notes = Vec::new();
    let classes = match labels.as_ref().map(|labels| &labels.output) {
        Some(OutputShape::Classes { names, .. }) => &names[..],
        _ => &[],
    };
    notes.extend(label_note(spec, columns, classes));

    notes.extend(leak_note(written, label, &leaks));
    let times = Times {
        written,
        completed: data,
        columns,
        rows,
        is_for_trees: spec.model.is_trees(),
    };

    let has_trend = |time: &str| labels.iter().any(|labels| sample.has_trend(labels, time));
    notes.extend(times.notes(&leaks, &has_trend));
    let metric = &spec.objective.metric;
    // The sample has no weights.
    let baseline = labels
        .filter(|_| data.weight.is_none())
        .and_then(|labels| {
            let positive = Positive::of(&completed, &labels.output);
            Baseline::of(
                metric,
                &labels.output,
                positive,
                std::iter::once((labels.target, Vec::new())),
            )
        })
        .map(|Baseline { what, value, about }| {
            // Three digits, since the validation rows will differ from these.
            let value = text::number(format!("{value:.2e}").parse().unwrap_or(value));
            format!(
                "{what} gives a {metric} of about {value}{about}; a useful model must be better"
            )
        });
    (notes, baseline)
}

/// Notes about sweeps in `search.from` whose average precision may be that of another class. The
/// fleet refuses those that name another one.
pub async fn of_earlier_sweeps(client: &Client, spec: &Spec) -> Vec<String> {
    let metric = &spec.objective.metric;
    let positive = spec
        .positive()
        .filter(|_| Metric::of_valid_key(metric) == Some(Metric::AveragePrecision));
    let mut notes = Vec::new();
    for name in spec.search.iter().flat_map(|search| &search.from) {
        if let Some(positive) = positive
            && let Ok(earlier) = documents::find_sweep(&client.fleet, name).await
            && earlier.objective.class.is_none()
        {
            notes.push(format!(
                "search.from: {name} names no positive class, so its {metric} is that of the second class in sorted order; here it is that of {positive:?}"
            ));
        }
    }
    notes
}

/// The data settings and the label of a built-in or custom model.
fn labelled(spec: &Spec) -> Option<(&DataSpec, &str)> {
    let data = spec.data.as_ref().filter(|_| spec.program.is_none())?;
    Some((data, data.label.as_deref()?))
}

fn leak_note(data: &DataSpec, label: &str, leaks: &[&str]) -> Option<String> {
    let names: Vec<String> = leaks
        .iter()
        .take(NAMED_MAX)
        .map(|name| format!("{name:?}"))
        .collect();
    let (what, it) = match leaks.len() {
        0 => return None,
        1 => (format!("column {} alone predicts", names[0]), "it is"),
        2..=NAMED_MAX => (
            format!("each of the columns {} alone predicts", names.join(", ")),
            "they are",
        ),
        count => {
            return Some(format!(
                "each of {count} columns alone predicts {label:?} nearly perfectly, such as {}. Put those that are only known afterwards in data.drop",
                names.join(", ")
            ));
        }
    };

    let added = leaks.iter().map(|name| bonfire_domain::glob::escape(name));
    let dropped = data.drop.iter().cloned().chain(added);
    let drop = dropped.map(|name| quoted(&name)).join(", ");
    Some(format!(
        "{what} {label:?} nearly perfectly. If {it} only known afterwards, the results will be too good: set data.drop: [{drop}]"
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use bonfire_data::{ImportOptions, peek};
    use bonfire_domain::spec::check;

    use super::*;

    fn notes(overrides: &[(String, String)]) -> Vec<String> {
        let row = |i: u32| {
            let (refund, left) = if i % 20 == 7 {
                (5 + i, "yes")
            } else {
                (0, "no")
            };
            format!("{i},2025-03-{:02},{},{refund},{left}\n", 1 + i % 27, i % 7)
        };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.csv");
        let rows: String = (0..400).map(row).collect();
        std::fs::write(&path, format!("id,as of,logins,refund [EUR],left\n{rows}")).unwrap();
        let text = "kind: sweep\nversion: 1\nname: a\ntask: classification\nmodel: { kind: linear }\ndata: { dataset: a.csv, label: left, drop: [id] }\n";
        let spec = check(text.as_bytes(), overrides).unwrap();
        let peeked = peek(&path, &ImportOptions::default()).unwrap();
        of_sample(&spec, &peeked.columns, peeked.rows, &peeked.sample)
    }

    #[test]
    fn following_the_advice_leaves_only_the_baseline() {
        let baseline = "always predicting \"no\" gives a valid.accuracy of about 0.95; a useful model must be better";
        let found = notes(&[]);
        assert!(
            found[0].starts_with("column \"refund [EUR]\" alone predicts \"left\""),
            "{found:?}"
        );
        assert!(
            found[1].starts_with("column \"as of\" has dates"),
            "{found:?}"
        );
        assert_eq!(found[2..], [baseline]);
        let setting = |sentence: &str| {
            let (key, value) = sentence.split_once(" set ")?.1.split_once(": ")?;
            Some((key.to_owned(), value.to_owned()))
        };
        let sentences = found.iter().flat_map(|note| note.split(". "));
        let settings: Vec<_> = sentences.filter_map(setting).collect();
        assert_eq!(settings.len(), 2, "{settings:?}");
        assert_eq!(notes(&settings), [baseline]);
        let folds = ("data.split.folds".to_owned(), "5".to_owned());
        assert_eq!(notes(std::slice::from_ref(&folds)), found);
        assert_eq!(notes(&[&[folds], &settings[..]].concat()), [baseline]);
    }
}
