//! The commands for trained models.

mod card;
pub mod checkpoint;
mod class_figures;
pub mod deploy;
mod diff;
mod evaluate;
mod evaluate_answers;
mod explain;
mod export;
mod generate;
pub mod hand_over;
pub mod in_use;
mod jackknife;
mod mistakes;
mod monitor;
mod overlap;
pub mod package;
pub mod predict;
mod predicted_rows;
mod registry;
mod report;
mod serving_files;

use std::path::{Path, PathBuf};

use bonfire_client::Error;
use bonfire_data::ModelColumns;
use bonfire_serving::model::TrainedModel;
use tempfile::TempDir;

use crate::args::{Global, ModelCommand};
use crate::connect::signals::Signals;
use crate::connect::{IfMissing, Link};
use crate::output::errors::Outcome;

pub use deploy::{control_rollout, deploy};
pub use evaluate::{Evaluation, evaluate, evaluate_written_rows};
pub use explain::explain;
pub use generate::generate;
pub use predict::predict;
pub use registry::{store_files, time};

/// Prepares the deployments of an alias for another version. It gets the model, the version and the
/// alias.
pub trait Prepare: AsyncFn(&Link, &str, &str, &str) -> Result<(), Error> {}

impl<F: AsyncFn(&Link, &str, &str, &str) -> Result<(), Error>> Prepare for F {}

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

/// Finds a model: an exported file, or one in the fleet. Also returns the fleet, unless the model
/// is a file.
///
/// # Errors
/// There is none, or it cannot be read.
pub async fn find(global: &Global, name: &str) -> Result<(TrainedModel, Option<Link>), Error> {
    if let Some(trained) = TrainedModel::from_files(name)? {
        return Ok((trained, None));
    }
    let link = Link::open(global, IfMissing::Fail).await?;
    Ok((TrainedModel::from_fleet(&link, name).await?, Some(link)))
}

/// The file from which a model reads the rows of `file`: that one, or a temporary one with its
/// feature views joined.
///
/// # Errors
/// As [`TrainedModel::join_features`].
async fn with_features(
    global: &Global,
    trained: &TrainedModel,
    file: &Path,
    columns: &mut ModelColumns,
) -> Result<(PathBuf, Option<TempDir>), Error> {
    let Some(data) = trained.needed_join(file, columns)? else {
        return Ok((file.to_owned(), None));
    };
    let link = Link::open(global, IfMissing::Fail).await?;
    let _signals = Signals::watch()?;
    let (joined, folder) = trained.join_features(&link, file, &data, columns).await?;
    Ok((joined, Some(folder)))
}

/// Checks that a command does not overwrite the file that it reads.
///
/// # Errors
/// Both paths are the same file.
fn check_output(input: &Path, output: &Path) -> Result<(), Error> {
    match (input.canonicalize(), output.canonicalize()) {
        (Ok(from), Ok(to)) if from == to => {
            let text = format!("{} is also the input", output.display());
            Err(Error::invalid(text).hint("name another output file"))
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
