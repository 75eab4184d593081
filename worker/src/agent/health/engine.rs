//! Checks whether the container engine answers, and removes the containers that earlier attempts
//! have left.
//!
//! Most workers never get a trial with an image. Such workers never call an engine, and do not
//! report a missing engine.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bonfire_launch::container::Owner;
use bonfire_launch::container::runtime::Engine;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

/// Time between two checks while the engine answers.
const INTERVAL: Duration = Duration::from_secs(60);
/// Time between two checks while the engine does not answer.
const FAILING_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct EngineWatch {
    /// The parent of the attempts' folders.
    spools: PathBuf,
    /// Whether a trial has needed the engine.
    is_needed: AtomicBool,
    problem: Mutex<Option<String>>,
    /// The last check. Locked while a check runs.
    last: tokio::sync::Mutex<Option<EngineCheck>>,
}

struct EngineCheck {
    began: Instant,
    result: Result<Engine, String>,
}

impl EngineWatch {
    pub fn start(spools: &Path) -> (Arc<EngineWatch>, AbortOnDropHandle<()>) {
        let watch = Arc::new(EngineWatch {
            spools: spools.to_owned(),
            ..EngineWatch::default()
        });
        let task = tokio::spawn(Arc::clone(&watch).check_periodically());
        (watch, AbortOnDropHandle::new(task))
    }

    pub fn is_needed(&self) -> bool {
        self.is_needed.load(Ordering::Relaxed)
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Checks the engine now. If the last check has failed, returns that error at once.
    pub async fn get(&self) -> Result<Engine, String> {
        self.is_needed.store(true, Ordering::Relaxed);
        match self.problem() {
            Some(problem) => Err(problem),
            None => self.check().await,
        }
    }

    async fn check_periodically(self: Arc<Self>) {
        // An earlier worker in this data folder has used images, so it may have left containers.
        if self.spools.with_file_name("images").exists() {
            let _ = self.check().await;
        }
        let mut last_check = Instant::now();
        loop {
            tokio::time::sleep(FAILING_INTERVAL).await;
            if self.is_needed() && (self.problem().is_some() || last_check.elapsed() >= INTERVAL) {
                let _ = self.check().await;
                last_check = Instant::now();
            }
        }
    }

    async fn check(&self) -> Result<Engine, String> {
        let requested_at = Instant::now();
        let mut last = self.last.lock().await;
        // Callers that have waited for the lock share the result of one check.
        if let Some(last) = last.as_ref()
            && last.began >= requested_at
        {
            return last.result.clone();
        }

        let connected = last.as_ref().and_then(|last| last.result.clone().ok());
        let began = Instant::now();
        let spools = self.spools.clone();
        let (sender, answer) = oneshot::channel();
        // Not `spawn_blocking`, because the worker would wait for that task when it exits. If the
        // thread cannot start, the channel closes.
        let _ = std::thread::Builder::new()
            .spawn(move || sender.send(connect_and_clean(connected, &spools)).is_ok());
        let result = answer
            .await
            .unwrap_or_else(|_| Err("cannot start a thread".to_owned()));

        *self.problem.lock() = if self.is_needed() {
            result.clone().err()
        } else {
            None
        };
        *last = Some(EngineCheck {
            began,
            result: result.clone(),
        });
        result
    }
}

/// Connects to the engine, unless `connected` holds a connection. Then removes the containers of
/// attempts that have ended.
fn connect_and_clean(connected: Option<Engine>, spools: &Path) -> Result<Engine, String> {
    let engine = connected.map_or_else(Engine::connect, Ok)?;
    let runtime = engine.runtime;
    let owner = Owner::of(spools);
    if !runtime.is_detached() {
        return Ok(engine);
    }

    if engine.source_of(spools).is_none() {
        let folder = spools.parent().unwrap_or(spools).display();
        return Err(format!(
            "the worker runs in a container, and the engine cannot reach its data folder: mount a volume at {folder}"
        ));
    }

    let filter = format!("--filter=label={}", owner.label());
    let names = runtime.expect_answer(&["ps", "--all", &filter, "--format={{.Names}}"])?;
    for name in names.lines().filter(|name| owner.has_left(name, spools)) {
        // After a failure, the next check tries again. The engine may also be removing the
        // container already.
        if let Err(error) = runtime.remove(name)? {
            tracing::warn!(
                name,
                error,
                "cannot remove the container of an earlier trial"
            );
        }
    }
    Ok(engine)
}
