//! Compares the memory that a spec's trials need with the memory available to them.

use crate::dataset::Column;
use crate::spec::{Problem, Spec};
use crate::validate::{complete, memory};

/// A trial may need this many times its estimated memory, for example while a worker joins the
/// running trial.
const PEAK_FACTOR: f64 = 1.2;

/// Describes the memory that a trial needs, such as `about 450.0 MiB of memory on each worker`.
/// `None` if there is no estimate for the kind of model.
pub fn describe_memory(spec: &Spec, columns: &[Column], rows: u64) -> Option<String> {
    let (smallest, largest) = memory(spec, columns, rows)?;
    let [least, most] = [smallest, largest].map(|trial| size_text(trial.bytes_expected));
    let size = if least == most {
        least
    } else {
        format!("{least} to {most}")
    };
    let device_kind = if spec.resources.gpu > 0.0 {
        "GPU"
    } else {
        "worker"
    };
    let caveat = text_length_caveat(spec, columns, rows);
    Some(format!(
        "about {size} of memory on each {device_kind}{caveat}"
    ))
}

/// Returns a warning if a trial may not fit into a GPU. The spec is never refused for that: the
/// trial's texts may be short, and larger GPUs may join the fleet.
///
/// - `gpu_bytes`: the memory of the smallest GPU that the trial can get, if known.
pub(super) fn gpu_warning(
    spec: &Spec,
    columns: &[Column],
    rows: u64,
    gpu_bytes: Option<u64>,
) -> Option<String> {
    if spec.resources.gpu == 0.0 {
        return None;
    }

    let (bytes, limit_source) = match gpu_bytes {
        Some(bytes) => (bytes, "it can get a GPU with"),
        None => (spec.resources.gpu_memory?, "resources.gpu_memory is"),
    };
    let (_, largest) = memory(spec, columns, rows)?;
    let peak = (PEAK_FACTOR * largest.bytes_expected as f64) as u64;

    let shards_advice = if spec.virtual_shards() < spec.data.as_ref()?.batch {
        "train.virtual_shards to compute fewer rows at a time, or "
    } else {
        ""
    };

    (peak > bytes).then(|| {
        format!(
            "a trial may need up to {} of GPU memory{}, but {limit_source} {}; raise {shards_advice}resources.gpu_memory to get larger GPUs",
            size_text(peak),
            text_length_caveat(spec, columns, rows),
            size_text(bytes)
        )
    })
}

/// The condition under which the estimate holds, as the end of a sentence. Only a pretrained text
/// network has one: its batches are only as wide as their longest text, so short texts need less.
fn text_length_caveat(spec: &Spec, columns: &[Column], rows: u64) -> &'static str {
    let has_texts = || {
        complete(spec, columns, rows)
            .data
            .is_some_and(|data| data.text.is_some())
    };
    if spec.tunes_language_model() {
        " for examples of up to 1,024 tokens"
    } else if spec.model.trains_body() && has_texts() {
        " if a text fills data.text.context"
    } else {
        ""
    }
}

/// Returns a warning if a trial may not fit into host memory.
///
/// - `worker_bytes`: the memory of the largest worker.
///
/// # Errors
/// No trial fits into `resources.memory`, or into the largest worker.
pub(super) fn check(
    spec: &Spec,
    columns: &[Column],
    rows: u64,
    worker_bytes: Option<u64>,
) -> Result<Option<String>, Problem> {
    // A model that trains on a GPU is not in host memory.
    if spec.resources.gpu != 0.0 {
        return Ok(None);
    }

    let limits = [
        spec.resources
            .memory
            .map(|bytes| (bytes, "resources.memory is")),
        worker_bytes.map(|bytes| (bytes, "the largest worker has")),
    ];
    let Some((bytes, limit_source)) = limits.into_iter().flatten().min() else {
        return Ok(None);
    };
    let Some((smallest, largest)) = memory(spec, columns, rows) else {
        return Ok(None);
    };

    let limit = format!("{limit_source} {}", size_text(bytes));
    if smallest.bytes_min > bytes {
        let message = format!(
            "{} weights with their gradients and optimiser state need {} on each worker, but {limit}; use a smaller model or more memory",
            smallest.parameters,
            size_text(smallest.bytes_min)
        );
        return Err(Problem::at_path("model", message));
    }

    let peak = (PEAK_FACTOR * largest.bytes_expected as f64) as u64;
    Ok((peak > bytes).then(|| {
        format!(
            "a trial may need up to {} of memory, but {limit}; more train.virtual_shards need less for the rows of a batch, but more for the gradients",
            size_text(peak)
        )
    }))
}

fn size_text(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, bits)| bytes >> bits > 0) {
        Some((unit, bits)) => format!("{:.1} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}
