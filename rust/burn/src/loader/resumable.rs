//! The data loader that the builder builds.

use std::any::Any;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bonfire_trial::{Error, Order};
use burn::data::dataloader::batcher::Batcher;
use burn::data::dataloader::{DataLoader, DataLoaderIterator};
use burn::data::dataset::Dataset;
use burn::data::dataset::transform::PartialDataset;
use burn::tensor::Device;

use super::handle::{FingerprintFn, LoaderHandle, fingerprints_of};
use super::pass::{EpochIterator, ShardLoader, ShardRows};
use super::request::{EpochRequest, HANDLES, LoaderRequest, REQUEST, RESPONSE};
use crate::FileDataset;

/// Returns the rows of each batch for an epoch and a seed.
type MakeBatchesFn = dyn Fn(usize, u64) -> Vec<Vec<usize>> + Send + Sync;

/// The settings that the builder collects.
#[derive(Clone, Default)]
pub(super) struct LoaderOptions {
    pub batch_size: Option<usize>,
    pub shuffle: Option<u64>,
    pub sample: Option<usize>,
    pub make_batches: Option<Arc<MakeBatchesFn>>,
    pub threads: usize,
    pub device: Option<Device>,
}

pub(super) struct ResumableLoader<I, O> {
    items: ItemSource<I>,
    batcher: Arc<dyn Batcher<I, O>>,
    handle: Arc<LoaderHandle>,
    source: ShardLoader<O>,
}

/// A dataset, and what was known of its type.
#[derive(Clone)]
struct ItemSource<I> {
    dataset: Arc<dyn Dataset<I>>,
    fingerprint: FingerprintFn<I>,
    order: Order,
    has_files: bool,
}

impl<I: Clone + Send + Sync + 'static, O: Send + 'static> ResumableLoader<I, O> {
    pub fn build(
        dataset: impl Dataset<I> + 'static,
        batcher: Arc<dyn Batcher<I, O>>,
        options: LoaderOptions,
        fingerprint: FingerprintFn<I>,
    ) -> Arc<dyn DataLoader<O>> {
        let batch_size = options.batch_size.unwrap_or(1);
        let files = (&dataset as &dyn Any).downcast_ref::<FileDataset<I>>();
        let order = match (options.sample, files) {
            (Some(count), _) => Order::sampled(dataset.len(), count, batch_size),
            (None, Some(dataset)) => dataset.files.order(batch_size),
            (None, None) => Order::new(dataset.len(), batch_size),
        };
        let items = ItemSource {
            order: options.shuffle.into_iter().fold(order, Order::shuffle),
            has_files: files.is_some(),
            dataset: Arc::new(dataset),
            fingerprint,
        };
        Arc::new(ResumableLoader::new(items, batcher, options))
    }

    fn new(items: ItemSource<I>, batcher: Arc<dyn Batcher<I, O>>, options: LoaderOptions) -> Self {
        let fingerprint = items.fingerprint;
        let dataset = Arc::clone(&items.dataset);
        let read = move |rows| {
            Ok(fingerprints_of(
                &dataset.get_many(rows).map_err(Error::new)?,
                fingerprint,
            ))
        };

        let handle = Arc::new(LoaderHandle {
            device: options.device.clone().unwrap_or_default(),
            options,
            order: items.order.clone(),
            read: Box::new(read),
            recording: Mutex::default(),
            dataset_rows: items.dataset.len(),
            has_files: items.has_files,
            next_epoch: AtomicUsize::new(1),
        });

        let load = {
            let dataset = Arc::clone(&items.dataset);
            let batcher = Arc::clone(&batcher);
            let handle = Arc::clone(&handle);
            move |shard: ShardRows, device: &Device| {
                let items = dataset.get_many(shard.rows.clone())?;
                handle.note_loaded(shard, &items, fingerprint);
                Ok(batcher.batch(items, device))
            }
        };

        let source = ShardLoader::new(
            Arc::new(load),
            handle.device.clone(),
            handle.options.threads,
        );

        ResumableLoader {
            items,
            batcher,
            handle,
            source,
        }
    }
}

impl<I: Clone + Send + Sync + 'static, O: Send + 'static> DataLoader<O> for ResumableLoader<I, O> {
    fn iter<'a>(&'a self) -> Box<dyn DataLoaderIterator<O> + 'a> {
        Box::new(match REQUEST.take() {
            Some(LoaderRequest::Shard(shard)) => EpochIterator::of_shard(&self.source, shard),
            Some(LoaderRequest::Epoch(request)) => {
                let plan = self.handle.plan(request);
                RESPONSE.set(Some(plan.clone()));
                EpochIterator::of_epoch(&self.source, plan, true)
            }
            None => {
                let plan = self.handle.plan(EpochRequest {
                    epoch: self.handle.next_epoch.fetch_add(1, Ordering::Relaxed),
                    rows_done: None,
                    seed: 0,
                });
                EpochIterator::of_epoch(&self.source, plan, false)
            }
        })
    }

    fn num_items(&self) -> usize {
        if let Some(mut handles) = HANDLES.take() {
            handles.push(Arc::clone(&self.handle));
            HANDLES.set(Some(handles));
        }
        self.handle.order.rows()
    }

    fn to_device(&self, device: &Device) -> Arc<dyn DataLoader<O>> {
        let options = LoaderOptions {
            device: Some(device.clone()),
            ..self.handle.options.clone()
        };
        Arc::new(ResumableLoader::new(
            self.items.clone(),
            Arc::clone(&self.batcher),
            options,
        ))
    }

    /// burn's strategies for several devices give each device a slice.
    fn slice(&self, start: usize, end: usize) -> Arc<dyn DataLoader<O>> {
        let mut options = self.handle.options.clone();
        let items = self.num_items().max(1);
        let mut rows = 0..self.handle.dataset_rows;
        if let Some(make) = options.make_batches.take() {
            options.make_batches = Some(Arc::new(move |epoch, seed| {
                let all = make(epoch, seed);
                all[start * all.len() / items..end * all.len() / items].to_vec()
            }));
        } else if options.sample.is_some() {
            options.sample = Some(end - start);
            options.shuffle = Some(options.shuffle.unwrap_or(0) ^ start as u64);
        } else {
            rows = start..end;
        }
        let part = PartialDataset::new(Arc::clone(&self.items.dataset), rows.start, rows.end);
        ResumableLoader::build(
            part,
            Arc::clone(&self.batcher),
            options,
            self.items.fingerprint,
        )
    }
}
