//! Flags of the `checkpoint` commands.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub enum CheckpointCommand {
    /// List the checkpoints of a trial, or of all trials of a sweep
    #[command(
        after_help = "Examples:\n  bonfire checkpoint list digits-k2f/17\n  bonfire checkpoint list last"
    )]
    List {
        /// A trial (SWEEP/NUMBER) or a sweep
        #[arg(value_name = "TRIAL|SWEEP")]
        of: String,
    },
    /// Show a checkpoint and its contents
    #[command(after_help = "Example:\n  bonfire checkpoint show digits-k2f/17@1200")]
    Show(NamedCheckpoint),
    /// Check that a checkpoint is complete and undamaged
    #[command(after_help = "Example:\n  bonfire checkpoint verify digits-k2f/17@1200")]
    Verify(NamedCheckpoint),
    /// Export a checkpoint, or a registered model as NAME, NAME@VERSION or NAME@ALIAS
    #[command(
        after_help = "Examples:\n  bonfire checkpoint export best model.safetensors\n  bonfire checkpoint export digits-k2f/17 model.safetensors\n  bonfire checkpoint export digits@production model.onnx --format onnx"
    )]
    Export(ExportWeights),
    /// Delete a checkpoint
    #[command(after_help = "Example:\n  bonfire checkpoint delete digits-k2f/17@1200")]
    Delete {
        /// Checkpoint: SWEEP/NUMBER@STEP
        checkpoint: String,
    },
    /// Compare the weights of two checkpoints
    #[command(
        after_help = "Example:\n  bonfire checkpoint diff digits-k2f/17@600 digits-k2f/17@1200"
    )]
    Diff {
        /// SWEEP/NUMBER@STEP, or SWEEP/NUMBER for the latest checkpoint of that trial
        a: String,
        /// SWEEP/NUMBER@STEP, or SWEEP/NUMBER for the latest checkpoint of that trial
        b: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct NamedCheckpoint {
    /// SWEEP/NUMBER@STEP, or SWEEP/NUMBER for the latest checkpoint of that trial; `last` is the
    /// newest trial, and `best` the best checkpoint of the newest sweep. With --best: a trial or a
    /// sweep; `last` is then the newest sweep
    pub checkpoint: String,
    /// Use the best checkpoint of the trial instead of the latest one; for a sweep, that of its
    /// best trial
    #[arg(long)]
    pub best: bool,
}

#[derive(Clone, Debug, Args)]
pub struct ExportWeights {
    #[command(flatten)]
    pub of: NamedCheckpoint,
    /// Output file, such as model.safetensors. The inputs and outputs are described in model.json,
    /// which a later export to model.onnx replaces. For a checkpoint of your own program: a file,
    /// or a new folder
    pub file: PathBuf,
    /// Format for a built-in model; a program's checkpoint is written as it was saved
    #[arg(long, value_enum, default_value_t)]
    pub format: WeightsFormat,
    /// For a built-in model: write a third file, such as model.checkpoint, with all that `run
    /// --from-checkpoint` needs. For your own program: write a folder that also has the files of
    /// the further patterns of checkpoint.files
    #[arg(long)]
    pub all: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum WeightsFormat {
    /// For `bonfire predict` and `bonfire serve`
    #[default]
    Bonfire,
    /// For load_state_dict in PyTorch
    Pytorch,
    /// The whole model with its preprocessing, for ONNX Runtime
    Onnx,
    /// A pretrained model as a new folder, for from_pretrained of transformers
    Transformers,
    /// The adapters of a language model as a new folder, for PEFT
    Peft,
}
