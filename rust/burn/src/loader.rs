//! A data loader that can begin anywhere in an epoch, and gives a worker only its virtual shards.

mod pass;

use std::any::Any;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bonfire_trial::{Batch, Order, Result, Trial};
use burn::data::dataloader::batcher::Batcher;
use burn::data::dataloader::{DataLoader, DataLoaderIterator};
use burn::data::dataset::Dataset;
use burn::data::dataset::transform::PartialDataset;
use burn::tensor::Device;

pub(crate) use self::pass::draw_random_bits;
use self::pass::{EpochIterator, ShardLoader};
use crate::FileDataset;

/// Replaces burn's builder, and has the same methods. The batches do not depend on the number or the speed of the threads.
///
/// ```no_run
/// use burn::data::{dataloader::batcher::Batcher, dataset::InMemDataset};
/// use burn::prelude::*;
///
/// struct Stack;
///
/// impl Batcher<f32, Tensor<1>> for Stack {
///     fn batch(&self, items: Vec<f32>, device: &Device) -> Tensor<1> {
///         Tensor::from_floats(&items[..], device)
///     }
/// }
///
/// let loader = bonfire_burn::DataLoaderBuilder::new(Stack).batch_size(2).shuffle(1).build(InMemDataset::new(vec![1.0, 2.0, 3.0]));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct DataLoaderBuilder<I, O> {
    batcher: Arc<dyn Batcher<I, O>>,
    options: LoaderOptions,
}

/// The settings that a [`DataLoaderBuilder`] collects.
#[derive(Clone, Default)]
struct LoaderOptions {
    batch_size: Option<usize>,
    shuffle: Option<u64>,
    threads: usize,
    device: Option<Device>,
}

impl<I: Clone + Send + Sync + 'static, O: Send + 'static> DataLoaderBuilder<I, O> {
    /// Begins with batches of one item, in the order of the dataset, and without threads.
    ///
    /// ```no_run
    /// # fn example(batcher: impl burn::data::dataloader::batcher::Batcher<f32, burn::Tensor<1>> + 'static) {
    /// let builder = bonfire_burn::DataLoaderBuilder::new(batcher);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn new(batcher: impl Batcher<I, O> + 'static) -> Self {
        DataLoaderBuilder {
            batcher: Arc::new(batcher),
            options: LoaderOptions::default(),
        }
    }

    /// The items of a step, on all workers together.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.batch_size(64);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn batch_size(mut self, batch_size: usize) -> Self {
        self.options.batch_size = Some(batch_size);
        self
    }

    /// Shuffles the items for each epoch, by this seed and by `train.seed`. The seed must be the same at each start of the program.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.shuffle(42);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn shuffle(mut self, seed: u64) -> Self {
        self.options.shuffle = Some(seed);
        self
    }

    /// The number of threads that load ahead. A Learner uses none if the dataset or the batcher draws random tensors.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.num_workers(4);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn num_workers(mut self, threads: usize) -> Self {
        self.options.threads = threads;
        self
    }

    /// The device that the batcher gets. A Learner chooses the model's device.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.set_device(burn::tensor::Device::default());
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn set_device(mut self, device: Device) -> Self {
        self.options.device = Some(device);
        self
    }

    /// Makes the loader. Outside [`launch_trial`](crate::LaunchTrial::launch_trial), each worker gets [`Order::whole_batches`].
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let loader = builder.build(burn::data::dataset::InMemDataset::new(vec![1.0, 2.0]));
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn build(self, dataset: impl Dataset<I> + 'static) -> Arc<dyn DataLoader<O>> {
        let batch_size = self.options.batch_size.unwrap_or(1);
        let order = match (&dataset as &dyn Any).downcast_ref::<FileDataset<I>>() {
            Some(dataset) => dataset.files.order(batch_size),
            None => Order::new(dataset.len(), batch_size),
        };
        let order = self.options.shuffle.into_iter().fold(order, Order::shuffle);
        self.with_order(Arc::new(dataset), order)
    }

    fn with_order(self, dataset: Arc<dyn Dataset<I>>, order: Order) -> Arc<dyn DataLoader<O>> {
        let items = Arc::clone(&dataset);
        let batcher = Arc::clone(&self.batcher);
        let device = self.options.device.clone().unwrap_or_default();
        let load = move |rows, device: &Device| Ok(batcher.batch(items.get_many(rows)?, device));
        let source = ShardLoader::new(Arc::new(load), device, self.options.threads);
        Arc::new(ResumableLoader {
            builder: self,
            dataset,
            order,
            source,
            next_epoch: AtomicUsize::new(1),
        })
    }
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

/// A loader's response to a [`EpochRequest`]: the batches that the loader will yield, and the seed that shuffles the rows.
pub(crate) struct EpochResponse {
    pub batches: Result<Arc<[Batch]>>,
    pub shuffle: Option<u64>,
}

// burn hands the loop a `dyn DataLoader`, which can neither be downcast nor be given arguments. These cells carry the request and the
// response through one call of `iter`.
thread_local! {
    static REQUEST: Cell<Option<EpochRequest>> = const { Cell::new(None) };
    static RESPONSE: Cell<Option<EpochResponse>> = const { Cell::new(None) };
}

/// The iterator has an input for each shard of the response. Only the loaders of this crate respond.
pub(crate) fn request<O>(
    loader: &dyn DataLoader<O>,
    request: EpochRequest,
) -> (Box<dyn DataLoaderIterator<O> + '_>, Option<EpochResponse>) {
    REQUEST.set(Some(request));
    let inputs = loader.iter();
    REQUEST.take();
    (inputs, RESPONSE.take())
}

/// The data loader that [`DataLoaderBuilder`] builds.
struct ResumableLoader<I, O> {
    builder: DataLoaderBuilder<I, O>,
    dataset: Arc<dyn Dataset<I>>,
    order: Order,
    source: ShardLoader<O>,
    /// For passes without a request.
    next_epoch: AtomicUsize,
}

impl<I, O> ResumableLoader<I, O> {
    fn builder(&self) -> DataLoaderBuilder<I, O> {
        DataLoaderBuilder {
            batcher: Arc::clone(&self.builder.batcher),
            options: self.builder.options.clone(),
        }
    }

    fn batches(&self, request: EpochRequest) -> Result<Arc<[Batch]>> {
        let trial = Trial::current()?;
        let mut batches = match request.rows_done {
            Some(rows_done) => self.order.batches(trial, request.epoch, rows_done)?,
            None => self.order.whole_batches(trial, request.epoch)?,
        };
        for shard in batches.iter_mut().flat_map(|batch| &mut batch.shards) {
            shard.seed ^= request.seed;
        }
        Ok(batches.into())
    }
}

impl<I: Clone + Send + Sync + 'static, O: Send + 'static> DataLoader<O> for ResumableLoader<I, O> {
    fn iter<'a>(&'a self) -> Box<dyn DataLoaderIterator<O> + 'a> {
        let request = REQUEST.take();
        let batches = self.batches(request.unwrap_or_else(|| EpochRequest {
            epoch: self.next_epoch.fetch_add(1, Ordering::Relaxed),
            rows_done: None,
            seed: 0,
        }));
        if request.is_some() {
            RESPONSE.set(Some(EpochResponse {
                batches: batches.clone(),
                shuffle: self.builder.options.shuffle,
            }));
        }
        Box::new(EpochIterator::new(
            &self.source,
            batches,
            self.num_items(),
            request.is_some(),
        ))
    }

    fn num_items(&self) -> usize {
        self.dataset.len()
    }

    fn to_device(&self, device: &Device) -> Arc<dyn DataLoader<O>> {
        let builder = self.builder().set_device(device.clone());
        builder.with_order(Arc::clone(&self.dataset), self.order.clone())
    }

    fn slice(&self, start: usize, end: usize) -> Arc<dyn DataLoader<O>> {
        self.builder()
            .build(PartialDataset::new(Arc::clone(&self.dataset), start, end))
    }
}
