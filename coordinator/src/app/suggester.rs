//! Runs the sampler of each sweep on its own thread. So a slow sampler delays only its own sweep,
//! and a panic ends only one search.
//!
//! A sampler is created from the state when it is first asked, so sweeps that wait for their first
//! slot have no thread.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;

use bonfire_domain::cluster::Cluster;
use bonfire_domain::leader;
use bonfire_domain::leader::suggester::Suggester;
use bonfire_domain::search::Event;
use bonfire_domain::{LogIndex, SweepId};
use tokio::sync::mpsc;

use super::input::Input;

/// Why a sweep gets no more trials after its sampler has panicked.
const PANIC_REASON: &str = "its sampler panicked, which is a bug: see the coordinator's log";

/// Messages to the thread of a sampler, in the order of the log.
enum SamplerRequest {
    Learn(LogIndex, Event),
    /// See [`leader::Action::Suggest`].
    Suggest {
        /// The number of the trial that gets the first suggestion.
        first: u32,
        count: u32,
        /// The last log index that the sampler must know.
        seen: LogIndex,
    },
}

struct SuggesterHandle {
    requests: Sender<SamplerRequest>,
    thread: JoinHandle<()>,
}

/// The threads of the samplers, at most one for each sweep. Their queues need no limit, because the
/// leader sends at most one request at a time for each sweep, and events arrive only as fast as the
/// log is written.
pub(super) struct Suggesters {
    inputs: mpsc::WeakSender<Input>,
    handles: BTreeMap<SweepId, SuggesterHandle>,
    /// Threads that get no more requests. Each thread ends after its current request.
    stopping_threads: Vec<JoinHandle<()>>,
}

impl Suggesters {
    pub(super) fn new(inputs: mpsc::WeakSender<Input>) -> Suggesters {
        Suggesters {
            inputs,
            handles: BTreeMap::new(),
            stopping_threads: Vec::new(),
        }
    }

    /// Ends all samplers, because this coordinator does not lead.
    pub(super) fn clear(&mut self) {
        let handles = std::mem::take(&mut self.handles);
        self.stopping_threads
            .extend(handles.into_values().map(|handle| handle.thread));
    }

    /// Ends the sampler of a sweep. The next request for suggestions creates the sampler again.
    pub(super) fn remove(&mut self, sweep: SweepId) {
        self.stopping_threads.retain(|thread| !thread.is_finished());
        if let Some(handle) = self.handles.remove(&sweep) {
            self.stopping_threads.push(handle.thread);
        }
    }

    pub(super) fn learn(&self, sweep: SweepId, index: LogIndex, event: Event) {
        self.send(sweep, SamplerRequest::Learn(index, event));
    }

    /// Asks for `count` suggestions, with the arguments of [`leader::Action::Suggest`]. The main
    /// loop gets them as [`leader::Input::Suggested`].
    pub(super) fn suggest(
        &mut self,
        cluster: &Cluster,
        sweep: SweepId,
        first: u32,
        count: u32,
        seen: LogIndex,
    ) {
        if !self.handles.contains_key(&sweep) {
            self.start(sweep, cluster.excerpt(sweep));
        }
        self.send(sweep, SamplerRequest::Suggest { first, count, seen });
    }

    fn send(&self, sweep: SweepId, request: SamplerRequest) {
        if let Some(handle) = self.handles.get(&sweep) {
            // Sending fails only if the thread has ended because of a panic. The sweep's search has
            // then ended, too.
            let _ = handle.requests.send(request);
        }
    }

    fn start(&mut self, sweep: SweepId, cluster: Cluster) {
        let (requests, queue) = channel();
        let inputs = self.inputs.clone();
        let thread = std::thread::Builder::new()
            .name("sampler".into())
            .spawn(move || run_sampler(sweep, cluster, &queue, &inputs));
        match thread {
            Ok(thread) => drop(
                self.handles
                    .insert(sweep, SuggesterHandle { requests, thread }),
            ),
            Err(error) => tracing::error!(
                sweep = sweep.0, %error,
                "cannot start the thread of a sampler: its sweep gets no trials until the coordinator is restarted"
            ),
        }
    }

    /// Ends all threads after their current requests. The main loop's queue must be closed or
    /// drained, or a thread could wait forever to send its suggestions.
    pub(super) fn stop(self) {
        let threads: Vec<_> = self
            .handles
            .into_values()
            .map(|handle| handle.thread)
            .chain(self.stopping_threads)
            .collect();
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("the thread of a sampler panicked");
            }
        }
    }
}

/// The sampler of one sweep, on that sweep's thread.
struct Sampler {
    suggester: Suggester,
    /// The log index of the state from which the sampler was rebuilt. The sampler already knows
    /// all events up to this index.
    rebuilt_at: LogIndex,
}

/// Runs `work`. Returns `None` if `work` panics.
fn catch_panic<T>(work: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(work)).ok()
}

/// The thread of a sampler. `cluster` includes all events up to its last applied index.
fn run_sampler(
    sweep: SweepId,
    cluster: Cluster,
    queue: &Receiver<SamplerRequest>,
    inputs: &mpsc::WeakSender<Input>,
) {
    // `sampler` becomes `None` after a panic, because its state may then be invalid.
    let mut sampler = catch_panic(|| {
        let mut suggester = Suggester::new();
        suggester.rebuild_sweep(&cluster, sweep);
        Sampler {
            suggester,
            rebuilt_at: cluster.applied(),
        }
    });
    drop(cluster);

    while let Ok(request) = queue.recv() {
        let (first, count, seen) = match request {
            SamplerRequest::Learn(index, event) => {
                if let Some(mut current) = sampler.take() {
                    sampler = catch_panic(|| {
                        if index > current.rebuilt_at {
                            current.suggester.learn(sweep, index, &event);
                        }
                        current
                    });
                }
                continue;
            }
            SamplerRequest::Suggest { first, count, seen } => (first, count, seen),
        };

        let suggestions = sampler
            .as_ref()
            .and_then(|sampler| catch_panic(|| sampler.suggester.suggest(sweep, first, count)));
        if suggestions.is_none() {
            sampler = None;
        }

        let (parameters, exhausted) =
            suggestions.unwrap_or_else(|| (vec![], Some(PANIC_REASON.to_owned())));
        let suggested = Input::Leader(leader::Input::Suggested {
            sweep,
            first,
            seen,
            parameters,
            exhausted,
        });

        // Fails only if the main loop has ended.
        let Some(inputs) = inputs.upgrade() else {
            return;
        };

        if inputs.blocking_send(suggested).is_err() {
            return;
        }
    }
}
