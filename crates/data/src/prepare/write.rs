//! Third pass: writes each row to its part, as the bytes that training reads.

use bonfire_spec::dataset::{OutputShape, PreparedPart, standardised};
use bonfire_spec::meaning::truth;

use super::PrepareRequest;
use super::encode::Encoder;
use super::label::Label;
use super::part::{ChecksumBlobs, PartWriter};
use super::selection::{Selection, scan};
use super::split::{RowPart, Splitter};
use crate::blob::OutputDir;
use crate::block::Values;
use crate::error::DataError;
use crate::import::Progress;
use crate::prepared::{TARGET_BYTES, WEIGHT_BYTES};

pub(super) struct Writer<'a> {
    encoder: Encoder,
    label: &'a Label,
    /// The output of the model for each class of `label`. Empty if the numbers are the same.
    class_numbers: Vec<usize>,
    /// Mean and standard deviation of the target; 0 and 1 for classes.
    mean: f64,
    std: f64,
    /// The mean sample weight of the training rows, if there are weights.
    mean_weight: Option<f64>,
    row_bytes: u32,
    /// Train, valid and test.
    parts: [PartWriter; 3],
}

impl<'a> Writer<'a> {
    /// # Errors
    /// A row has too many bytes.
    pub fn new(
        encoder: Encoder,
        label: &'a Label,
        class_numbers: Vec<usize>,
        output: &OutputShape,
        mean_weight: Option<f64>,
    ) -> Result<Writer<'a>, DataError> {
        let bytes = encoder.bytes + TARGET_BYTES + mean_weight.map_or(0, |_| WEIGHT_BYTES);
        let row_bytes = u32::try_from(bytes).map_err(|_| {
            DataError::request(format!("a row would have {bytes} bytes, which is too many"))
        })?;
        let (mean, std) = match output {
            OutputShape::Value { mean, std } => (*mean, *std),
            _ => (0.0, 1.0),
        };
        Ok(Writer {
            encoder,
            label,
            class_numbers,
            mean,
            std,
            mean_weight,
            row_bytes,
            parts: [0; 3].map(|_| PartWriter::new(row_bytes)),
        })
    }

    pub fn row_bytes(&self) -> u32 {
        self.row_bytes
    }

    /// The following rows are from another dataset, whose dates may have another unit.
    pub fn start_new_rows(&mut self) {
        self.encoder.converts_dates = true;
    }

    /// Writes all rows that belong to a part.
    ///
    /// # Errors
    /// A value cannot be encoded, or `out` cannot be written.
    pub fn write(
        &mut self,
        job: &PrepareRequest<'_>,
        selection: &Selection,
        mut splitter: Splitter,
        out: &mut OutputDir,
        progress: &mut dyn FnMut(Progress) -> bool,
    ) -> Result<(), DataError> {
        let row_bytes = self.row_bytes as usize;
        let mut parts = Vec::new();
        let mut rows = Vec::new();
        scan(job, selection, 2, progress, |first, values, count| {
            parts.clear();
            rows.clear();
            rows.resize(count * row_bytes, 0_u8);
            for (row, bytes) in rows.chunks_exact_mut(row_bytes).enumerate() {
                let mut part = RowPart::Unused;
                if selection.is_used(job, values, first, row)? {
                    let (class, target) =
                        self.target(&values[selection.label], row).map_err(|e| {
                            selection.error(job, selection.label, first + row as u64, e)
                        })?;
                    let group = selection.split.map(|position| &values[position]);
                    part = splitter.next(class, group, row);
                    let (of_target, of_weight) =
                        bytes[self.encoder.bytes..].split_at_mut(TARGET_BYTES);
                    of_target.copy_from_slice(&target);
                    if let Some(mean) = self.mean_weight {
                        let weight = selection.weight_of(job, values, first, row)? / mean;
                        of_weight
                            .copy_from_slice(&(weight.clamp(1e-30, 1e30) as f32).to_le_bytes());
                    }
                }
                if let Some(first_image) = job.first_image.filter(|_| part != RowPart::Unused) {
                    let position = selection.features[0];
                    let index = first + row as u64;
                    super::images::write_number(&values[position], row, first_image + index, bytes)
                        .map_err(|e| selection.error(job, position, index, e))?;
                }
                parts.push(part);
            }
            let is_used = |row: usize| parts[row] != RowPart::Unused;
            for (index, position) in selection.features.iter().enumerate() {
                if let Some(source) = selection.embedded[*position] {
                    for row in (0..count).filter(|row| is_used(*row)) {
                        let features = job
                            .features_of(source, &values[*position], first, row)
                            .map_err(|e| selection.error(job, *position, first + row as u64, e))?;
                        self.encoder.write_features(
                            index,
                            features.as_deref(),
                            &mut rows[row * row_bytes..],
                        );
                    }
                }
            }
            let columns: Vec<_> = selection
                .features
                .iter()
                .enumerate()
                .filter(|(_, position)| selection.embedded[**position].is_none())
                .map(|(index, position)| (index, &values[*position]))
                .collect();
            self.encoder
                .encode_all(&columns, is_used, &mut rows, row_bytes)
                .map_err(|(row, index, e)| {
                    selection.error(job, selection.features[index], first + row as u64, e)
                })?;
            if let Some(features) = job
                .features
                .first()
                .filter(|_| job.preparation.has_features)
            {
                for (row, bytes) in (first..).zip(rows.chunks_exact_mut(row_bytes)) {
                    let input = features
                        .train_input(row)
                        .filter(|input| input.len() == self.encoder.bytes)
                        .ok_or_else(|| DataError::request(format!("row {row} has no features")))?;
                    bytes[..input.len()].copy_from_slice(input);
                }
            }
            for (part, row) in parts.iter().zip(rows.chunks_exact(row_bytes)) {
                if let Some(writer) = self.parts.get_mut(*part as usize) {
                    writer.write(out, row)?;
                }
            }
            Ok(())
        })
    }

    /// The class of a row and the bytes of its target.
    fn target(&self, values: &Values<'_>, row: usize) -> Result<(usize, [u8; 4]), String> {
        let class = self.label.class(values, row).unwrap_or(0);
        let target = match (self.label, values) {
            (Label::Value { .. }, Values::Numbers(numbers)) => {
                standardised(numbers.value(row), self.mean, self.std)?.to_le_bytes()
            }
            (Label::Value { .. }, _) => {
                let value = truth(&values.text(row)).ok_or("is not a number")?;
                standardised(value.into(), self.mean, self.std)?.to_le_bytes()
            }
            _ => (*self.class_numbers.get(class).unwrap_or(&class) as u32).to_le_bytes(),
        };
        Ok((class, target))
    }

    pub fn finish(
        self,
        out: &mut OutputDir,
        checksums: &mut ChecksumBlobs,
    ) -> Result<[PreparedPart; 3], DataError> {
        let [train, valid, test] = self.parts;
        Ok([
            train.finish(out, checksums)?,
            valid.finish(out, checksums)?,
            test.finish(out, checksums)?,
        ])
    }
}
