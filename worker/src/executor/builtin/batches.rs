//! Takes batches from a loader. An attempt that waits for a download still obeys an order to end.

use std::time::{Duration, Instant};

use bonfire_data::Loader;
use bonfire_domain::batch::Batch;
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_runtime::executor::trial::Trial;

use super::model_data::from_data_error;

/// Time between two checks whether the attempt must end.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A wait is logged after this many checks.
const CHECKS_BEFORE_LOG: u32 = 50;

/// Waits until the loader has a batch or is exhausted.
///
/// # Errors
/// The rows cannot be read, or the error of `check`, which is called regularly.
pub(super) fn wait(
    loader: &mut Loader,
    check: impl Fn() -> Result<(), AttemptEnd>,
) -> Result<(), AttemptEnd> {
    let mut checks = 0;
    while !loader.wait(CHECK_INTERVAL).map_err(from_data_error)? {
        check()?;
        checks += 1;
        if checks == CHECKS_BEFORE_LOG {
            eprintln!("waiting for the download of the next rows");
        }
    }
    Ok(())
}

/// The next `count` batches, each with the number of its virtual shard. The time spent waiting is
/// added to `waited`.
///
/// If the batches end early, `result` says how the attempt ends. The model must not be saved then,
/// since the step is incomplete.
pub(super) fn of_step<'a>(
    loader: &'a mut Option<Loader>,
    trial: &'a Trial<'a>,
    count: usize,
    result: &'a mut Result<(), AttemptEnd>,
    waited: &'a mut Duration,
) -> impl Iterator<Item = (u32, Batch)> {
    (0..count).map_while(move |_| {
        if result.is_err() {
            return None;
        }
        let loader = loader.as_mut()?;

        let wait_start = Instant::now();
        *result = wait(loader, || trial.continue_evaluation());
        *waited += wait_start.elapsed();
        if result.is_err() {
            return None;
        }
        loader.next().map(|(request, batch)| (request.shard, batch))
    })
}
