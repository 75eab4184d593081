//! Tracks an attempt's progress with downloading and preparing its data, for heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bonfire_domain::AttemptId;
use bonfire_domain::messages::order::{Activity, Loading};
use parking_lot::Mutex;

/// An attempt reports no progress until it has been loading for this long.
const SHOWN_AFTER: Duration = Duration::from_millis(500);

/// How far an activity has got.
#[derive(Clone, Copy)]
pub struct StageStatus {
    pub activity: Activity,
    pub done: u64,
    /// 0 if the total is unknown.
    pub total: u64,
}

impl StageStatus {
    pub fn new(activity: Activity, done: u64, total: u64) -> StageStatus {
        StageStatus {
            activity,
            done,
            total,
        }
    }
}

/// The progress of one attempt. Cheap to clone.
#[derive(Clone)]
pub struct LoadProgress(Arc<Mutex<LoadingState>>);

struct LoadingState {
    /// The running stages, in the order in which they began. Only the first stage is shown, because
    /// the later stages are parts of it.
    stages: BTreeMap<u64, StageStatus>,
    next_stage: u64,
    began: Instant,
    last_change: Instant,
}

/// An activity that is reported until this value is dropped.
pub struct Stage {
    progress: LoadProgress,
    number: u64,
}

impl Default for LoadProgress {
    fn default() -> LoadProgress {
        LoadProgress(Arc::new(Mutex::new(LoadingState {
            stages: BTreeMap::new(),
            next_stage: 0,
            began: Instant::now(),
            last_change: Instant::now(),
        })))
    }
}

impl LoadProgress {
    /// Begins a stage.
    ///
    /// - `total`: in the unit of the activity; 0 if it is not known.
    pub fn begin(&self, activity: Activity, total: u64) -> Stage {
        let mut state = self.0.lock();
        let number = state.next_stage;
        state.next_stage += 1;
        state
            .stages
            .insert(number, StageStatus::new(activity, 0, total));
        state.last_change = Instant::now();
        let progress = self.clone();
        Stage { progress, number }
    }

    pub fn status(&self) -> Option<StageStatus> {
        self.0.lock().stages.values().next().copied()
    }

    pub fn report(&self, id: AttemptId) -> Option<Loading> {
        if self.0.lock().began.elapsed() < SHOWN_AFTER {
            return None;
        }

        let StageStatus {
            activity,
            done,
            total,
        } = self.status()?;
        Some(Loading {
            id,
            activity,
            done,
            total,
        })
    }

    /// Records progress that no stage counts.
    pub fn touch(&self) {
        self.0.lock().last_change = Instant::now();
    }

    /// The time since the last progress.
    pub fn stalled_for(&self) -> Duration {
        self.0.lock().last_change.elapsed()
    }
}

impl Stage {
    pub fn add(&self, done: u64) {
        self.change(|status| status.done += done);
    }

    pub fn set(&self, status: StageStatus) {
        self.change(|old| *old = status);
    }

    /// Returns a callback for one blob's download. The callback takes the offset that the download
    /// has reached, and adds the new bytes to this stage.
    pub fn counter(self: &Arc<Self>) -> impl Fn(u64) + Clone + Send + Sync + use<> {
        let stage = Arc::downgrade(self);
        let reached = Arc::new(AtomicU64::new(0));
        move |position| {
            let new = position.saturating_sub(reached.fetch_max(position, Ordering::Relaxed));
            if let Some(stage) = stage.upgrade() {
                stage.add(new);
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut StageStatus)) {
        let mut state = self.progress.0.lock();
        state.last_change = Instant::now();
        if let Some(status) = state.stages.get_mut(&self.number) {
            change(status);
        }
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.progress.0.lock().stages.remove(&self.number);
    }
}
