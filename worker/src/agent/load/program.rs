//! Downloads what a user's program needs.

use std::path::Path;

use bonfire_domain::dataset::{BlobRef, total_bytes};
use bonfire_domain::messages::order::{Activity, StartOrder};
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::{Program, Spec, SweepKind};
use bonfire_runtime::protocol::frames::{LocalBlob, LocalProgram};
use bonfire_runtime::protocol::spool::metrics_file;

use super::{Loader, from_data_error};
use crate::agent::blobs::cache::{Cache, Pin};
use crate::agent::blobs::on_cache;
use crate::agent::proxy::Proxy;

/// A disk with fewer available bytes than this counts as temporarily full, and attempts wait for
/// space.
const AVAILABLE_MIN: u64 = 256 << 10;

impl Loader {
    /// Downloads the files of a program and of its dataset.
    pub(super) async fn load_program(
        &self,
        order: &StartOrder,
        program: &Program,
        pins: &mut Vec<Pin>,
    ) -> Result<LocalProgram, AttemptEnd> {
        if !self.host.runs_programs {
            let text = "this worker runs only built-in models: it was started with --no-programs or `programs = false`";
            return Err(failed(Failure::Unusable, text));
        }

        let archive = self.fetch_optional(program.archive, pins).await?;
        let image = self.fetch_optional(program.image_file, pins).await?;
        let data = match order.dataset {
            Some(version) => {
                let (_, files) = self.dataset(version).await?;
                if !self.try_reserve_cache(&files, pins).await? {
                    let remedy = "let the program read its data from where it is stored";
                    self.check_disk(total_bytes(&files), remedy).await?;
                }
                self.fetch_files(files, pins)
                    .await
                    .map_err(from_data_error)?
            }
            None => Vec::new(),
        };

        let metrics_file = metrics_file(&self.spool_of(order));
        let secrets = bonfire_launch::secrets::secrets_of_program(program);
        let register = |proxy: &Proxy| {
            let is_job = Spec::from_canonical(&order.spec).is_ok_and(|spec| {
                matches!(spec.kind(), SweepKind::RetrainingTask | SweepKind::HandOver)
            });
            proxy.add_trial(order, self.host.worker, metrics_file, is_job, &secrets)
        };
        let mlflow_variables = self.host.proxy.as_ref().map(register).transpose();
        let mut variables = mlflow_variables
            .map_err(|error| failed(Failure::Io, error))?
            .unwrap_or_default();

        let host = self.host.address.for_coordinator().await;
        variables.push(("BONFIRE_HOST".to_owned(), host));
        if let Some(ports) = self.host.ports {
            variables.push(("BONFIRE_PORTS".to_owned(), ports.to_string()));
        }
        if self.host.encrypts {
            variables.push(("BONFIRE_ENCRYPTED".to_owned(), "1".to_owned()));
        }
        let worker_dir = self.host.spool.parent().unwrap_or(Path::new("")).to_owned();

        Ok(LocalProgram {
            archive,
            data,
            worker_dir,
            mlflow_variables: variables,
            secrets,
            account: program.account.clone(),
            image,
            ..LocalProgram::default()
        })
    }

    /// Rejects a dataset that would fill the disk. A dataset is allowed to exceed the cache's
    /// limit, so only the disk's space counts.
    pub(super) async fn check_disk(&self, bytes: u64, remedy: &str) -> Result<(), AttemptEnd> {
        let available = on_cache(&self.fetcher.cache, Cache::available).await?;
        if bytes <= available || available < AVAILABLE_MIN {
            return Ok(());
        }

        let needed = bytes.div_ceil(1 << 20);
        let available = available >> 20;
        let text = format!(
            "a program gets its whole dataset as files, but the dataset has {needed} MiB, and this worker's disk has room for {available} MiB; \
             use a worker with a larger disk (resources.labels), or {remedy}"
        );
        Err(failed(Failure::Unusable, text))
    }

    async fn fetch_optional(
        &self,
        blob: Option<BlobRef>,
        pins: &mut Vec<Pin>,
    ) -> Result<Option<LocalBlob>, AttemptEnd> {
        let Some(blob) = blob else {
            return Ok(None);
        };
        pins.push(self.fetcher.cache.pin([blob.digest]));
        self.download(Activity::DownloadingFiles, &[blob])
            .await
            .map_err(|error| failed(Failure::Io, error))?;
        Ok(Some(self.local_blob(blob)))
    }
}
