//! Unpacks `data.files` or `inputs` into a folder in the cache, which trials share, in sequence or
//! concurrently. The fleet stores such files in *packs*: blobs that hold the bytes of many files.
//!
//! The folder is read-only, and a trial that finds the folder unused first verifies it. But
//! permissions do not stop root. So if the worker runs as root, each concurrent trial gets its own
//! copy, as long as the cache has space.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bonfire_data::files::Unpacker;
use bonfire_domain::dataset::{BlobRef, DatasetFile};
use bonfire_domain::messages::order::{Activity, StartOrder};
use bonfire_domain::model::fault::AttemptEnd;
use bonfire_domain::{Digest, TrialId};
use bonfire_runtime::protocol::ends::io_failure;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::{Sources, seal};
use crate::agent::blobs::cache::{Cache, Pin};
use crate::agent::blobs::fetcher::{BlobFetcher, FetchError};
use crate::agent::blobs::on_cache;
use crate::agent::load::{Loader, Stage, from_data_error};
use crate::agent::proxy::files::Source;

/// The most disk space that a file needs in addition to its content: the rest of its last block.
pub(super) const FILE_OVERHEAD_BYTES: u64 = 4_096;
/// The number of packs that are downloaded in one batch, before they are unpacked and can be
/// deleted.
pub(super) const PACKS_AT_A_TIME: usize = 8;

/// The folder copies that attempts use, by the key of their sources and the number of the copy.
pub(super) type FolderUsers = Mutex<BTreeMap<(Digest, u32), Weak<FolderCopy>>>;

/// The lock for creating and verifying the copies of one set of sources. Blocking threads hold a
/// clone of the lock, because they keep running if the attempt ends.
pub(super) type FolderGuard = Arc<OwnedMutexGuard<()>>;

/// Keeps a folder in the cache.
pub struct FolderUse(Arc<FolderCopy>);

pub(super) struct FolderCopy {
    entry: PathBuf,
    /// The first trial that uses this copy.
    trial: TrialId,
    _pins: Vec<Pin>,
}

/// What a folder is made of.
pub(super) struct FolderPlan<'a> {
    /// The name of the setting in the spec.
    pub setting: &'static str,
    /// What to do if the folder is too large for a worker.
    pub remedy: &'static str,
    pub key: Digest,
    pub bytes: u64,
    pub blobs: &'a [DatasetFile],
}

impl FolderUse {
    pub(super) fn path(&self) -> PathBuf {
        seal::files_in(&self.0.entry)
    }
}

impl Loader {
    pub(super) async fn use_data_folder(
        &self,
        order: &StartOrder,
        sources: &Sources,
        guard: FolderGuard,
    ) -> Result<FolderUse, AttemptEnd> {
        let plan = FolderPlan {
            setting: "data.files",
            remedy: "set data.stream: true and read them with bonfire.Dataset",
            key: sources.key,
            bytes: sources
                .trees
                .iter()
                .map(|source| source.tree.bytes + source.tree.files * FILE_OVERHEAD_BYTES)
                .sum(),
            blobs: &sources.blobs,
        };

        let guard = &guard;
        self.use_folder(order, plan, guard, |entry, keeps_packs| async move {
            self.unpack(sources, &entry, keeps_packs, guard).await
        })
        .await
    }

    /// Reuses or builds a folder in the cache. `fill` builds the folder. Its arguments are the new
    /// cache entry, and whether the downloaded blobs may stay cached.
    pub(super) async fn use_folder<F: Future<Output = Result<(), AttemptEnd>>>(
        &self,
        order: &StartOrder,
        plan: FolderPlan<'_>,
        guard: &FolderGuard,
        fill: impl FnOnce(PathBuf, bool) -> F,
    ) -> Result<FolderUse, AttemptEnd> {
        let FolderPlan {
            setting,
            remedy,
            key,
            bytes,
            blobs,
        } = plan;
        let users = || self.files.folders.lock();

        let trial = order.id.trial;
        let copies_in_use: BTreeMap<u32, Arc<FolderCopy>> = users()
            .range((key, 0)..=(key, u32::MAX))
            .filter_map(|((_, number), copy)| Some((*number, copy.upgrade()?)))
            .collect();
        // The worker has created the spool folder, so the folder's owner is the worker's user.
        let is_root = self
            .host
            .spool
            .metadata()
            .is_ok_and(|spool| spool.uid() == 0);
        if let Some(copy) = copies_in_use
            .values()
            .find(|copy| copy.trial == trial || !is_root)
        {
            return Ok(FolderUse(Arc::clone(copy)));
        }

        let number = (0..u32::MAX)
            .find(|number| !copies_in_use.contains_key(number))
            .unwrap_or(0);
        let folder_blob = BlobRef {
            digest: Digest::of(&[&key.0[..], &number.to_le_bytes()].concat()),
            bytes,
        };
        let mut pins = vec![self.fetcher.cache.pin([folder_blob.digest])];
        // If the packs fit too, they stay cached, so that another copy needs no download.
        let folder = DatasetFile {
            blob: folder_blob,
            rows: 0,
        };
        let keeps_packs = self
            .try_reserve_cache(&[blobs, &[folder]].concat(), &mut pins)
            .await?;
        // The other trials' copies are released here, so that the cache can evict them during the
        // download below.
        if let Some(copy) = copies_in_use.into_values().next()
            && !keeps_packs
        {
            let text = format!(
                "trials that run at the same time share the folder of {setting}, and can change its files because their worker runs as root: \
                        start it as another user, raise its cache_bytes_max to make room for copies, or {remedy}"
            );
            self.warner(order)("data-files-shared", text);
            return Ok(FolderUse(copy));
        }

        let fits = keeps_packs || self.try_reserve_cache(&[folder], &mut pins).await?;
        let source = blobs.first().map_or(key, |file| file.blob.digest);
        let entry = self.fetcher.cache.derived_path(folder_blob.digest, source);
        let is_intact = self
            .run_locked(guard, &entry, |_, entry| Ok(seal::is_intact(entry)))
            .await?;
        if !is_intact {
            if !fits {
                self.check_disk(folder_blob.bytes, remedy).await?;
                let text = format!(
                    "{setting} needs {} MiB on each worker, which exceeds the limit of a cache (cache_bytes_max), so other sweeps download it again; \
                     to download only what is read there, {remedy}",
                    folder_blob.bytes.div_ceil(1 << 20)
                );
                self.warner(order)("data-files-large", text);
            }

            self.run_locked(guard, &entry, move |cache, entry| {
                cache.create_folder(entry, folder_blob.bytes)
            })
            .await?;
            fill(entry.clone(), keeps_packs).await?;
            self.run_locked(guard, &entry, |_, entry| seal::seal(entry))
                .await?;
        }

        let copy = Arc::new(FolderCopy {
            entry,
            trial,
            _pins: pins,
        });
        let mut users = users();
        users.retain(|_, copy| copy.strong_count() > 0);
        users.insert((key, number), Arc::downgrade(&copy));
        Ok(FolderUse(copy))
    }

    /// Runs `work` on a cache entry on a blocking thread, which holds `guard` until `work` returns.
    pub(super) async fn run_locked<T: Send + 'static>(
        &self,
        guard: &FolderGuard,
        entry: &Path,
        work: impl FnOnce(&Cache, &Path) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, AttemptEnd> {
        let guard = Arc::clone(guard);
        let entry = entry.to_owned();
        on_cache(&self.fetcher.cache, move |cache| {
            let _guard = guard;
            work(cache, &entry)
        })
        .await?
        .map_err(io_failure("cannot unpack data.files or inputs"))
    }

    /// Downloads blobs into the cache concurrently. `verifies`: whether to also check the content
    /// of blobs that are already cached.
    pub(super) async fn fetch_with_progress(
        &self,
        blobs: Vec<BlobRef>,
        stage: &Arc<Stage>,
        verifies: bool,
    ) -> Result<(), FetchError> {
        let fetch = |fetcher: BlobFetcher, blob: BlobRef| {
            let count = stage.counter();
            let fetcher = fetcher.with_progress(count.clone());
            async move {
                fetcher
                    .fetch(blob, verifies)
                    .await
                    .map(|()| count(blob.bytes))
            }
        };
        self.fetcher.transfer_all(blobs, fetch).await.map(drop)
    }

    /// Downloads and unpacks the sources. The next packs are downloaded while the previous packs
    /// are unpacked.
    async fn unpack(
        &self,
        sources: &Sources,
        entry: &Path,
        keeps_packs: bool,
        guard: &FolderGuard,
    ) -> Result<(), AttemptEnd> {
        let (in_place, indexes): (Vec<_>, Vec<_>) = self
            .indexes(sources)
            .await?
            .into_iter()
            .partition(|source| source.place.is_some());

        for source in in_place {
            self.copy_from_place(source, entry, guard).await?;
        }

        let packs: Vec<BlobRef> = indexes
            .iter()
            .flat_map(|source| source.index.packs())
            .map(|pack| pack.blob)
            .collect();
        let total = packs.iter().map(|pack| pack.bytes).sum();
        let stage = Arc::new(self.progress.begin(Activity::DownloadingData, total));

        let (sender, mut fetched) = tokio::sync::mpsc::channel(1);
        let unpacking = self.run_locked(guard, entry, move |cache, entry| {
            let packs = std::iter::from_fn(|| fetched.blocking_recv());
            unpack_all(cache, &indexes, &seal::files_in(entry), packs, keeps_packs)
        });

        let downloading = async move {
            for packs in packs.chunks(PACKS_AT_A_TIME) {
                let pins: Vec<_> = packs
                    .iter()
                    .map(|pack| self.fetcher.cache.pin([pack.digest]))
                    .collect();
                self.fetch_with_progress(packs.to_vec(), &stage, false)
                    .await
                    .map_err(from_data_error)?;
                for pin in pins {
                    // Sending only fails if unpacking has failed, and that error is the one to
                    // report.
                    if sender.send(pin).await.is_err() {
                        return Ok(());
                    }
                }
            }
            Ok::<_, AttemptEnd>(())
        };

        let (downloaded, unpacked) = tokio::join!(downloading, unpacking);
        downloaded.and(unpacked)
    }
}

/// - `fetched`: yields a pin for each pack of the indexes, as soon as the pack is in the cache.
fn unpack_all(
    cache: &Cache,
    indexes: &[Source],
    into: &Path,
    mut fetched: impl Iterator<Item = Pin>,
    keeps_packs: bool,
) -> std::io::Result<()> {
    for Source { folder, index, .. } in indexes {
        let folder = into.join(folder);
        std::fs::create_dir_all(&folder)?;
        let unpacker = Unpacker::new(index, &folder).map_err(std::io::Error::other)?;
        for (number, pack) in index.packs().iter().enumerate() {
            let pin = fetched.next().ok_or(std::io::ErrorKind::Interrupted)?;
            let mut file = File::open(cache.path(pack.blob.digest))?;
            unpacker
                .unpack(number, &mut file)
                .map_err(std::io::Error::other)?;
            drop(pin);
            if !keeps_packs {
                cache.delete(&[pack.blob.digest]);
            }
        }
    }
    Ok(())
}
