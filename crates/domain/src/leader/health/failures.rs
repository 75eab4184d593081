//! Tells the ledger in `blame.rs` which attempts have failed early and which run well. An early
//! failure is called an incident, and a site is the worker or the GPUs where an attempt runs.
//!
//! Also decides which failures are excused. An excused failure counts against `retry.lost` instead
//! of `retry.attempts`, because the machine may be the cause.

mod review;

use std::collections::{BTreeMap, BTreeSet};

use super::blame::{Charge, Incident, Ledger, SAME_START_MS, Site, Verdict, may_be_the_machine};
use crate::cluster::{Cluster, StopRequest, Sweep, Trial, TrialState};
use crate::id::{AttemptId, Now, SweepId, TrialId, WallMs, WorkerId};
use crate::leader::{HoldDocument, Leader, Time};
use crate::messages::command::Command;
use crate::messages::order::WorkerStatus;
use crate::model::fault::{AttemptEnd, Blame, EARLIER_LINES, Retry};
use crate::model::hold::{Cordon, HoldKind, machine_of};
use crate::placement::CPU;

/// An attempt runs well once it has lasted this long after its downloads. A checkpoint proves
/// nothing: a bad GPU may last for a few epochs.
const EARLY_MS: u64 = 600_000;
/// How long a trial waits for another machine, unless the machine on which it failed is suspect.
/// The wait is short, because most failures are bugs and their users are waiting.
const PATIENCE_MS: u64 = 300_000;
/// Replaces [`PATIENCE_MS`] if no attempt has run well on the worker yet, for example after a
/// restart of its machine.
const NEW_WORKER_PATIENCE_MS: u64 = 3_600_000;
/// The most failures in a row that are excused without proof.
const EXCUSES_MAX: usize = 3;
const ERROR_CHARS_MAX: usize = 200;

/// What the leader knows about the health of workers.
#[derive(Clone, Debug, Default)]
pub(in crate::leader) struct Health {
    pub(in crate::leader) ledger: Ledger,
    /// The workers whose last heartbeat reported health conditions.
    pub(in crate::leader) unhealthy: BTreeSet<WorkerId>,
    /// The workers on which an attempt has reached its target.
    proven: BTreeSet<WorkerId>,
    /// When running attempts were last seen to download or prepare something.
    last_loading: BTreeMap<AttemptId, WallMs>,
    reviewed: Now,
}

impl Health {
    pub(in crate::leader) fn record_heartbeat(
        &mut self,
        time: Time,
        worker: WorkerId,
        status: &WorkerStatus,
    ) {
        if status.health_conditions.is_empty() {
            self.unhealthy.remove(&worker);
        } else {
            self.unhealthy.insert(worker);
        }
        for loading in &status.loading {
            self.last_loading
                .insert(loading.id.without_member(), time.wall);
        }
    }

    pub(in crate::leader) fn record_trial_end(&mut self, cluster: &Cluster, id: TrialId) {
        if self.ledger.of_trial(id).next().is_some() {
            let state = cluster.trial(id).map(|trial| trial.state);
            let has_failed = state == Some(TrialState::Failed);
            self.ledger.record_end(id, has_failed);
        }
    }

    pub(in crate::leader) fn forget(&mut self, worker: WorkerId) {
        self.unhealthy.remove(&worker);
        self.proven.remove(&worker);
        self.ledger.forgive(worker, None);
    }

    /// For how long the attempt of a running trial has worked.
    fn lasted_ms(&self, time: Time, sweep: &Sweep, trial: &Trial) -> u64 {
        let last_loading = self.last_loading.get(&sweep.attempt_of(trial)).copied();
        let began = last_loading.max(trial.limit_start()).unwrap_or(time.wall);
        time.wall.0.saturating_sub(began.0)
    }

    fn runs_well(&self, time: Time, cluster: &Cluster, sweep: &Sweep, trial: &Trial) -> bool {
        self.lasted_ms(time, sweep, trial) >= EARLY_MS && !cluster.is_queued(sweep, trial)
    }

    /// Whether other trials of a sweep get clearly further than the trial of an incident.
    fn others_get_further(&self, time: Time, sweep: &Sweep, incident: &Incident) -> bool {
        let results = [
            TrialState::Completed,
            TrialState::Pruned,
            TrialState::Paused,
        ];
        let enough_ms = 2 * incident.lasted_ms + 60_000;
        let mut running = sweep.running_trials();
        results.iter().any(|state| sweep.count(*state) > 0)
            || running.any(|trial| self.lasted_ms(time, sweep, trial) > enough_ms)
    }
}

impl Leader {
    /// Judges the end of a member. Returns the commands that must come before the report of that
    /// end.
    pub(in crate::leader) fn judge_end(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        member: AttemptId,
        end: &AttemptEnd,
    ) -> Vec<Command> {
        let id = member.without_member();
        let (Some(sweep), Some(trial)) = (cluster.sweep(id.trial.sweep), cluster.current(id))
        else {
            return vec![];
        };

        self.health.ledger.now = time.now;
        let has_failed = matches!(end, AttemptEnd::Failed { .. });
        if has_failed || (trial.is_failing() && trial.has_failed()) {
            return match self.judge_failure(time, cluster, worker, sweep, trial, end) {
                Some(reason) => vec![Command::Excuse { id, reason }],
                None => vec![],
            };
        }

        let is_stopped_by_scheduler = matches!(
            trial.stop_request,
            Some(StopRequest::Prune { .. } | StopRequest::Converge { .. })
        );
        // Another member may end without an error while the first member fails.
        let has_reached = *end == AttemptEnd::Reached && member.attempt.member() == 0;
        if trial.is_failing() || !(has_reached || is_stopped_by_scheduler) {
            return vec![];
        }

        self.health.proven.insert(worker);
        self.record_success(time, cluster, id)
    }

    /// Returns the commands that excuse failed attempts with a member on this lost worker. A
    /// program fails as soon as it loses a peer, which may be long before the leader declares the
    /// peer's worker lost. So the machines of the other members are no longer suspect.
    pub(in crate::leader) fn excuse_peers_of(
        &mut self,
        cluster: &Cluster,
        lost: WorkerId,
    ) -> Vec<Command> {
        let Some(worker) = cluster.worker(lost) else {
            return vec![];
        };

        let mut commands = Vec::new();
        for id in worker.attempts().map(|(_, id)| id.without_member()) {
            let Some(trial) = cluster.current(id).filter(|trial| trial.has_failed()) else {
                continue;
            };
            self.health.ledger.incidents.remove(&id);
            // An excused failure counts against `retry.lost`. If `retry.lost` is used up,
            // `retry.attempts` may still allow a restart.
            let may_restart = |sweep: &Sweep| trial.lost < sweep.spec.retry.lost;
            if cluster.sweep(id.trial.sweep).is_some_and(may_restart) {
                let reason = format!("its worker {} was lost", worker.info.name);
                commands.push(Command::Excuse { id, reason });
            }
        }

        commands
    }

    /// Returns the reason why a failure is excused; `None` if it is not excused.
    fn judge_failure(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        sweep: &Sweep,
        trial: &Trial,
        end: &AttemptEnd,
    ) -> Option<String> {
        let id = sweep.attempt_of(trial);
        let others = cluster.fleet().members(id).len().saturating_sub(1);
        if cluster.can_continue_with(others, id.trial, end) {
            return None;
        }

        let may_restart = trial.lost < sweep.spec.retry.lost;
        let failure = match end {
            AttemptEnd::Failed { failure, .. } => Some(failure),
            _ => None,
        };
        let is_infra = failure.is_some_and(|failure| failure.fault().blame == Blame::Infra);
        if is_infra || crate::model::reason::has_filled_disk(end) {
            return None;
        }

        let health_condition = self
            .health_condition_of(cluster, id)
            .or_else(|| self.silence_in_group(time, cluster, id));
        if let Some(health_condition) = health_condition {
            return may_restart.then_some(health_condition);
        }

        // Record only one incident per attempt. The first member of a group that fails is the
        // suspect, and events may also be repeated.
        if !self.health.ledger.incidents.contains_key(&id) {
            let failure = failure.filter(|failure| may_be_the_machine(sweep, failure))?;
            if trial.is_failing()
                || !self.config.blames_machines
                || self.health.runs_well(time, cluster, sweep, trial)
            {
                return None;
            }

            let has_no_retry_left = failure.fault().retry == Retry::Never
                || trial.faults + 1 >= sweep.spec.retry.attempts;
            let runs_once = sweep.spec.program.iter().any(|program| program.runs_once)
                || !sweep.spec.may_start_over();

            let incident = self.incident(time, cluster, worker, sweep, trial, end)?;
            let needs_excuse = has_no_retry_left && may_restart && !runs_once;
            self.record_incident(time, cluster, id, incident, needs_excuse);
        }

        let incident = self.health.ledger.incidents.get(&id)?;
        let text = "it is tried elsewhere, in case the machine is the cause";
        incident.is_excused.then(|| text.to_owned())
    }

    /// A health condition that a worker reports for the machines or GPUs of an attempt.
    fn health_condition_of(&self, cluster: &Cluster, id: AttemptId) -> Option<String> {
        let mut holds = self.health_conditions(cluster);
        let has_image = cluster.sweep(id.trial.sweep)?.spec.has_image();
        holds.retain(|hold| match hold.kind {
            HoldKind::NoEngine => has_image,
            kind => matches!(kind, HoldKind::Unhealthy | HoldKind::Occupied),
        });
        let hold = holds.iter().find(|hold| {
            let places = cluster.places_of(id);
            let mut on_worker = places.iter().filter(|place| place.worker == hold.worker);
            let worker = cluster.worker(hold.worker);
            worker.is_some_and(|worker| {
                on_worker
                    .any(|place| hold.device.is_none() || hold.covers(&place.devices(&worker.info)))
            })
        })?;
        Some(HoldDocument::of(cluster, hold).line(hold.name))
    }

    fn incident(
        &self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        sweep: &Sweep,
        trial: &Trial,
        end: &AttemptEnd,
    ) -> Option<Incident> {
        let mut sites = sites_of(cluster, sweep.attempt_of(trial)).into_iter();
        let error = end.to_string().replace('\n', " ");
        let error = error.split(EARLIER_LINES).next().unwrap_or_default().trim();
        Some(Incident {
            site: sites.find(|site| site.worker == worker)?,
            machine: machine_of(&cluster.worker(worker)?.info).to_owned(),
            owner: sweep.owner.clone(),
            started: trial.limit_start()?,
            lasted_ms: self.health.lasted_ms(time, sweep, trial),
            at: time.now,
            error: error.chars().take(ERROR_CHARS_MAX).collect(),
            verdict: Verdict::Open,
            is_excused: false,
            waits_for_other_site: false,
            patience_ms: PATIENCE_MS,
            blames_gpus: false,
            awaits_repair: has_left_for_repair(cluster, trial, worker)
                || (self.health.ledger.has_quarantined(worker, sweep.id)
                    && self.expects_repair(cluster)),
            others_ran: false,
        })
    }

    /// Adds an incident to the ledger, unless there is no other site to compare with, and decides
    /// whether to excuse the incident. `needs_excuse` says that the trial would fail without an
    /// excuse.
    fn record_incident(
        &mut self,
        time: Time,
        cluster: &Cluster,
        id: AttemptId,
        mut incident: Incident,
        needs_excuse: bool,
    ) {
        let Some(sweep) = cluster.sweep(id.trial.sweep) else {
            return;
        };

        let ledger = &self.health.ledger;
        let earlier: Vec<&Incident> = ledger
            .of_trial(id.trial)
            .map(|(_, recorded)| recorded)
            .filter(|recorded| recorded.is_undecided())
            .collect();
        let can_move = |latest: &Incident| {
            let open = earlier
                .iter()
                .filter(|recorded| recorded.verdict == Verdict::Open);
            let all: Vec<&Incident> = open.copied().chain([latest]).collect();
            self.slots_at_incidents(cluster, sweep, &all).is_some()
        };
        let has_other_machine = can_move(&incident);

        let has_moved = earlier
            .iter()
            .any(|recorded| recorded.machine != incident.machine);
        incident.blames_gpus = !has_other_machine && !has_moved && !incident.site.gpus.is_empty();
        let has_other_gpu = incident.blames_gpus && can_move(&incident);
        if !has_other_machine && !has_other_gpu && earlier.is_empty() {
            return; // there is nothing to compare with
        }

        let excuses = earlier
            .iter()
            .filter(|recorded| recorded.is_excused)
            .count();
        let is_worth_a_try = || {
            if !has_other_machine {
                // A job has no other trials that could show that its GPU is bad, so its first
                // failure is always tried on another GPU.
                let is_first_of_job = !sweep.spec.has_several_trials() && earlier.is_empty();
                return has_other_gpu
                    && (is_first_of_job || self.is_gpu_suspect(cluster, id, &incident));
            }

            // The trial itself is at fault if it has failed on this worker twice, while other
            // trials of its sweep have run well there in between.
            let is_own_fault = |recorded: &&Incident| {
                recorded.site.worker == incident.site.worker
                    && (recorded.verdict == Verdict::Cleared || recorded.blames_gpus)
            };
            if earlier.iter().any(is_own_fault) {
                return false;
            }

            let sweep_works = self.health.others_get_further(time, sweep, &incident);
            let seems_broken = !sweep_works && sweep.count(TrialState::Failed) > 0;
            incident.awaits_repair
                || (excuses == 0 && !has_moved && !seems_broken)
                || ledger.is_suspect(id, &incident, sweep_works)
        };

        let is_excused = needs_excuse && excuses < EXCUSES_MAX && is_worth_a_try();
        incident.is_excused = is_excused;
        incident.waits_for_other_site = is_excused;
        self.health.ledger.incidents.insert(id, incident);
    }

    /// Whether another trial has failed on the same GPU before, while another GPU of the worker did
    /// better. Without that evidence, a sweep's trial that fails on the only machine is not
    /// excused.
    fn is_gpu_suspect(&self, cluster: &Cluster, id: AttemptId, incident: &Incident) -> bool {
        let ledger = &self.health.ledger;
        let site = &incident.site;
        let oldest_start_on_other_gpus = cluster
            .worker(site.worker)
            .into_iter()
            .flat_map(|worker| cluster.running_on(worker))
            .filter(|(other, sweep, _)| {
                sweep.spec.resources.gpu > 0.0
                    && !sites_of(cluster, *other)
                        .iter()
                        .any(|used| site.includes(used))
            })
            .filter_map(|(other, ..)| cluster.current(other)?.limit_start())
            .min();

        ledger.incidents.iter().any(|(other, recorded)| {
            let is_outlived = oldest_start_on_other_gpus.is_some_and(|start| {
                let ended = recorded.started.0 + recorded.lasted_ms;
                start.0 <= recorded.started.0 + SAME_START_MS
                    && ended <= incident.started.0 + SAME_START_MS
            });
            other.trial != id.trial
                && recorded.site.includes(site)
                && !recorded.others_ran
                && match recorded.verdict {
                    Verdict::Cleared => false,
                    Verdict::Confirmed => true,
                    Verdict::Open | Verdict::Unknown => {
                        is_outlived || ledger.has_worked_since(recorded)
                    }
                }
        })
    }

    /// Records that an attempt has run well. Returns the commands that excuse its trial's failures
    /// at other sites.
    fn record_success(&mut self, time: Time, cluster: &Cluster, id: AttemptId) -> Vec<Command> {
        if self.health.ledger.is_empty() {
            return vec![];
        }
        let Some(started) = cluster.current(id).and_then(Trial::limit_start) else {
            return vec![];
        };

        let sites = sites_of(cluster, id);
        let mut commands = Vec::new();
        for id in self.health.ledger.record_success(id, &sites, started) {
            let ledger = &self.health.ledger;
            if ledger
                .incidents
                .get(&id)
                .is_some_and(|recorded| !recorded.is_excused)
            {
                let reason = "it runs elsewhere".to_owned();
                commands.push(Command::Excuse { id, reason });
            }
            if let Some(charge) = ledger.charge(id) {
                self.quarantine(time, cluster, id.trial.sweep, charge);
            }
        }

        commands
    }

    /// Quarantines a worker on which the executors of several trials have crashed, no matter how
    /// late in their attempts.
    pub(in crate::leader) fn judge_crashes(
        &mut self,
        time: Time,
        cluster: &Cluster,
        worker: WorkerId,
        reason: String,
    ) {
        let Some(state) = cluster.worker(worker) else {
            return;
        };
        let Some((last_trial, _)) = state.crashes.last() else {
            return;
        };

        let sweep = last_trial.sweep;
        let is_single_sweep = state.crashes.iter().all(|(trial, _)| trial.sweep == sweep);
        let charge = Charge {
            site: Site {
                worker,
                gpus: Vec::new(),
            },
            sweep: is_single_sweep.then_some(sweep),
            reason,
            at: time.now,
        };
        self.quarantine(time, cluster, sweep, charge);
    }

    /// Quarantines a site, unless it is the last site on which this sweep can run.
    fn quarantine(&mut self, time: Time, cluster: &Cluster, sweep: SweepId, mut charge: Charge) {
        let Some(worker) = cluster.worker(charge.site.worker) else {
            return;
        };
        let mut gpus = worker.info.slots.iter().filter(|slot| slot.device != CPU);
        if gpus.all(|slot| charge.site.gpus.contains(&slot.device)) {
            charge.site.gpus.clear();
        }

        self.health.ledger.now = time.now;
        if let Some(sweep) = cluster.sweep(sweep)
            && self.can_spare(cluster, sweep, &charge.site)
        {
            self.health.ledger.quarantine(charge, time.wall);
        }
    }
}

/// Whether the last checkpoint of a running trial is from another worker, which now has a cordon.
fn has_left_for_repair(cluster: &Cluster, trial: &Trial, current_worker: WorkerId) -> bool {
    let saver = trial.last_checkpoint().map(|saved| saved.attempt);
    let record = saver.and_then(|attempt| trial.record_of(attempt));
    // Match by machine name. A worker's name is its machine's name plus digits, and these digits
    // change when the worker restarts.
    let is_saver =
        |cordon: &Cordon| record.is_some_and(|record| record.worker.contains(&cordon.machine));
    cluster
        .cordons()
        .iter()
        .any(|cordon| cordon.worker != current_worker && is_saver(cordon))
}

/// The sites of an attempt, one for each of its workers.
fn sites_of(cluster: &Cluster, id: AttemptId) -> Vec<Site> {
    let mut sites: BTreeMap<WorkerId, Vec<String>> = BTreeMap::new();
    for place in cluster.places_of(id) {
        let worker = cluster.worker(place.worker).into_iter();
        let devices = worker.flat_map(|worker| place.devices(&worker.info));
        let gpus = devices.filter(|device| *device != CPU).map(str::to_owned);
        sites.entry(place.worker).or_default().extend(gpus);
    }
    let site = |(worker, gpus)| Site { worker, gpus };
    sites.into_iter().map(site).collect()
}
