//! Finds the sweeps that need sending, and gives each of them turns.
//!
//! This loop never waits for the server. So a sweep is recorded as unsent even during an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bonfire_domain::SweepId;
use bonfire_domain::cluster::{Revision, Sweep};
use bonfire_mlflow::Failure;
use bonfire_proto::backoff::BackoffSchedule;
use itertools::Itertools;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::Mlflow;
use super::server::Server;
use super::turn::{SweepProgress, TurnEnd, take_turn};

/// Time between two checks for changed sweeps.
const CHECK_PAUSE: Duration = Duration::from_millis(500);
/// Time between two turns of a running sweep, so that values are sent in batches.
const TURN_PAUSE: Duration = Duration::from_secs(2);
const RETRY_PAUSES: BackoffSchedule =
    BackoffSchedule::new(Duration::from_secs(1), Duration::from_secs(5));
/// Maximum number of sweeps that have their turn at a time.
const TURNS_MAX: usize = 8;
/// Maximum time for recording the last sweeps when the coordinator stops.
const LAST_CHECK_MAX: Duration = Duration::from_secs(2);

/// What a changed sweep needs.
enum Need {
    Nothing,
    /// The sweep is new to the server.
    Record,
    Turn,
    /// The server has all of the sweep, apart from these refusals.
    ShowRefusals(Vec<String>),
}

/// A sweep that the server does not have completely.
struct OpenSweep {
    /// `None` during the sweep's turn.
    progress: Option<SweepProgress>,
    /// Whether the sweep needs another turn.
    is_due: bool,
    not_before: Instant,
    failures: u32,
}

impl OpenSweep {
    fn new(progress: SweepProgress) -> OpenSweep {
        OpenSweep {
            progress: Some(progress),
            is_due: true,
            not_before: Instant::now(),
            failures: 0,
        }
    }
}

struct Schedule {
    mlflow: Mlflow,
    server: Arc<Server>,
    /// The state of the sweeps at the last check.
    revision: Option<Revision>,
    /// The number of report batches of each sweep at the last check.
    batches: Arc<BTreeMap<SweepId, u64>>,
    new_reports: watch::Receiver<u64>,
    open: BTreeMap<SweepId, OpenSweep>,
    turns: JoinSet<(SweepId, SweepProgress, Result<TurnEnd, Failure>)>,
}

pub(super) async fn run(mlflow: Mlflow, server: Arc<Server>, stop: CancellationToken) {
    let mut schedule = Schedule {
        new_reports: mlflow.parts.tracker.changes(),
        mlflow,
        server,
        revision: None,
        batches: Arc::default(),
        open: BTreeMap::new(),
        turns: JoinSet::new(),
    };
    schedule.new_reports.mark_changed();

    stop.run_until_cancelled(schedule.run()).await;
    let _ = tokio::time::timeout(LAST_CHECK_MAX, schedule.check()).await;
}

impl Schedule {
    async fn run(&mut self) {
        let mut checks = tokio::time::interval(CHECK_PAUSE);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                // After a failure, the next check looks at the same changes again.
                _ = checks.tick() => drop(self.check().await),
                Some(Ok((id, progress, end))) = self.turns.join_next() => self.finish_turn(id, progress, end),
            }
            self.start_turns();
        }
    }

    /// Finds the sweeps that have changed since the last check, and records new sweeps.
    async fn check(&mut self) -> Result<(), Failure> {
        let parts = Arc::clone(&self.mlflow.parts);
        let mut new_reports = self.new_reports.clone();
        let mut batches = Arc::clone(&self.batches);
        let mut changed = BTreeSet::new();
        if new_reports.borrow_and_update().has_changed() {
            let mut totals = BTreeMap::new();
            for (trial, count) in parts
                .tracker
                .count_batches(None)
                .await
                .map_err(Failure::other)?
            {
                *totals.entry(trial.sweep).or_default() += count;
            }
            changed.extend(totals.keys().filter(|id| totals.get(id) != batches.get(id)));
            batches = Arc::new(totals);
        }

        let mlflow = self.mlflow.clone();
        let since = self.revision;
        let totals = Arc::clone(&batches);
        let read = parts.app.read_local(move |view| {
            changed.extend(view.cluster.changed_sweeps(since));
            let with_need = |id: SweepId| {
                let batches = totals.get(&id).copied().unwrap_or(0);
                let sweep = view.cluster.sweep(id);
                (
                    id,
                    sweep.map(|sweep| (sweep.name.clone(), need(&mlflow, sweep, batches))),
                )
            };
            let needs: Vec<_> = changed.into_iter().map(with_need).collect();
            (view.cluster.revision(), needs)
        });
        let (revision, needs) = read.await.map_err(Failure::other)?;

        for (id, found) in needs {
            match found {
                Some((name, need)) => self.handle_change(id, name, need).await?,
                // The runs of a deleted sweep may have to be closed.
                None if self.open.contains_key(&id) => self.make_due(id, true),
                None => _ = self.mlflow.statuses.lock().remove(&id),
            }
        }

        self.revision = Some(revision);
        self.batches = batches;
        self.new_reports = new_reports;
        Ok(())
    }

    async fn handle_change(
        &mut self,
        id: SweepId,
        name: String,
        need: Need,
    ) -> Result<(), Failure> {
        match need {
            Need::Nothing => return Ok(()),
            Need::Record => {
                self.mlflow
                    .store_record(id, self.mlflow.new_record())
                    .await
                    .map_err(Failure::other)?;
                self.make_due(id, false);
            }
            Need::Turn => self.make_due(id, true),
            Need::ShowRefusals(refused) => self
                .mlflow
                .update_status(id, |status| status.refused = refused),
        }
        self.mlflow.update_status(id, |status| status.name = name);
        Ok(())
    }

    fn make_due(&mut self, id: SweepId, is_known_to_server: bool) {
        let open = self.open.entry(id).or_insert_with(|| {
            self.mlflow
                .update_status(id, |status| status.is_parent_unsent = true);
            OpenSweep::new(SweepProgress::new(is_known_to_server))
        });
        open.is_due = true;
    }

    /// Starts the turns of the sweeps that have waited longest.
    fn start_turns(&mut self) {
        let requested = self.mlflow.requested.lock().clone();
        for (id, is_known_to_server) in requested {
            // A user's request discards what is remembered, so that every run is compared again.
            if self
                .open
                .get(&id)
                .is_none_or(|open| open.progress.is_some())
            {
                let progress = SweepProgress::for_request(is_known_to_server);
                self.open.insert(id, OpenSweep::new(progress));
                self.mlflow.requested.lock().remove(&id);
            }
        }

        let now = Instant::now();
        let due = self
            .open
            .iter_mut()
            .filter(|(_, open)| open.is_due && open.not_before <= now && open.progress.is_some())
            .sorted_by_key(|(_, open)| open.not_before);

        for (&id, open) in due.take(TURNS_MAX.saturating_sub(self.turns.len())) {
            let mut progress = open.progress.take().unwrap_or_default();
            open.is_due = false;
            let mlflow = self.mlflow.clone();
            let server = Arc::clone(&self.server);
            self.turns.spawn(async move {
                let end = take_turn(&mlflow, &server, id, &mut progress).await;
                (id, progress, end)
            });
        }
    }

    fn finish_turn(&mut self, id: SweepId, progress: SweepProgress, end: Result<TurnEnd, Failure>) {
        let Some(open) = self.open.get_mut(&id) else {
            return;
        };
        open.progress = Some(progress);
        let failures = std::mem::take(&mut open.failures);

        let pause = match end {
            Ok(TurnEnd::Complete) if !open.is_due => {
                self.open.remove(&id);
                self.mlflow
                    .statuses
                    .lock()
                    .retain(|other, status| *other != id || !status.refused.is_empty());
                return;
            }
            Ok(TurnEnd::Complete) => Duration::ZERO,
            Ok(TurnEnd::UpToDate) => TURN_PAUSE,
            Ok(TurnEnd::Backlog) => {
                open.is_due = true;
                Duration::ZERO
            }
            Err(_) => {
                open.is_due = true;
                open.failures = failures.saturating_add(1);
                RETRY_PAUSES.nth(failures)
            }
        };
        open.not_before = Instant::now() + pause;
    }
}

fn need(mlflow: &Mlflow, sweep: &Sweep, report_batches: u64) -> Need {
    if mlflow.lacks_record(sweep) {
        return Need::Record;
    }
    let Some(record) = sweep
        .mlflow()
        .filter(|record| mlflow.address() == Some(&record.server))
    else {
        return Need::Nothing;
    };

    if record.sent.is_none() || record.sent != sweep.results_revision(report_batches) {
        Need::Turn
    } else if record.refused.is_empty() {
        Need::Nothing
    } else {
        Need::ShowRefusals(record.refused.clone())
    }
}
