//! Sums across the workers of a trial.

pub mod sums;

use std::fs;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bonfire_collective::{self as collective, GroupError, Membership};

use self::sums::{ShardSums, WeightedSegments};
use crate::trial::path_from_env;
use crate::{Batch, Error, Result, Shard, Trial};

/// The coordinator finds lost workers. A live worker may load or validate for hours.
const SILENCE_MAX: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Longer than the coordinator takes to notice a lost worker.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(20);

/// The workers of a trial. All workers must make the same calls in the same order. With one worker,
/// as by hand, no port is opened.
///
/// ```no_run
/// # let trial = bonfire_trial::Trial::current()?;
/// let mut group = bonfire_trial::Group::join(trial)?;
/// let mut weights = [0.5_f32; 3];
/// for batch in bonfire_trial::Order::new(1_000, 64).batches(trial, 1, 0)? {
///     let gradient = group.mean(&batch, 3, |_shard| Ok(weights.map(|weight| 2.0 * weight).to_vec()))?;
///     weights = std::array::from_fn(|i| weights[i] - 0.1 * gradient[i]);
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Group {
    trial: &'static Trial,
    peers: Option<collective::Group>,
    /// Counts the exchanges, so that workers notice if they are out of step.
    tag: u64,
}

impl Group {
    /// Waits for the other workers, and connects to them. Call this once. The connections are
    /// encrypted if the fleet's connections are.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let group = bonfire_trial::Group::join(trial)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn join(trial: &'static Trial) -> Result<Group> {
        trial.note_followed("resources.workers");
        let peers = (trial.workers() > 1).then(|| connect(trial)).transpose()?;
        Ok(Group {
            trial,
            peers,
            tag: 0,
        })
    }

    /// The mean over all virtual shards of a batch, weighted by their rows. The result's bits do
    /// not depend on the number of workers.
    ///
    /// `compute` returns `length` values for each shard of this worker, such as the gradient of the
    /// shard's mean loss.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let mut group = bonfire_trial::Group::join(trial)?;
    /// for batch in bonfire_trial::Order::new(1_000, 64).batches(trial, 1, 0)? {
    ///     let mean_row = group.mean(&batch, 1, |shard| Ok(vec![shard.rows.iter().sum::<usize>() as f32 / shard.rows.len() as f32]))?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn mean(
        &mut self,
        batch: &Batch,
        length: usize,
        mut compute: impl FnMut(&Shard) -> Result<Vec<f32>>,
    ) -> Result<Vec<f32>> {
        let mut sums = ShardSums::new(self)?;
        for shard in &batch.shards {
            let values = compute(shard)?;
            if values.len() != length {
                return Err(Error::new(format!(
                    "a shard has {} values instead of {length}",
                    values.len()
                )));
            }
            sums.add(shard, WeightedSegments::new(vec![values], batch, shard))?;
        }
        let mut segments = sums.reduce_in_place(self, &[length])?;
        Ok(segments.swap_remove(0))
    }

    /// Whether each condition holds on any worker. So all workers stop at the same step.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let mut group = bonfire_trial::Group::join(trial)?;
    /// let [must_stop] = group.any([trial.should_stop()])?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn any<const N: usize>(&mut self, conditions: [bool; N]) -> Result<[bool; N]> {
        let all = self.exchange(|peers, tag| peers.all_gather(tag, &conditions.map(f64::from)))?;
        Ok(std::array::from_fn(|i| {
            conditions[i] || all.iter().any(|votes| votes.get(i) == Some(&1.0))
        }))
    }

    /// Only for `bonfire-burn`: the values of each worker, in the order of the ranks.
    #[doc(hidden)]
    pub fn gather(&mut self, values: &[f64]) -> Result<Vec<Vec<f64>>> {
        let all = self.exchange(|peers, tag| peers.all_gather(tag, values).map(Some))?;
        Ok(all.unwrap_or_else(|| vec![values.to_vec()]))
    }

    /// Gives all workers the values of the first worker, such as the initial weights. All workers
    /// must pass equally many values.
    ///
    /// ```no_run
    /// # let trial = bonfire_trial::Trial::current()?;
    /// let mut weights = [0.5_f32; 3];
    /// bonfire_trial::Group::join(trial)?.broadcast(&mut weights)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn broadcast(&mut self, values: &mut [f32]) -> Result<()> {
        let lengths = self
            .exchange(|peers, tag| peers.all_gather(tag, &[values.len() as f64]))?
            .concat();
        if lengths
            .iter()
            .any(|length| *length as usize != values.len())
        {
            return Err(Error::new(format!(
                "the workers have different numbers of values: {lengths:?}"
            )));
        }
        self.exchange(|peers, tag| peers.broadcast(tag, 0, values))
    }

    /// Without other workers, the result is the default.
    fn exchange<T: Default>(
        &mut self,
        call: impl FnOnce(&mut collective::Group, u64) -> std::result::Result<T, GroupError>,
    ) -> Result<T> {
        self.tag += 1;
        let Some(peers) = &mut self.peers else {
            return Ok(T::default());
        };
        call(peers, self.tag).map_err(|error| {
            // Another worker has failed or is lost. The trial must fail for that reason, so this
            // worker must not fail first.
            if matches!(error, GroupError::Disconnected { .. }) {
                self.trial.wait_for_stop_request(RESTART_WAIT_MAX);
            }
            Error::new(error)
        })
    }
}

fn connect(trial: &'static Trial) -> Result<collective::Group> {
    let file = path_from_env("BONFIRE_GROUP")
        .ok_or_else(|| Error::new("this worker gives programs no group: upgrade it"))?;
    let text = fs::read_to_string(&file).map_err(|e| Error::cannot("read", file.display(), e))?;
    let own = Membership::parse(&text)
        .ok_or_else(|| Error::cannot("read", file.display(), "upgrade the crate bonfire-trial"))?;
    // Nobody connects to the last worker. So no connection keeps the system from giving its port to
    // another process.
    let is_last = own.rank + 1 == own.members.len();
    let address = if is_last {
        ([127, 0, 0, 1], 0).into()
    } else {
        own.listen
    };
    let listener =
        TcpListener::bind(address).map_err(|e| Error::cannot("listen on", address, e))?;

    // Later, a stop request must not cancel anything: the workers finish their step together, and
    // save.
    let is_connecting = Arc::new(AtomicBool::new(true));
    let flag = Arc::clone(&is_connecting);
    let is_cancelled = Box::new(move || flag.load(Ordering::Relaxed) && trial.is_stop_requested());
    let group = collective::Group::connect(
        own.rank,
        &own.members,
        &own.identity,
        &listener,
        SILENCE_MAX,
        is_cancelled,
    );

    is_connecting.store(false, Ordering::Relaxed);
    group
        .and_then(collective::Group::outlast_outages)
        .map_err(Error::new)
}
