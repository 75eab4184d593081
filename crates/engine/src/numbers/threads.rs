//! The threads that compute. Their number can change between two steps.
//!
//! A step has hundreds of parallel loops, and many are shorter than the time to wake a thread. So
//! the training thread is itself a member of a rayon pool, and the other members, the helpers, poll
//! for work. Loops in burn use the same pool.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use rayon::{ThreadBuilder, ThreadPool, ThreadPoolBuilder, Yield};

/// A thread without work polls this long before it begins to sleep.
const POLLING_MAX: Duration = Duration::from_millis(1);
/// A thread then sleeps for its idle time divided by this number, so a short gap causes a short
/// delay.
const SLEEP_DIVISOR: u32 = 8;
const SLEEP_MAX: Duration = Duration::from_millis(20);

thread_local! {
    /// In each member of a pool: the number of members that may compute.
    static ACTIVE: OnceCell<Arc<AtomicUsize>> = const { OnceCell::new() };
    /// In the training thread: its pool. rayon never lets a thread leave its pool.
    static POOL: RefCell<Option<Pool>> = const { RefCell::new(None) };
}

struct Pool {
    _rayon: ThreadPool,
    active: Arc<AtomicUsize>,
    helpers: Vec<Thread>,
    /// Helpers start when they are first needed, because a worker has a process for each core.
    unstarted: VecDeque<ThreadBuilder>,
}

/// The number of threads with which the calling thread computes.
pub fn threads() -> usize {
    ACTIVE
        .with(|active| active.get().map(|count| count.load(Ordering::Relaxed)))
        .unwrap_or_else(rayon::current_num_threads)
}

/// Lets the calling thread compute with `count` threads, itself included. It gets fewer if the
/// system starts no more threads.
///
/// - `count_max`: the limit for all later calls. Only the first call of a thread sets the limit.
pub fn set_threads(count: usize, count_max: usize) {
    POOL.with_borrow_mut(|pool| {
        if pool.is_none() {
            *pool = Pool::new(count_max.max(1));
        }
        if let Some(pool) = pool {
            pool.activate(count);
        }
    });
}

impl Pool {
    /// `None` if the calling thread belongs to another pool.
    fn new(size: usize) -> Option<Pool> {
        let active = Arc::new(AtomicUsize::new(1));
        let for_helpers = Arc::clone(&active);
        let mut unstarted = VecDeque::new();
        let rayon = ThreadPoolBuilder::new()
            .num_threads(size)
            .use_current_thread()
            .start_handler(move |index| help(index, &for_helpers))
            .spawn_handler(|helper| {
                unstarted.push_back(helper);
                Ok(())
            })
            .build()
            .ok()?;

        ACTIVE.with(|own| own.set(Arc::clone(&active))).ok()?;
        Some(Pool {
            _rayon: rayon,
            active,
            helpers: Vec::new(),
            unstarted,
        })
    }

    fn activate(&mut self, count: usize) {
        while self.helpers.len() + 1 < count
            && let Some(helper) = self.unstarted.pop_front()
        {
            let builder = thread::Builder::new().name("compute".to_owned());
            match builder.spawn(|| helper.run()) {
                Ok(started) => self.helpers.push(started.thread().clone()),
                Err(_) => self.unstarted.clear(),
            }
        }

        let count = count.clamp(1, self.helpers.len() + 1);
        self.active.store(count, Ordering::Relaxed);
        self.helpers[..count - 1].iter().for_each(Thread::unpark);
    }
}

/// The life of a helper. This replaces rayon's own loop, which cannot leave a member out.
fn help(index: usize, active: &Arc<AtomicUsize>) {
    ACTIVE.with(|own| _ = own.get_or_init(|| Arc::clone(active)));
    loop {
        work_while(|| index < active.load(Ordering::Relaxed), wait_for_work);
        thread::park();
    }
}

/// Runs tasks of the pool. Without a task, calls `wait` with the idle time, and ends if `wait`
/// returns false.
fn work_while(condition: impl Fn() -> bool, wait: impl Fn(Duration) -> bool) {
    let mut idle_since = None;
    while condition() {
        if rayon::yield_now() == Some(Yield::Executed) {
            idle_since = None;
        } else if !wait(idle_since.get_or_insert_with(Instant::now).elapsed()) {
            return;
        }
    }
}

fn wait_for_work(idle: Duration) -> bool {
    if !poll_briefly(idle) {
        thread::park_timeout(SLEEP_MAX.min(idle / SLEEP_DIVISOR));
    }
    true
}

/// Yields the core, so that polling does not delay the data loader or another process.
fn poll_briefly(idle: Duration) -> bool {
    thread::yield_now();
    idle < POLLING_MAX
}

/// Calls `work` with each task on all threads. Returns the results in order.
pub(crate) fn map<I: Send, T: Send>(
    tasks: impl ExactSizeIterator<Item = I>,
    work: &(dyn Fn(I) -> T + Sync),
) -> Vec<T> {
    if tasks.len() <= 1 || threads() == 1 {
        return tasks.map(work).collect();
    }

    let mut slots: Vec<Slot<I, T>> = tasks
        .map(|task| Slot {
            task: Some(task),
            result: None,
        })
        .collect();
    fill(&mut slots, work);
    slots.into_iter().filter_map(|slot| slot.result).collect()
}

struct Slot<I, T> {
    task: Option<I>,
    result: Option<T>,
}

/// Halving gives a thread mostly the same rows in consecutive loops, so the rows are in its cache.
fn fill<I: Send, T: Send>(slots: &mut [Slot<I, T>], work: &(dyn Fn(I) -> T + Sync)) {
    if let [slot] = slots {
        slot.result = slot.task.take().map(work);
        return;
    }
    let (first, second) = slots.split_at_mut(slots.len() / 2);
    join(&mut || fill(first, work), &mut || fill(second, work));
}

/// Like `rayon::join`, which would go to sleep after some microseconds of waiting for `second`.
fn join(first: &mut (dyn FnMut() + Send), second: &mut (dyn FnMut() + Send)) {
    let is_done = AtomicBool::new(false);
    rayon::join(
        || {
            first();
            work_while(|| !is_done.load(Ordering::Relaxed), poll_briefly);
        },
        || {
            second();
            is_done.store(true, Ordering::Relaxed);
        },
    );
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::sync::Barrier;

    use rayon::prelude::*;

    use super::*;

    #[test]
    fn all_active_threads_compute() {
        for count in [1, 3, 8, 2, 1, 5] {
            set_threads(count, 8);
            // This only ends if so many threads work at once.
            let barrier = Barrier::new(count);
            let seen = map(0..count, &|_| {
                barrier.wait();
                threads()
            });
            assert_eq!(seen, vec![count; count]);
        }
    }

    #[test]
    fn loops_of_libraries_use_no_other_threads() {
        set_threads(2, 8);
        let used: HashSet<_> = (0..10_000)
            .into_par_iter()
            .map(|_| rayon::current_thread_index())
            .collect();
        assert!(used.is_subset(&[Some(0), Some(1)].into()), "{used:?}");
    }

    #[test]
    fn a_panic_reaches_the_caller() {
        set_threads(3, 3);
        let failed = std::panic::catch_unwind(|| map(0..9, &|task| assert_ne!(task, 7)));
        assert!(failed.is_err());
        assert_eq!(map(0..3, &|task| task), [0, 1, 2]);
    }
}
