//! Provides the `data.files` of a program: as a folder, or with `data.stream` through the worker's
//! local proxy, from which the program reads files on demand.

mod folder;
mod in_place;
mod inputs;
mod seal;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bonfire_data::files::{Fence, Index};
use bonfire_domain::Digest;
use bonfire_domain::dataset::{DatasetFile, DatasetManifest, FileTree};
use bonfire_domain::messages::order::StartOrder;
use bonfire_domain::model::fault::{AttemptEnd, Failure, failed};
use bonfire_domain::spec::Program;
use bonfire_runtime::protocol::ends::damaged_dataset;
use bonfire_runtime::protocol::frames::LocalProgram;
use parking_lot::Mutex;

use self::folder::{FolderUse, FolderUsers};
use super::{Loader, LoaderRequest, from_data_error};
use crate::agent::blobs::cache::Cache;
use crate::agent::blobs::fetcher::BlobFetcher;
use crate::agent::blobs::in_place::{DatasetLocation, blame_dataset};
use crate::agent::blobs::on_cache;
use crate::agent::blobs::pieces::{RangeCache, RangeReader};
use crate::agent::proxy::files::{FileStream, Source, Tree, Warn};

/// The program can read its files until this value is dropped.
pub enum DataFiles {
    Folder { _use: FolderUse },
    Stream { _stream: Arc<FileStream> },
}

/// The state for data files that the attempts on this worker share.
pub(super) struct SharedFiles {
    pieces: Arc<RangeCache>,
    /// The file trees in use, by the key of their sources.
    trees: Mutex<BTreeMap<Digest, Weak<Tree>>>,
    folders: FolderUsers,
}

/// The entries of `data.files`.
struct Sources {
    /// This key is the same for all specs that give their programs the same files.
    key: Digest,
    trees: Vec<SourceTree>,
    /// All blobs that the fleet stores for these entries.
    blobs: Vec<DatasetFile>,
}

/// An entry of `data.files`.
struct SourceTree {
    /// The entry's subfolder. Empty if the entry has none.
    folder: String,
    tree: FileTree,
    /// Set if the dataset is in place: its files stay at their source, and were not uploaded.
    place: Option<Arc<DatasetLocation>>,
}

impl SharedFiles {
    pub(super) fn new(fetcher: BlobFetcher) -> SharedFiles {
        SharedFiles {
            pieces: Arc::new(RangeCache::new(fetcher)),
            trees: Mutex::default(),
            folders: FolderUsers::default(),
        }
    }
}

impl Loader {
    /// Makes the program's data files available, and records their location in `local`. Returns
    /// `None` if the program has no data files.
    pub(super) async fn load_data_files(
        &self,
        order: &StartOrder,
        program: &Program,
        local: &mut LocalProgram,
    ) -> Result<Option<DataFiles>, AttemptEnd> {
        if program.data_files.is_empty() {
            return Ok(None);
        }

        let sources = self.sources(program).await?;
        // If several attempts start together, only the first does the work.
        let guard = self
            .fetcher
            .cache
            .transfer_lock(sources.key)
            .lock_owned()
            .await;

        if !program.streams {
            let folder_use = self
                .use_data_folder(order, &sources, Arc::new(guard))
                .await?;
            local.data_folder = Some(folder_use.path());
            return Ok(Some(DataFiles::Folder { _use: folder_use }));
        }

        let tree = self.tree(&sources).await?;
        let reader = RangeReader::new(Arc::clone(&self.files.pieces), tree.clone());
        let capacity = on_cache(&self.fetcher.cache, Cache::capacity).await?;
        let stream = Arc::new(FileStream::new(tree, reader, capacity, self.warner(order)));
        let address = self
            .host
            .proxy
            .as_ref()
            .map(|proxy| proxy.add_stream(&stream));
        local.data_address = address
            .transpose()
            .map_err(|error| failed(Failure::Io, error))?;
        Ok(Some(DataFiles::Stream { _stream: stream }))
    }

    async fn sources(&self, program: &Program) -> Result<Sources, AttemptEnd> {
        let mut key = Vec::new();
        let mut trees = Vec::new();
        let mut blobs = Vec::new();
        for source in program.file_sources() {
            let unusable = || {
                failed(
                    Failure::Unusable,
                    format!("{} is no dataset of files", source.key()),
                )
            };
            let version = source.version().ok_or_else(unusable)?;
            let (text, files) = self.dataset(version).await?;
            let manifest =
                serde_json::from_str::<DatasetManifest>(&text).map_err(|_| unusable())?;
            let tree = manifest.tree.ok_or_else(unusable)?;
            let place = self.place(&manifest.source, &tree).await?;
            trees.push(SourceTree {
                folder: source.folder.to_owned(),
                tree,
                place,
            });
            key.extend(source.folder.bytes().chain(*b"/").chain(version.0));
            blobs.extend(files);
        }

        Ok(Sources {
            key: Digest::of(&key),
            trees,
            blobs,
        })
    }

    /// The location of an in-place dataset. The coordinator is asked again for each attempt,
    /// because the operator may have withdrawn access to the location.
    async fn place(
        &self,
        source: &str,
        tree: &FileTree,
    ) -> Result<Option<Arc<DatasetLocation>>, AttemptEnd> {
        let (Some(root), Some(index)) = (
            tree.place.clone(),
            tree.index.first().map(|blob| blob.digest),
        ) else {
            return Ok(None);
        };

        let allowed_places = self
            .fetcher
            .call(
                |coordinator| async move { coordinator.blobs.check_in_place_source(source).await },
            )
            .await
            .map_err(blame_dataset)
            .map_err(from_data_error)?;
        let fence = on_cache(&self.fetcher.cache, |_| Fence::new(allowed_places)).await?;
        Ok(Some(Arc::new(DatasetLocation { root, fence, index })))
    }

    async fn tree(&self, sources: &Sources) -> Result<Arc<Tree>, AttemptEnd> {
        let trees = || self.files.trees.lock();
        if let Some(tree) = trees().get(&sources.key).and_then(Weak::upgrade) {
            return Ok(tree);
        }

        let indexes = self.indexes(sources).await?;
        let tree = Arc::new(on_cache(&self.fetcher.cache, |_| Tree::new(indexes)).await?);
        let mut trees = trees();
        trees.retain(|_, tree| tree.strong_count() > 0);
        trees.insert(sources.key, Arc::downgrade(&tree));
        Ok(tree)
    }

    async fn indexes(&self, sources: &Sources) -> Result<Vec<Source>, AttemptEnd> {
        let mut indexes = Vec::new();
        for SourceTree {
            folder,
            tree,
            place,
        } in &sources.trees
        {
            let parts: Vec<_> = tree
                .index
                .iter()
                .map(|&blob| DatasetFile { blob, rows: 0 })
                .collect();
            let mut pins = Vec::new();
            let parts = self
                .fetch_files(parts, &mut pins)
                .await
                .map_err(from_data_error)?;

            let read = move |_: &Cache| -> Result<Index, AttemptEnd> {
                let mut index = Index::default();
                for part in parts {
                    let bytes =
                        std::fs::read(part.path).map_err(|error| failed(Failure::Io, error))?;
                    index.add_part(&bytes).map_err(damaged_dataset)?;
                }
                Ok(index)
            };
            let index = on_cache(&self.fetcher.cache, read).await??;
            indexes.push(Source {
                folder: folder.clone(),
                index,
                place: place.clone(),
            });
        }
        Ok(indexes)
    }

    /// Returns a callback that logs a warning, and shows it on the attempt's sweep.
    pub(super) fn warner(&self, order: &StartOrder) -> Warn {
        let agent = self.agent.clone();
        let slot = order.slot;
        let id = order.id;
        Box::new(move |topic, text| {
            tracing::warn!(slot = slot.0, "{text}");
            let agent = agent.clone();
            let topic = topic.to_owned();
            // Fails only if the agent has ended.
            tokio::spawn(async move {
                agent
                    .send(LoaderRequest::Warn {
                        slot,
                        id,
                        topic,
                        text,
                    })
                    .await
                    .ok()
            });
        })
    }
}
