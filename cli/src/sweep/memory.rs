//! Compares the memory that the trials of a spec need with what they can get.

use bonfire_domain::dataset::Column;
use bonfire_domain::spec::{Problem, Spec};
use bonfire_domain::validate::{Memory, memory};
use bonfire_domain::view::FleetDocument;

use crate::connect::{Link, documents};
use crate::output::errors::Failure;
use crate::output::{note, text};
use crate::sweep::spec_file::SpecFile;

/// The fleet is not asked whether it has less memory than this.
const ASKED_BYTES_MIN: u64 = 100 << 20;

/// For `validate`: says how much memory a trial needs.
///
/// # Errors
/// No trial fits into `resources.memory`.
pub fn explain(file: &SpecFile, columns: &[Column], rows: u64) -> Result<(), Failure> {
    let Some(estimate) = memory(&file.spec, columns, rows) else {
        return Ok(());
    };
    note(&format!("a trial needs {}", describe(&file.spec, estimate)));
    check(file, estimate, None)
}

/// Before a sweep starts: checks that the fleet has a worker with enough memory, unless more workers are expected.
///
/// # Errors
/// No trial fits into `resources.memory`, or into the largest worker.
pub async fn check_fleet(
    link: &Link,
    file: &SpecFile,
    columns: &[Column],
    rows: u64,
) -> Result<(), Failure> {
    let Some(estimate) = memory(&file.spec, columns, rows) else {
        return Ok(());
    };
    let mut largest = None;
    if estimate.1.bytes_expected >= ASKED_BYTES_MIN {
        let fleet: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;
        let sizes = || fleet.workers.iter().map(|worker| worker.memory);
        let is_known = fleet.pools.is_empty() && sizes().all(|bytes| bytes > 0);
        largest = sizes().max().filter(|_| is_known);
    }
    check(file, estimate, largest)
}

/// Such as `about 450 MiB of memory on each worker`.
fn describe(spec: &Spec, (smallest, largest): (Memory, Memory)) -> String {
    let [least, most] = [smallest, largest].map(|trial| text::bytes(trial.bytes_expected));
    let size = if least == most {
        least
    } else {
        format!("{least} to {most}")
    };
    let holder = if spec.resources.gpu > 0.0 {
        "GPU"
    } else {
        "worker"
    };
    format!("about {size} of memory on each {holder}")
}

fn check(
    file: &SpecFile,
    (smallest, largest): (Memory, Memory),
    worker_bytes: Option<u64>,
) -> Result<(), Failure> {
    let of_spec = file.spec.resources.memory;
    let limits = [
        of_spec.map(|bytes| (bytes, "resources.memory is")),
        worker_bytes.map(|bytes| (bytes, "the largest worker has")),
    ];
    // On a GPU, the model is not in this memory.
    let limit = limits.into_iter().flatten().min();
    let Some((bytes, whose)) = limit.filter(|_| file.spec.resources.gpu == 0.0) else {
        return Ok(());
    };
    let limit = format!("{whose} {}", text::bytes(bytes));
    if smallest.bytes_min > bytes {
        let message = format!(
            "{} weights with their gradients and optimiser state need {} on each worker, but {limit}; use a smaller model or more memory",
            smallest.parameters,
            text::bytes(smallest.bytes_min)
        );
        return Err(file.problems(vec![Problem::at_path("model", message)]));
    }
    if largest.bytes_expected > bytes {
        note(&format!(
            "warning: a trial may need {} of memory, but {limit}; if that is due to the batch, raise train.virtual_shards",
            text::bytes(largest.bytes_expected)
        ));
    }
    Ok(())
}
