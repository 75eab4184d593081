//! Manifests of datasets and prepared data.

mod calendar;
mod digit_dates;
mod embedded;
mod encoding;
mod layout;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::Digest;
use crate::network::{ImagePreprocessing, Network, NetworkInput};
use crate::spec::llama::TokenizerFile;
use crate::spec::{ColumnKind, Embedding, Missing, Separate, Spec, Split, Task, is_default};
pub use calendar::{CALENDAR_DAYS, Date, DateInput, DatePart};
pub use digit_dates::{DIGIT_YEARS, days_of_digits, digits_of_days};
pub use embedded::Embedded;
pub use encoding::{Encoding, UNKNOWN_CATEGORY, standardised};
pub use layout::{ModelLayout, SeenRows};

/// Rows in a block, the unit for addressing, shuffling and preparing.
pub const BLOCK_ROWS: u64 = 4_096;

/// Rows in a block of a dataset with encoded images, each of which may have many megabytes.
pub const IMAGE_BLOCK_ROWS: u64 = 32;
/// The `width` of a column of encoded images, whose sizes differ.
pub const ENCODED: u32 = 0;

/// A blob, identified by its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BlobRef {
    pub digest: Digest,
    pub bytes: u64,
}

impl BlobRef {
    /// The blob with this content.
    pub fn of(content: &[u8]) -> BlobRef {
        BlobRef {
            digest: Digest::of(content),
            bytes: content.len() as u64,
        }
    }

    /// The blob whose content the hasher has read.
    pub fn hashed(hasher: &blake3::Hasher) -> BlobRef {
        BlobRef {
            digest: Digest(*hasher.finalize().as_bytes()),
            bytes: hasher.count(),
        }
    }
}

/// The size of these files together.
pub fn total_bytes(files: &[DatasetFile]) -> u64 {
    files.iter().map(|file| file.blob.bytes).sum()
}

/// An immutable dataset version. Its digest depends on column names, kinds and rows, so the same
/// content gives the same version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DatasetManifest {
    pub version: Digest,
    pub rows: u64,
    /// Parquet files with a block of rows in each row group, except for the last one. With `tree`,
    /// all its blobs, sorted.
    pub files: Vec<DatasetFile>,
    pub columns: Vec<Column>,
    /// The source, as the user gave it.
    pub source: String,
    /// BLAKE3 digest of the source files in the order in which they were read.
    pub source_digest: Digest,
    /// Whether dates such as 25/02/2024 in the source begin with the day.
    #[serde(default, skip_serializing_if = "is_default")]
    pub day_first: bool,
    /// The decimal separator of the numbers in the source, `.` or `,`. `None` if no text shows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decimal: Option<String>,
    /// Set if the version has unchanged files, and neither rows nor columns. Its digest then
    /// depends on their paths and bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tree: Option<FileTree>,
}

/// The unchanged files of a version. `bonfire_data::files` describes their blobs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTree {
    pub files: u64,
    pub bytes: u64,
    /// The parts of the index, in order.
    pub index: Vec<BlobRef>,
    /// For each part, what only imports and comparisons need.
    pub details: Vec<BlobRef>,
    /// Set if the fleet has no copy of the files: the folder or the address below which they are
    /// read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetFile {
    pub blob: BlobRef,
    pub rows: u64,
}

/// A column with its statistics over all rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub kind: ColumnKind,
    /// Values in a row: 1, the number of pixels in an image, or [`ENCODED`].
    pub width: u32,
    pub nulls: u64,
    /// The first row without a value, counted from 1.
    pub first_null: Option<u64>,
    /// The first row with a number that is not finite, counted from 1.
    pub first_infinite: Option<u64>,
    /// Only for numeric columns and images.
    pub min: Option<f64>,
    pub max: Option<f64>,
    pub mean: Option<f64>,
    pub std: Option<f64>,
    /// Exact up to [`DISTINCT_MAX`]; `None` for more.
    pub distinct: Option<u64>,
    /// The most frequent values, at most 32. Equally frequent ones are sorted.
    pub top: Vec<(String, u64)>,
    /// For numbers that are not all in `top`: some values in ascending order, each with the share
    /// of values that are not larger.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub distribution: Vec<(f64, f64)>,
    /// Total length of all values in bytes. Only for categories, texts and encoded images, and
    /// unknown in old versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Whether the source had dates, which are stored as seconds since 1970. Unknown in old
    /// versions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dates: bool,
}

/// The version that `NAME@PREFIX` means, or `NAME` without a prefix.
///
/// - `versions`: those of the dataset, the newest last.
pub fn select_version(versions: &[Digest], prefix: Option<&str>) -> Option<Digest> {
    match prefix {
        None => versions.last(),
        Some("") => None,
        Some(prefix) => versions.iter().find(|one| one.hex().starts_with(prefix)),
    }
    .copied()
}

impl Column {
    /// Whether it has JPEG, PNG or WebP images.
    pub fn has_encoded_images(&self) -> bool {
        self.width == ENCODED
    }
}

/// Distinct values are counted exactly up to this number.
pub const DISTINCT_MAX: u64 = 65_536;
/// Maximum number of values in a categorical feature of a network, since each becomes an input.
pub const ONE_HOT_MAX: u64 = 4_096;
/// Stands for an empty cell in a categorical column. No real value is the empty text.
pub const MISSING_CATEGORY: &str = "";
/// Maximum number of inputs for a row.
pub const FEATURES_MAX: u64 = 1 << 20;

/// The input of a model for one row.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InputShape {
    /// f32 features.
    Features(u32),
    /// f32 pixels: channels, height, width.
    Image([u32; 3]),
    /// Bytes (0 to 255) and their number. For classification, shorter texts are padded with
    /// [`PAD`]. A pretrained model gets the tokens of its own vocabulary instead, padded with
    /// [`NO_TOKEN`].
    Bytes { context: u32 },
}

/// The token for padding. With all byte values, there are 257 tokens.
pub const PAD: u16 = 256;
/// Byte values and [`PAD`].
pub const VOCABULARY: u32 = 257;

/// The padding after the tokens of a pretrained model.
pub const NO_TOKEN: i32 = -1;
/// Is added to a token of a pretrained language model if the model learns to predict the next one.
pub const HAS_TARGET: i32 = 1 << 30;

/// The output of a model for one row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OutputShape {
    /// Logits. `names[i]` is class i, and `counts[i]` the number of its training rows.
    Classes {
        names: Vec<String>,
        counts: Vec<u64>,
    },
    /// A standardized value. Metrics use the original unit.
    Value { mean: f64, std: f64 },
    /// Logits over [`VOCABULARY`] for each position of the window.
    NextByte,
    /// Logits over the vocabulary of a tokenizer, for each position that has
    /// [`HAS_TARGET`].
    NextToken {
        vocabulary: u32,
        /// Whether the rows had no prompts, so that the model continues texts.
        is_plain_text: bool,
    },
}

impl OutputShape {
    pub fn is_text(&self) -> bool {
        matches!(self, OutputShape::NextByte | OutputShape::NextToken { .. })
    }

    /// The names of the classes; empty for other tasks.
    pub fn classes(&self) -> &[String] {
        match self {
            OutputShape::Classes { names, .. } => names,
            _ => &[],
        }
    }

    /// Whether predicted values need f64, because f32 would round away their differences or cannot
    /// hold them: times in seconds since 1970, for example. Other values, and probabilities, are
    /// rounded to f32.
    pub fn needs_f64(&self) -> bool {
        let OutputShape::Value { mean, std } = *self else {
            return false;
        };
        mean.abs() > 1e3 * std || !(1e-30..1e30).contains(&std)
    }
}

/// Settings for preparing data. Together with the version, their digest is the key under which
/// prepared data is shared.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Preparation {
    pub version: Digest,
    /// The version with separate validation rows, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub valid: Option<Digest>,
    /// The version with separate test rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<Digest>,
    pub task: Task,
    pub label: Option<String>,
    pub split: Split,
    /// The fold for validation, counted from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fold: Option<u32>,
    pub image: Option<crate::spec::ImageColumn>,
    pub text: Option<crate::spec::TextColumn>,
    pub features: Vec<String>,
    pub drop: Vec<String>,
    pub missing: Missing,
    /// Whether missing numbers become NaN instead of the mean.
    #[serde(default, skip_serializing_if = "is_default")]
    pub keeps_missing: bool,
    /// The pretrained network that determines the preprocessing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// Divides the joined text of a language model, which is otherwise read as bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tokenizer: Option<TokenizerFile>,
    /// Whether the rows have the features that this network computes, instead of its input.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_features: bool,
    /// Whether the columns of a table become [`Encoding::Number`] and [`Encoding::Category`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub for_trees: bool,
    /// The columns that become [`Encoding::Date`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dates: Vec<String>,
    /// Whether they are read by the rules of `data.dates_version: 2`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_dates_version_2: bool,
    /// The column with sample weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<String>,
    /// The columns that become [`Encoding::Embedded`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub embed: BTreeMap<String, Embedding>,
    /// Whether the rows have the index of each category of an [`Encoding::OneHot`], instead of its
    /// inputs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub indexes_categories: bool,
    /// For a warm start: the [`ModelLayout`] whose scaling, categories and classes stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<BlobRef>,
}

impl Preparation {
    /// The settings in a spec for a dataset version, with its first fold if there are several.
    /// `None` for a spec without data, or if separate rows are no dataset version yet.
    pub fn of(spec: &Spec, version: Digest) -> Option<Preparation> {
        let data = spec.data.as_ref()?;
        let versions = data
            .separate()
            .try_map(|text| parse_version(text).ok_or(text));
        let Separate { valid, test } = versions.ok()?;
        Some(Preparation {
            version,
            valid,
            test,
            task: spec.task?,
            label: data.label.clone(),
            split: Split {
                stratify: data.split.is_stratified().then_some(true),
                ..data.split.clone()
            },
            fold: (data.split.folds > 0).then_some(0),
            image: data.image.clone(),
            text: data.text.clone(),
            features: data.features.clone(),
            drop: data.drop.clone(),
            missing: data.missing,
            keeps_missing: spec.model.is_trees() && data.missing == Missing::Fill,
            // Where the network came from does not change the rows.
            network: spec.model.network().map(Network::without_origin),
            tokenizer: spec.model.tokenizer(),
            has_features: spec.model.is_head(),
            for_trees: spec.model.is_trees() && spec.has_tree_inputs(),
            dates: data.date_columns().to_vec(),
            has_dates_version_2: data.has_dates_version_2(),
            weight: data.weight.clone(),
            embed: (data.embed.iter())
                .map(|(column, embedding)| (column.clone(), embedding.without_origin()))
                .collect(),
            indexes_categories: spec.indexes_categories(),
            source: spec
                .continuation
                .source
                .as_ref()
                .map(|source| source.layout),
        })
    }

    pub fn separate(&self) -> Separate<Digest> {
        Separate {
            valid: self.valid,
            test: self.test,
        }
    }

    pub fn has_test_rows(&self) -> bool {
        self.split.test > 0.0 || self.test.is_some()
    }

    /// The settings for all folds, starting with this one. Only this one if there are no folds.
    pub fn folds(&self) -> Vec<Preparation> {
        let fold = |fold| Preparation {
            fold: self.fold.map(|_| fold),
            ..self.clone()
        };
        (0..self.split.models()).map(fold).collect()
    }

    /// Where the rows get their features from: the settings for the dataset, and for each
    /// separate one. These have neither a label nor a split, so all sweeps on a dataset
    /// version share them. Empty if the rows need no features. A table has one for each of `embed`,
    /// first those of the dataset.
    pub fn sources_of_features(&self) -> Vec<Preparation> {
        let of_version = |version, head: &Preparation| Preparation {
            version,
            valid: None,
            test: None,
            task: Task::Regression,
            label: None,
            weight: None,
            split: Split::none(0),
            fold: None,
            features: Vec::new(),
            drop: Vec::new(),
            missing: Missing::Fill,
            source: None,
            ..head.clone()
        };

        let is_head = self.has_features && !self.computes_features();
        let heads: Vec<_> = self
            .embed
            .keys()
            .filter_map(|name| self.head_on(name))
            .chain(is_head.then(|| self.clone()))
            .collect();
        let versions = std::iter::once(self.version)
            .chain(self.valid)
            .chain(self.test);
        let sources = versions.flat_map(|version| heads.iter().map(move |head| (version, head)));
        sources
            .map(|(version, head)| of_version(version, head))
            .collect()
    }

    /// The settings for the head of a pretrained model that reads only this column of `embed`.
    pub fn head_on(&self, column: &str) -> Option<Preparation> {
        let embedding = self.embed.get(column)?;
        let (image, text) = embedding.input(column);
        Some(Preparation {
            image,
            text,
            network: embedding.network.as_deref().cloned(),
            has_features: true,
            keeps_missing: false,
            for_trees: false,
            dates: Vec::new(),
            has_dates_version_2: false,
            embed: BTreeMap::new(),
            indexes_categories: false,
            ..self.clone()
        })
    }

    /// Whether these settings come from [`Preparation::sources_of_features`].
    pub fn computes_features(&self) -> bool {
        self.has_features && self.label.is_none()
    }

    /// The encoding of encoded images, or of the texts of a pretrained model. It does not depend on
    /// the rows. `None` for other input.
    pub fn fixed_encoding(&self) -> Option<Encoding> {
        let network = self.network.as_ref();
        if let Some(image) = self.image.as_ref().filter(|image| image.is_encoded()) {
            let preprocessing = match network.map(|network| network.architecture.input()) {
                Some(NetworkInput::Images(published)) => ImagePreprocessing {
                    size: image.size.unwrap_or(published.size),
                    ..*published
                },
                Some(NetworkInput::Text { .. }) | None => ImagePreprocessing::plain(image.size?),
            };
            return Some(Encoding::EncodedImage {
                column: image.column.clone(),
                preprocessing,
            });
        }
        let text = self.text.as_ref()?;
        Some(Encoding::Tokens {
            column: text.column.clone(),
            context: text.context,
            tokenizer: network?.tokenizer?.digest,
        })
    }

    /// The key of the prepared data.
    pub fn key(&self) -> Digest {
        Digest::of(serde_json::to_string(self).unwrap_or_default().as_bytes())
    }
}

/// The version in `name@digest`, if the digest is complete.
pub fn parse_version(text: &str) -> Option<Digest> {
    Digest::parse(text.rsplit_once('@')?.1)
}

/// Training, validation and test rows in blocks of fixed width, prepared once for all trials.
///
/// A row has `row_bytes` bytes. Features and images: little-endian f32 values, then the target (u32
/// class or f32 value). Language models: the `context + 1` bytes of a window, or as many i32
/// tokens of an example. Classified texts:
/// `context` u16 tokens, then the u32 class. Encoded images have one byte for each value instead of
/// an f32, and the tokens of a pretrained model are i32. With [`Preparation::indexes_categories`],
/// a one-hot column of several categories is a single u32: its index + 1, or 0 for none.
/// `row_bytes` is then smaller, which tells the two forms apart.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PreparedManifest {
    pub key: Digest,
    pub version: Digest,
    pub input: InputShape,
    pub output: OutputShape,
    pub row_bytes: u32,
    /// Whether each row ends with its sample weight, an f32. The weights of the training rows have
    /// a mean of 1.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_weights: bool,
    pub train: PreparedPart,
    pub valid: PreparedPart,
    /// Test rows, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub test: Option<PreparedPart>,
    /// How columns were converted into features. Based on the training rows only, and stored with
    /// the weights.
    pub encodings: Vec<Encoding>,
    /// Blobs with checksums for reading the files in pieces, by the digest of the file. Small files
    /// and those of earlier versions have none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub checksums: BTreeMap<Digest, BlobRef>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PreparedPart {
    pub rows: u64,
    /// All files have complete blocks of [`BLOCK_ROWS`] rows, except for the last one.
    pub files: Vec<DatasetFile>,
}

impl PreparedManifest {
    /// The files of all parts.
    pub fn files(&self) -> impl Iterator<Item = &DatasetFile> {
        let parts = [&self.train, &self.valid].into_iter().chain(&self.test);
        parts.flat_map(|part| &part.files)
    }

    /// The files of all parts, and their checksums.
    pub fn blobs(&self) -> impl Iterator<Item = BlobRef> {
        let files = self.files().map(|file| file.blob);
        files.chain(self.checksums.values().copied())
    }

    /// Digest of the manifest. Each checkpoint contains it. It leaves the checksums out, so it is
    /// the same as in earlier versions.
    pub fn digest(&self) -> Digest {
        let rows = PreparedManifest {
            checksums: BTreeMap::new(),
            ..self.clone()
        };
        Digest::of(serde_json::to_string(&rows).unwrap_or_default().as_bytes())
    }
}

/// Sorts class names: numerically if all are numbers, otherwise by bytes.
pub fn order_classes(counts: &BTreeMap<String, u64>) -> Vec<String> {
    let with_number = |name: &String| {
        let number = name.parse::<f64>().ok().filter(|x| x.is_finite())?;
        Some((number, name.clone()))
    };
    let numbers: Option<Vec<(f64, String)>> = counts.keys().map(with_number).collect();
    let Some(mut numbers) = numbers else {
        return counts.keys().cloned().collect();
    };
    // Equal numbers, such as 1 and 1.0, stay sorted by bytes.
    numbers.sort_by(|(a, _), (b, _)| a.total_cmp(b));
    numbers.into_iter().map(|(_, name)| name).collect()
}
