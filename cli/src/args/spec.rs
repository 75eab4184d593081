//! The spec that a command names: a file, or standard input.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bonfire_client::sweep::sbatch;
use bonfire_domain::spec::TEXT_BYTES_MAX;
use clap::Args;
use serde_json::json;

/// A spec with its overrides.
#[derive(Clone, Debug, Args)]
pub struct SpecArgs {
    /// Spec file (YAML), or - for standard input; its paths are then relative to the current folder
    pub spec: PathBuf,
    /// Override a setting of a sweep, for example --set data.batch=64; may be repeated
    #[arg(long = "set", value_name = "PATH=VALUE", value_parser = super::parse_override)]
    pub overrides: Vec<(String, String)>,
}

impl SpecArgs {
    /// The file as it is, without overrides.
    pub fn of(spec: impl Into<PathBuf>) -> SpecArgs {
        SpecArgs {
            spec: spec.into(),
            overrides: Vec::new(),
        }
    }

    pub fn is_stdin(&self) -> bool {
        self.spec.as_os_str() == "-"
    }

    /// The path for messages, and for resolving the paths in the spec. Standard input counts as a
    /// file in the current folder.
    pub fn path(&self) -> &Path {
        if self.is_stdin() {
            Path::new("<stdin>")
        } else {
            &self.spec
        }
    }

    /// Reads at most one byte more than the maximum size of a spec, so that huge files are refused
    /// quickly. Call it only once, because standard input cannot be read again.
    ///
    /// # Errors
    /// The file cannot be read.
    pub fn read(&self) -> io::Result<Vec<u8>> {
        let source: Box<dyn Read> = if self.is_stdin() {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(&self.spec)?)
        };
        let mut text = Vec::new();
        source
            .take(TEXT_BYTES_MAX as u64 + 1)
            .read_to_end(&mut text)?;
        Ok(bonfire_domain::text::to_utf8(text))
    }
}

/// A spec, or a command that runs without one.
#[derive(Clone, Debug, Args)]
pub struct WorkArgs {
    /// Spec file (YAML), or - for standard input; its paths are then relative to the current folder
    #[arg(required_unless_present = "program", conflicts_with = "program")]
    spec: Option<PathBuf>,
    /// Override a setting of a sweep, for example --set data.batch=64; may be repeated
    #[arg(long = "set", value_name = "PATH=VALUE", value_parser = super::parse_override)]
    overrides: Vec<(String, String)>,
    /// Number of GPUs for each process; the same as --set resources.gpu=N
    #[arg(long, value_name = "N")]
    gpu: Option<String>,
    /// Time limit of each trial, such as 90m or 2:00:00; the same as --set limits.time=DURATION
    #[arg(long, value_name = "DURATION")]
    time: Option<String>,
    /// Name of the sweep, which gets a random suffix; the same as --set name=NAME
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Start only when this sweep has succeeded; may be repeated
    #[arg(long, value_name = "SWEEP", value_delimiter = ',')]
    pub after: Vec<String>,
    /// Run in this folder (for a spec: in its folder) with the variables of this shell, and upload
    /// nothing; the same as --set workdir=here
    #[arg(long)]
    here: bool,
    /// Continue this checkpoint as one trial: an export with --all of a built-in model, or the file
    /// or folder that a program has saved
    #[arg(long, value_name = "PATH")]
    pub from_checkpoint: Option<PathBuf>,
    /// Instead of a spec: a command that runs once, with the files of the current folder. A single
    /// word that names a spec is that spec
    #[arg(last = true, value_name = "COMMAND")]
    pub program: Vec<String>,
}

/// What becomes of the earlier sweeps of a spec.
#[derive(Clone, Debug, Default, Args)]
pub struct PlanArgs {
    /// Continue the newest sweep of this spec. You can raise limits and epochs in the spec first,
    /// and after its end also change ranges or add search.confirm. Of a pipeline, run only the
    /// steps that have changed or are unfinished
    #[arg(long, conflicts_with = "from_checkpoint")]
    pub resume: bool,
    /// Run the step or spec with this name again, even if it is unchanged. In place, its old
    /// checkpoints are moved aside. Implies --resume, and may be repeated
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    pub rerun: Vec<String>,
    /// Keep the results of this step or spec if it is not known whether they are up to date;
    /// implies --resume, and may be repeated
    #[arg(long, value_name = "STEP", value_delimiter = ',')]
    pub keep: Vec<String>,
    /// Print what would run and why, and start nothing
    #[arg(long)]
    pub dry_run: bool,
}

impl PlanArgs {
    pub fn resumes(&self) -> bool {
        self.resume || !self.rerun.is_empty() || !self.keep.is_empty()
    }
}

impl WorkArgs {
    pub fn overrides(&self) -> Vec<(String, String)> {
        let time = self
            .time
            .as_ref()
            .map(|time| sbatch::duration(time).unwrap_or_else(|| time.clone()));
        let flags = [
            ("resources.gpu", self.gpu.clone()),
            ("limits.time", time),
            (
                "name",
                self.name.as_ref().map(|name| json!(name).to_string()),
            ),
            ("workdir", self.here.then(|| "here".to_owned())),
        ]
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?)));
        self.overrides.iter().cloned().chain(flags).collect()
    }

    /// `None` for a command.
    pub fn spec(&self) -> Option<SpecArgs> {
        let spec = match &self.program[..] {
            [word] if bonfire_client::sweep::job::names_spec(word) => word.into(),
            _ => self.spec.clone()?,
        };
        let overrides = self.overrides();
        Some(SpecArgs { spec, overrides })
    }
}
