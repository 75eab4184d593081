//! Preparation for classification and regression: each usable row becomes one prepared row.

use bonfire_spec::dataset::{
    DatasetManifest, Encoding, InputShape, ModelLayout, OutputShape, PreparedManifest,
};
use bonfire_spec::meaning::{Accepted, beginning};
use bonfire_spec::spec::{Missing, Separate, SplitBy, Task};

use super::columns::{self, InputColumns};
use super::encode::Encoder;
use super::fit::{Fit, mean_and_std};
use super::label::{Label, LabelCounts};
use super::part::ChecksumBlobs;
use super::selection::{Selection, scan};
use super::split::{RowPart, Splitter};
use super::value_map::ValueMap;
use super::write::Writer;
use super::{PrepareRequest, groups, images, listed, strata};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::error::DataError;
use crate::import::Progress;
use crate::stats::Moments;

/// Prepares the rows in three passes: counts them, computes statistics of the training rows, and
/// writes them.
pub(super) fn prepare(
    job: &PrepareRequest<'_>,
    separate: Separate<&DatasetManifest>,
    out: &mut OutputDir,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<PreparedManifest, DataError> {
    let dataset = job.dataset;
    let preparation = job.preparation;
    let (label_column, input_columns, selection) = select(job)?;
    let features = input_columns.columns();
    let is_text = selection.is_text;
    let split = &preparation.split;

    let (label, splitter) = count(job, &selection, &input_columns, label_column, progress)?;
    let mut statistics = Statistics {
        fit: Fit::new(&input_columns, dataset, preparation),
        target: Moments::default(),
        classes: vec![0; label.rows().len()],
        rows: [0; 3],
        weights: 0.0,
    };
    statistics.add(job, &selection, &label, splitter.clone(), progress)?;
    let is_split = split.by != SplitBy::None;
    let mut others = Vec::new();
    for rows in job.separate(separate) {
        let label_column = columns::same_columns(dataset, &rows, &[label_column])?[0];
        let features = columns::same_columns(dataset, &rows, &features)?;
        let selection = Selection::new(&rows.job, label_column, &features, None, is_text)
            .map_err(rows.named())?;
        let added = statistics.add(
            &rows.job,
            &selection,
            &label,
            Splitter::All(rows.part),
            progress,
        );
        added.map_err(rows.named())?;
        others.push((rows, selection));
    }

    for (name, rows) in ["train", "valid", "test"].into_iter().zip(statistics.rows) {
        let is_needed = match name {
            "valid" => is_split,
            "test" => preparation.has_test_rows(),
            _ => true,
        };
        if rows == 0 && is_needed {
            let all: u64 = label.rows().iter().sum();
            return Err(DataError::request(match name {
                _ if separate.get(&format!("data.{name}")).is_some() => {
                    format!("data.{name}: no usable rows, since each has a missing value")
                }
                "valid" if split.folds > 0 => format!(
                    "split: a fold gets none of the {all} usable rows: use fewer folds, or add rows"
                ),
                _ => format!(
                    "split: {name} gets none of the {all} usable rows: increase data.split.{name}, or add rows"
                ),
            }));
        }
    }

    let fixed = preparation.fixed_encoding();
    let input = fixed
        .as_ref()
        .and_then(Encoding::input)
        .or(match input_columns {
            InputColumns::Table(_) => None,
            InputColumns::Image { shape, .. } => Some(InputShape::Image(shape)),
            InputColumns::Text { context, .. } => Some(InputShape::Bytes { context }),
        });
    let mut encodings = match fixed {
        Some(encoding) => vec![encoding],
        None => statistics.fit.finish(&dataset.columns, preparation)?,
    };
    let source = read_source(job)?;
    if let Some(source) = &source {
        encodings = source.extend_encodings(encodings).map_err(of_source)?;
    }

    let network = preparation
        .network
        .as_ref()
        .filter(|_| preparation.has_features);
    let computed = network
        .map(|network| network.architecture.features())
        .or(job.first_image.map(|_| images::NUMBER_WIDTH));
    let no_shape = InputShape::Features(0);
    let mut encoder = match computed {
        Some(features) => Encoder::of_features(features),
        None => Encoder::open(&encodings, input.as_ref().unwrap_or(&no_shape), job.blob)?,
    };
    if preparation.indexes_categories {
        encoder.index_categories();
    }
    let accepted = |column: &usize| Accepted::of(&dataset.columns[*column], dataset.rows);
    encoder.accept(&features.iter().map(accepted).collect::<Vec<_>>());
    if encoder.width == 0 {
        return Err(DataError::request(
            "no features: the selected columns have no values in the training rows",
        ));
    }
    let output = match &label {
        Label::Classes(classes) => OutputShape::Classes {
            names: classes.names.clone(),
            counts: statistics.classes,
        },
        Label::Value { .. } => {
            let (mean, std) = mean_and_std(&statistics.target, &selection.label_name)?;
            OutputShape::Value { mean, std }
        }
    };
    let (output, class_numbers) = match &source {
        Some(source) => source.extend_output(&output),
        None => (output, Vec::new()),
    };

    let input = input
        .filter(|_| computed.is_none())
        .unwrap_or(InputShape::Features(encoder.width));
    let has_weights = preparation.weight.is_some();
    let mean_weight = has_weights.then(|| statistics.weights / statistics.rows[0] as f64);
    let mut writer = Writer::new(encoder, &label, class_numbers, &output, mean_weight)?;
    writer.write(job, &selection, splitter, out, progress)?;
    for (rows, selection) in &others {
        writer.start_new_rows();
        let written = writer.write(
            &rows.job,
            selection,
            Splitter::All(rows.part),
            out,
            progress,
        );
        written.map_err(rows.named())?;
    }

    let row_bytes = writer.row_bytes();
    let mut checksums = ChecksumBlobs::new();
    let [train, valid, test] = writer.finish(out, &mut checksums)?;
    Ok(PreparedManifest {
        key: preparation.key(),
        version: dataset.version,
        input,
        output,
        row_bytes,
        has_weights,
        train,
        valid,
        test: preparation.has_test_rows().then_some(test),
        encodings,
        checksums,
    })
}

/// The layout of the model from which a warm start takes its weights.
pub(super) fn read_source(job: &PrepareRequest<'_>) -> Result<Option<ModelLayout>, DataError> {
    let Some(blob) = job.preparation.source else {
        return Ok(None);
    };
    let path = (job.blob)(&blob.digest);
    let json = std::fs::read(&path).map_err(|e| DataError::read(&path, e))?;
    serde_json::from_slice(&json).map_err(of_source)
}

fn of_source(problem: impl std::fmt::Display) -> DataError {
    DataError::request(format!("model.from: {problem}"))
}

/// The label and the input among the columns of the dataset, and all columns that are read.
pub(super) fn select(
    job: &PrepareRequest<'_>,
) -> Result<(usize, InputColumns, Selection), DataError> {
    let dataset = job.dataset;
    let preparation = job.preparation;
    let label_column = columns::label(dataset, preparation)?;
    let input_columns = columns::input_columns(dataset, preparation, label_column)?;
    let features = input_columns.columns();
    if features.contains(&label_column) {
        return Err(DataError::request("the label is also used as a feature"));
    }
    let split = &preparation.split;
    let split_column = split
        .column
        .as_ref()
        .filter(|_| split.by != SplitBy::Row)
        .map(|name| columns::column_index(dataset, name, "split.column"));
    let is_text = matches!(input_columns, InputColumns::Text { .. });
    let selection = Selection::new(
        job,
        label_column,
        &features,
        split_column.transpose()?,
        is_text,
    )?;
    Ok((label_column, input_columns, selection))
}

/// First pass: counts usable rows, by class if there are classes, and by group or time if the split
/// needs it.
pub(super) fn count(
    job: &PrepareRequest<'_>,
    selection: &Selection,
    input_columns: &InputColumns,
    label: usize,
    progress: &mut dyn FnMut(Progress) -> bool,
) -> Result<(Label, Splitter), DataError> {
    // Other columns matter only if a missing value in them excludes the row.
    let has_nulls = selection
        .columns
        .iter()
        .any(|c| job.dataset.columns[*c].nulls > 0);
    let split = selection.split.map(|position| selection.columns[position]);
    let label_only = Selection::new(job, label, &[], split, selection.is_text)?;
    let excludes_rows = match selection.missing {
        Missing::Drop => true,
        Missing::Fill => matches!(input_columns, InputColumns::Image { .. }),
        Missing::Error | Missing::Mean => false,
    };
    let scanned = if excludes_rows && has_nulls {
        selection
    } else {
        &label_only
    };

    let mut counts = LabelCounts::new(job.preparation.task == Task::Classification);
    let mut by_group = ValueMap::default();
    scan(job, scanned, 0, progress, |first, values, rows| {
        for row in 0..rows {
            if !scanned.is_used(job, values, first, row)? {
                continue;
            }
            let row_index = first + row as u64;
            let counted = counts.add(&values[scanned.label], row);
            counted.map_err(|e| scanned.error(job, scanned.label, row_index, e))?;
            if let Some(split) = scanned.split {
                let added = by_group.count(&values[split], row);
                added.map_err(|e| scanned.error(job, split, row_index, e))?;
            }
        }
        Ok(())
    })?;

    let split = &job.preparation.split;
    let needs_both =
        selection.split.is_none() && split.by != SplitBy::None && job.preparation.valid.is_none();
    let label = counts.finish(&selection.label_name, needs_both)?;
    let splitter = match &split.column {
        Some(column) if selection.split.is_some() => {
            let mut parts = groups::parts(by_group, split, job.preparation.fold, column)?;
            if split.is_stratified() {
                strata::stratify(job, scanned, &label, &mut parts, progress)?;
            }
            Splitter::Groups(parts.into())
        }
        _ if split.by == SplitBy::None => Splitter::All(RowPart::Train),
        _ => listed::splitter(job, &label, progress)?,
    };
    Ok((label, splitter))
}

/// The results of the second pass.
struct Statistics {
    /// Statistics of the features in the training rows.
    fit: Fit,
    /// Statistics of a numeric label in the training rows.
    target: Moments,
    /// Training rows of each class.
    classes: Vec<u64>,
    /// Number of training, validation and test rows.
    rows: [u64; 3],
    /// The sum of the sample weights of the training rows.
    weights: f64,
}

impl Statistics {
    /// Second pass: computes the statistics of the training rows, and checks each value.
    fn add(
        &mut self,
        job: &PrepareRequest<'_>,
        selection: &Selection,
        label: &Label,
        mut splitter: Splitter,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<(), DataError> {
        let embedded: Vec<_> = selection
            .features
            .iter()
            .enumerate()
            .filter_map(|(index, position)| {
                Some((index, *position, selection.embedded[*position]?))
            })
            .collect();
        scan(job, selection, 1, progress, |first, values, rows| {
            let mut used = Vec::with_capacity(rows);
            let divided = (0..rows).try_for_each(|row| {
                if !selection.is_used(job, values, first, row)? {
                    return Ok(());
                }
                let row_index = first + row as u64;
                let class = label.class(&values[selection.label], row).ok_or_else(|| {
                    let class = beginning(&values[selection.label].text(row));
                    let problem = format!(
                        "class {class:?} does not occur in the training data: correct or remove such rows"
                    );
                    selection.error(job, selection.label, row_index, problem)
                })?;
                let group = selection.split.map(|split| &values[split]);
                let part = splitter.next(class, group, row);
                let Some(part_rows) = self.rows.get_mut(part as usize) else {
                    return Ok(());
                };
                *part_rows += 1;
                let is_train = part == RowPart::Train;
                used.push((row, is_train));
if !is_train { return Ok(()); }
for &(index, position, source) in &embedded {
    let features = job.features_of(source, &values[position], first, row).map_err(|e| selection.error(job, position, row_index, e))?;
    self.fit.add_features(index, features.as_deref());
}
                self.weights += selection.weight_of(job, values, first, row)?;
                if let Some(count) = self.classes.get_mut(class) {
                    *count += 1;
                }
                if let (Label::Value { .. }, Values::Numbers(numbers)) =
                    (label, &values[selection.label])
                {
                    self.target.add(numbers.value(row)); } Ok(()) });
            // A bad value in these rows comes before the row at which the division has failed.
            let added = self.fit.add(
                selection.features.iter().map(|position| &values[*position]),
                &used,
            );
            added.map_err(|(row, index, e)| {
                selection.error(job, selection.features[index], first + row as u64, e)
            })?;
            divided
        })
    }
}
