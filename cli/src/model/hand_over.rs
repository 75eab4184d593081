//! `hand-over`: the job that does for a step what a user would do between two steps. It imports the
//! rows of a built-in model and reads the model of `model.from`, or exports the built-in models
//! that a program gets.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bonfire_client::sweep::spec_file::SpecFile;
use bonfire_client::sweep::submit;
use bonfire_client::{Client, Error, ErrorKind, cannot_write, documents};
use bonfire_domain::Digest;
use bonfire_domain::view::SweepRow;
use bonfire_proto::bodies::StepRows;
use tokio_util::sync::CancellationToken;

use crate::args::{ExportWeights, NamedCheckpoint, WeightsFormat};
use crate::model::export::export_checkpoint;
use crate::output::errors::{Exit, Outcome};
use crate::output::{REPORTER, note};
use crate::sweep::warm_start::Source;

/// The job fails after so many failures in a row between which the coordinator has answered.
const FAILURES_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Waits for the coordinator as long as the trial runs.
pub async fn run(step: &str) -> Outcome {
    let client = Client::of_job(REPORTER, CancellationToken::new())
        .ok_or_else(|| Error::invalid("only workers run this command"))?;
    let mut failures = 0;
    loop {
        match client.api().get(&documents::summary_path(step)).await {
            Ok(row) => match work(&client, row).await {
                Ok(()) => return Ok(Exit::Done),
                Err(failure) if !failure.problems.is_empty() || failures + 1 == FAILURES_MAX => {
                    return Err(failure);
                }
                Err(failure) => {
                    note(&failure.to_string());
                    failures += 1;
                }
            },
            Err(failure) if failure.kind == ErrorKind::NotFound => return Err(failure),
            Err(_) => failures = 0,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn work(client: &Client, row: SweepRow) -> Result<(), Error> {
    let models = row.step.unwrap_or_default().models;
    let spec = documents::spec(&client.fleet, &row.sweep).await?;
    for (input, checkpoint) in &models {
        let folder = Path::new(input);
        std::fs::create_dir_all(folder).map_err(cannot_write(folder))?;
        let args = ExportWeights {
            of: NamedCheckpoint {
                checkpoint: checkpoint.clone(),
                best: false,
            },
            file: folder.join("model.safetensors"),
            format: WeightsFormat::Bonfire,
            all: false,
        };
        export_checkpoint(client, &args).await?;
    }
    if !spec.awaits_rows() && !spec.awaits_source() {
        return Ok(());
    }

    let inputs = PathBuf::from(std::env::var_os("BONFIRE_INPUTS").unwrap_or_default());
    let mut file = SpecFile::of_step(&row.sweep, spec, &inputs);
    let mut source = None;
    if file.spec.awaits_source() {
        let place = file
            .spec
            .step
            .place_of(&file.spec.continuation.from)
            .unwrap_or_default();
        let input = place.split('/').next().unwrap_or_default();
        source = Some(match models.get(input) {
            Some(checkpoint) => Source::in_fleet(client, &mut file, checkpoint).await?,
            None => Source::of_file(&mut file, &inputs.join(&place))?,
        });
    }

    file.check_data()?;
    let mut submission = submit::prepare(client, &file, None).await?;
    if let Some(source) = source {
        source.add_to(client, &file, &mut submission).await?;
    }
    crate::sweep::validate::show_submission(&submission);

    let (before, dataset) = Digest::parse(&row.spec_digest)
        .zip(submission.dataset)
        .ok_or_else(|| Error::invalid("data.dataset names no input"))?;
    let rows = StepRows {
        before,
        spec: submission.spec.canonical(),
        dataset,
    };
    client
        .api()
        .post(&format!("/v1/steps/{}/rows", row.sweep), &rows)
        .await
}
