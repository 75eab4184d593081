//! What the user chooses for an import.

use std::collections::{BTreeMap, BTreeSet};

use bonfire_spec::dataset::DatasetManifest;
use bonfire_spec::glob;
use bonfire_spec::spec::language_model::{COMPLETION, PROMPT};
use bonfire_spec::spec::{self, ColumnKind, DataSpec, ModelSpec, Spec};

use crate::nulls::NullValues;
use crate::number::Decimal;

/// How to import a source, as far as the user specifies it.
#[derive(Clone, Debug, Default)]
pub struct ImportOptions {
    /// Column kinds that the user chose. They are part of the version.
    pub types: BTreeMap<String, ColumnKind>,
    /// Columns that contain texts, because the source says so, as databases do. Values such as
    /// `NA`, `007` and `1.2.10` stay as they are, unless `types` or `reading` say otherwise.
    pub texts: BTreeSet<String>,
    /// Those of `texts` that the source calls vectors or arrays, such as `[1,2]` or `{1,2}`. If all
    /// have one length, they are read as lists.
    pub lists: BTreeSet<String>,
    /// Whether it is an error if a file has a column that the first one lacks. Otherwise files
    /// without it have missing values there.
    pub refuses_new_columns: bool,
    /// How the files are written.
    pub reading: spec::Reading,
    /// The decimal separator for ambiguous numbers, `.` or `,`: with `,`, `1.234` is 1234. If
    /// `None`, the format of the file decides. `reading` and clear numbers in the source take
    /// precedence.
    pub default_decimal: Option<String>,
    /// The target column. Its texts are classes, even `None` and `NA`, unless `reading` lists them
    /// as missing values.
    pub label: Option<String>,
    /// The column with the images. All its lists must have the same length. Other columns become
    /// text if their lists differ.
    pub image: Option<String>,
    /// Whether a model needs encoded images. Names of image files in the column `image` are then
    /// replaced by the files. Without this column and any other images, that is done in the first
    /// column that names existing files. A folder is read as images even if it also has text files.
    pub needs_images: bool,
    /// The columns of `data.embed`. Names of image files in them are replaced by the files.
    pub embedded: BTreeSet<String>,
    /// Columns or patterns to use. If empty, all columns are used.
    pub features: Vec<String>,
    /// Columns or patterns that are not used. Problems in them do not cause an error.
    pub drop: Vec<String>,
    /// Further columns that the user names, such as the one to split by.
    pub named: Vec<String>,
    /// Columns that must have dates, if most of their values are.
    pub dates: Vec<String>,
    /// Whether an impossible date among the dates of any column in use is an error. Otherwise the
    /// column has categories.
    pub refuses_impossible_dates: bool,
    /// The largest share of invalid rows that may be skipped. `None`: the first invalid row is an
    /// error.
    pub unreadable_max: Option<f64>,
    /// Whether a `.txt` file is read as lines of text even if it looks like a table, as for a
    /// language model.
    pub keeps_lines: bool,
    /// Whether a user's program gets the rows, which may expect the values of the source.
    pub is_for_program: bool,
}

impl ImportOptions {
    /// The options that a spec contains.
    pub fn of(data: &DataSpec) -> ImportOptions {
        let image = data.image.iter().map(|image| &image.column);
        let inputs = image
            .chain(data.text.iter().map(|text| &text.column))
            .chain(data.embed.keys());
        let mut features = data.features.clone();
        if !features.is_empty() {
            features.extend(inputs.clone().chain(&data.weight).cloned());
        }

        let named = inputs
            .chain(&data.split.column)
            .chain(&data.weight)
            .chain(&data.entity)
            .chain(&data.time);
        let is_by_time = data.split.by == spec::SplitBy::Time;
        let time = data.split.column.iter().filter(|_| is_by_time);
        ImportOptions {
            dates: time.chain(data.date_columns()).cloned().collect(),
            refuses_impossible_dates: data.has_dates_version_2(),
            types: data.types.clone(),
            reading: data.reading.clone(),
            label: data.label.clone(),
            image: data.image.as_ref().map(|image| image.column.clone()),
            needs_images: data
                .image
                .as_ref()
                .is_some_and(spec::ImageColumn::is_encoded),
            embedded: data.embed.keys().cloned().collect(),
            features,
            drop: data.drop.clone(),
            named: named.cloned().collect(),
            keeps_lines: data.label.is_none(),
            ..ImportOptions::default()
        }
    }

    /// The options of a spec with data. A model that needs images may leave it to the data in which
    /// column they are.
    pub fn of_spec(spec: &Spec) -> ImportOptions {
        let Some(data) = &spec.data else {
            return ImportOptions::default();
        };
        let mut options = ImportOptions::of(data);
        options.is_for_program = spec.program.is_some();
        options.refuses_impossible_dates |= spec.gets_dates_version_2();
        // An answer such as 007 or NA is a text.
        if spec.tunes_language_model() {
            options
                .texts
                .extend([PROMPT, COMPLETION].map(str::to_owned));
        }
        let may_read_images =
            matches!(spec.model, ModelSpec::Cnn { .. } | ModelSpec::Pretrained(_));
        options.needs_images |= may_read_images && data.image.is_none() && data.text.is_none();
        options
    }

    /// Reads ambiguous dates and numbers, such as `05/02/2024` and `9,072`, as in another version.
    /// The settings in `reading` and the other values in the source take precedence.
    pub fn read_as_in(&mut self, version: &DatasetManifest) {
        if version.day_first {
            self.reading.day_first.get_or_insert(true);
        }
        self.default_decimal.clone_from(&version.decimal);
    }

    /// Whether the values of a column are kept as the texts that the source has.
    pub(crate) fn keeps_texts(&self, name: &str) -> bool {
        let is_converted = matches!(
            self.types.get(name),
            Some(ColumnKind::Numeric | ColumnKind::Image)
        );
        self.texts.contains(name) && !is_converted
    }

    /// Whether a `.txt` file may be a table. It is not if the user asks only for the column that
    /// plain text has.
    pub(crate) fn allows_table_in_text(&self) -> bool {
        let is_text = self.types.len() == 1 && self.types.contains_key("text");
        let wants_lines = self.keeps_lines || (is_text && self.label.is_none());
        !wants_lines
    }

    /// Whether a column is used. Without a spec all are.
    pub(crate) fn uses(&self, name: &str) -> bool {
        let is_in = |patterns: &[String]| patterns.iter().any(|p| glob::matches(p, name));
        self.label.as_deref() == Some(name)
            || (!is_in(&self.drop) && (self.features.is_empty() || is_in(&self.features)))
    }

    pub(crate) fn reading(&self) -> Reading {
        let given = &self.reading;
        let named = self.types.keys().chain(&self.label).chain(&self.features);
        let images = self
            .types
            .iter()
            .filter(|(_, kind)| **kind == ColumnKind::Image);
        let lists = images.map(|(name, _)| name).chain(&self.lists);
        Reading {
            lists: lists.cloned().collect(),
            header: given.header,
            skip: given.skip,
            nulls: NullValues::new(given.null_values.clone()),
            delimiter: given.delimiter.as_deref().map(|text| match text {
                "tab" => b'\t',
                "space" => b' ',
                text => text.bytes().next().unwrap_or(b','),
            }),
            decimal: given.decimal.as_deref().map(Decimal::of),
            day_first: given.day_first,
            encoding: given.encoding.clone(),
            sheet: given.sheet.clone(),
            named: named.chain(&self.named).cloned().collect(),
            image: self.image.clone(),
            label: self.label.clone(),
            ignores_classes: self.label.is_none() && !self.uses("label"),
        }
    }
}

/// How files are read. `None` means that it is detected.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    pub header: Option<bool>,
    pub skip: Option<u32>,
    pub nulls: NullValues,
    pub delimiter: Option<u8>,
    pub decimal: Option<Decimal>,
    pub day_first: Option<bool>,
    pub encoding: Option<String>,
    pub sheet: Option<String>,
    /// Columns whose cells are lists of numbers, written as text.
    pub lists: BTreeSet<String>,
    /// Columns that the user names.
    named: BTreeSet<String>,
    /// The names for the columns of a folder with images.
    pub image: Option<String>,
    pub label: Option<String>,
    /// Whether the classes of such images do not matter, as for predictions.
    pub ignores_classes: bool,
}

impl Reading {
    /// Whether the user names a column. Such a column is kept even if it looks like a row index.
    pub fn is_named(&self, name: &str) -> bool {
        self.named.contains(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::import;

    #[test]
    fn unclear_dates_and_numbers_are_read_as_in_another_version() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let read = |row: &str, earlier: Option<&DatasetManifest>| {
            let path = folder.join("a.tsv");
            std::fs::write(&path, format!("at\tsize\n{row}\n")).unwrap();
            let mut options = ImportOptions::default();
            if let Some(earlier) = earlier {
                options.read_as_in(earlier);
            }
            import(&path, &options, folder, &mut |_| true).unwrap().0
        };
        let values = |version: &DatasetManifest| [version.columns[0].max, version.columns[1].max];
        let clear = read("31/01/2024\t1,34", None);
        let unclear = read("05/02/2024\t9,072", Some(&clear));
        assert_eq!(values(&unclear), [Some(1_707_091_200.0), Some(9.072)]);
        let again = read("05/02/2024\t9,072", Some(&unclear));
        assert_eq!(again.version, unclear.version);
        let other = read("02/25/2024\t9.5", Some(&unclear));
        assert_eq!(values(&other), [Some(1_708_819_200.0), Some(9.5)]);
        // A file is read in the same way again, also if its date columns have different formats.
        let mixed = read("25/02/2024\t01/02/2024", None);
        let again = read("25/02/2024\t01/02/2024", Some(&mixed));
        assert_eq!(again.version, mixed.version);
    }

    #[test]
    fn unclear_numbers_have_the_decimal_separator_of_another_version() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let read = |row: &str, options: &ImportOptions| {
            let path = folder.join("a.csv");
            std::fs::write(&path, format!("a;b\n{row}\n")).unwrap();
            import(&path, options, folder, &mut |_| true).unwrap().0
        };
        for (earlier, row, expected) in [
            ("8.21;16.43", "7.852;15.704", [7.852, 15.704]),
            ("7,420.96;1,234.5", "4,115;5,226", [4115.0, 5226.0]),
            // Whole numbers do not show the separator, so the format of the file decides.
            ("1234;1235", "4,115;5,226", [4.115, 5.226]),
        ] {
            let mut options = ImportOptions::default();
            options.read_as_in(&read(earlier, &ImportOptions::default()));
            let version = read(row, &options);
            let values = [version.columns[0].max, version.columns[1].max];
            assert_eq!(values, expected.map(Some), "{row} after {earlier}");
        }
    }

    #[test]
    fn column_to_split_by_is_named() {
        let text = "kind: sweep\nversion: 1\nname: t\ntask: regression\nmodel: { kind: mlp }\n\
                    data: { dataset: d, label: y, split: { by: time, column: day } }\n";
        let spec = spec::check(text.as_bytes(), &[]).unwrap();
        let reading = ImportOptions::of(&spec.data.unwrap()).reading();
        let named = ["day", "y", "x"].map(|name| reading.is_named(name));
        assert_eq!(named, [true, true, false]);
    }

    #[test]
    fn images_of_different_sizes_are_an_error() {
        let text = "kind: sweep\nversion: 1\nname: t\ntask: classification\nmodel: { kind: cnn }\n\
                    data: { dataset: d, label: y, image: { column: i, shape: [1, 28, 28] } }\n";
        let spec = spec::check(text.as_bytes(), &[]).unwrap();
        let options = ImportOptions::of(&spec.data.unwrap());
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.jsonl");
        std::fs::write(&path, "{\"i\":[1,2],\"y\":1}\n{\"i\":[1],\"y\":2}\n").unwrap();
        let error = crate::import::peek(&path, &options).unwrap_err();
        let expected = "line 2, row 2, column i: the image has 1 number, but the first one has 2";
        assert!(error.to_string().ends_with(expected), "{error}");
    }
}
