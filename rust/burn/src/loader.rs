//! A data loader that can begin anywhere in an epoch, and gives a worker only its virtual shards.

mod handle;
mod pass;
mod request;
mod resumable;

use std::fmt::Debug;
use std::ops::Deref;
use std::sync::Arc;

use burn::data::dataloader::DataLoader;
use burn::data::dataloader::batcher::Batcher;
use burn::data::dataset::Dataset;
use burn::tensor::Device;

pub(crate) use self::handle::{LoaderHandle, RowRecord};
pub(crate) use self::pass::{ShardRows, draw_random_bits};
pub(crate) use self::request::{EpochRequest, handle_of, load_shard, next_input, request};
use self::resumable::{LoaderOptions, ResumableLoader};
use crate::fingerprint::Fingerprint;

/// Replaces burn's builder, and has the same methods. The batches do not depend on the number or
/// the speed of the threads.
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
pub struct DataLoaderBuilder<I, O>(UncheckedBuilder<I, O>);

/// Has the method `build` for items without `Debug`, whose rows cannot be checked. The compiler
/// finds the method through `Deref`.
pub struct UncheckedBuilder<I, O> {
    batcher: Arc<dyn Batcher<I, O>>,
    options: LoaderOptions,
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
        DataLoaderBuilder(UncheckedBuilder {
            batcher: Arc::new(batcher),
            options: LoaderOptions::default(),
        })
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
        self.0.options.batch_size = Some(batch_size);
        self
    }

    /// Shuffles the items for each epoch, by this seed and by `train.seed`. The seed must be the
    /// same at each start of the program.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.shuffle(42);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn shuffle(mut self, seed: u64) -> Self {
        self.0.options.shuffle = Some(seed);
        self
    }

    /// Gives each epoch `count` items, drawn with replacement. Unlike burn's `SamplerDataset`, this
    /// continues exactly after a restart.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.sample(25_000);
    /// # }
    /// ```
    #[must_use]
    pub fn sample(mut self, count: usize) -> Self {
        self.0.options.sample = Some(count);
        self
    }

    /// Batches of your own making, such as buckets by length, in place of `batch_size` and
    /// `sample`. `make` returns the rows of each batch of an epoch. The result must only depend on
    /// the two arguments: the number of the epoch from 1, and a seed for that epoch.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>, rows_by_length: Vec<usize>) {
    /// let builder = builder.batches(move |_epoch, _seed| rows_by_length.chunks(32).map(Vec::from).collect());
    /// # }
    /// ```
    #[must_use]
    pub fn batches(
        mut self,
        make: impl Fn(usize, u64) -> Vec<Vec<usize>> + Send + Sync + 'static,
    ) -> Self {
        self.0.options.make_batches = Some(Arc::new(make));
        self
    }

    /// The number of threads that load ahead. A Learner uses none if the dataset or the batcher
    /// draws random tensors.
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let builder = builder.num_workers(4);
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn num_workers(mut self, threads: usize) -> Self {
        self.0.options.threads = threads;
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
        self.0.options.device = Some(device);
        self
    }
}

impl<I: Clone + Debug + Send + Sync + 'static, O: Send + 'static> DataLoaderBuilder<I, O> {
    /// Makes the loader. Its method `iter` gives each worker
    /// [`bonfire_trial::Order::whole_batches`].
    ///
    /// ```no_run
    /// # fn example(builder: bonfire_burn::DataLoaderBuilder<f32, burn::Tensor<1>>) {
    /// let loader = builder.build(burn::data::dataset::InMemDataset::new(vec![1.0, 2.0]));
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn build(self, dataset: impl Dataset<I> + 'static) -> Arc<dyn DataLoader<O>> {
        ResumableLoader::build(
            dataset,
            self.0.batcher,
            self.0.options,
            Some(Fingerprint::of_item),
        )
    }
}

impl<I: Clone + Send + Sync + 'static, O: Send + 'static> UncheckedBuilder<I, O> {
    pub fn build(&self, dataset: impl Dataset<I> + 'static) -> Arc<dyn DataLoader<O>> {
        ResumableLoader::build(
            dataset,
            Arc::clone(&self.batcher),
            self.options.clone(),
            None,
        )
    }
}

#[doc(hidden)]
impl<I, O> Deref for DataLoaderBuilder<I, O> {
    type Target = UncheckedBuilder<I, O>;

    fn deref(&self) -> &UncheckedBuilder<I, O> {
        &self.0
    }
}
