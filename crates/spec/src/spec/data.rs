//! Data settings: the source of the rows, how to read files, and which columns to use.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Embedding, Split, is_default};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DataSpec {
    /// As written: a file, a folder, a pattern or a dataset `name[@version]`. After submission
    /// `name@version`.
    pub dataset: String,
    /// Validation rows, written like `dataset`. After submission `name@` with the complete digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid: Option<String>,
    /// Test rows, written like `valid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<String>,
    pub label: Option<String>,
    /// The positive class. The command that submits the spec sets it if there are two classes;
    /// earlier versions did not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub positive: Option<String>,
    /// The column with sample weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<String>,
    pub split: Split,
    /// Samples in a batch.
    pub batch: u32,
    pub shuffle: Shuffle,
    pub image: Option<ImageColumn>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub augment: Augment,
    pub text: Option<TextColumn>,
    /// The columns of a table that pretrained networks read. They are features, whatever the
    /// patterns in `features` and `drop` say.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub embed: BTreeMap<String, Embedding>,
    pub types: BTreeMap<String, ColumnKind>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub reading: Reading,
    /// Column names or patterns. Empty: all columns except the label and `drop`.
    pub features: Vec<String>,
    pub drop: Vec<String>,
    pub missing: Missing,
    /// Feature views. A point-in-time join adds the newest values that were known at the time of
    /// each row.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub join: Vec<String>,
    /// The column with the entity key for `join`, such as a customer id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entity: Option<String>,
    /// The column with the time of a row, for `join`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The columns whose weekday, month and so on are features. The command that submits the spec
    /// sets it if there are dates; earlier versions did not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dates: Option<Vec<String>>,
    /// See [`DataSpec::has_dates_version_2`]. A submission sets it if there are dates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dates_version: Option<u32>,
}

impl DataSpec {
    /// `data.dates`
    pub fn date_columns(&self) -> &[String] {
        self.dates.as_deref().unwrap_or_default()
    }

    /// The entity and time columns that are only used for `join`. Models learn from them if they
    /// are in `features`.
    pub fn join_only_columns(&self) -> impl Iterator<Item = &String> {
        let is_join_only = |name: &&String| {
            !self.features.contains(name) && self.split.column.as_ref() != Some(*name)
        };
        let columns = self.entity.iter().chain(&self.time);
        columns
            .filter(|_| !self.join.is_empty())
            .filter(is_join_only)
    }
}

/// The values of `data.delimiter`. Both `space` and a blank stand for any number of blanks and
/// tabs.
pub const DELIMITERS: &[&str] = &[",", ";", "|", "tab", "space", " ", ":", "^", "~"];

/// How to read files. `None`: detect it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reading {
    /// Whether the first row has the column names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<bool>,
    /// Texts for missing values, instead of the usual ones (`NA`, `null`, ...).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub null_values: Option<Vec<String>>,
    /// Delimiter of CSV files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delimiter: Option<String>,
    /// Decimal separator: `.` or `,`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decimal: Option<String>,
    /// Whether 01/02/2024 is the first of February.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub day_first: Option<bool>,
    /// The columns whose times have offsets from UTC. It changes no value: new rows get a note if
    /// they are written otherwise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub offsets: Vec<String>,
    /// A label from the WHATWG encoding standard, such as `windows-1252`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// Sheet of a workbook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sheet: Option<String>,
    /// Number of lines above the header, or above the data if there is no header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skip: Option<u32>,
}

/// Number of blocks of 4,096 rows that are shuffled together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shuffle {
    /// All blocks if the training data is smaller than 1 GiB, otherwise 64.
    Auto,
    Blocks(u32),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageColumn {
    pub column: String,
    /// For lists of pixels: channels, height, width. Zeros for encoded images.
    pub shape: [u32; 3],
    /// For encoded images: the side of the square to which they are resized. `None`: that of the
    /// pretrained network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u32>,
}

impl ImageColumn {
    /// Whether the images are JPEG, PNG or WebP, and not lists of pixels.
    pub fn is_encoded(&self) -> bool {
        self.shape == [0; 3]
    }

    /// Channels, height and width of what the model gets. Zeros if only the pretrained network says
    /// that.
    pub fn sides(&self) -> [u32; 3] {
        self.size.map_or(self.shape, |size| [3, size, size])
    }
}

/// Random changes to the images of the training rows, which are different in each epoch.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Augment {
    /// Whether half of the images are mirrored from left to right.
    pub flip: bool,
    /// The smallest share of an image's area that is cut out and enlarged to the whole size.
    pub crop: f64,
}

impl Default for Augment {
    fn default() -> Augment {
        Augment {
            flip: false,
            crop: 1.0,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TextColumn {
    pub column: String,
    /// Bytes in a window, or tokens for a pretrained model.
    pub context: u32,
}

#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ColumnKind {
    Numeric,
    Categorical,
    Text,
    /// An encoded image, a list of numbers with a fixed size, or bytes with a shape in the spec.
    Image,
}

impl ColumnKind {
    /// Name in a spec.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Missing {
    /// Numbers are replaced by the training mean, and empty categories become a category. Rows
    /// without a label or an image are left out.
    Fill,
    Error,
    /// Numbers are replaced by the training mean, categories by none (all inputs are zero), and
    /// texts by an empty one.
    Mean,
    Drop,
}
