//! Loads the shards of an epoch ahead, and returns them in their order.

use std::collections::VecDeque;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, OnceLock};
use std::thread;

use bonfire_trial::{Batch, Error};
use burn::data::dataloader::{DataLoaderIterator, Progress};
use burn::data::dataset::DatasetError;
use burn::tensor::{Device, Distribution, Tensor};
use serde::{Deserialize, Serialize};

use super::request::EpochResponse;

/// Shards that each thread loads ahead.
const PREFETCH_SHARDS: usize = 2;

/// The model's input for one shard, or the dataset's error.
type LoadResult<O> = Result<O, DatasetError>;
/// Reads rows from the dataset, and batches them on a device.
type LoadFn<O> = Arc<dyn Fn(ShardRows, &Device) -> LoadResult<O> + Send + Sync>;
/// The rows that a thread must load, and the channel for the result.
type LoadRequest<O> = (ShardRows, Sender<LoadResult<O>>);

/// The rows of a shard, and the seed of its pass over the model.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ShardRows {
    pub rows: Vec<usize>,
    pub seed: u64,
}

impl ShardRows {
    /// The pass over the model uses the shard's seed unchanged, and must get different numbers.
    pub(super) fn loading_seed(&self) -> u64 {
        !self.seed
    }
}

/// Loads shards, directly or on threads. Lasts from one epoch to the next.
pub(super) struct ShardLoader<O> {
    load: LoadFn<O>,
    device: Device,
    threads: usize,
    /// One queue for each thread. The threads are reused, because burn keeps a GPU stream for each
    /// thread that it has ever seen.
    queues: OnceLock<Vec<Sender<LoadRequest<O>>>>,
    /// Whether loading takes random numbers from burn's generator, which all threads share with the
    /// model.
    uses_generator: OnceLock<bool>,
}

impl<O: Send + 'static> ShardLoader<O> {
    pub fn new(load: LoadFn<O>, device: Device, threads: usize) -> ShardLoader<O> {
        ShardLoader {
            load,
            device,
            threads,
            queues: OnceLock::new(),
            uses_generator: OnceLock::new(),
        }
    }

    fn start_thread(&self) -> Sender<LoadRequest<O>> {
        let (queue, jobs) = mpsc::channel::<LoadRequest<O>>();
        let load = Arc::clone(&self.load);
        let device = self.device.clone();
        thread::spawn(move || {
            for (rows, result) in jobs {
                // The pass may have ended early.
                let _ = result.send(load(rows, &device));
            }
        });
        queue
    }

    /// Loads with a seed that only depends on the shard. The first call finds out whether seeding
    /// is necessary.
    fn load_seeded(&self, shard: ShardRows) -> LoadResult<O> {
        let seed = shard.loading_seed();
        self.device.seed(seed);
        let loaded = (self.load)(shard, &self.device);
        self.uses_generator.get_or_init(|| {
            let after_loading = draw_random_bits(&self.device);
            self.device.seed(seed);
            let uses_generator = draw_random_bits(&self.device) != after_loading;
            if uses_generator && self.threads > 0 {
                eprintln!("the dataset or the batcher draws random tensors, so the loader uses no threads, which would draw in any order");
            }
            uses_generator
        });
        loaded
    }
}

/// The next random bits of a device's generator, whose state cannot be read.
pub(crate) fn draw_random_bits(device: &Device) -> u64 {
    let numbers = Tensor::<1>::random([4], Distribution::Default, device).into_data();
    numbers.iter::<f32>().fold(0, |bits: u64, number| {
        bits.rotate_left(16) ^ u64::from(number.to_bits())
    })
}

/// One pass over a dataset, which yields the model's input for each shard.
pub(super) struct EpochIterator<'a, O> {
    source: &'a ShardLoader<O>,
    /// Whether the caller seeds burn's generator before each use, so that this iterator may seed
    /// the generator, too.
    may_seed: bool,
    error: Option<Error>,
    /// Here and below, each shard comes with the end of its batch.
    waiting: Box<dyn Iterator<Item = (ShardRows, usize)>>,
    loading: VecDeque<(Receiver<LoadResult<O>>, usize)>,
    jobs: usize,
    progress: Progress,
}

impl<'a, O: Send + 'static> EpochIterator<'a, O> {
    pub fn of_epoch(
        source: &'a ShardLoader<O>,
        plan: Result<EpochResponse, Error>,
        may_seed: bool,
    ) -> Self {
        let mut inputs = EpochIterator::empty(source, may_seed);
        match plan {
            Ok(EpochResponse { batches, rows, .. }) => {
                inputs.progress.items_total = rows;
                inputs.waiting = Box::new((0..batches.len()).flat_map(move |step| {
                    let Batch {
                        shards, positions, ..
                    } = batches[step].clone();
                    let shards = shards.into_iter().map(|shard| ShardRows {
                        rows: shard.rows,
                        seed: shard.seed,
                    });
                    shards.map(move |shard| (shard, positions.end))
                }));
            }
            Err(error) => inputs.error = Some(error),
        }
        inputs
    }

    pub fn of_shard(source: &'a ShardLoader<O>, shard: ShardRows) -> Self {
        EpochIterator {
            waiting: Box::new(std::iter::once((shard, 0))),
            ..EpochIterator::empty(source, true)
        }
    }

    fn empty(source: &'a ShardLoader<O>, may_seed: bool) -> Self {
        EpochIterator {
            source,
            may_seed,
            error: None,
            waiting: Box::new(std::iter::empty()),
            loading: VecDeque::new(),
            jobs: 0,
            progress: Progress::new(0, 0, Some("items".to_owned())),
        }
    }

    fn next_from_threads(&mut self) -> Option<(LoadResult<O>, usize)> {
        let source = self.source;
        let queues = source
            .queues
            .get_or_init(|| (0..source.threads).map(|_| source.start_thread()).collect());
        for (shard, batch_end) in self
            .waiting
            .by_ref()
            .take(PREFETCH_SHARDS * queues.len() - self.loading.len())
        {
            let (sender, result) = mpsc::channel();
            // If the thread has panicked, the result never comes, which is reported below.
            let _ = queues[self.jobs % queues.len()].send((shard, sender));
            self.loading.push_back((result, batch_end));
            self.jobs += 1;
        }
        let (result, batch_end) = self.loading.pop_front()?;
        let panicked = |_| {
            Err(DatasetError::new(Error::new(
                "the dataset or the batcher has panicked",
            )))
        };
        Some((result.recv().unwrap_or_else(panicked), batch_end))
    }
}

impl<O: Send + 'static> Iterator for EpochIterator<'_, O> {
    type Item = LoadResult<O>;

    fn next(&mut self) -> Option<LoadResult<O>> {
        if let Some(error) = self.error.take() {
            return Some(Err(DatasetError::new(error)));
        }
        let source = self.source;
        let (loaded, batch_end) = if self.may_seed && source.uses_generator.get() != Some(&false) {
            self.waiting
                .next()
                .map(|(shard, batch_end)| (source.load_seeded(shard), batch_end))?
        } else if source.threads == 0 {
            self.waiting
                .next()
                .map(|(shard, batch_end)| ((source.load)(shard, &source.device), batch_end))?
        } else {
            self.next_from_threads()?
        };
        self.progress.items_processed = batch_end;
        Some(loaded)
    }
}

impl<O: Send + 'static> DataLoaderIterator<O> for EpochIterator<'_, O> {
    fn progress(&self) -> Progress {
        self.progress.clone()
    }
}
