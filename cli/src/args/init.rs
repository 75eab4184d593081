//! Flags of `init`.

use std::path::PathBuf;
use std::time::Duration;

use bonfire_client::text::parse_duration;
use clap::{Args, ValueEnum};

use super::{ReadingArgs, dataset};

#[derive(Clone, Debug, Args)]
pub struct Init {
    /// Table (a CSV, Excel, Parquet or JSON file), a folder with a folder of images for each class,
    /// or the YAML file of a sweep of W&B
    #[arg(required_unless_present_any = ["example", "command"])]
    pub file: Option<PathBuf>,
    /// Column to predict [default: a column with a common name, such as label or target, otherwise
    /// the last column that can be predicted (not an ID, a constant or long text)]
    #[arg(long, value_name = "COLUMN", conflicts_with = "example")]
    pub label: Option<String>,
    /// Write an example with its data instead
    #[arg(long, value_enum, value_name = "NAME", conflicts_with = "file")]
    pub example: Option<Example>,
    /// Set a column's type: numeric, categorical, text or image; may be repeated
    #[arg(long = "type", value_name = "COLUMN=KIND", value_parser = dataset::parse_type, conflicts_with = "example")]
    pub types: Vec<(String, String)>,
    #[command(flatten)]
    pub reading: ReadingArgs,
    /// End the command after this time, even if it has not evaluated and saved twice
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    pub time_limit: Duration,
    /// A command that trains. It runs in a copy of the current folder, and the spec follows from
    /// what it does
    #[arg(last = true, conflicts_with_all = ["file", "example"])]
    pub command: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Example {
    /// A classifier of handwritten digits
    Digits,
}
