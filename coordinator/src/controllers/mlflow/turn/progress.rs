//! What the sender remembers of a sweep between two turns, and which trials need sending. No I/O.

use std::collections::BTreeMap;

use bonfire_domain::cluster::{Ranking, Sweep, Trial, TrialState};
use bonfire_mlflow::Failure;

use crate::controllers::mlflow::known_run::{KnownRun, hash};

/// Maximum number of refusals that are listed for a sweep.
const REFUSALS_MAX: usize = 20;
/// So many runs get their place when a sweep ends. Each costs a request.
const PLACES_MAX: usize = 10;

/// All of this can be found again from the server and from the fleet's own data.
#[derive(Default)]
pub(in crate::controllers::mlflow) struct SweepProgress {
    /// The id of the experiment. `None` if the server must first be searched for the sweep's runs.
    pub(super) experiment: Option<String>,
    /// Whether an earlier request to create a run may still be under way in the server.
    pub(super) may_be_creating: bool,
    /// Whether a user has asked for the sweep. Names that the server has refused are then tried
    /// once more.
    pub(super) is_requested: bool,
    /// By the key of the run.
    pub(super) runs: BTreeMap<String, RunProgress>,
    /// What each trial was like when the server last had all of it, by the trial's number.
    pub(super) sent: BTreeMap<u32, Fingerprint>,
    /// How often sending a trial has failed in a row.
    pub(super) failures: BTreeMap<u32, u32>,
}

#[derive(Default)]
pub(super) struct RunProgress {
    /// `None` if the run does not exist on the server.
    pub(super) id: Option<String>,
    /// `None` if the run must be read from the server before anything is sent.
    pub(super) known: Option<Box<KnownRun>>,
    /// Whether the server has the final state of the run.
    pub(super) has_ended: bool,
    pub(super) refusal: Option<String>,
    pub(super) retries_refused_names: bool,
    /// For a nested run: a hash of what it was like when the server last had all of it.
    pub(super) sent_as: Option<u64>,
}

/// If this has not changed, the trial has nothing new to send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint {
    state: TrialState,
    report_batches: u64,
    pub(super) place: Option<u32>,
    rest: u64,
}

pub(super) struct UnsentTrial {
    pub(super) number: u32,
    pub(super) fingerprint: Fingerprint,
}

impl UnsentTrial {
    pub(super) fn is_running(&self) -> bool {
        self.fingerprint.state == TrialState::Running
    }
}

impl Fingerprint {
    fn of(sweep: &Sweep, trial: &Trial, report_batches: u64, place: Option<u32>) -> Fingerprint {
        let checkpoints: Vec<u64> = trial.checkpoints.iter().map(|saved| saved.step).collect();
        let value = trial.value.map(f64::to_bits);
        let epochs = sweep.spec_of(trial).train.epochs;
        Fingerprint {
            state: trial.state,
            report_batches,
            place,
            rest: hash(&(
                trial.attempt.0,
                trial.observations.len(),
                value,
                checkpoints,
                epochs,
                sweep.caveats(trial.number).count(),
            )),
        }
    }
}

/// The places of the best trials by their numbers. Empty until the sweep has ended.
fn first_places(sweep: &Sweep) -> BTreeMap<u32, u32> {
    if !sweep.state.is_terminal() {
        return BTreeMap::new();
    }
    let first = Ranking::new(sweep).all().into_iter().take(PLACES_MAX);
    first
        .filter_map(|one| Some((one.number, one.place?)))
        .collect()
}

impl SweepProgress {
    /// - `is_known_to_server`: whether an earlier leader or turn may have sent a part of the sweep.
    pub(in crate::controllers::mlflow) fn new(is_known_to_server: bool) -> SweepProgress {
        SweepProgress {
            may_be_creating: is_known_to_server,
            ..SweepProgress::default()
        }
    }

    pub(in crate::controllers::mlflow) fn for_request(is_known_to_server: bool) -> SweepProgress {
        SweepProgress {
            is_requested: true,
            ..SweepProgress::new(is_known_to_server)
        }
    }

    /// The trials that have changed since they were sent. Running trials come first, so that a
    /// backlog does not delay live curves. Trials that keep failing come last.
    ///
    /// - `batches`: how many batches each trial has reported.
    pub(super) fn unsent_trials(
        &self,
        sweep: &Sweep,
        batches: &BTreeMap<u32, u64>,
    ) -> Vec<UnsentTrial> {
        let places = first_places(sweep);
        let mut unsent = Vec::new();
        for number in 0..sweep.next {
            let report_batches = batches.get(&number).copied().unwrap_or(0);
            let sent = self.sent.get(&number);
            let place = places.get(&number).copied();

            // Unpacking every finished trial in every turn would be slow.
            let is_settled = sent.is_some_and(|sent| {
                sent.state.is_terminal()
                    && sent.report_batches == report_batches
                    && sent.place == place
            });
            if is_settled && sweep.live_trial(number).is_none() {
                continue;
            }

            let Some(trial) = sweep.trial(number) else {
                continue;
            };
            // The start time of a run cannot be changed, so the run waits for the trial's start.
            let has_begun = !trial.history.is_empty() || trial.state.is_terminal();
            let fingerprint = Fingerprint::of(sweep, &trial, report_batches, place);
            if has_begun && sent != Some(&fingerprint) {
                unsent.push(UnsentTrial {
                    number,
                    fingerprint,
                });
            }
        }

        unsent.sort_by_key(|trial| {
            (
                !trial.is_running(),
                self.failures.get(&trial.number).copied(),
            )
        });
        unsent
    }

    pub(super) fn note_failure(&mut self, number: u32, failure: &Failure) {
        if !failure.kind.affects_all_runs() {
            *self.failures.entry(number).or_default() += 1;
        }
    }

    pub(super) fn refusals(&self) -> Vec<String> {
        let refusals = self.runs.values().filter_map(|run| run.refusal.clone());
        refusals.take(REFUSALS_MAX).collect()
    }
}
