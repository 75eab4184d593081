//! Flags of `sim`.

use std::path::PathBuf;

use bonfire_domain::spec::Millis;
use bonfire_sim::WORKERS_MAX;
use clap::Args;

use super::SpecArgs;

/// A worker that fails more often would never train anything.
const MTBF_MS_MIN: u64 = 1_000;

#[derive(Clone, Debug, Args)]
pub struct Sim {
    #[command(flatten)]
    pub spec: SpecArgs,
    /// Table of known results: one row per configuration, one column per parameter (.parquet, .csv
    /// or .json)
    #[arg(long, value_name = "FILE")]
    pub table: PathBuf,
    #[command(flatten)]
    pub text: super::dataset::EncodingArg,
    /// Column with the final value of the objective
    #[arg(long, value_name = "COLUMN", default_value = "metric")]
    pub metric: String,
    /// Column with the training time in seconds
    #[arg(long, value_name = "COLUMN", default_value = "train_time")]
    pub cost: String,
    /// Column with learning curves, as lists (.parquet or .json only) [default: synthetic curves if
    /// the spec has a scheduler]
    #[arg(long, value_name = "COLUMN")]
    pub curve: Option<String>,
    /// Number of simulated workers, each running one trial at a time
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(WORKERS_MAX)))]
    pub workers: u32,
    /// Random seed of worker failures; the sampler's seed is in the spec
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub seed: u64,
    /// Mean time between failures of a worker, such as 2h; a failed worker returns after 30 s
    /// [default: no failures]
    #[arg(long, value_name = "DURATION", value_parser = parse_mtbf)]
    pub mtbf: Option<Millis>,
}

#[derive(Clone, Debug, Args)]
pub struct Trace {
    /// The jobs (CSV)
    pub slice: PathBuf,
    /// Number of machines with 8 GPUs
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=u64::from(WORKERS_MAX)))]
    pub machines: u64,
    /// No trial makes way for another one
    #[arg(long)]
    pub no_interruptions: bool,
}

fn parse_mtbf(text: &str) -> Result<Millis, String> {
    let mtbf: Millis = text.parse()?;
    if mtbf.0 < MTBF_MS_MIN {
        return Err("it must be at least 1s".to_owned());
    }
    Ok(mtbf)
}
