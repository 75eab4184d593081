//! Names the device on which a sweep's built-in model trains.

use bonfire_client::{Error, documents, text};
use bonfire_domain::placement::{CPU, GpuSupport, trains_on_gpu};
use bonfire_domain::spec::Spec;
use bonfire_domain::view::{FleetDocument, QueueDocument};
use bonfire_proto::client::Fleet;

/// The line for a built-in model that has not asked for a GPU. Programs choose their own devices.
pub fn describe_cpu(spec: &Spec) -> Option<&'static str> {
    let is_built_in = spec.program.is_none() && !spec.is_external();
    (is_built_in && !trains_on_gpu(spec)).then_some("training on the CPU")
}

/// Whether a sweep trains a built-in model on GPUs.
pub(super) async fn uses_gpus(fleet: &Fleet, sweep: &str) -> bool {
    let spec = documents::spec(fleet, sweep).await;
    spec.is_ok_and(|spec| trains_on_gpu(&spec))
}

/// The line for the GPU of a running trial of a sweep. `None` if no trial runs on a GPU.
pub(super) async fn describe_gpu(fleet: &Fleet, sweep: &str) -> Result<Option<String>, Error> {
    let queue: QueueDocument = documents::get(fleet, "/v1/queue").await?;
    let prefix = format!("{sweep}/");
    let mut running = queue.running.iter();
    let Some(entry) = running.find(|entry| entry.trial.starts_with(&prefix)) else {
        return Ok(None);
    };
    let Some(device) = entry.devices.iter().find(|device| *device != CPU) else {
        return Ok(None);
    };

    let document: FleetDocument = documents::get(fleet, documents::FLEET).await?;
    let numerics = document
        .workers
        .iter()
        .filter(|worker| worker.worker == entry.worker)
        .find_map(|worker| GpuSupport::from_labels(&worker.labels, device).numerics);
    Ok(numerics.map(|numerics| {
        let line = format!(
            "{} is training on {device} of {}: {numerics}",
            entry.trial, entry.worker
        );
        text::visible(&line)
    }))
}
