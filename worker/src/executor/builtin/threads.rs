//! Sets the number of threads of a built-in model. Besides the cores of its own slots, the model
//! may borrow cores that its worker lends. It does so only if no other process uses these cores,
//! the trial's memory limit allows more threads, and the steps get faster.

mod tuner;

use std::time::Duration;

use bonfire_engine::{set_threads, threads};
use bonfire_runtime::executor::trial::Trial;
use bonfire_runtime::machine::cpu_load::CpuTimes;
use bonfire_runtime::machine::process::memory;
use bonfire_runtime::protocol::frames::Threads;

use tuner::Tuner;

/// The kernel counts idle time in ticks of 10 ms, so a shorter measurement would say little.
const MEASUREMENT_MIN: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct ThreadControl {
    tuner: Option<Tuner>,
    /// The start of the current measurement. `None` while the worker lends nothing.
    measurement_start: Option<CpuTimes>,
    /// The most threads that the last measurement allows.
    allowed_threads: usize,
}

impl ThreadControl {
    /// Must be called before the model is built.
    pub fn start(trial: &Trial<'_>) -> ThreadControl {
        let Threads::Elastic { own, worker_cores } = trial.begin.threads else {
            return ThreadControl::default();
        };
        set_threads(own, worker_cores);
        ThreadControl {
            tuner: Some(Tuner::new(own)),
            measurement_start: CpuTimes::read(),
            allowed_threads: own,
        }
    }

    /// Makes the tuner start with all cores, for a model whose steps would take seconds on one
    /// thread.
    pub fn start_with_all_cores(&mut self) {
        if let Some(tuner) = &mut self.tuner {
            *tuner = Tuner::new(usize::MAX);
        }
    }

    /// Must be called before each step.
    pub fn adjust(&mut self, trial: &Trial<'_>) {
        self.set(trial, Tuner::threads);
    }

    /// Must be called before each batch of an evaluation. Evaluations use the fastest known number
    /// of threads, and never try out another number.
    pub fn adjust_for_evaluation(&mut self, trial: &Trial<'_>) {
        self.set(trial, |tuner, limit| tuner.fastest(limit));
    }

    /// Takes all allowed threads, for work that is done only once and so cannot be tuned.
    pub fn use_all_allowed(&mut self, trial: &Trial<'_>) {
        // The memory that this work needs is not known before the work has run.
        if trial.spec.resources.memory.is_none() {
            self.set(trial, |_, limit| limit);
        }
    }

    /// Records for how long a step has computed.
    pub fn record(&mut self, computing: Duration) {
        if let Some(tuner) = &mut self.tuner {
            tuner.record(computing.as_secs_f64());
        }
    }

    fn set(&mut self, trial: &Trial<'_>, choose: fn(&mut Tuner, usize) -> usize) {
        let Threads::Elastic { own, worker_cores } = trial.begin.threads else {
            return;
        };

        let borrowable_cores = trial.inbox.lent_cores();
        if borrowable_cores == 0 {
            self.measurement_start = None;
            self.allowed_threads = own;
        } else if self
            .measurement_start
            .is_none_or(|times| times.at.elapsed() >= MEASUREMENT_MIN)
        {
            self.measure(trial.spec.resources.memory);
        }

        if let Some(tuner) = &mut self.tuner {
            let limit = self.allowed_threads.clamp(own, own + borrowable_cores);
            set_threads(choose(tuner, limit), worker_cores);
        }
    }

    fn measure(&mut self, memory_max: Option<u64>) {
        let earlier = std::mem::replace(&mut self.measurement_start, CpuTimes::read());
        let (Some(earlier), Some(now)) = (earlier, self.measurement_start) else {
            return;
        };
        self.allowed_threads = now.free_cores_since(&earlier);

        if let Some(bytes_max) = memory_max {
            let used = memory::used(std::process::id()).unwrap_or(bytes_max);
            self.allowed_threads =
                self.allowed_threads
                    .min(threads_within_memory(threads(), used, bytes_max));
        }
    }
}

impl Drop for ThreadControl {
    /// Goes back to one thread, because the threads of an idle executor must not poll for work.
    fn drop(&mut self) {
        if self.tuner.is_some() {
            set_threads(1, 1);
        }
    }
}

/// The most threads that the memory limit allows, assuming that twice as many threads need at most
/// twice the memory. 0 near the limit, so that the trial borrows no threads.
fn threads_within_memory(threads: usize, used_bytes: u64, bytes_max: u64) -> usize {
    if used_bytes <= bytes_max / 2 {
        2 * threads
    } else if used_bytes <= bytes_max / 4 * 3 {
        threads
    } else {
        0
    }
}

#[test]
fn threads_only_grow_far_below_the_memory_limit() {
    let found = [50, 51, 75, 76].map(|used| threads_within_memory(4, used, 100));
    assert_eq!(found, [8, 4, 4, 0]);
}
