//! Datasets: readers, column types, statistics, splits, preprocessing, row order and batches. No
//! other crate uses arrow or parquet.
//!
//! There are three steps. [`import`] turns a source into an immutable dataset version. [`prepare`]
//! turns a version into training and validation rows of fixed width. [`Prepared`] with an [`Order`]
//! turns those into batches; a [`Loader`] prefetches them, also from a [`RemotePart`], which is not
//! on this machine. Everything here is synchronous:
//! callbacks report progress and can cancel. This crate must not know about trials, workers or
//! tensors.

mod arrow;
mod asof;
mod augment;
mod blob;
mod block;
mod block_reader;
mod changes;
mod checksums;
mod column_readers;
mod convert;
mod date;
mod derive;
mod digest;
mod error;
pub mod files;
mod import;
mod input_format;
mod ipc;
mod language;
mod loader;
mod notice;
mod nulls;
mod number;
mod options;
mod order;
mod permute;
mod picture;
mod prepare;
mod prepared;
mod remote;
mod sample;
mod signature;
mod source;
mod stats;
mod table;
mod tokenizer;
mod version;

pub use asof::{FeatureView, TimedDataset, join};
pub use augment::Augmenter;
pub use blob::{Output, Sink};
pub use block_reader::BlobPath;
pub use changes::changes;
pub use convert::{bytes_as_text, conversion_note};
pub use derive::{RowIndices, combine, replaced_rows, rows, superseded_rows};
pub use digest::source_digest;
pub use error::{CellError, DataError, SkippedRow};
pub use import::{Peek, Progress, import, peek, peek_with_progress, source_bytes, survey};
pub use ipc::{arrow_to_parquet, is_arrow};
pub use language::{Content, Example, TextFiles, TextFormat};
pub use loader::{BatchRequest, Loader};
pub use notice::Notice;
pub use options::ImportOptions;
pub use order::{Order, shard_positions};
pub use picture::is_encoded_image;
pub use prepare::{
    ColumnNetwork, Division, EncodedRows, ExampleReader, FeatureJob, Fingerprints, ModelColumns,
    PendingPart, PrepareStep, RequestEncoder, RowPart, TextRows, feature_piece_keys, fingerprints,
    prepare, prepare_feature_piece, prepare_features, prepare_from_features,
};
pub use prepared::{Prepared, map_blob};
pub use remote::{BlobReader, CHUNKS_EXTENSION, PieceLimits, RemotePart};
pub use sample::{RowSample, SampleLabels, TextCounts};
pub use source::{COMPRESSED, EXTENSIONS, FILES_MAX, ImageSets, image_sets};
pub use table::{
    Cell, DatePrecision, Table, TableFormat, TableWriter, date_columns, read_table, write_table,
};
pub use tokenizer::Tokenizer;
