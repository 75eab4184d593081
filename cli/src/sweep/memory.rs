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
/// A trial may need this many times its estimate, for example while a worker joins.
const PEAK_FACTOR: f64 = 1.2;

/// A warning if a trial may not fit. The error if none fits.
type Verdict = Result<Option<String>, Problem>;

/// For `validate`: says how much memory a trial needs.
///
/// # Errors
/// No trial fits into `resources.memory`.
pub fn explain(file: &SpecFile, columns: &[Column], rows: u64) -> Result<(), Failure> {
    let Some(estimate) = memory(&file.spec, columns, rows) else {
        return Ok(());
    };
    note(&format!("a trial needs {}", describe(&file.spec, estimate)));
    report(file, check(&file.spec, estimate, None))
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
    report(file, in_fleet(link, &file.spec, columns, rows).await?)
}

/// Like [`check_fleet`], for a spec without a file.
///
/// # Errors
/// The fleet does not answer.
pub async fn in_fleet(
    link: &Link,
    spec: &Spec,
    columns: &[Column],
    rows: u64,
) -> Result<Verdict, Failure> {
    let Some(estimate) = memory(spec, columns, rows) else {
        return Ok(Ok(None));
    };
    let mut largest = None;
    if estimate.1.bytes_expected >= ASKED_BYTES_MIN {
        let fleet: FleetDocument = documents::get(&link.fleet, documents::FLEET).await?;
        let sizes = || fleet.workers.iter().map(|worker| worker.memory);
        let is_known = fleet.pools.is_empty() && sizes().all(|bytes| bytes > 0);
        largest = sizes().max().filter(|_| is_known);
    }
    Ok(check(spec, estimate, largest))
}

fn report(file: &SpecFile, verdict: Verdict) -> Result<(), Failure> {
    if let Some(warning) = verdict.map_err(|problem| file.problems(vec![problem]))? {
        note(&format!("warning: {warning}"));
    }
    Ok(())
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

fn check(spec: &Spec, (smallest, largest): (Memory, Memory), worker_bytes: Option<u64>) -> Verdict {
    let of_spec = spec.resources.memory;
    let limits = [
        of_spec.map(|bytes| (bytes, "resources.memory is")),
        worker_bytes.map(|bytes| (bytes, "the largest worker has")),
    ];
    // On a GPU, the model is not in this memory.
    let limit = limits.into_iter().flatten().min();
    let Some((bytes, whose)) = limit.filter(|_| spec.resources.gpu == 0.0) else {
        return Ok(None);
    };
    let limit = format!("{whose} {}", text::bytes(bytes));
    if smallest.bytes_min > bytes {
        let message = format!(
            "{} weights with their gradients and optimiser state need {} on each worker, but {limit}; use a smaller model or more memory",
            smallest.parameters,
            text::bytes(smallest.bytes_min)
        );
        return Err(Problem::at_path("model", message));
    }
    let peak = (PEAK_FACTOR * largest.bytes_expected as f64) as u64;
    Ok((peak > bytes).then(|| {
        format!(
            "a trial may need up to {} of memory, but {limit}; more train.virtual_shards need less for the rows of a batch, but more for the gradients",
            text::bytes(peak)
        )
    }))
}
