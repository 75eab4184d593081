//! Determines the columns of a source, and infers their kinds, from its first rows or from all
//! rows.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bonfire_spec::spec::{ColumnKind, Reading};

use super::altered::{SourceTypes, conversion_note};
use super::planner::ColumnPlanner;
use super::profile::ColumnProfile;
use super::{NumberFormat, Schema, join_names, objects_to_columns};
use crate::date::DateTexts;
use crate::error::DataError;
use crate::notice::Notice;
use crate::nulls::ALWAYS_NULL;
use crate::number::Decimal;
use crate::options::ImportOptions;
use crate::source::{Format, RawChunk, RawColumn, RawRows, SourceReader, check_column_count};

/// Collects the columns of a source, each with a profile of its values.
#[derive(Default)]
pub(crate) struct SchemaInference {
    names: Vec<String>,
    columns: Vec<ColumnProfile>,
    types: Vec<SourceTypes>,
    indices: HashMap<String, usize>,
}

impl SchemaInference {
    pub fn new(source: &SourceReader) -> SchemaInference {
        let mut inference = SchemaInference::default();
        for heading in source.headings().into_iter().flatten() {
            inference.add_column(&heading.name);
        }
        inference
    }

    /// Adds a column, unless it exists.
    fn add_column(&mut self, name: &str) {
        if !self.indices.contains_key(name) {
            self.indices.insert(name.to_owned(), self.names.len());
            self.names.push(name.to_owned());
            self.columns.push(ColumnProfile::default());
            self.types.push(SourceTypes::default());
        }
    }

    /// Adds a block. Its JSON objects are converted to columns in place.
    pub fn add(&mut self, source: &SourceReader, block: &mut [RawChunk]) -> Result<(), DataError> {
        for key in ordered_keys(block) {
            self.add_column(key);
        }
        check_column_count(source.first_file(), self.names.len())?;
        for chunk in block {
            objects_to_columns(chunk, &self.names)?;
            if let RawRows::Columns(columns) = &chunk.content {
                for (types, column) in self.types.iter_mut().zip(columns) {
                    types.add(column);
                }
                let reading = source.reading();
                let profiles = self.columns.iter_mut().zip(&self.names);
                for ((profile, name), column) in profiles.zip(columns) {
                    match column {
                        RawColumn::Cells(cells) if reading.lists.contains(name) => {
                            profile.add_written_lists(chunk, cells, &reading.nulls);
                        }
                        _ => profile.add(chunk, column, &reading.nulls),
                    }
                }
            }
        }
        Ok(())
    }

    /// The columns seen so far.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Whether each column has a value. Otherwise more rows must be read, since the kind of an
    /// empty column cannot be inferred.
    pub fn all_columns_have_values(&self) -> bool {
        self.columns.iter().all(|column| column.values > 0)
    }

    pub fn has_column(&self, name: &str) -> bool {
        self.indices.contains_key(name)
    }

    /// Whether later rows may show how to read a column: it has no values yet, or its dates may
    /// begin with the day or the month.
    pub fn is_unclear(&self, source: &SourceReader, name: &str) -> bool {
        self.indices.get(name).is_some_and(|index| {
            let column = &self.columns[*index];
            let date = column.dates.choose(source.reading().day_first);
            let is_ambiguous = date.is_some_and(|(_, both_possible)| both_possible);
            column.values == 0 || (column.has_only_dates() && is_ambiguous)
        })
    }

    /// How the dates of a column are written.
    pub fn dates(&self, name: &str) -> Option<&DateTexts> {
        Some(&self.columns[*self.indices.get(name)?].dates)
    }

    /// What a model has to know about these dates to compare new rows with them, as settings. There
    /// is no order if the columns differ in it.
    fn date_settings(&self) -> Reading {
        let with_dates = |column: &&ColumnProfile| column.has_only_dates();
        let orders: BTreeSet<_> = self
            .columns
            .iter()
            .filter(with_dates)
            .filter_map(|column| {
                let (format, is_ambiguous) = column.dates.choose(None)?;
                format.is_day_first().filter(|_| !is_ambiguous)
            })
            .collect();
        let has_zone = |(_, c): &(&String, &ColumnProfile)| c.dates.has_zone && c.dates.others == 0;
        let zoned = self.names.iter().zip(&self.columns).filter(has_zone);
        Reading {
            day_first: orders.first().copied().filter(|_| orders.len() == 1),
            offsets: zoned.map(|(name, _)| name.clone()).collect(),
            ..Reading::default()
        }
    }

    /// Infers the kind of each column, and adds a notice to the import log for each assumption.
    ///
    /// # Errors
    /// The user chose a kind for a column that does not exist, a numeric column contains a text, or
    /// an image is too large.
    pub fn finish(
        self,
        source: &SourceReader,
        options: &ImportOptions,
    ) -> Result<Schema, DataError> {
        let path = source.first_file();
        if self.names.is_empty() {
            return Err(DataError::source(path, "empty: there are no columns"));
        }

        if let Some(name) = options
            .types
            .keys()
            .find(|t| !self.has_column(t) && !source.may_have_more_columns())
        {
            let columns = join_names(&self.names);
            let problem = format!("there is no column {name}; columns: {columns}");
            return Err(DataError::types(path, problem));
        }

        let declared: HashMap<&str, ColumnKind> = source
            .headings()
            .into_iter()
            .flatten()
            .filter_map(|heading| Some((heading.name.as_str(), heading.kind?)))
            .collect();

        let planner = ColumnPlanner {
            source,
            options,
            decimal: self.decimal(source, options),
            file_names: self.file_names(source, options).cloned(),
            nulls: Arc::new(source.reading().nulls.clone()),
            null_texts: self.null_texts(options),
        };

        let date_settings = self.date_settings();
        let mut plans = Vec::with_capacity(self.names.len());
        let mut decimals = Vec::new();
        for (name, profile) in self.names.into_iter().zip(&self.columns) {
            let declared = declared.get(name.as_str()).copied();
            let plan = planner.plan(name, profile, declared)?;
            if plan.kind == ColumnKind::Numeric
                && profile.depends_on_decimal
                && let NumberFormat::Number(decimal) = plan.number_format
            {
                decimals.push(decimal);
            }
            plans.push(plan);
        }

        if options.is_for_program {
            let all = plans.iter().zip(&self.types);
            let altered: Vec<_> = all
                .filter(|(plan, types)| !plan.is_encoded() && types.are_altered_as(plan.kind))
                .map(|(plan, _)| (plan.name.as_str(), plan.kind))
                .collect();
            if let Some(text) = conversion_note(&altered) {
                source.log().note_first(Notice::source(text));
            }
        }

        source.note_other_images(plans.iter().any(super::ColumnPlan::is_encoded));
        let decimal = if decimals.contains(&Decimal::Point) {
            // The numbers of a workbook become texts with decimal points.
            (source.format() != Format::Workbook).then_some(Decimal::Point)
        } else {
            decimals.first().copied()
        };

        Ok(Schema {
            decimal,
            date_settings,
            ..Schema::of(plans)
        })
    }

    /// The texts that `data.null_values` must list so that all missing values stay missing.
    fn null_texts(&self, options: &ImportOptions) -> BTreeSet<String> {
        let found = self.columns.iter().flat_map(|column| {
            let numbers = column.number_count();
            let has_numbers = column.has_only_dates() || 2 * numbers >= column.values;
            let texts = column.null_texts.iter();
            texts.filter(move |text| has_numbers || ALWAYS_NULL.contains(&text.as_str()))
        });
        let all = found.chain(options.reading.null_values.iter().flatten());
        all.filter(|text| !text.is_empty()).cloned().collect()
    }

    /// The column whose names of image files stand for these files. See
    /// [`ImportOptions::needs_images`].
    fn file_names<'a>(
        &'a self,
        source: &SourceReader,
        options: &'a ImportOptions,
    ) -> Option<&'a String> {
        let named = options.image.as_ref().filter(|name| self.has_column(name));
        let mut columns = self.names.iter().zip(&self.columns);
        let has_images =
            |(_, c): (_, &ColumnProfile)| c.has_encoded_images || c.kind() == ColumnKind::Image;
        let found = if source.format() == Format::Images || columns.clone().any(has_images) {
            None
        } else {
            columns
                .find(|(name, c)| c.names_image_file && c.has_image_names() && options.uses(name))
        };
        named
            .or(found.map(|(name, _)| name))
            .filter(|_| options.needs_images)
    }

    /// The decimal separator for columns in which both are possible: `7,380` may be 7380 or 7.38.
    /// Other columns decide.
    fn decimal(&self, source: &SourceReader, options: &ImportOptions) -> Decimal {
        if let Some(given) = source.reading().decimal {
            return given;
        }
        let is_used = |decimal| {
            let is_numeric = |e: &&ColumnProfile| e.kind() == ColumnKind::Numeric;
            let columns = self
                .names
                .iter()
                .zip(&self.columns)
                .filter(|(name, _)| !options.keeps_texts(name));
            let mut numeric = columns.map(|(_, profile)| profile).filter(is_numeric);
            numeric.any(|e| e.decimal() == Some(decimal))
        };
        match (is_used(Decimal::Point), is_used(Decimal::Comma)) {
            (true, _) => Decimal::Point,
            (false, true) => Decimal::Comma,
            (false, false) => source.default_decimal(),
        }
    }
}

/// The keys of all JSON objects in a block. A key that the first objects lack comes after the key
/// that it follows in its own object.
fn ordered_keys(block: &[RawChunk]) -> Vec<&str> {
    // Maps each key to the next one, and `None` to the first.
    let mut next: HashMap<Option<&str>, Option<&str>> = HashMap::new();
    for chunk in block {
        let RawRows::Objects(objects) = &chunk.content else {
            continue;
        };
        for object in objects {
            let mut previous = None;
            for key in object.keys().map(|key| Some(key.as_str())) {
                if !next.contains_key(&key) {
                    let following = next.insert(previous, key).flatten();
                    next.insert(key, following);
                }
                previous = key;
            }
        }
    }
    let mut keys: Vec<&str> = Vec::with_capacity(next.len());
    while let Some(key) = next.get(&keys.last().copied()).copied().flatten() {
        keys.push(key);
    }
    keys
}
