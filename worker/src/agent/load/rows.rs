//! Decides which prepared rows of an attempt are downloaded up front, and how the remaining rows
//! are streamed in batches called pieces.

use bonfire_data::Order;
use bonfire_domain::dataset::{
    BlobRef, DatasetFile, Embedded, Encoding, Preparation, PreparedManifest, total_bytes,
};
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Spec;
use bonfire_domain::{Digest, Slot};
use bonfire_runtime::machine;
use bonfire_runtime::protocol::frames::{LocalBlob, LocalData, RemoteData};
use bonfire_runtime::protocol::specs::with_parameters;

use super::folds::lacking_class;
use super::pretrained::StoredPieces;
use super::{Loader, from_data_error, read_manifest};
use crate::agent::blobs::cache::{Cache, Pin, share_for_rows};
use crate::agent::blobs::fetcher::FetchError;
use crate::agent::blobs::on_cache;
use crate::agent::blobs::server::BlobServer;

/// Maximum size of a piece in memory, for all folds together. An attempt has two pieces at a time.
const PIECE_MEMORY_MAX: u64 = 64 << 20;

/// The maximum size of each fold's piece. The disk is only used if a shuffle window (the rows that
/// are shuffled together) does not fit into memory.
struct PieceLimits {
    memory_bytes: u64,
    disk_bytes: u64,
}

/// Which files are downloaded before the attempt begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Download {
    All,
    /// Only the files with validation and test rows.
    ValidationAndTest,
    None,
}

impl Download {
    fn files<'a>(
        self,
        manifests: impl IntoIterator<Item = &'a PreparedManifest>,
    ) -> Vec<DatasetFile> {
        let files = manifests.into_iter().flat_map(|manifest| {
            manifest.files().skip(match self {
                Download::All => 0,
                Download::ValidationAndTest => manifest.train.files.len(),
                Download::None => usize::MAX,
            })
        });
        files.copied().collect()
    }
}

impl Loader {
    /// Returns the rows of each fold, and the server from which the executor gets the rows that are
    /// not downloaded yet.
    pub(super) async fn load_rows(
        &self,
        order: &StartOrder,
        spec: &Spec,
        version: Digest,
        pins: &mut Vec<Pin>,
    ) -> Result<(Vec<LocalData>, Option<BlobServer>), AttemptEnd> {
        let spec =
            with_parameters(spec, order).map_err(|error| failed(Failure::Unusable, error))?;
        let preparation = Preparation::of(&spec, version)
            .ok_or_else(|| failed(Failure::Unusable, "the spec has no data"))?;
        let folds = preparation.folds();
        let mut texts = Vec::new();
        let mut manifests = Vec::new();

        for fold in &folds {
            let sweep = Some(order.id.trial.sweep);
            let json = self.prepared_manifest(fold, order.slot, sweep).await?;
            manifests.push(read_manifest(&json)?);
            texts.push(json);
        }

        if let Some(text) = lacking_class(&preparation.split, &manifests) {
            self.warner(order)("folds", text);
        }
        if spec.model.is_trees() {
            check_memory(&manifests, machine::memory())?;
        }

        let pretrained = match spec.model.network() {
            Some(network) if spec.model.trains_body() => {
                Some(self.fetch_network_file(network.weights, pins).await?.path)
            }
            _ => None,
        };

        // An attempt that continues from a checkpoint already has the source's weights.
        let mut source_files = Vec::new();
        if let (Some(source), None) = (&spec.continuation.source, &order.from) {
            for blob in [source.layout, source.weights] {
                source_files.push(self.fetch_network_file(blob, pins).await?);
            }
        }

        let has_lanes = |manifest: &PreparedManifest| Order::of(&spec, manifest).has_lanes();
        let members_divide_rows = order.members.len() > 1 && manifests.iter().any(has_lanes);
        let download = if members_divide_rows && !self.has_all_files(&manifests).await? {
            Download::None
        } else {
            self.decide_download(&manifests, pins).await?
        };

        let mut server = None;
        let mut remote = None;
        if download != Download::All {
            let PieceLimits {
                memory_bytes,
                disk_bytes,
            } = self.piece_limits(&spec, &manifests, pins).await?;
            let cached = if members_divide_rows {
                self.claim_chunks(&manifests, pins).await?
            } else {
                Vec::new()
            };
            remote = Some(RemoteData {
                cached,
                socket: server.insert(self.start_blob_server(None)?).socket.clone(),
                memory_bytes,
                disk_bytes,
                folder: self.host.spool.clone(),
            });
        }

        let mut data = Vec::new();
        for ((fold, manifest), json) in folds.iter().zip(&manifests).zip(texts) {
            let mut files = self
                .fetch_fold(fold, manifest, download, order.slot, pins)
                .await?;
            files.extend_from_slice(&source_files);
            data.push(LocalData {
                manifest: json.as_ref().clone(),
                files,
                remote: remote.clone(),
                pretrained: pretrained.clone(),
            });
        }

        Ok((data, server))
    }

    /// Whether nothing is left to download, as on the worker that has prepared the rows.
    async fn has_all_files(&self, manifests: &[PreparedManifest]) -> Result<bool, AttemptEnd> {
        let files = Download::All.files(manifests);
        let has_all = move |cache: &Cache| {
            files
                .iter()
                .all(|file| cache.path(file.blob.digest).exists())
        };
        on_cache(&self.fetcher.cache, has_all).await
    }

    /// Claims cache space for the chunks that a member downloads, so that later epochs and trials
    /// download only chunks that are new to the member. Returns the files that fit.
    async fn claim_chunks(
        &self,
        manifests: &[PreparedManifest],
        pins: &mut Vec<Pin>,
    ) -> Result<Vec<LocalBlob>, AttemptEnd> {
        // The validation and test rows gain most from caching, because a member reads the same ones
        // in each epoch.
        for download in [Download::All, Download::ValidationAndTest] {
            let files = download.files(manifests);
            if self.try_reserve_cache(&files, pins).await? {
                let blobs: Vec<BlobRef> = files.iter().map(|file| file.blob).collect();
                let local = blobs.iter().map(|blob| self.local_blob(*blob)).collect();
                on_cache(&self.fetcher.cache, move |cache| {
                    cache.create_chunk_files(&blobs)
                })
                .await?;
                return Ok(local);
            }
        }
        Ok(Vec::new())
    }

    async fn decide_download(
        &self,
        manifests: &[PreparedManifest],
        pins: &mut Vec<Pin>,
    ) -> Result<Download, AttemptEnd> {
        let cache = &self.fetcher.cache;
        let all = Download::All.files(manifests);
        if self.try_reserve_cache(&all, pins).await? {
            return Ok(Download::All);
        }

        // Without checksums, reading a piece means downloading whole files. That is so slow that it
        // is better to download all rows now, beyond the cache's limit, if the disk has space.
        if manifests
            .iter()
            .any(|manifest| manifest.checksums.is_empty())
            && total_bytes(&all) <= share_for_rows(on_cache(cache, Cache::available).await?)
        {
            return Ok(Download::All);
        }

        // Each evaluation reads the validation and test rows again, so cache them if most of the
        // space remains for the pieces.
        let evaluated = Download::ValidationAndTest.files(manifests);
        let is_small = total_bytes(&evaluated) <= on_cache(cache, Cache::capacity).await? / 4;
        if is_small && self.try_reserve_cache(&evaluated, pins).await? {
            Ok(Download::ValidationAndTest)
        } else {
            Ok(Download::None)
        }
    }

    /// Decides how large pieces may be, and reserves their disk space.
    async fn piece_limits(
        &self,
        spec: &Spec,
        manifests: &[PreparedManifest],
        pins: &mut Vec<Pin>,
    ) -> Result<PieceLimits, AttemptEnd> {
        let folds = manifests.len().max(1) as u64;
        let allowed = spec.resources.memory.map_or(u64::MAX, |bytes| bytes / 8);
        let memory = PIECE_MEMORY_MAX.min(allowed) / folds;
        let window_bytes = |manifest: &PreparedManifest| {
            Order::of(spec, manifest).window_rows() * u64::from(manifest.row_bytes)
        };
        let window = manifests.iter().map(window_bytes).max().unwrap_or(0);
        if window <= memory || spec.model.is_trees() {
            return Ok(PieceLimits {
                memory_bytes: memory,
                disk_bytes: 0,
            });
        }

        let reserve = move |cache: &Cache| cache.reserve(2 * folds * window);
        let (reserved, pin) = on_cache(&self.fetcher.cache, reserve).await?;
        pins.push(pin);
        Ok(PieceLimits {
            memory_bytes: memory,
            disk_bytes: reserved / (2 * folds),
        })
    }

    /// Downloads files of a fold. If the fleet has lost any of them, the data is prepared again,
    /// which produces the same files.
    pub(super) async fn fetch_fold(
        &self,
        fold: &Preparation,
        manifest: &PreparedManifest,
        download: Download,
        slot: Slot,
        pins: &mut Vec<Pin>,
    ) -> Result<Vec<LocalBlob>, AttemptEnd> {
        let missing_blobs = || self.missing_blobs.lock();
        let files = download.files([manifest]);
        if !manifest
            .blobs()
            .any(|blob| missing_blobs().contains(&blob.digest))
        {
            match self.fetch_files(files.clone(), pins).await {
                Err(FetchError::Gone { .. }) => {}
                fetched => return fetched.map_err(from_data_error),
            }
        }

        self.prepare(fold, slot, StoredPieces::Ignore).await?;
        for blob in manifest.blobs() {
            missing_blobs().remove(&blob.digest);
        }

        let fetched = self.fetch_files(files, pins).await;
        fetched.map_err(|error| match error {
            FetchError::Gone { .. } if fold.computes_features() => {
                let text = format!(
                    "{error}; it has features that another kind of processor or GPU computed: resume on such a worker, \
                     or delete the dataset and submit the spec again"
                );
                failed(Failure::DamagedData, text)
            }
            error => from_data_error(error),
        })
    }
}

/// Rejects a tree model whose training rows cannot fit into `memory` bytes. `memory` is 0 if it is
/// unknown. Trees need at least 4 bytes for each value.
fn check_memory(manifests: &[PreparedManifest], memory: u64) -> Result<(), AttemptEnd> {
    let width = |encoding: &Encoding| encoding.embedded().map_or(1, Embedded::width) as u64;
    let values = manifests
        .iter()
        .map(|manifest| manifest.train.rows * manifest.encodings.iter().map(width).sum::<u64>());
    let bytes = 4 * values.sum::<u64>();
    if bytes <= memory || memory == 0 {
        return Ok(());
    }

    let needed = bytes.div_ceil(1 << 20);
    let memory = memory >> 20;
    let text = format!(
        "trees keep all training rows in memory, which needs at least {needed} MiB, but this worker has {memory} MiB; \
         use fewer rows or columns, or a network such as model.kind: mlp"
    );
    Err(failed(Failure::OutOfMemory, text))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn trees_are_refused_if_their_rows_exceed_the_memory() {
        let digest = Digest::of(b"");
        let column = json!({ "kind": "bytes", "column": "a" });
        let manifest = json!({
            "key": digest, "version": digest, "input": { "features": 2 }, "output": "next_byte", "row_bytes": 12,
            "train": { "rows": 1 << 20, "files": [] }, "valid": { "rows": 1, "files": [] }, "encodings": [column, column],
        });
        let manifests = [serde_json::from_value(manifest).unwrap()];
        assert_eq!(check_memory(&manifests, 8 << 20), Ok(()));
        let text = check_memory(&manifests, 7 << 20).unwrap_err().to_string();
        assert!(
            text.contains("at least 8 MiB, but this worker has 7 MiB"),
            "{text}"
        );
    }
}
