//! Trained models: finding and using them.

mod card;
pub mod checkpoint;
pub mod checkpoint_data;
mod class_figures;
pub mod deploy;
mod evaluate;
mod explain;
mod export;
pub mod in_use;
mod mistakes;
mod monitor;
mod needs;
mod networks;
mod origin;
mod overlap;
pub mod package;
pub mod predict;
mod registry;
mod report;
mod threshold;
mod trained;
mod versions;
pub mod weights;

use std::path::Path;

use crate::args::{Global, ModelCommand};
use crate::connect::Link;
use crate::output::errors::{Failure, Outcome};

pub use deploy::{control_rollout, deploy};
pub use evaluate::{Evaluation, evaluate, evaluate_written_rows};
pub use explain::explain;
pub use predict::predict;
pub use registry::{store_files, time};
pub use threshold::ClassRule;
pub use trained::TrainedModel;
pub use versions::{find_description, find_version, read_version, registered};

/// Prepares the deployments of an alias for another version. It gets the model, the version and the alias.
pub trait Prepare: AsyncFn(&Link, &str, &str, &str) -> Result<(), Failure> {}

impl<F: AsyncFn(&Link, &str, &str, &str) -> Result<(), Failure>> Prepare for F {}

pub async fn run(global: &Global, command: &ModelCommand, prepare: impl Prepare) -> Outcome {
    match command {
        ModelCommand::Register(args) => registry::register(global, args, prepare).await,
        ModelCommand::List => registry::list(global).await,
        ModelCommand::Show { name } => registry::show(global, name).await,
        ModelCommand::Alias(args) => {
            registry::alias(global, &args.model, &args.alias, args.expect, prepare).await
        }
        ModelCommand::History { name } => registry::history(global, name).await,
        ModelCommand::Card { model, file } => card::write(global, model, file).await,
        ModelCommand::Monitor(args) => monitor::show(global, args).await,
        ModelCommand::Delete { model } => registry::delete(global, model).await,
    }
}

/// Checks that a command does not overwrite the file that it reads.
///
/// # Errors
/// Both paths are the same file.
fn check_output(input: &Path, output: &Path) -> Result<(), Failure> {
    match (input.canonicalize(), output.canonicalize()) {
        (Ok(from), Ok(to)) if from == to => {
            let text = format!("{} is also the input", output.display());
            Err(Failure::invalid(text).hint("name another output file"))
        }
        _ => Ok(()), // usually, there is no output file yet
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_input_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let input = folder.path().join("rows.csv");
        std::fs::write(&input, "x").unwrap();
        assert!(check_output(&input, &folder.path().join("./rows.csv")).is_err());
        assert!(check_output(&input, &folder.path().join("new.csv")).is_ok());
    }
}
