//! How a training loop talks to a loader of this crate.
//!
//! burn hands the loop a `dyn DataLoader`, which can neither be downcast nor be given arguments,
//! and which may be the user's wrapper around our loader. So cells carry a request and its response
//! through one call of the loader.

use std::cell::Cell;
use std::sync::Arc;

use bonfire_trial::{Batch, Error, Result};
use burn::data::dataloader::{DataLoader, DataLoaderIterator};

use super::{LoaderHandle, ShardRows};

thread_local! {
    pub(super) static REQUEST: Cell<Option<LoaderRequest>> = const { Cell::new(None) };
    pub(super) static RESPONSE: Cell<Option<Result<EpochResponse>>> = const { Cell::new(None) };
    /// Each loader adds its handle, while there is a list.
    pub(super) static HANDLES: Cell<Option<Vec<Arc<LoaderHandle>>>> = const { Cell::new(None) };
}

pub(super) enum LoaderRequest {
    Epoch(EpochRequest),
    Shard(ShardRows),
}

/// The epoch, or the rest of an epoch, that the training loop asks a loader for.
#[derive(Clone, Copy)]
pub(crate) struct EpochRequest {
    pub epoch: usize,
    /// For training, the rows of the epoch that are done. `None` asks for whole batches.
    pub rows_done: Option<usize>,
    /// Is mixed into the seeds of the shards.
    pub seed: u64,
}

/// A loader's response to an [`EpochRequest`].
#[derive(Clone)]
pub(crate) struct EpochResponse {
    /// The batches that the loader will yield.
    pub batches: Arc<[Batch]>,
    /// The rows of the whole epoch.
    pub rows: usize,
    /// What `num_items` of the loader returns.
    pub items: usize,
    pub shuffle: Option<u64>,
    /// See [`LoaderHandle::hash_of_batches`].
    pub hash_of_batches: u64,
}

/// The iterator has an input for each shard of the response. Only the loaders of this crate
/// respond.
pub(crate) fn request<O>(
    loader: &dyn DataLoader<O>,
    request: EpochRequest,
) -> (
    Box<dyn DataLoaderIterator<O> + '_>,
    Option<Result<EpochResponse>>,
) {
    REQUEST.set(Some(LoaderRequest::Epoch(request)));
    let inputs = loader.iter();
    REQUEST.take();
    (inputs, RESPONSE.take())
}

/// The model's input for these rows.
pub(crate) fn load_shard<O>(loader: &dyn DataLoader<O>, shard: ShardRows) -> Result<O> {
    REQUEST.set(Some(LoaderRequest::Shard(shard)));
    let mut inputs = loader.iter();
    REQUEST.take();
    next_input(&mut *inputs)
}

pub(crate) fn next_input<O>(inputs: &mut dyn DataLoaderIterator<O>) -> Result<O> {
    let input = inputs
        .next()
        .ok_or_else(|| Error::new("the loader for training has left out batches"))?;
    input.map_err(Error::new)
}

/// `None` for another crate's loader. This asks through `num_items`, because `iter` would advance
/// the shuffle of burn's loader.
pub(crate) fn handle_of<O>(loader: &dyn DataLoader<O>) -> Option<Arc<LoaderHandle>> {
    HANDLES.set(Some(Vec::new()));
    loader.num_items();
    HANDLES.take()?.pop()
}
