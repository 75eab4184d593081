//! Encodes the rows of a file for a trained model.

mod answers;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use bonfire_spec::Batch;
use bonfire_spec::dataset::OutputShape;
use bonfire_spec::meaning::{Categories, Tally, truth};
use bonfire_spec::spec::ColumnKind;
use bonfire_spec::validate::column_list;

use super::embedded::is_empty;
use super::encode::Encoder;
use super::fingerprints::of_row;
use super::kept::KeptColumns;
use super::unseen::ModelColumns;
use crate::arrow::array::{Float64Array, RecordBatch};
use crate::block::{Values, block_rows};
use crate::convert::{ColumnPlan, NumberFormat, Schema, SchemaInference, join_names};
use crate::error::DataError;
use crate::import::infer_from_all;
use crate::notice::Notice;
use crate::nulls::NullValues;
use crate::number;
use crate::options::ImportOptions;
use crate::source::{Format, RawChunk, RawRows, SourceReader};
use crate::table::Table;

/// Maximum size in bytes of the rows that are encoded at a time, and of their predictions, unless a
/// single row has more.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// Maximum number of unreadable image files that the notes name.
const UNREADABLE_MAX: usize = 100;

/// The kind of the column with the correct answers. Classes are numbers if all their names are, so
/// that the class 1 may be written `1.0`.
fn label_kind(output: &OutputShape) -> ColumnKind {
    let is_number = |name: &String| name.parse().is_ok_and(|x: f64| number::text(x) == *name);
    match output {
        OutputShape::Classes { names, .. } if !names.iter().all(is_number) => {
            ColumnKind::Categorical
        }
        _ => ColumnKind::Numeric,
    }
}

/// Reads a file block by block, and encodes its rows for a model.
pub struct EncodedRows {
    model: ModelColumns,
    rows: SourceReader,
    schema: Schema,
    /// The next rows.
    block: Vec<RawChunk>,
    encoder: Encoder,
    /// Maximum number of rows that are encoded at a time.
    rows_max: usize,
    /// The columns that are needed, and their kinds.
    types: BTreeMap<String, ColumnKind>,
    /// For each column of the file, whether it is needed.
    is_used: Vec<bool>,
    /// For each encoding, its column among those that are needed.
    columns: Vec<usize>,
    /// The column with the correct answers, and the classes.
    label: Option<(usize, Categories)>,
    /// The column with the sample weights.
    weight: Option<usize>,
    /// What they are divided by, to be about 1 as in training: their mean in the first block that
    /// has any.
    weight_unit: OnceCell<f64>,
    /// For each encoding, the counts of its values so far.
    tallies: Vec<Tally>,
    /// How the dates differ from those in training.
    date_notes: Vec<String>,
    /// The index of the next row.
    first: u64,
    /// All columns of the file.
    names: Vec<String>,
    kept: KeptColumns,
    /// The values of the kept columns in the rows that were returned last.
    kept_values: Table,
    /// The problems of the image files that were left out.
    unreadable: Vec<String>,
    /// The columns that are neither needed nor kept, among the rows so far.
    unused: BTreeSet<String>,
    /// See [`EncodedRows::fingerprints`].
    fingerprints: Vec<u64>,
}

impl EncodedRows {
    /// Opens a file in any format that can be imported. Columns that the model does not use are
    /// ignored.
    ///
    /// - `with_label`: whether the correct answers are needed as well.
    ///
    /// # Errors
    /// A column is missing, or the file cannot be read.
    pub fn open(
        source: &Path,
        model: ModelColumns,
        with_label: bool,
    ) -> Result<EncodedRows, DataError> {
        EncodedRows::open_keeping(source, model, with_label, &[])
    }

    /// Like [`EncodedRows::open`]. The columns in `keep` are also copied: see
    /// [`EncodedRows::take_kept`]. Image files always keep their names.
    ///
    /// # Errors
    /// As there.
    pub fn open_keeping(
        source: &Path,
        model: ModelColumns,
        with_label: bool,
        keep: &[String],
    ) -> Result<EncodedRows, DataError> {
        let mut rows = EncodedRows::open_any_form(source, model, with_label, keep)?;
        let mut keep = keep.to_vec();
        if let (Format::Images, Some(file)) = (rows.rows.format(), rows.names.last())
            && !keep.contains(file)
        {
            keep.insert(0, file.clone());
        }
        rows.kept = KeptColumns::find(&keep, &rows.names)
            .map_err(|problem| DataError::source(rows.rows.first_file(), problem))?;
        let is_unused = |name: &&String| !rows.types.contains_key(*name) && !keep.contains(name);
        if rows.rows.format() != Format::Images {
            rows.unused = rows.names.iter().filter(is_unused).cloned().collect();
        }
        Ok(rows)
    }

    /// Reads the file like the training file. If it then lacks columns of the model, tries the
    /// other forms that it may have.
    fn open_any_form(
        source: &Path,
        mut model: ModelColumns,
        with_label: bool,
        keep: &[String],
    ) -> Result<EncodedRows, DataError> {
        let open =
            |model: &ModelColumns| EncodedRows::open_as(source, model.clone(), with_label, keep);
        let error = match open(&model) {
            Err(error) if error.is_user_error() => error,
            opened => return opened,
        };
        // New rows may lack the lines above the header that the training file had.
        if model.reading.skip.take().is_some()
            && let Ok(rows) = open(&model)
        {
            return Ok(rows);
        }
        // Columns have numbers as names if the training file had no header. A few rows may not show
        // that this file has none.
        let is_numbered = |(name, _): &(&str, ColumnKind)| name.parse::<u32>().is_ok();
        if model.reading.header.is_none() && model.columns().iter().all(is_numbered) {
            model.reading.header = Some(false);
            if let Ok(rows) = open(&model) {
                let text = "the first row is read as data, as in the training file";
                rows.rows.log().note(Notice::source(text));
                return Ok(rows);
            }
        }
        Err(error)
    }

    fn open_as(
        source: &Path,
        model: ModelColumns,
        with_label: bool,
        keep: &[String],
    ) -> Result<EncodedRows, DataError> {
        let label = model.label.clone().filter(|_| with_label);
        let columns = model.columns().into_iter();
        let mut types: BTreeMap<String, ColumnKind> = columns
            .map(|(name, kind)| (name.to_owned(), kind))
            .collect();
        if let Some(label) = &label {
            types.insert(label.clone(), label_kind(&model.output));
        }

        let mut options = ImportOptions {
            features: types.keys().cloned().collect(),
            types,
            reading: model.reading.clone(),
            default_decimal: model.default_decimal.clone(),
            label: label.clone(),
            named: keep.to_vec(),
            image: model.encoded_images().map(str::to_owned),
            needs_images: model.encoded_images().is_some(),
            embedded: model.embedded_images().map(str::to_owned).collect(),
            ..ImportOptions::default()
        };

        let encoder = model.encoder();
        let outputs = match &model.output {
            OutputShape::Classes { names, .. } => names.len(),
            _ => 1,
        };
        let row_bytes = encoder.bytes.max(4 * outputs).max(1);
        let rows_max =
            (BATCH_BYTES_MAX / row_bytes).clamp(1, block_rows([model.pixels()].into_iter()));
        let mut rows = SourceReader::open(source, &options, &mut |_| true)?;
        if rows.format() == Format::Images && !options.needs_images {
            let problem = if options.embedded.is_empty() {
                "the model was not trained on JPEG, PNG or WebP images, so it cannot read them"
            } else {
                "the model reads other columns beside the images; name a table that has them, and the names of the files"
            };
            return Err(DataError::source(source, problem));
        }

        let mut block = rows.read_block(rows_max)?;
        if block.is_empty() {
            return Err(DataError::source(
                rows.first_file(),
                "empty: there are no rows",
            ));
        }

        let mut inference = SchemaInference::new(&rows);
        inference.add(&rows, &mut block)?;
        let weight = model
            .weight
            .clone()
            .filter(|name| with_label && inference.has_column(name));
        if let Some(name) = &weight {
            options.features.push(name.clone());
            options.types.insert(name.clone(), ColumnKind::Numeric);
        }

        let mut used = options.types.keys();
        if let Some(column) = used.clone().find(|name| !inference.has_column(name)) {
            let columns = join_names(inference.names());
            let problem =
                format!("the model needs the column {column}; columns of the file: {columns}");
            return Err(DataError::source(rows.first_file(), problem));
        }

        if used.any(|name| inference.is_unclear(&rows, name)) {
            inference = infer_from_all(
                &mut SourceReader::open(source, &options, &mut |_| true)?,
                &mut |_| true,
            )?;
            rows = SourceReader::open(source, &options, &mut |_| true)?;
            block = rows.read_block(rows_max)?;
        }

        let all_names = inference.names().to_vec();
        if let Some(lines @ 1..) = model.reading.skip
            && matches!(rows.format(), Format::Csv | Format::Workbook)
        {
            let text = format!(
                "the rows are read from line {} on, as in the training file (data.skip)",
                lines + 1
            );
            rows.log().note(Notice::source(text));
        }

        let numeric =
            (model.columns().into_iter()).filter(|(_, kind)| *kind == ColumnKind::Numeric);
        let notes = |name: &str| {
            Some(
                inference
                    .dates(name)?
                    .notes(name, &model.reading, model.is_order_assumed),
            )
        };

        let date_notes: Vec<String> = numeric
            .filter_map(|(name, _)| notes(name))
            .flatten()
            .collect();
        let mut plans = inference.finish(&rows, &options)?.plans;
        let is_needed = |plan: &ColumnPlan| options.types.contains_key(&plan.name);
        let is_used = plans.iter().map(is_needed).collect();
        plans.retain(is_needed);
        let listed_nulls = model.reading.null_values.clone().unwrap_or_default();
        let listed_nulls = Arc::new(NullValues::new(Some(listed_nulls)));

        for plan in &mut plans {
            plan.is_for_model = true;
            match plan.kind {
                // Whether other texts, such as NA, are missing values depends on the categories of
                // the model.
                ColumnKind::Categorical => plan.nulls = Arc::clone(&listed_nulls),
                ColumnKind::Image => plan.width = model.pixels(),
                _ => {}
            }
        }

        let names = plans.iter().map(|plan| plan.name.as_str());
        let indices: HashMap<&str, usize> = names.zip(0..).collect();
        let columns: Vec<usize> = model
            .columns()
            .into_iter()
            .map(|(name, _)| indices[name])
            .collect();
        let classes = match &model.output {
            OutputShape::Classes { names, .. } => &names[..],
            _ => &[],
        };
        let label = label.map(|label| (indices[label.as_str()], Categories::new(classes)));

        let weight = weight.map(|name| indices[name.as_str()]);
        for (index, column) in columns.iter().enumerate() {
            plans[*column].takes_truth_values = encoder.accepted(index).truth_values;
        }

        if let Some((column, _)) = &label {
            plans[*column].takes_truth_values =
                !classes.is_empty() && classes.iter().all(|class| truth(class).is_some());
        }

        Ok(EncodedRows {
            tallies: vec![Tally::default(); columns.len()],
            date_notes,
            rows_max,
            encoder,
            model,
            rows,
            schema: Schema::of(plans),
            block,
            types: options.types,
            is_used,
            columns,
            label,
            weight,
            weight_unit: OnceCell::new(),
            first: 0,
            names: all_names,
            kept: KeptColumns::default(),
            kept_values: Table::new(),
            unreadable: Vec::new(),
            unused: BTreeSet::new(),
            fingerprints: Vec::new(),
        })
    }

    /// Removes the columns that are not needed, so that they may have any values.
    fn remove_unused(&mut self, chunk: &mut RawChunk) {
        match &mut chunk.content {
            RawRows::Columns(columns) => {
                let mut is_used = self.is_used.iter();
                columns.retain(|_| is_used.next() == Some(&true));
            }
            RawRows::Objects(objects) => {
                for object in objects {
                    let new = object.keys().filter(|name| !self.names.contains(name));
                    self.unused.extend(new.cloned());
                    object.retain(|name, _| self.types.contains_key(name));
                }
            }
        }
    }

    /// Bytes read so far, and bytes of all files.
    pub fn bytes(&self) -> (u64, u64) {
        (self.rows.log().bytes(), self.rows.bytes_total)
    }

    /// The kept columns of the rows that [`EncodedRows::next_block`] has returned last.
    pub fn take_kept(&mut self) -> Table {
        std::mem::take(&mut self.kept_values)
    }

    /// If the model reads an image or a text: its hash in each row that was returned last, as
    /// [`super::fingerprints`] computes it.
    pub fn fingerprints(&self) -> &[u64] {
        &self.fingerprints
    }

    /// Assumptions about the form of the file, such as its header, and the files and columns that
    /// are not used.
    pub fn assumptions(&self) -> Vec<String> {
        self.rows
            .note_other_images(self.schema.has_encoded_images());
        let notices = self.rows.log().notices().into_iter();
        let of_file = notices.filter(|notice| notice.column.is_none());
        let names = column_list(&self.unused.iter().collect::<Vec<_>>());
        let unused = match self.unused.len() {
            0 => None,
            1 => Some(format!("column {names} is not an input of the model")),
            count => Some(format!(
                "{count} columns are not inputs of the model: {names}"
            )),
        };
        of_file.map(|notice| notice.text).chain(unused).collect()
    }

    /// Notes about columns whose values so far are unknown, far out or missing, and about image
    /// files that were left out.
    pub fn notes(&self) -> Vec<String> {
        let tallies = self.tallies.iter().enumerate();
        let notes = tallies.flat_map(|(index, tally)| tally.notes(self.encoder.accepted(index)));
        let unreadable = self
            .unreadable
            .iter()
            .take(UNREADABLE_MAX)
            .map(|problem| format!("left out: {problem}"));
        let more = self.unreadable.len().saturating_sub(UNREADABLE_MAX);
        let more =
            (more > 0).then(|| format!("{more} more images cannot be read, and are left out"));
        let networks = self.model.networks.iter();
        let cut = networks.filter_map(|(column, one)| one.tokenizer.as_ref()?.cut_note(column));
        notes
            .chain(self.date_notes.iter().cloned())
            .chain(unreadable)
            .chain(more)
            .chain(self.weight_note())
            .chain(self.encoder.cut_notes())
            .chain(cut)
            .collect()
    }

    /// The next rows, or `None` at the end.
    ///
    /// # Errors
    /// A value that does not fit, with its position.
    pub fn next_block(&mut self) -> Result<Option<Batch>, DataError> {
        let Some(batch) = self.next_readable()? else {
            return Ok(None);
        };
        if let [(_, ColumnKind::Image | ColumnKind::Text)] = self.model.columns()[..]
            && let Some(values) = Values::of(&batch, self.columns[0], self.model.pixels())
        {
            let rows = 0..batch.num_rows();
            self.fingerprints = rows.map(|row| of_row([&values], row)).collect();
        }
        let batch = self.read_values(&batch)?;
        let in_file = |error: DataError| error.in_file(self.rows.path());
        let encoded = self
            .model
            .encode_block(&self.encoder, &batch, &self.columns, self.first);
        let mut encoded = encoded.map_err(in_file)?;
        if let Some((column, classes)) = &self.label {
            let targets = self.targets(&batch, *column, classes);
            encoded.target = targets.map_err(in_file)?;
            encoded.weights = self.weights(&batch).map_err(in_file)?;
        }
        self.first += batch.num_rows() as u64;
        self.block = self.rows.read_block(self.rows_max)?;
        Ok(Some(encoded))
    }

    /// The next block that has rows. Image files that cannot be read are left out. In a table, such
    /// a row is an error, because the predictions would no longer be in the rows of the table.
    fn next_readable(&mut self) -> Result<Option<RecordBatch>, DataError> {
        while let Some(rows_before) = self.block.first().map(|chunk| chunk.rows_before) {
            let mut block = std::mem::take(&mut self.block);
            self.kept_values = self.kept.copy(&block)?;
            for chunk in &mut block {
                self.remove_unused(chunk);
            }
            let log = (self.rows.format() == Format::Images).then_some(self.rows.log());
            let batch = self.schema.convert(block, log)?;
            let skipped = self.rows.log().take_skipped_images();
            for row in skipped.iter().rev() {
                for (_, cells) in &mut self.kept_values {
                    cells.remove((row.error.row - 1 - rows_before) as usize);
                }
            }
            self.unreadable
                .extend(skipped.into_iter().map(|row| row.error.problem));
            if batch.num_rows() > 0 {
                return Ok(Some(batch));
            }
            self.block = self.rows.read_block(self.rows_max)?;
        }
        match self.unreadable.first().filter(|_| self.first == 0) {
            Some(problem) => Err(DataError::source(
                self.rows.path(),
                format!("no image can be read; {problem}"),
            )),
            None => Ok(None),
        }
    }

    /// Counts the values of the features, and converts dates into the unit of the training data.
    fn read_values(&mut self, batch: &RecordBatch) -> Result<RecordBatch, DataError> {
        let mut arrays = batch.columns().to_vec();
        for (index, column) in self.columns.iter().enumerate() {
            let accepted = self.encoder.accepted(index);
            let tally = &mut self.tallies[index];
            let encoding = &self.model.encodings[index];
            match (encoding.kind(), Values::of(batch, *column, 1)) {
                (ColumnKind::Numeric, Some(Values::Numbers(numbers))) => {
                    let margin = encoding.margin(accepted);
                    let format = self.schema.plans[*column].number_format;
                    let are_dates = matches!(format, NumberFormat::Date(date) if !date.is_time());
                    let read = |x: Option<f64>| {
                        tally.add_missing(x.is_none().into());
                        let x = if are_dates { accepted.date(x?) } else { x? };
                        tally.add_number(x, accepted, margin, 1)
                    };
                    arrays[*column] = Arc::new(numbers.iter().map(read).collect::<Float64Array>());
                }
                (ColumnKind::Categorical, Some(Values::Texts(texts))) => {
                    for text in texts {
                        self.encoder.count_category(index, text, tally);
                    }
                }
                (_, Some(values)) if encoding.embedded().is_some() => {
                    (0..batch.num_rows()).for_each(|row| tally.add_cell(is_empty(&values, row)));
                }
                _ => {}
            }
        }
        RecordBatch::try_new(batch.schema(), arrays).map_err(|e| DataError::request(e.to_string()))
    }
}
