//! Fields for the data.

use serde_json::{Value as Json, from_value};

use super::super::field::{Field, get, set};
use super::super::field_type::FieldType;
use super::super::{ImageColumn, Shuffle, Spec, Split, TextColumn, defaults};
use crate::network::IMAGE_SIZES;

/// The share of a part. `None` if it is 0 or 1, or follows from the number of folds.
fn share(spec: &Spec, share: impl Fn(&Split) -> f64) -> Option<Json> {
    let split = &spec.data.as_ref()?.split;
    let share = share(split);
    let is_set = share > 0.0 && share < 1.0 && split.folds == 0;
    is_set.then(|| share.into())
}

/// `data.image`. The first of its settings creates it.
fn image(spec: &mut Spec) -> &mut ImageColumn {
    let data = spec.data.get_or_insert_with(|| defaults::data(None));
    data.image.get_or_insert_with(defaults::image)
}

/// `data.text`. The first of its settings creates it.
fn text(spec: &mut Spec) -> &mut TextColumn {
    let data = spec.data.get_or_insert_with(|| defaults::data(None));
    data.text.get_or_insert_with(defaults::text)
}

const EMBEDDING: FieldType = FieldType::Record(&[
    ("name", FieldType::Required(&FieldType::Text)),
    ("context", FieldType::int(1, 65_536)),
    (
        "size",
        FieldType::int(IMAGE_SIZES.0 as i64, IMAGE_SIZES.1 as i64),
    ),
    ("network", super::model::NETWORK),
]);

pub(in super::super) const FIELDS: &[Field] = &[
    Field::new(
        "data.dataset",
        FieldType::Text,
        "a file, a folder, a pattern such as data/**/*.csv, or a registered name[@version]; relative to this file",
        accessors!(data?.dataset),
    ),
    Field::new(
        "data.valid",
        FieldType::Text,
        "separate validation data, given like data.dataset and with the same columns; default: a share of the dataset",
        accessors!(data?.valid),
    ),
    Field::new(
        "data.test",
        FieldType::Text,
        "separate test data, given like data.valid. The winner is scored on it, and it decides nothing",
        accessors!(data?.test),
    ),
    Field::new(
        "data.label",
        FieldType::Text,
        "column to predict; required for classification and regression",
        accessors!(data?.label),
    ),
    Field::new(
        "data.positive",
        FieldType::AnyScalarAsText,
        "the class that precision, recall, F1, average precision, ROC AUC and thresholds are about; default with two classes: yes, true or 1, otherwise the rarer one",
        accessors!(data?.positive),
    ),
    Field::new(
        "data.weight",
        FieldType::Text,
        "column with a sample weight for each row, for the loss and the metrics; it is a feature only if data.features names it",
        accessors!(data?.weight),
    ),
    Field::custom(
        "data.join",
        FieldType::List {
            of: &FieldType::Text,
            min: 0,
            max: 1_000,
        },
        "feature views to add to the rows by a point-in-time join: each row gets the newest values at or before its time",
        |s| get(&s.data.as_ref().filter(|d| !d.join.is_empty())?.join),
        accessors!(data?.join).1,
    ),
    Field::new(
        "data.entity",
        FieldType::Text,
        "with data.join: column with the entity, such as the customer; not a feature unless data.features lists it",
        accessors!(data?.entity),
    ),
    Field::new(
        "data.time",
        FieldType::Text,
        "with data.join: column with the time of each row; not a feature unless data.features lists it",
        accessors!(data?.time),
    ),
    Field::custom(
        "data.split.train",
        FieldType::between(0.0, 1.0),
        "share of the rows for training; default: the remaining rows",
        |s| share(s, |split| split.train),
        accessors!(data?.split.train).1,
    ),
    Field::custom(
        "data.split.valid",
        FieldType::between(0.0, 1.0),
        "share of the rows for validation",
        |s| share(s, |split| split.valid),
        accessors!(data?.split.valid).1,
    ),
    Field::new(
        "data.split.test",
        FieldType::between(0.0, 1.0),
        "share of the rows for a final test of the best trial; the search does not use them",
        accessors!(data?.split.test),
    ),
    Field::new(
        "data.split.folds",
        FieldType::int(2, 100),
        "number of folds for cross-validation: a trial trains one model per fold and reports the mean of their metrics",
        accessors!(data?.split.folds),
    ),
    Field::new(
        "data.split.stratify",
        FieldType::Bool,
        "with folds by group: each fold gets about the same share of each class, as folds by row always do; default: true",
        accessors!(data?.split.stratify),
    ),
    Field::custom(
        "data.split.copies_together",
        FieldType::Bool,
        "in a random split, equal rows get the same part. A submission sets it if it finds more copies than chance explains",
        |s| s.data.as_ref()?.split.copies_together.then_some(true.into()),
        accessors!(data?.split.copies_together).1,
    ),
    Field::new(
        "data.split.by",
        FieldType::choice(&["row", "group", "time", "none"]),
        "row: split at random; group: rows with the same value in data.split.column stay together; time: the oldest rows are for training, the newest for validation; none: all rows are for training, also those of data.valid",
        accessors!(data?.split.by),
    ),
    Field::new(
        "data.split.column",
        FieldType::Text,
        "column with the group or the time of each row; not a feature unless data.features lists it",
        accessors!(data?.split.column),
    ),
    Field::new(
        "data.split.seed",
        FieldType::int(0, i64::MAX),
        "random seed of the split",
        accessors!(data?.split.seed),
    ),
    Field::new(
        "data.batch",
        FieldType::int(1, 1_048_576),
        "batch size",
        accessors!(data?.batch),
    )
    .searchable(),
    Field::custom(
        "data.shuffle",
        FieldType::Or("auto", &FieldType::int(1, 1_048_576)),
        "size of the shuffling window, in blocks of 4,096 rows",
        |s| match s.data.as_ref()?.shuffle {
            Shuffle::Auto => Some(Json::Null),
            Shuffle::Blocks(blocks) => Some(blocks.into()),
        },
        |s, v| {
            if let Some(data) = &mut s.data {
                data.shuffle = from_value(v).map_or(Shuffle::Auto, Shuffle::Blocks);
            }
        },
    ),
    Field::custom(
        "data.image.column",
        FieldType::Text,
        "the column with the images: encoded images, names of their files, or lists of pixels; default: the only column with images, or else the one named image",
        |s| get(&s.data.as_ref()?.image.as_ref()?.column),
        |s, v| set(&mut image(s).column, v),
    ),
    Field::custom(
        "data.image.shape",
        FieldType::List {
            of: &FieldType::int(1, 65_536),
            min: 3,
            max: 3,
        },
        "for lists of pixels, the shape of the images: channels, height, width",
        |s| get(&s.data.as_ref()?.image.as_ref().filter(|image| !image.is_encoded())?.shape),
        |s, v| set(&mut image(s).shape, v),
    ),
    Field::custom(
        "data.image.size",
        FieldType::int(IMAGE_SIZES.0 as i64, IMAGE_SIZES.1 as i64),
        "for JPEG, PNG and WebP images, the side of the square to which they are resized and cropped, in pixels; default: that of the pretrained network",
        |s| get(&s.data.as_ref()?.image.as_ref()?.size),
        |s, v| {
            // As a parameter, it must not give data to a spec that has none.
            if s.data.is_some() {
                set(&mut image(s).size, v);
            }
        },
    )
    .searchable(),
    Field::custom(
        "data.augment.flip",
        FieldType::Bool,
        "whether half of the training images are mirrored from left to right, other ones in each epoch; default: false",
        |s| s.data.as_ref()?.augment.flip.then_some(true.into()),
        accessors!(data?.augment.flip).1,
    )
    .searchable(),
    Field::custom(
        "data.augment.crop",
        FieldType::real(0.05, 1.0),
        "each training image is replaced by a random part with at least this share of its area, another one in each epoch; default: 1",
        |s| get(&Some(s.data.as_ref()?.augment.crop).filter(|crop| *crop < 1.0)),
        accessors!(data?.augment.crop).1,
    )
    .searchable(),
    Field::custom(
        "data.text.column",
        FieldType::Text,
        "the column with the text",
        |s| get(&s.data.as_ref()?.text.as_ref()?.column),
        |s, v| set(&mut text(s).column, v),
    ),
    Field::custom(
        "data.text.context",
        FieldType::int(1, 65_536),
        "context length in bytes; for a pretrained model, in tokens",
        |s| get(&s.data.as_ref()?.text.as_ref()?.context),
        |s, v| set(&mut text(s).context, v),
    ),
    Field::custom(
        "data.embed",
        FieldType::Map { of: &EMBEDDING },
        "columns with texts or images that become features of a table, each with the name of a pretrained network as in model.name, and optionally context (tokens of a text; default: 128) or size (pixels); network is set when the spec is submitted; see mixed-tables.md",
        |s| get(&s.data.as_ref().filter(|d| !d.embed.is_empty())?.embed),
        accessors!(data?.embed).1,
    ),
    Field::new(
        "data.types",
        FieldType::Map {
            of: &FieldType::choice(&["numeric", "categorical", "text", "image"]),
        },
        "column types, where the detected one is wrong",
        accessors!(data?.types),
    ),
    Field::new(
        "data.header",
        FieldType::Bool,
        "whether the first row of a CSV file or sheet contains the column names; detected by default",
        accessors!(data?.reading.header),
    ),
    Field::new(
        "data.skip",
        FieldType::int(0, 1_000_000),
        "number of lines above the header of a CSV file or sheet, including empty ones; detected by default",
        accessors!(data?.reading.skip),
    ),
    Field::new(
        "data.null_values",
        FieldType::List {
            of: &FieldType::AnyScalarAsText,
            min: 0,
            max: 1_000,
        },
        "texts that stand for a missing value; they replace the usual ones, such as NA, N/A, null, None and NaN",
        accessors!(data?.reading.null_values),
    ),
    Field::new(
        "data.delimiter",
        FieldType::choice(crate::spec::DELIMITERS),
        "separator between the values of a CSV file; space is any number of blanks and tabs; detected by default",
        accessors!(data?.reading.delimiter),
    ),
    Field::new(
        "data.decimal",
        FieldType::choice(&[".", ","]),
        "the decimal separator of numbers in text; detected by default",
        accessors!(data?.reading.decimal),
    ),
    Field::new(
        "data.day_first",
        FieldType::Bool,
        "whether dates such as 01/02/2024 begin with the day; detected by default",
        accessors!(data?.reading.day_first),
    ),
    Field::new(
        "data.encoding",
        FieldType::Text,
        "the encoding of text files, such as windows-1252 or shift_jis; by default UTF-8, or what a byte order mark says",
        accessors!(data?.reading.encoding),
    ),
    Field::new(
        "data.sheet",
        FieldType::AnyScalarAsText,
        "sheet of an Excel or OpenDocument workbook; default: the first",
        accessors!(data?.reading.sheet),
    ),
    Field::new(
        "data.features",
        FieldType::List {
            of: &FieldType::Text,
            min: 0,
            max: 10_000,
        },
        "feature columns, by name or pattern; default: all columns that the model can use, except the label, the columns in data.drop, and the weight, split, entity and time columns",
        accessors!(data?.features),
    ),
    Field::new(
        "data.drop",
        FieldType::List {
            of: &FieldType::Text,
            min: 0,
            max: 10_000,
        },
        "columns to leave out, by name or pattern",
        accessors!(data?.drop),
    ),
    Field::new(
        "data.dates",
        FieldType::List {
            of: &FieldType::Text,
            min: 0,
            max: 10_000,
        },
        "columns whose hour, weekday, day and month are features; default for trees, mlp and linear: the dates among the features, and the column of a split by time unless data.features or data.drop leaves it out",
        accessors!(data?.dates),
    ),
    Field::new(
        "data.dates_version",
        FieldType::int(1, 2),
        "how dates are read. New sweeps get 2; with 1, numbers such as 20240131 are no dates, and the month needs 365 days",
        accessors!(data?.dates_version),
    ),
    Field::new(
        "data.offsets",
        FieldType::List {
            of: &FieldType::Text,
            min: 0,
            max: 10_000,
        },
        "columns whose times have offsets from UTC, such as +02:00 or Z; new rows get a note if they differ in this",
        accessors!(data?.reading.offsets),
    ),
    Field::new(
        "data.missing",
        FieldType::choice(&["fill", "error", "mean", "drop"]),
        "what to do with missing values. fill: replace a missing number by the mean of its column (trees leave it missing), and treat missing categories as an additional category. mean: use the mean for all models; for a missing category, set all inputs of the column to 0. error: refuse the data. drop: leave the row out",
        accessors!(data?.missing),
    ),
    Field::custom(
        "data.files",
        FieldType::ScalarOrMap {
            scalar: &FieldType::Text,
            map: &FieldType::Map {
                of: &FieldType::Text,
            },
        },
        "for your own program, instead of data.dataset: unchanged files from a folder, a prefix of a bucket, or a registered name[@version]. A map gives each source a subfolder",
        |s| s.program.as_ref()?.data_files_json(),
        |s, v| {
            if let Some(program) = &mut s.program {
                program.set_data_files(v);
            }
        },
    ),
    Field::custom(
        "data.stream",
        FieldType::Bool,
        "with data.files: the program reads with bonfire.Dataset, and each worker downloads only what is read there; default: all files are downloaded first",
        |s| s.program.as_ref()?.streams.then_some(Json::Bool(true)),
        accessors!(program?.streams).1,
    ),
    Field::custom(
        "data.in_place",
        FieldType::Bool,
        "with data.files: workers read the files in their bucket or on their shared disk; default: the fleet stores a copy",
        |s| s.program.as_ref()?.reads_in_place.then_some(Json::Bool(true)),
        accessors!(program?.reads_in_place).1,
    ),
];
