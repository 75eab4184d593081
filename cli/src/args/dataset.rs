//! Flags of the `dataset` commands.

use std::path::PathBuf;

use bonfire_domain::spec::{DELIMITERS, Reading};
use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum DatasetCommand {
    /// Import files, or rows from a database, cloud or stream, as a new version of a dataset
    #[command(
        after_help = "Examples:\n  bonfire dataset add orders.csv --name orders\n  bonfire dataset add 's3://bucket/sales/*.parquet'\n  bonfire dataset add postgres://reader@db/shop --table orders\n  bonfire dataset add --as-files s3://bucket/photos"
    )]
    Add(Box<AddFiles>),
    /// Import a dataset again from its source
    #[command(after_help = "Example:\n  bonfire dataset update orders")]
    Update(UpdateDataset),
    /// Compare two datasets or versions, column by column or file by file
    #[command(
        after_help = "Examples:\n  bonfire dataset diff orders@1f3a orders\n  bonfire dataset diff january february --html drift.html"
    )]
    Diff(DiffDatasets),
    /// Write the rows of a dataset to a file, or its unchanged files to a folder
    #[command(after_help = "Example:\n  bonfire dataset export orders.quarantine rows.csv")]
    Export {
        /// Dataset: its name, a unique prefix, or `last`; add @VERSION for an older version
        dataset: String,
        /// Output file: .csv, .jsonl or .parquet; for unchanged files, a new or empty folder
        file: PathBuf,
        /// CSV: put ' before each text that a spreadsheet would compute as a formula
        #[arg(long)]
        escape_formulas: bool,
    },
    /// List all datasets
    #[command(after_help = "Example:\n  bonfire dataset list")]
    List(super::ByUser),
    /// Show a dataset with its columns and statistics
    #[command(after_help = "Example:\n  bonfire dataset show digits -o json")]
    Show(NamedDataset),
    /// Check that a dataset is complete and undamaged
    #[command(after_help = "Example:\n  bonfire dataset verify digits")]
    Verify(NamedDataset),
    /// Delete a dataset, or one of its versions, if nothing uses it
    #[command(
        after_help = "Examples:\n  bonfire dataset delete orders@1f3a\n  bonfire dataset delete orders"
    )]
    Delete {
        /// Complete name of the dataset; add @VERSION to delete only this version
        dataset: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct AddFiles {
    /// A CSV, TSV, Parquet, JSON, Excel or text file, a folder, a quoted pattern such as
    /// 'data/**/*.csv', or an address that begins with https, s3, gs, az, postgres, mysql, sqlite,
    /// nats or kafka
    pub source: PathBuf,
    /// Store the files of a folder or bucket unchanged, for your own programs, instead of reading
    /// rows from them
    #[arg(long, conflicts_with_all = ["table", "query", "incremental", "unreadable_max", "types", "ReadingArgs"])]
    pub as_files: bool,
    /// With --as-files: store no copy, and let workers read the files in their bucket or on their
    /// shared disk
    #[arg(long, requires = "as_files")]
    pub in_place: bool,
    /// Table to read from a database
    #[arg(long, conflicts_with = "query")]
    pub table: Option<String>,
    /// SQL query that selects the rows from a database
    #[arg(long, value_name = "SQL")]
    pub query: Option<String>,
    /// Let later updates read only new rows (PostgreSQL tables only)
    #[arg(long)]
    pub incremental: bool,
    /// Name of the dataset [default: name of the file without its extension, or of the table,
    /// stream or topic]
    #[arg(long)]
    pub name: Option<String>,
    /// Share of rows that may be unreadable, such as 0.01; they go to the dataset NAME.unreadable
    /// [default: 0]
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    pub unreadable_max: Option<f64>,
    /// Set a column's type: numeric, categorical, text or image; may be repeated
    #[arg(long = "type", value_name = "COLUMN=KIND", value_parser = parse_type)]
    pub types: Vec<(String, String)>,
    #[command(flatten)]
    pub reading: ReadingArgs,
}

#[derive(Clone, Debug, Args)]
pub struct UpdateDataset {
    /// Name of the dataset
    pub name: String,
    /// Read all rows again, not only new ones; rows that were deleted in the source are removed
    #[arg(long)]
    pub all: bool,
    /// Read the stored source if it has this digest, even if somebody else has named it; otherwise
    /// show the source and its digest
    #[arg(long, value_name = "DIGEST")]
    pub accept: Option<String>,
    /// Run the stored command if it is the one that the last update on this machine has shown
    #[arg(long)]
    pub run_command: bool,
    #[command(flatten)]
    pub text: EncodingArg,
}

#[derive(Clone, Debug, Args)]
pub struct DiffDatasets {
    /// Earlier version or first dataset
    pub before: String,
    /// Later version or second dataset
    pub after: String,
    /// Also write a report as a web page
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

/// For commands that know the other settings of a file.
#[derive(Clone, Debug, Args)]
pub struct EncodingArg {
    /// Encoding of text files, such as windows-1252
    #[arg(long)]
    pub encoding: Option<String>,
}

/// How to read files. Settings that are not given are detected.
#[derive(Clone, Debug, Args)]
pub struct ReadingArgs {
    /// Whether the first row contains the column names
    #[arg(long, value_name = "BOOL")]
    pub header: Option<bool>,
    /// Number of lines above the header, including empty ones
    #[arg(long, value_name = "LINES", value_parser = clap::value_parser!(u32).range(..=1_000_000))]
    pub skip: Option<u32>,
    /// Text that stands for a missing value; replaces the usual ones, such as NA and null; may be
    /// repeated
    #[arg(long = "null-value", value_name = "TEXT")]
    pub null_values: Vec<String>,
    /// Delimiter of CSV files: , ; | : ^ ~ tab, or space for any number of blanks
    #[arg(long, value_parser = PossibleValuesParser::new(DELIMITERS), hide_possible_values = true)]
    pub delimiter: Option<String>,
    /// Decimal separator of numbers in text: . or ,
    #[arg(long, value_parser = [".", ","])]
    pub decimal: Option<String>,
    /// Whether dates such as 01/02/2024 begin with the day
    #[arg(long, value_name = "BOOL")]
    pub day_first: Option<bool>,
    /// Encoding of text files, such as windows-1252
    #[arg(long)]
    pub encoding: Option<String>,
    /// Sheet of a workbook [default: the first]
    #[arg(long)]
    pub sheet: Option<String>,
}

impl ReadingArgs {
    pub fn reading(&self) -> Reading {
        Reading {
            header: self.header,
            skip: self.skip,
            null_values: (!self.null_values.is_empty()).then(|| self.null_values.clone()),
            delimiter: self.delimiter.clone(),
            decimal: self.decimal.clone(),
            day_first: self.day_first,
            offsets: Vec::new(),
            encoding: self.encoding.clone(),
            sheet: self.sheet.clone(),
        }
    }
}

fn parse_share(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("write a share from 0 to 1, such as 0.01".to_owned()),
    }
}

/// Splits `column=kind` at the last `=`, since column names may contain one.
pub(super) fn parse_type(text: &str) -> Result<(String, String), String> {
    match text.rsplit_once('=') {
        Some((column, kind)) if !column.is_empty() => Ok((column.to_owned(), kind.to_owned())),
        _ => Err("write COLUMN=KIND, such as zip=categorical".to_owned()),
    }
}

#[derive(Clone, Debug, Args)]
pub struct NamedDataset {
    /// Dataset: its name, a unique prefix, or `last`; add @VERSION for an older version
    pub dataset: String,
}
