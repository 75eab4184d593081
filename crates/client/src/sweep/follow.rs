//! Follows a sweep: reads its progress whenever that changes.

use bonfire_domain::cluster::TrialState;
use bonfire_domain::view::{SweepDocument, SweepRow};
use bonfire_proto::client::{ClientError, Fleet, Watch};

use super::progress::SweepProgress;
use super::progress::time_left::WaitMeter;
use crate::{Error, documents};

/// For sweeps with more trials, only their counts are read.
const TRIALS_MAX: u32 = 256;

/// A sweep that is followed. It outlasts connections, so each call names the fleet.
pub struct Followed<'a> {
    pub sweep: &'a str,
    /// `limit.trials`.
    limit: Option<u32>,
    /// `limit.time` in seconds.
    time_limit: Option<f64>,
    /// The highest number of running trials so far.
    slots: u32,
    waits: WaitMeter,
}

impl Followed<'_> {
    /// - `limit`: the number of its trials, if that is known.
    pub async fn new<'a>(fleet: &Fleet, sweep: &'a str, limit: Option<u32>) -> Followed<'a> {
        let spec = documents::spec(fleet, sweep).await.ok();
        Followed {
            sweep,
            limit,
            time_limit: spec.and_then(|spec| Some(spec.search?.limit.time?.0 as f64 / 1e3)),
            slots: 0,
            waits: WaitMeter::default(),
        }
    }

    /// Opens the stream of changes. `None` if the coordinator cannot be reached.
    ///
    /// # Errors
    /// The fleet refuses it, for example because the sweep was deleted.
    pub async fn watch(&self, fleet: &Fleet) -> Result<Option<Watch>, Error> {
        match fleet.watch(&self.path()).await {
            Err(ClientError::Unreachable { .. }) => Ok(None),
            watch => Ok(Some(watch?)),
        }
    }

    /// Waits for the next change; `None` if the connection is lost. Can be cancelled without losing
    /// one.
    ///
    /// # Errors
    /// As [`Followed::watch`].
    pub async fn next(&mut self, watch: &mut Watch) -> Result<Option<SweepProgress>, Error> {
        match watch.next().await {
            Ok(Some(document)) => self.read(&document.json).map(Some),
            Ok(None) | Err(ClientError::Unreachable { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The progress now. The reason why a sweep waits is not sent as a change.
    ///
    /// # Errors
    /// The fleet refuses it, or cannot be reached.
    pub async fn get(&mut self, fleet: &Fleet) -> Result<SweepProgress, Error> {
        self.read(&fleet.get(&self.path()).await?.json)
    }

    /// Whether all trials are read. For large sweeps, only the counts are.
    fn is_small(&self) -> bool {
        self.limit.is_some_and(|limit| limit <= TRIALS_MAX)
    }

    fn path(&self) -> String {
        if self.is_small() {
            documents::sweep_path(self.sweep)
        } else {
            documents::summary_path(self.sweep)
        }
    }

    fn read(&mut self, json: &[u8]) -> Result<SweepProgress, Error> {
        let mut progress = if self.is_small() {
            SweepProgress::of(&documents::read::<SweepDocument>(json)?, self.limit)
        } else {
            SweepProgress::of_row(&documents::read::<SweepRow>(json)?)
        };
        self.slots = self.slots.max(progress.count(TrialState::Running));
        progress.time_limit = self.time_limit;
        progress.slots = self.slots;
        progress.waited_seconds = self.waits.observe(&progress);
        Ok(progress)
    }
}
