//! Prepares images or features together with the other workers that need them. Each worker takes
//! the next unclaimed part until no part is left.

use bonfire_data::{DataError, Division, PendingPart, PrepareStep};
use bonfire_domain::Slot;
use bonfire_domain::dataset::{DatasetManifest, Preparation};
use bonfire_domain::leader::lease::{LeaseAnswer, WHOLE};
use bonfire_domain::messages::order::Activity;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};

use super::Loader;
use super::lease::PollBackoff;
use super::prepare::Task;
use super::progress::StageStatus;

impl Loader {
    /// Takes part in the preparation. Returns the manifest as JSON, which the caller must still
    /// report. Returns `None` if the fleet has the data by now, or if a single worker must prepare
    /// the data.
    pub(super) async fn prepare_together(
        &self,
        preparation: &Preparation,
        slot: Slot,
    ) -> Result<Option<String>, AttemptEnd> {
        let whole = self.whole_task(preparation).await?;
        let read = |json: &str| {
            serde_json::from_str::<DatasetManifest>(json)
                .map_err(|error| failed(Failure::Io, error))
        };
        let dataset = read(&whole.dataset)?;
        let separate = whole.separate.as_ref().try_map(|json| read(json))?;
        let Some(division) = Division::of(&dataset, separate.as_ref(), preparation) else {
            return Ok(None);
        };

        let mut results = Vec::new();
        for step in division.steps() {
            match self
                .run_step(&whole, &division, *step, &results, slot)
                .await
            {
                Ok(Some(step_results)) => results.push(step_results),
                // Damaged data may only mean that the files of an earlier step were deleted, since
                // nothing refers to them. So fall back to a single worker. If the dataset itself is
                // damaged, that worker reports it.
                Ok(None)
                | Err(AttemptEnd::Failed {
                    failure: Failure::DamagedData,
                    ..
                }) => return Ok(None),
                Err(end) => return Err(end),
            }
        }

        let manifest = division.join(&results).map_err(invalid)?;
        serde_json::to_string(&manifest)
            .map(Some)
            .map_err(|error| failed(Failure::Io, error))
    }

    /// Works on unclaimed parts of `step` until all its parts are done. `results` holds the results
    /// of the earlier steps. Returns the results of the parts, or `None` if the shared preparation
    /// has ended.
    async fn run_step(
        &self,
        whole: &Task<'_>,
        division: &Division<'_>,
        step: PrepareStep,
        results: &[Vec<String>],
        slot: Slot,
    ) -> Result<Option<Vec<String>>, AttemptEnd> {
        let activity = match step {
            PrepareStep::Decode => Activity::DecodingImages,
            PrepareStep::Split | PrepareStep::Write => Activity::WritingImages,
            PrepareStep::Features => Activity::ComputingFeatures,
        };
        let parts = division.parts(results).map_err(invalid)? as u32;
        let stage = self.progress.begin(activity, 0);
        let step_number = WHOLE + 1 + results.len() as u32;
        let mut backoff = PollBackoff::default();

        loop {
            let Some((reply, lease)) = self
                .take_lease(whole.preparation, step_number, parts)
                .await?
            else {
                return Ok(None);
            };
            if step != PrepareStep::Split {
                stage.set(StageStatus::new(activity, reply.done, reply.total));
            }

            let lease = match (reply.answer, lease) {
                (LeaseAnswer::Results(results), _) => return Ok(Some(results)),
                (LeaseAnswer::Prepared, _) => return Ok(None),
                (_, Some(lease)) => lease,
                (_, None) => {
                    backoff.pause().await;
                    continue;
                }
            };

            let number = lease.part as usize;
            let result = self
                .run_part(whole, division, PendingPart { results, number }, slot)
                .await?;
            if !lease.finish(result).await {
                return Ok(None);
            }
        }
    }

    async fn run_part(
        &self,
        whole: &Task<'_>,
        division: &Division<'_>,
        part: PendingPart<'_>,
        slot: Slot,
    ) -> Result<String, AttemptEnd> {
        if let Some(key) = division.stored_key(part.number)
            && let Some(stored) = self.fetch_accepted(key).await?
        {
            return Ok(stored);
        }

        let task = Task {
            dataset: whole.dataset.clone(),
            separate: whole.separate.clone(),
            files: division.inputs(part).map_err(invalid)?,
            part: Some((part.results.to_vec(), part.number)),
            ..*whole
        };
        self.run_task(task, slot).await
    }
}

fn invalid(error: DataError) -> AttemptEnd {
    failed(Failure::Io, error)
}
