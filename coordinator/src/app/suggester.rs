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
        first: u32,
        count: u32,
        seen: LogIndex,
    },
}

struct SuggesterHandle {
    jobs: Sender<SamplerRequest>,
    thread: JoinHandle<()>,
}

/// The threads of the samplers, at most one for each sweep. Their queues need no limit, because the
/// leader sends at most one request at a time for each sweep, and events arrive only as fast as the
/// log is written.
pub(super) struct Suggesters {
    inputs: mpsc::WeakSender<Input>,
    handles: BTreeMap<SweepId, SuggesterHandle>,
    /// Threads that get no more requests. Each thread ends after its current request.
    ending: Vec<JoinHandle<()>>,
}

impl Suggesters {
    pub(super) fn new(inputs: mpsc::WeakSender<Input>) -> Suggesters {
        Suggesters {
            inputs,
            handles: BTreeMap::new(),
            ending: Vec::new(),
        }
    }

    /// Ends all samplers, because this coordinator does not lead.
    pub(super) fn clear(&mut self) {
        let old = std::mem::take(&mut self.handles);
        self.ending
            .extend(old.into_values().map(|handle| handle.thread));
    }

    /// Ends the sampler of a sweep. The next request for suggestions creates the sampler again.
    pub(super) fn remove(&mut self, sweep: SweepId) {
        self.ending.retain(|thread| !thread.is_finished());
        self.ending
            .extend(self.handles.remove(&sweep).map(|handle| handle.thread));
    }

    pub(super) fn learn(&self, sweep: SweepId, index: LogIndex, event: Event) {
        self.send(sweep, SamplerRequest::Learn(index, event));
    }

    /// Asks for suggestions. The main loop gets them as [`leader::Input::Suggested`].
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

    fn send(&self, sweep: SweepId, job: SamplerRequest) {
        if let Some(handle) = self.handles.get(&sweep) {
            // Sending fails only if the thread has ended because of a panic. The sweep's search has
            // then ended, too.
            let _ = handle.jobs.send(job);
        }
    }

    fn start(&mut self, sweep: SweepId, cluster: Cluster) {
        let (jobs, queue) = channel();
        let inputs = self.inputs.clone();
        let thread = std::thread::Builder::new()
            .name("sampler".into())
            .spawn(move || run_sampler(sweep, cluster, &queue, &inputs));
        match thread {
            Ok(thread) => drop(self.handles.insert(sweep, SuggesterHandle { jobs, thread })),
            Err(error) => tracing::error!(
                sweep = sweep.0, %error,
                "cannot start the thread of a sampler: its sweep gets no trials until the coordinator is restarted"
            ),
        }
    }

    /// Ends all threads after their current jobs. The main loop's queue must be closed or drained.
    pub(super) fn stop(self) {
        let threads: Vec<_> = self
            .handles
            .into_values()
            .map(|handle| handle.thread)
            .chain(self.ending)
            .collect();
        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("the thread of a sampler panicked");
            }
        }
    }
}

/// The thread of a sampler. `cluster` includes all events up to its last applied index.
fn run_sampler(
    sweep: SweepId,
    cluster: Cluster,
    queue: &Receiver<SamplerRequest>,
    inputs: &mpsc::WeakSender<Input>,
) {
    // `sampler` becomes `None` after a panic, because its state may then be invalid.
    let sampler = catch_unwind(AssertUnwindSafe(|| {
        let mut suggester = Suggester::new();
        suggester.rebuild_sweep(&cluster, sweep);
        (suggester, cluster.applied())
    }));

    drop(cluster);
    let mut sampler = sampler.ok();
    while let Ok(job) = queue.recv() {
        let (first, count, seen) = match job {
            SamplerRequest::Learn(index, event) => {
                if let Some((mut suggester, rebuilt)) = sampler.take() {
                    sampler = catch_unwind(AssertUnwindSafe(|| {
                        if index > rebuilt {
                            suggester.learn(sweep, index, &event);
                        }
                        (suggester, rebuilt)
                    }))
                    .ok();
                }
                continue;
            }
            SamplerRequest::Suggest { first, count, seen } => (first, count, seen),
        };

        let suggestions = sampler.as_ref().and_then(|(suggester, _)| {
            catch_unwind(AssertUnwindSafe(|| suggester.suggest(sweep, first, count))).ok()
        });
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
