//! Admission: the check of a spec before it is accepted. This module collects the datasets'
//! manifests and the workers of this fleet, and calls [`bonfire_domain::admission`] with them.

use bonfire_domain::Digest;
use bonfire_domain::admission::{Admitted, KnownData, Stage, Workers, data_files_problems};
use bonfire_domain::dataset::{DatasetManifest, parse_version};
use bonfire_domain::placement::smallest_gpu;
use bonfire_domain::spec::{Problem, Separate, Spec};
use itertools::Itertools;
use tokio::task::spawn_blocking;

use crate::app::{App, AppError};
use crate::controllers::pools::PoolsHandle;

/// Checks a spec before a command with that spec is proposed. The inner error lists all problems of
/// the spec.
///
/// - `dataset`: the version of the spec's training rows. If there is no such version, the command
///   is refused when it is applied.
pub(crate) async fn admit(
    app: &App,
    pools: &PoolsHandle,
    spec: Spec,
    stage: Stage,
    dataset: Option<Digest>,
) -> Result<Result<Admitted, Vec<Problem>>, AppError> {
    let has_pools = !pools.documents().is_empty();

    let read = app.read_local(move |view| {
        let workers = view.cluster.workers().map(|worker| &worker.info);
        // Workers that were lost or have left count too, because they may come back.
        let absent_workers = view
            .leader
            .iter()
            .flat_map(|leader| leader.absent_workers(view.cluster));
        let infos: Vec<_> = workers.chain(absent_workers).collect();
        let sizes = infos
            .iter()
            .map(|info| (info.memory, info.numerics.as_str()));
        let gpus = infos
            .iter()
            .filter_map(|info| smallest_gpu(&spec, &info.labels, info.memory, &info.slots));
        let workers = Workers::new(sizes, has_pools).with_gpus(gpus);

        let text = |version: Option<Digest>| view.cluster.library().version_text(version?);
        let separate = spec
            .data
            .as_ref()
            .map(|data| data.separate())
            .unwrap_or_default();
        let [valid, test] = [separate.valid, separate.test].map(|one| one.and_then(parse_version));
        let manifests = [dataset, valid, test].map(|version| text(version).map(str::to_owned));
        let problems = data_files_problems(&spec, view.cluster.library());
        (spec, problems, manifests, workers)
    });
    let (spec, problems, manifests, workers) = read.await?;

    if !problems.is_empty() {
        return Ok(Err(problems));
    }

    // The check runs on a blocking thread, because it takes seconds for a wide table.
    let admitted = spawn_blocking(move || {
        let parse = |text: Option<String>| serde_json::from_str::<DatasetManifest>(&text?).ok();
        let [training, valid, test] = manifests.map(parse);
        let separate = Separate { valid, test };
        let data = training
            .as_ref()
            .map(|training| KnownData::of(training, separate.as_ref()));
        bonfire_domain::admission::admit(&spec, &stage, data, &workers)
    });

    match admitted.await {
        Ok(admitted) => Ok(admitted),
        // A spec with impossible values, such as a batch size of zero, can cause a panic. Clients
        // refuse such specs, so this one has bypassed their check.
        Err(error) if error.is_panic() => {
            let message = "the spec has impossible values: check it with bonfire validate";
            Ok(Err(vec![Problem::at_path("", message)]))
        }
        Err(_) => Err(AppError::Stopping),
    }
}

/// Formats problems, one per line.
pub(crate) fn describe(problems: &[Problem]) -> String {
    problems.iter().join("\n")
}
